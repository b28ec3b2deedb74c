//! Decides which master process to serve when several run from copies of the same state.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::machine::Output;
use muster_proto::wire::{CloseCode, CopyStarted, MasterProcess};
use muster_proto::{LinkId, MasterId, Time};
use muster_sched::send_now;

use crate::durable::journal::SpoolJournal;
use crate::{Effect, Spool, SpoolEvent};

/// The in-memory state for choosing between copies of a master. The latest process of each master
/// is in the spool.
#[derive(Debug)]
pub(crate) struct MasterCopies {
    /// The foreman's start time.
    started: Time,
    /// When the latest process of each master became known. Without an entry, `started` applies.
    known_since: BTreeMap<MasterId, Time>,
    /// Links whose master was told to raise its epoch. The master closes the link after doing so.
    raising: BTreeSet<LinkId>,
}

impl MasterCopies {
    /// Creates the state of a foreman that starts `now`.
    pub fn new(now: Time) -> Self {
        Self {
            started: now,
            known_since: BTreeMap::new(),
            raising: BTreeSet::new(),
        }
    }

    /// Forgets a link.
    pub fn disconnect(&mut self, link: LinkId) {
        self.raising.remove(&link);
    }

    /// Tells a master that has taken over to raise its epoch, unless the epoch already outranks its
    /// predecessor's.
    pub fn note_copy(
        &mut self,
        now: Time,
        spool: &Spool,
        link: LinkId,
        copy: CopyStarted,
        out: &mut Vec<Effect>,
    ) {
        let since = self.known_since.get(&copy.master);
        let known_for = now.since(since.copied().unwrap_or(self.started));
        let known = spool.processes.get(&copy.master);
        if let Some(raise) = known.and_then(|(epoch, _)| copy.reply(*epoch, known_for)) {
            self.raising.insert(link);
            out.push(send_now(link, raise));
        }
    }

    /// Records which process of a master is connected. Rejects a new process unless its epoch is
    /// higher than that of the previous process.
    pub fn note_process(
        &mut self,
        now: Time,
        journal: &mut SpoolJournal,
        link: LinkId,
        said: MasterProcess,
        out: &mut Vec<Effect>,
    ) {
        let known = journal.spool().processes.get(&said.master).copied();
        if self.raising.contains(&link) || known == Some((said.epoch, said.process)) {
            return;
        }
        if known.is_some_and(|(epoch, _)| epoch >= said.epoch) {
            let code = CloseCode::OtherCopy;
            return out.push(Output::Close { link, code });
        }
        self.known_since.insert(said.master, now);
        journal.record(
            SpoolEvent::Process(said.master, said.epoch, said.process),
            out,
        );
        // A reserve runs under the recorded epoch after a crash, so no worker may know a later one.
        if journal
            .spool()
            .reserves
            .by_master
            .contains_key(&said.master)
        {
            journal.hold_assignments();
        }
    }
}
