//! Site outputs that the foreman retains for masters, and the end of those that no master knows.

use std::collections::BTreeMap;

use muster_proto::batch::cut;
use muster_proto::limits::ABSENT_MASTER_GRACE;
use muster_proto::peer::{Peer, Role};
use muster_proto::task::FileRef;
use muster_proto::wire::{Inventory, RetainFiles, Retention};
use muster_proto::{Digest, LinkId, MasterId, Time};
use muster_sched::send_after;

use crate::{Effect, Foreman, SpoolEvent};

impl Foreman {
    /// Retains files of results until their master frees them, or ends that.
    pub(crate) fn set_retention(
        &mut self,
        link: LinkId,
        retain: &RetainFiles,
        out: &mut Vec<Effect>,
    ) {
        let master = retain.master;
        // Data may be found, and freed, before the first task of its master comes.
        let is_first = self.parents.contains(link) && !self.spool.masters.contains_key(&master);
        if !is_first && !self.parents.brings(link, master) {
            return;
        }
        let last: BTreeMap<Digest, Retention> = retain.files.iter().copied().collect();
        let (mut kept, mut freed) = (Vec::new(), Vec::new());
        for (digest, retention) in last {
            let is_retained = self.spool.retained.contains_key(&(master, digest));
            match (retention, self.cache.bytes_of(digest)) {
                (Retention::Kept, Some(bytes)) if !is_retained => {
                    kept.push(FileRef { digest, bytes })
                }
                (Retention::Freed, _) if is_retained => freed.push(digest),
                (Retention::Kept | Retention::Freed, _) => {}
            }
        }
        kept.iter()
            .for_each(|file| self.cache.begin_retention(*file));

        if !kept.is_empty() {
            self.record(SpoolEvent::Kept(master, kept), out);
        }
        if !freed.is_empty() {
            self.free_retained(master, freed, out);
        }
    }

    /// Lists what is retained for a master, in the first parts of an inventory. A restored master
    /// has forgotten some, and a lost link may have dropped the frame that freed others.
    pub(crate) fn send_retained(&self, link: LinkId, peer: &Peer, out: &mut Vec<Effect>) {
        let is_own = |(master, _): &(MasterId, Digest)| {
            peer.role == Role::Master && self.parents.brings(link, *master)
        };
        for retained in cut(self.spool.retained.keys().copied().filter(is_own), |_| {
            RETAINED_BYTES
        }) {
            let frame = Inventory {
                held: Vec::new(),
                last: false,
                settled: false,
                retained,
            };
            out.push(send_after(self.journal.last(), link, frame));
        }
    }

    /// Notes the time at which the masters behind a link are lost.
    pub(crate) fn note_absent_masters(&mut self, now: Time, link: LinkId) {
        for (master, _) in self.parents.routes().filter(|(_, route)| *route == link) {
            self.masters.entry(master).or_default().disconnected_at = Some(now);
        }
    }

    /// Frees the outputs of masters that have been away for long. One that returns computes them again.
    pub(crate) fn free_outputs_of_absent(&mut self, now: Time, out: &mut Vec<Effect>) {
        for master in Vec::from_iter(self.spool.masters.keys().copied()) {
            let since = self
                .masters
                .get(&master)
                .and_then(|it| it.disconnected_at)
                .unwrap_or(self.config.wall.at);
            if self.parents.link_to(master).is_none() && now.since(since) >= ABSENT_MASTER_GRACE {
                self.free_outputs_of(master, out);
            }
        }
    }

    /// Frees all that is retained for a master.
    pub(crate) fn free_outputs_of(&mut self, master: MasterId, out: &mut Vec<Effect>) {
        let own = self
            .spool
            .retained
            .keys()
            .filter(|(owner, _)| *owner == master);
        for freed in cut(own.map(|(_, digest)| *digest), |_| RETAINED_BYTES) {
            self.free_retained(master, freed, out);
        }
    }

    fn free_retained(&mut self, master: MasterId, freed: Vec<Digest>, out: &mut Vec<Effect>) {
        for digest in &freed {
            self.cache.mark_obsolete(*digest);
            self.cache.end_retention(*digest);
        }
        self.record(SpoolEvent::Freed(master, freed), out);
    }
}

/// The most bytes that a retained file takes in a frame or record.
const RETAINED_BYTES: usize = 48;
