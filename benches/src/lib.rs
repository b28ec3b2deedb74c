//! Shared helpers for the microbenchmarks. Each benchmark measures one part of Muster and prints a
//! small table.
//!
//! The benchmarks locate the bottleneck after `muster bench dispatch` or `benches/compare.py` has
//! measured the whole system. Run one with `cargo bench -p muster-benches --bench sched` (or
//! `journal`, `codec`). No test depends on them.

use std::time::{Duration, Instant};

use anyhow::Result;

/// The number of measurements. The shortest is reported, because background load only adds time.
const ROUNDS: usize = 5;

/// Calls `run` `ROUNDS` times and returns the shortest duration. `prepare` is not timed.
///
/// # Errors
/// Returns the first error from `prepare` or `run`.
#[expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
pub fn shortest<T, R>(
    mut prepare: impl FnMut() -> Result<T>,
    mut run: impl FnMut(T) -> Result<R>,
) -> Result<Duration> {
    let mut shortest = Duration::MAX;
    for _ in 0..ROUNDS {
        let input = prepare()?;
        let start = Instant::now();
        // Keep the result alive, so that dropping it is not timed.
        let result = std::hint::black_box(run(input)?);
        shortest = shortest.min(start.elapsed());
        drop(result);
    }
    Ok(shortest)
}

/// Returns the mean time of `count` operations, in nanoseconds.
pub fn ns_each(elapsed: Duration, count: usize) -> f64 {
    elapsed.as_secs_f64() * 1e9 / count as f64
}
