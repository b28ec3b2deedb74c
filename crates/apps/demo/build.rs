//! Compiles the demo's external program, `gomodel`, so that the `muster` binary can contain it.
//!
//! The script calls `rustc` directly, because a cargo package cannot depend on another package's
//! binary. The program has no dependencies.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    let root = Path::new(&required_env("CARGO_MANIFEST_DIR")).join("gomodel");
    println!("cargo::rerun-if-changed={}", root.join("src").display());
    println!("cargo::rerun-if-changed=build.rs");
    let program = PathBuf::from(required_env("OUT_DIR")).join("gomodel");
    let mut rustc = Command::new(required_env("RUSTC"));
    rustc
        .args(["--crate-name", "gomodel", "--edition", "2024"])
        .args(["-C", "opt-level=3", "-C", "strip=symbols", "-C", "panic=abort"])
        .arg("-o")
        .arg(&program)
        .arg(root.join("src/main.rs"));
    let host = required_env("HOST");
    let target = required_env("TARGET");
    if host != target {
        rustc.arg("--target").arg(target);
        if let Some(linker) = env::var_os("RUSTC_LINKER") {
            let mut option = OsString::from("linker=");
            option.push(linker);
            rustc.arg("-C").arg(option);
        }
    }
    let status = rustc.status().expect("rustc, which cargo named, starts");
    assert!(status.success(), "crates/apps/demo/gomodel does not compile: {status}");
}

fn required_env(variable: &str) -> OsString {
    env::var_os(variable).unwrap_or_else(|| panic!("cargo sets {variable} for build scripts"))
}
