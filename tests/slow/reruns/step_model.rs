//! A model-based test that a study can always be brought up to date (guarantee U2 in
//! `docs/reference/guarantees.md`).
//!
//! Each seed gives a pipeline and a sequence of edits and mishaps. The model checks three things:
//!
//! - After exit status 0, the wanted files equal those of a clean run in bash.
//! - If the clean run succeeds, `retry .` or a resume of each step reaches exit status 0.
//! - A task starts only if something that its row depends on has changed.
//!
//! [`study`] describes what the user wants, [`starts`] bounds which tasks start, [`user`] draws and
//! checks the sequence, and [`terminal`] runs its commands. A failed sequence is printed as a shell
//! script. Set `MUSTER_SEED` to run that sequence first.

mod starts;
mod study;
mod terminal;
mod user;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::daemon::Daemon;
use crate::fixture::{Fixture, is_soak};
use terminal::Terminal;
use user::User;

#[test]
fn u2_after_status_0_the_files_equal_a_clean_run_in_bash() {
    let seeds = Vec::from_iter(seeds());
    // A sequence mostly waits for its commands, so several projects work at once.
    let failed = std::thread::scope(|scope| {
        let shares = seeds.chunks(seeds.len().div_ceil(PROJECTS));
        let threads = Vec::from_iter(shares.map(|seeds| scope.spawn(|| failed_seeds(seeds))));
        Vec::from_iter(
            threads.into_iter().flat_map(|thread| thread.join().expect("a project starts")),
        )
    });
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

const PROJECTS: usize = 4;
/// Commands read the index of all earlier submits, so a project is not used for ever.
const SEQUENCES_PER_PROJECT: usize = 10;

fn failed_seeds(seeds: &[u64]) -> Vec<u64> {
    let mut seeds = seeds.iter().copied();
    let mut failed = Vec::new();
    while seeds.len() > 0 {
        // A failed sequence may leave tasks behind, so the next sequence gets a new project.
        let fixture = Fixture::new();
        let mut master = Daemon::master(&fixture, "p");
        let address = master.address();
        let _worker = Daemon::worker(&fixture, "w", &address, 4);
        let mut share = seeds.by_ref().take(SEQUENCES_PER_PROJECT);
        failed.extend(share.find(|seed| !passes(&fixture, &address, *seed)));
    }
    failed
}

/// Plays one sequence in a directory of its own, and prints its story if it fails.
fn passes(fixture: &Fixture, master: &str, seed: u64) -> bool {
    let mut terminal = Terminal::open(fixture, master, seed);
    let result = catch_unwind(AssertUnwindSafe(|| User::new(&mut terminal, seed).play()));
    match result {
        Ok(()) => println!("seed {seed} passed"),
        Err(_) => println!("seed {seed} failed after these commands:\n{}", terminal.story()),
    }
    result.is_ok()
}

/// Returns the seeds to test, which are more in a soak run.
fn seeds() -> Range<u64> {
    let variable = |name| std::env::var(name).ok();
    let first: u64 = variable("MUSTER_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let count = match variable("MUSTER_SOAK").as_deref() {
        Some("resume") => 500,
        _ if is_soak() => 200,
        _ => 40,
    };
    first..first + count
}
