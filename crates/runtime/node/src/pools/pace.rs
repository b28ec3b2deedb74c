//! Controls how often worker pools poll for waiting tasks and batch jobs. A polling round runs
//! every second, or less often while the site has neither tasks nor jobs.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use muster_proto::sync::Locked as _;

/// The polling rate shared by all of a site's pool threads.
#[derive(Debug, Default)]
pub struct Pace {
    /// Number of consecutive rounds with no jobs and no waiting tasks.
    idle_rounds: Mutex<u32>,
    woken: Condvar,
}

impl Pace {
    /// Records a round in which the pools had nothing to do.
    pub(super) fn record_idle_round(&self) {
        let mut rounds = self.idle_rounds.locked();
        *rounds = rounds.saturating_add(1);
    }

    /// Resumes fast polling, for example because tasks are waiting or a pool was changed.
    pub(crate) fn wake(&self) {
        if std::mem::take(&mut *self.idle_rounds.locked()) >= IDLE_ROUNDS_MIN {
            self.woken.notify_all();
        }
    }

    /// Blocks until the next round.
    pub(super) fn pause(&self) {
        let rounds = self.idle_rounds.locked();
        let is_idle = *rounds >= IDLE_ROUNDS_MIN;
        let interval = if is_idle { IDLE_INTERVAL } else { INTERVAL };
        // A short pause always runs to its end. A long pause ends early if `wake` is called.
        drop(
            self.woken.wait_timeout_while(rounds, interval, |rounds| {
                !is_idle || *rounds >= IDLE_ROUNDS_MIN
            }),
        );
    }
}

const INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive idle rounds after which polling slows down.
const IDLE_ROUNDS_MIN: u32 = 5;

/// Polling interval while idle. New tasks end the pause early.
const IDLE_INTERVAL: Duration = Duration::from_secs(9);
