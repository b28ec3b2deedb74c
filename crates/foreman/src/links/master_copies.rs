//! Decides which master process to serve when several run from copies of the same state, for
//! example after a restore from a backup.
//!
//! The *known process* of a master is the last one that this foreman accepted. A new process
//! replaces it only if the new process has a higher epoch.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::send_now;
use muster_proto::machine::Output;
use muster_proto::wire::{CloseCode, CopyStarted, MasterProcess};
use muster_proto::{LinkId, MasterId, Time};

use crate::durable::journal::SpoolJournal;
use crate::{Effect, Spool, SpoolEvent};

/// The in-memory state for choosing between copies of a master. The known process of each master is
/// recorded in the `Spool`.
#[derive(Debug)]
pub(crate) struct MasterCopies {
    /// The foreman's start time.
    started: Time,
    /// When this foreman first saw the known process of each master. A process that was seen
    /// before the foreman restarted has no entry, and counts as known since `started`.
    known_since: BTreeMap<MasterId, Time>,
    /// Links whose master was told to raise its epoch. The master closes the link after doing so.
    raising_epoch: BTreeSet<LinkId>,
}

impl MasterCopies {
    pub fn new(now: Time) -> Self {
        Self { started: now, known_since: BTreeMap::new(), raising_epoch: BTreeSet::new() }
    }

    pub fn disconnect(&mut self, link: LinkId) {
        self.raising_epoch.remove(&link);
    }

    /// Handles a master that has started from a copy of its state. A copy that took over after
    /// this foreman first saw the known process should replace that process. If the copy's epoch
    /// is not far enough ahead for that, the copy is told to raise it.
    pub fn note_copy(
        &mut self,
        now: Time,
        spool: &Spool,
        link: LinkId,
        copy: CopyStarted,
        out: &mut Vec<Effect>,
    ) {
        let first_seen = self.known_since.get(&copy.master);
        let known_for = now.since(first_seen.copied().unwrap_or(self.started));
        let known_process = spool.processes.get(&copy.master);
        if let Some(raise_frame) =
            known_process.and_then(|(epoch, _)| copy.reply(*epoch, known_for))
        {
            self.raising_epoch.insert(link);
            out.push(send_now(link, raise_frame));
        }
    }

    /// Records which process of a master is connected. Rejects a new process unless its epoch is
    /// higher than that of the known process.
    pub fn note_process(
        &mut self,
        now: Time,
        journal: &mut SpoolJournal,
        link: LinkId,
        announced: MasterProcess,
        out: &mut Vec<Effect>,
    ) {
        let known_process = journal.spool().processes.get(&announced.master).copied();
        if self.raising_epoch.contains(&link)
            || known_process == Some((announced.epoch, announced.process))
        {
            return;
        }
        if known_process.is_some_and(|(epoch, _)| epoch >= announced.epoch) {
            let code = CloseCode::OtherCopy;
            return out.push(Output::Close { link, code });
        }
        self.known_since.insert(announced.master, now);
        journal
            .record(SpoolEvent::Process(announced.master, announced.epoch, announced.process), out);
        // If there is a reserve, send no assignments until the new epoch is durable. Otherwise a
        // worker could get a task with epoch 5, the foreman could crash and recover with epoch 4,
        // and the worker would reject the reserve's tasks as stale.
        if journal.spool().reserves.by_master.contains_key(&announced.master) {
            journal.hold_assignments();
        }
    }
}
