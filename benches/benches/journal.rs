//! Measures how many records per second the journal writes durably, for several commit sizes.
//!
//! The journal is written under the target directory, so the result applies to the disk that holds
//! the build. Each commit is one write and one `fdatasync`.

use anyhow::Result;
use muster_benches::{ns_each, shortest};
use muster_store::{Journal, Limits};

/// Approximate size of a finished task's journal record.
const RECORD_BYTES: usize = 120;
const LIMITS: Limits = Limits { segment_bytes: 64 << 20 };

fn main() -> Result<()> {
    println!("{:<10} {:>12} {:>12}", "batch", "records/s", "commits/s");
    for (records_per_commit, commits) in [(1, 200), (100, 100), (1_000, 50)] {
        let elapsed = shortest(open, |(dir, mut journal)| {
            for _ in 0..commits {
                for _ in 0..records_per_commit {
                    journal.append(&[7; RECORD_BYTES]);
                }
                journal.commit()?;
            }
            Ok((dir, journal))
        })?;
        let ns_per_commit = ns_each(elapsed, commits);
        let records_per_s = 1e9 / ns_per_commit * records_per_commit as f64;
        let commits_per_s = 1e9 / ns_per_commit;
        println!("{records_per_commit:<10} {records_per_s:>12.0} {commits_per_s:>12.0}");
    }
    Ok(())
}

fn open() -> Result<(tempfile::TempDir, Journal)> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let (journal, _) = Journal::open(dir.path(), LIMITS, |_, _| {})?;
    Ok((dir, journal))
}
