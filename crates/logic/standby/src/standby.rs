//! The state machine of a process that waits to become the primary.
//!
//! The process is usually a standby, which mirrors the primary's state. A restarted primary also
//! begins here, because its standby may have taken over meanwhile.
//!
//! The process polls the catalog's record, and takes over by replacing it with a compare-and-swap.

use muster_proto::catalog::{PrimaryRecord, VersionedRecord};
use muster_proto::machine::{Deadline, Machine};
use muster_proto::{CopyId, Epoch, MirrorId, Span, Time};

use crate::PRIMARY_TIMEOUT;
use crate::catalog_calls::{CatalogAnswer, CatalogCall, NextCall};

/// The copy of a master's state on this process's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalCopy {
    /// Identifies the copy's directory.
    pub id: CopyId,
    /// The last epoch in the copy's journal. Each start of a master increases the epoch.
    pub epoch: Epoch,
    /// Identifies the session in which the copy was mirrored from a primary, if it was.
    pub mirror: Option<MirrorId>,
}

/// An input to a [`Standby`].
#[derive(Clone, Debug)]
pub enum StandbyInput {
    /// The deadline has passed.
    Tick,
    /// The answer to a catalog call.
    Catalog(CatalogAnswer),
    /// The primary has sent a heartbeat.
    HeartbeatReceived,
    /// This process was suspended for so long that its connections have ended.
    WokeUp,
    /// The primary asks this standby to take over.
    AskedToTakeOver,
    /// A snapshot has replaced the copy.
    Installed(LocalCopy),
}

/// An output of a [`Standby`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StandbyOutput {
    /// Call the catalog.
    Catalog(CatalogCall),
    /// The catalog now lists this process as the primary. Stop replicating, and start a master on
    /// the local copy.
    Promote,
}

/// The state machine of a standby.
#[derive(Debug)]
pub struct Standby {
    project: String,
    process: u64,
    copy: Option<LocalCopy>,
    /// When the standby starts trying to take over, unless it hears from the primary first.
    primary_deadline: Time,
    /// When the primary's request to take over expires.
    take_over_request_until: Time,
    next_call: NextCall,
}

impl Standby {
    /// Creates the standby of a project. `process` is a random number that identifies this process.
    pub fn new(now: Time, project: String, process: u64, copy: Option<LocalCopy>) -> Standby {
        Standby {
            project,
            process,
            copy,
            primary_deadline: now + PRIMARY_TIMEOUT,
            take_over_request_until: Time(0),
            next_call: NextCall::At(now),
        }
    }

    fn handle_catalog_answer(
        &mut self,
        now: Time,
        answer: CatalogAnswer,
        out: &mut Vec<StandbyOutput>,
    ) {
        let wants_take_over = now < self.take_over_request_until || now >= self.primary_deadline;
        let next_regular_read = self.primary_deadline.min(now + READ_INTERVAL);
        self.next_call =
            NextCall::At(if wants_take_over { now + RETRY_INTERVAL } else { next_regular_read });
        let (CatalogAnswer::Found(Some(VersionedRecord { version, record })), Some(copy)) =
            (answer, self.copy)
        else {
            return;
        };
        let next_epoch = Epoch(copy.epoch.0.saturating_add(1));
        // If the record names this directory, this process is a restarted primary and may resume.
        // But if the record has a higher epoch than we would start with, the directory was rolled
        // back to an older state and must not be used.
        let is_restarted_primary = record.copy == copy.id && record.epoch <= next_epoch;
        // The record names the mirror that has all acknowledged work, if there is one.
        let is_in_sync = copy.mirror.is_some() && record.standby == copy.mirror;
        if record.process == self.process {
            // An earlier compare-and-swap by this process has succeeded.
            self.next_call = NextCall::Pending;
            out.push(StandbyOutput::Promote);
        } else if is_restarted_primary || is_in_sync && wants_take_over {
            let record = PrimaryRecord {
                project: self.project.clone(),
                epoch: next_epoch,
                copy: copy.id,
                process: self.process,
                standby: None,
            };
            self.next_call = NextCall::Pending;
            out.push(StandbyOutput::Catalog(CatalogCall::Swap { expect: version, record }));
        }
    }
}

impl Machine for Standby {
    type Input = StandbyInput;
    type Output = StandbyOutput;

    fn handle(&mut self, now: Time, input: StandbyInput, out: &mut Vec<StandbyOutput>) {
        match input {
            StandbyInput::Tick => {}
            StandbyInput::Catalog(answer) => self.handle_catalog_answer(now, answer, out),
            StandbyInput::HeartbeatReceived => {
                self.primary_deadline = self.primary_deadline.max(now + PRIMARY_TIMEOUT)
            }
            StandbyInput::WokeUp => self.primary_deadline = now + RECONNECT_TIMEOUT,
            StandbyInput::AskedToTakeOver => {
                self.take_over_request_until = now + TAKE_OVER_REQUEST_TIMEOUT;
                self.next_call.make_due(now);
            }
            StandbyInput::Installed(copy) => {
                // Restart the timeout. The time without heartbeats before this snapshot must not
                // count towards a take-over.
                (self.copy, self.primary_deadline) = (Some(copy), now + PRIMARY_TIMEOUT);
            }
        }
        if self.copy.is_some() && self.next_call.is_due(now) {
            self.next_call = NextCall::Pending;
            out.push(StandbyOutput::Catalog(CatalogCall::Read));
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        let at = self.copy.and(self.next_call.time())?;
        Some(Deadline { at, why: "the standby reads the record of the primary" })
    }

    fn check(&self) {
        assert!(
            self.copy.is_some() || self.next_call != NextCall::Pending,
            "only a standby with a copy calls the catalog"
        );
    }
}

/// The interval at which a standby reads the record while it receives the primary's heartbeats.
const READ_INTERVAL: Span = Span::secs(2);
/// The interval between catalog calls while a standby tries to take over.
const RETRY_INTERVAL: Span = Span::millis(500);
/// How long a request to take over stays valid. The primary waits longer than this.
const TAKE_OVER_REQUEST_TIMEOUT: Span = Span::secs(3);
/// How long a standby has to reconnect to the primary after its own process was suspended.
const RECONNECT_TIMEOUT: Span = Span::secs(15);
