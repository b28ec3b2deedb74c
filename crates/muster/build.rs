//! Passes the optimisation level to the `muster` executable, because Cargo reveals it only to build
//! scripts.

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("Cargo sets OPT_LEVEL for build scripts");
    println!("cargo::rustc-env=MUSTER_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
