//! Switches the attributes for UniFFI on, in the files that `src/shared.rs` includes from `mls-client`.

fn main() {
    println!("cargo::rustc-check-cfg=cfg(uniffi)");
    println!("cargo::rustc-cfg=uniffi");
    println!("cargo::rerun-if-changed=build.rs");
}
