//! `bindings MODULE FOLDER`: compresses the WebAssembly module, and writes the JavaScript through which it is used. That has to be made
//! by the version of wasm-bindgen that the module was built with, which one lock file guarantees.

use std::{env, error::Error, fs, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let [module, folder] = &arguments[..] else { return Err("usage: bindings MODULE FOLDER".into()) };
    let mut bindgen = wasm_bindgen_cli_support::Bindgen::new();
    bindgen.input_path(module).out_name("core").no_modules(true)?.omit_default_module_path(true);
    // Profilers need the names of functions.
    bindgen.remove_name_section(env::var_os("KEEP_NAMES").is_none()).remove_producers_section(true);
    bindgen.generate(folder)?;
    let folder = Path::new(folder);
    let compressed = zstd::bulk::compress(&fs::read(folder.join("core_bg.wasm"))?, 19)?;
    Ok(fs::write(folder.join("core.wasm.zst"), compressed)?)
}
