//! Compiles the library that `bad_disk` preloads. The `cc` crate builds no shared libraries.

use std::env;
use std::path::Path;
use std::process::Command;

const SOURCE: &str = "src/bad_disk.c";

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");
    // The library wraps calls that only Linux has.
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        return;
    }
    let folder = env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR");
    let status = Command::new("cc")
        .args(["-std=gnu23", "-shared", "-fPIC", "-O1", "-Wall", "-U_FORTIFY_SOURCE", SOURCE, "-ldl", "-o"])
        .arg(Path::new(&folder).join("bad_disk.so"))
        .status()
        .expect("a C compiler named cc");
    assert!(status.success(), "{SOURCE} does not compile");
}
