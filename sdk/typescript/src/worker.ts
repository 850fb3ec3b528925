// The entry point for a bundle that runs in a worker. A service worker cannot load more code later, so this one includes the WebAssembly module.
import { packed } from "../wasm/packed.js"
import { setPacked } from "./core/packed.js"

export * from "./browser.js"

setPacked(packed)
