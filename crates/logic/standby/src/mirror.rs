//! The primary master's view of its standby: how much of the journal the standby has replicated,
//! and whether it responds.
//!
//! Replication has three stages. The standby first installs a snapshot, and then catches up with
//! the records written since. Once it is close behind, replication becomes synchronous: the primary
//! acknowledges a record only after the standby has stored it.

use muster_proto::wire::copies::{MirrorPosition, Progress};
use muster_proto::{LinkId, Lsn, MirrorId, Span, Time};

use crate::STANDBY_TIMEOUT;

/// One replication session, which starts with a snapshot. It can survive a reconnect.
#[derive(Debug)]
pub(crate) struct Mirror {
    pub id: MirrorId,
    pub link: Option<LinkId>,
    /// The last record on the standby's disk, or `None` until the snapshot is installed.
    pub confirmed: Option<Lsn>,
    /// Whether the queue of unconfirmed records overflowed, so that the standby cannot catch up.
    pub has_overflowed: bool,
    /// Whether the catalog's last answer listed this mirror as in sync.
    pub is_listed_in_catalog: bool,
    stage: Stage,
    last_report_at: Time,
    /// When the standby last stored something or was fully caught up.
    last_progress_at: Time,
    /// The standby's count of items (such as records and files) stored over the current link. A
    /// change in this count shows that the standby is making progress.
    stored_item_count: u64,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Snapshot,
    /// The standby is catching up in rounds. The current round began at `since`, and ends when the
    /// standby confirms `target`, which was then the last record in the journal.
    CatchingUp {
        target: Lsn,
        since: Time,
        round: u32,
    },
    /// Acknowledgements wait for the standby. `from` was the journal's last record when this stage
    /// began, so records up to `from` may already have been acknowledged without the standby.
    Synchronous {
        from: Lsn,
    },
}

impl Mirror {
    pub fn new(now: Time, id: MirrorId, link: LinkId) -> Mirror {
        Mirror {
            id,
            link: Some(link),
            confirmed: None,
            has_overflowed: false,
            is_listed_in_catalog: false,
            stage: Stage::Snapshot,
            last_report_at: now,
            last_progress_at: now,
            stored_item_count: 0,
        }
    }

    /// Returns the last record that the primary may acknowledge, or `None` if acknowledgements do
    /// not wait for the standby yet.
    pub fn ack_limit(&self) -> Option<Lsn> {
        match self.stage {
            Stage::Snapshot | Stage::CatchingUp { .. } => None,
            Stage::Synchronous { from } => Some(self.confirmed.map_or(from, |lsn| lsn.max(from))),
        }
    }

    /// Returns whether the standby has everything that may have been acknowledged.
    pub fn has_all_acknowledged(&self) -> bool {
        self.confirmed.is_some() && self.ack_limit() == self.confirmed
    }

    /// Returns when the standby will be considered failed, unless it reports first.
    pub fn fails_at(&self) -> Time {
        let silent_at = self.last_report_at + STANDBY_TIMEOUT;
        if self.link.is_none() || self.has_overflowed {
            // The standby has already failed.
            Time(0)
        } else if self.ack_limit().is_some() {
            silent_at.min(self.last_progress_at + STALL_TIMEOUT)
        } else {
            silent_at
        }
    }

    /// Returns whether a standby can resume from `position`. It cannot if its disk was rolled back.
    pub fn can_resume(&self, position: MirrorPosition) -> bool {
        let has_all_confirmed =
            self.confirmed.is_some_and(|confirmed| confirmed <= position.durable);
        position.mirror == self.id && has_all_confirmed && !self.has_overflowed
    }

    pub fn resume(&mut self, now: Time, link: LinkId) {
        (self.link, self.last_report_at, self.stored_item_count) = (Some(link), now, 0);
    }

    /// Handles a progress report from the standby. `last_lsn` is the primary's last record.
    pub fn add_progress(&mut self, now: Time, progress: Progress, last_lsn: Lsn) {
        self.last_report_at = now;
        self.confirmed = self.confirmed.max(progress.durable.map(|lsn| lsn.min(last_lsn)));
        if progress.items != self.stored_item_count || self.confirmed == Some(last_lsn) {
            (self.stored_item_count, self.last_progress_at) = (progress.items, now);
        }
        let Some(confirmed) = self.confirmed else {
            return;
        };
        let next_round = |round| Stage::CatchingUp { target: last_lsn, since: now, round };
        self.stage = match self.stage {
            Stage::Synchronous { .. } => return,
            Stage::CatchingUp { target, .. } if confirmed < target => return,
            Stage::Snapshot if confirmed < last_lsn => next_round(1),
            Stage::CatchingUp { since, round, .. }
                if now.since(since) > SHORT_ROUND && round < ROUNDS_MAX =>
            {
                next_round(round + 1)
            }
            Stage::Snapshot | Stage::CatchingUp { .. } => Stage::Synchronous { from: last_lsn },
        };
        self.last_progress_at = now;
    }
}

/// How long acknowledgements wait for a standby that responds but stores nothing.
const STALL_TIMEOUT: Span = Span::secs(10);
/// Replication becomes synchronous once a catch-up round takes at most this long. Waiting for the
/// standby then delays acknowledgements by at most the same time.
const SHORT_ROUND: Span = Span::secs(1);
/// After this many catch-up rounds, replication becomes synchronous even if that slows the primary.
const ROUNDS_MAX: u32 = 8;
