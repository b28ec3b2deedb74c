//! Stops the event loop. After SIGTERM, the state machine first *drains*: it winds down its work.
//! The loop stops when that is done, or when the drain timeout (`shutdown.deadline`) expires.

use std::time::Duration;

use muster_proto::wire::CloseCode;
use tokio::time::timeout;

use super::Driver;
use crate::driver::journal_writer::JournalWriter;

impl<M, L, E, C, H> Driver<M, L, E, C, H> {
    /// Returns whether it is time to shut down.
    pub(super) fn is_finished(&self) -> bool {
        let Some(deadline) = self.shutdown.deadline else {
            return false;
        };
        let is_journal_durable = self.journal.as_ref().is_none_or(JournalWriter::is_durable);
        let is_done = (self.shutdown.is_drained)(&self.machine)
            && is_journal_durable
            && self.pending_effects.is_empty()
            && self.links.is_flushed();
        is_done || self.clock.now() >= deadline
    }

    /// Closes all links, stops their Tokio tasks and the transfers, and waits for the journal.
    pub(super) async fn shut_down(mut self) -> M {
        for link in self.links.ids() {
            self.links.close_after_flush(link, CloseCode::Leaving);
        }
        self.shutdown.shutting_down.send_replace(true);
        // Keep receiving events, because a link's reader cannot close while it is blocked on a full
        // channel.
        let discard_events = async { while self.inputs.events.recv().await.is_some() {} };
        let close = async {
            // Peers that are still receiving their last frames get the rest of the drain time.
            let deadline = self.shutdown.deadline;
            let now = self.clock.now();
            let remaining = Duration::from_micros(deadline.map_or(0, |end| end.since(now).0));
            timeout(remaining, self.shutdown.open_links.closed()).await.ok();
            timeout(CLOSE_TIMEOUT, self.link_tasks.join()).await.ok();
        };
        tokio::select! {
            () = discard_events => {}
            () = close => {}
        }
        self.connections.close(CloseCode::Leaving);
        self.link_tasks.stop().await;
        self.transfers.stop().await;
        if let Some(journal) = self.journal {
            let closed = timeout(JOURNAL_CLOSE_TIMEOUT, journal.close()).await;
            if closed.is_err() {
                tracing::warn!("exiting although the journal's disk does not respond");
            }
        }
        self.machine
    }
}

/// How long shutdown waits for the link tasks to finish.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long shutdown waits for the journal. Together with the drain timeout of 8 seconds and
/// `CLOSE_TIMEOUT`, this keeps the promise that a process exits within 10 seconds of SIGTERM.
const JOURNAL_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
