//! Tracks site outputs: which foreman holds each file, and when it may be deleted.
//!
//! The master does not fetch a site output with the task's result. Tasks that need the file are
//! placed at its site if possible. The master fetches it on demand if a task runs elsewhere or a
//! user asks for it.
//!
//! A worker that is connected directly to the master has no foreman to hold its outputs. They are
//! tracked here too, with the worker as their holder, but the files are in the master's store.

use muster_bookkeeping::ChildRegistry;
use muster_proto::machine::Urgency;
use muster_proto::task::FileRef;
use muster_proto::wire::Retention;
use muster_proto::{Digest, LinkId, Peer, Role};
use muster_sched::ChildId;

use crate::attempts::results::ReportedResult;
use crate::files::{Files, Sites};
use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// Returns whether a child retains outputs. Foremen do, and workers do not.
pub(crate) fn retains_outputs(peer: &Peer) -> bool {
    peer.role == Role::Foreman
}

/// Returns the identity of `child`, if it is a foreman.
pub(crate) fn foreman_peer(children: &ChildRegistry, child: ChildId) -> Option<&Peer> {
    children.peer_of(child).filter(|peer| retains_outputs(peer))
}

/// The site outputs of accepted results, until they are journaled. Each entry is a child and the
/// files that it produced.
#[derive(Debug, Default)]
pub(crate) struct UnrecordedOutputs(Vec<(Peer, Vec<FileRef>)>);

impl UnrecordedOutputs {
    /// Notes the site outputs of an accepted result. Tells the foreman to retain these files, so
    /// that they survive when the foreman drops the result.
    pub fn add_result(
        &mut self,
        state: &DurableState,
        sites: &mut Sites<'_>,
        reported: &ReportedResult,
    ) {
        let files: Vec<FileRef> = reported.ran.staying().collect();
        let peer = sites.children.peer_of(reported.child);
        let Some(peer) = peer.filter(|_| !files.is_empty()).cloned() else {
            return;
        };
        // Only a foreman is asked to retain files. A worker's outputs are already in the master's
        // store.
        if retains_outputs(&peer) {
            for file in &files {
                sites.retain(state, reported.link, file.digest);
                sites.sched.add_file(reported.child, *file);
            }
        }
        self.0.push((peer, files));
    }

    /// Adds an input file that the foreman at `link` has read from its site's storage. It stays at
    /// the site, and is therefore tracked like an output. Returns `false` if `link` is not a child.
    pub fn add_data(&mut self, sites: &mut Sites<'_>, link: LinkId, file: FileRef) -> bool {
        let child = sites.children.child_at(link);
        let Some((child, peer)) =
            child.and_then(|child| Some((child, sites.children.peer_of(child)?)))
        else {
            return false;
        };
        sites.sched.add_file(child, file);
        self.0.push((peer.clone(), vec![file]));
        true
    }

    pub fn take(&mut self) -> Vec<(Peer, Vec<FileRef>)> {
        std::mem::take(&mut self.0)
    }
}

impl Files {
    /// Records `peer` as the holder of `files`, which it has produced, and returns the recorded
    /// digests.
    ///
    /// Each file has only one holder. If the master can already get a file from another holder, the
    /// new copy is surplus: it is not recorded, and `peer` may delete it.
    pub fn record_site_outputs(
        &mut self,
        journal: &mut MasterJournal,
        sites: &mut Sites<'_>,
        peer: Peer,
        files: Vec<FileRef>,
        out: &mut Vec<Effect>,
    ) -> Vec<Digest> {
        let state = journal.state();
        let is_surplus = |file: &FileRef| {
            let output = state.site_outputs.get(&file.digest);
            output.is_some_and(|output| output.holder != peer)
                && !is_site_disconnected(state, sites.children, file.digest)
        };
        let (surplus, files): (Vec<FileRef>, _) = files.into_iter().partition(is_surplus);
        let foreman = sites.children.find(&peer);
        if let Some((_, link)) = foreman.filter(|_| retains_outputs(&peer)) {
            sites.end_retention(state, link, surplus.iter().map(|file| file.digest));
        }
        let digests: Vec<Digest> = files.iter().map(|file| file.digest).collect();
        if !files.is_empty() {
            journal.record(MasterEvent::Kept(peer, files), out);
            self.full_sites.request_check();
            self.collector.add_candidates(digests.iter().copied());
        }
        digests
    }
}

impl Sites<'_> {
    /// Tells a child again which outputs to retain. Called when the child repeats a result that the
    /// master has already accepted.
    pub fn repeat_retention(&mut self, state: &DurableState, reported: &ReportedResult) {
        let peer = self.children.peer_of(reported.child);
        let is_held = |file: &FileRef| {
            let output = state.site_outputs.get(&file.digest);
            output.is_some_and(|output| Some(&output.holder) == peer)
        };
        for file in reported.ran.staying().filter(is_held) {
            self.retain(state, reported.link, file.digest);
        }
    }

    /// Tells a foreman that it need not retain these outputs any more.
    pub fn end_retention(
        &mut self,
        state: &DurableState,
        link: LinkId,
        digests: impl IntoIterator<Item = Digest>,
    ) {
        for digest in digests {
            self.outbox.set_retention(link, state.master, digest, Retention::Freed);
        }
    }

    /// Tells a reconnected foreman that it may delete its surplus copies, which the master no
    /// longer needs.
    pub fn release_surplus_copies(&mut self, state: &DurableState, child: ChildId, peer: &Peer) {
        if let Some(link) = self.children.link_of(child) {
            let copies = state.surplus_copies.iter();
            let peer_copies = copies.filter(|(holder, _)| holder == peer);
            self.end_retention(state, link, peer_copies.map(|(_, digest)| *digest));
        }
    }

    /// Fetches an output from its site, if the site is connected.
    pub fn fetch_output(&mut self, state: &DurableState, digest: Digest, out: &mut Vec<Effect>) {
        if let Some(output) = state.site_outputs.get(&digest)
            && let Some((_, link)) = self.children.find(&output.holder)
        {
            let bytes = output.bytes;
            self.fetch(link, FileRef { digest, bytes }, out);
        }
    }

    pub(super) fn fetch(&mut self, link: LinkId, file: FileRef, out: &mut Vec<Effect>) {
        // Use the default urgency, because it is not known which task needs the file.
        let urgency = Urgency::default();
        self.arrivals.fetches.start(link, file, urgency, None, out);
    }

    fn retain(&mut self, state: &DurableState, link: LinkId, digest: Digest) {
        self.outbox.set_retention(link, state.master, digest, Retention::Kept);
    }
}

/// Returns the outputs that stay at a site. Costs O(site outputs).
pub(crate) fn outputs_at(state: &DurableState, site: &Peer) -> impl Iterator<Item = FileRef> {
    let outputs = state.site_outputs.iter();
    let held = outputs.filter(move |(_, output)| output.holder == *site);
    held.map(|(digest, output)| FileRef { digest: *digest, bytes: output.bytes })
}

/// Returns the link to the child that holds an output.
pub(crate) fn link_to_holder(
    state: &DurableState,
    children: &ChildRegistry,
    digest: Digest,
) -> Option<LinkId> {
    let (_, link) = children.find(&state.site_outputs.get(&digest)?.holder)?;
    Some(link)
}

/// Returns whether a site output is in the master's own store, because a directly connected worker
/// produced it or its site was full.
pub(crate) fn is_in_master_store(state: &DurableState, digest: Digest) -> bool {
    let output = state.site_outputs.get(&digest);
    output.is_some_and(|output| !retains_outputs(&output.holder))
}

/// Returns whether an output is held by a disconnected foreman.
pub(crate) fn is_site_disconnected(
    state: &DurableState,
    children: &ChildRegistry,
    digest: Digest,
) -> bool {
    let output = state.site_outputs.get(&digest);
    output.is_some_and(|output| {
        retains_outputs(&output.holder) && children.find(&output.holder).is_none()
    })
}
