//! Warns when an unoptimised build, such as that of `cargo run`, is used where speed matters.

use std::sync::Once;

/// Prints a warning if this program was compiled without optimisation, once for each process.
pub fn warn_if_unoptimised() {
    static WARNING: Once = Once::new();
    if env!("MUSTER_OPT_LEVEL") == "0" {
        WARNING.call_once(|| {
            eprintln!(
                " warning: this is an unoptimised build of Muster, which is many times slower; \
                 for benchmarks, simulations and services, install an optimised build with \
                 `cargo install --locked --path crates/muster`"
            );
        });
    }
}
