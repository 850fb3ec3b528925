//! Compiles the machines that simulated programs run on.

fn main() {
    println!("cargo::rerun-if-changed=src/machine");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "linux") {
        cc::Build::new().std("gnu23").files(["src/machine/turns.c", "src/machine/disk.c"]).compile("machine");
        // Some libraries look up functions of the C library by their names: they are to find these, too.
        println!("cargo::rustc-link-arg=-rdynamic");
    }
}
