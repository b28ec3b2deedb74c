//! `muster bench`: runs one of the benchmarks of `muster-experiments`.

use muster_experiments::bench::{self, Bench};
use muster_proto::diagnostic::{CommandError, ExitCode};

pub fn run(bench: &Bench) -> Result<ExitCode, CommandError> {
    if !matches!(bench, Bench::Workers(_)) {
        crate::output::warn_if_unoptimised();
    }
    bench::run(bench).map(|()| ExitCode::Success)
}
