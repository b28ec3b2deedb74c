//! Outputs that stay at their site: which foreman has them, who needs them elsewhere, and when they are deleted.
//!
//! A master does not fetch such outputs with the result. Tasks that need one are placed at its site if possible. If they run
//! elsewhere, or a user wants the file, the request for it reaches the master, which fetches it from the site then.

use muster_proto::limits::SITE_OUTPUT_GRACE;
use muster_proto::machine::Urgency;
use muster_proto::outcome::{Failure, Loss, RunResult};
use muster_proto::task::{FileRef, InputFile};
use muster_proto::wire::Retention;
use muster_proto::{AttemptId, Digest, LinkId, Peer, Role, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::leases::TaskStage;
use crate::views::history::TaskEvent;
use crate::{Effect, Master, MasterEvent};

/// Whether a child retains outputs: foremen do, workers do not.
pub(crate) fn retains_outputs(peer: &Peer) -> bool {
    peer.role == Role::Foreman
}

impl Master {
    /// The identity of `child`, if it is a foreman.
    pub(crate) fn foreman_peer(&self, child: ChildId) -> Option<&Peer> {
        self.children
            .peer_of(child)
            .filter(|peer| retains_outputs(peer))
    }

    /// Notes the site outputs of an accepted result, and tells the foreman to retain them before it may drop the result.
    pub(crate) fn note_site_outputs(&mut self, link: LinkId, child: ChildId, ran: &RunResult) {
        let files: Vec<FileRef> = ran.staying().collect();
        let peer = self.children.peer_of(child);
        let Some(peer) = peer.filter(|_| !files.is_empty()).cloned() else {
            return;
        };
        // The outputs of a worker were fetched, and stay here.
        if retains_outputs(&peer) {
            for file in &files {
                self.outbox
                    .set_retention(link, self.state.master, file.digest, Retention::Kept);
                self.sched.add_file(child, *file);
            }
        }
        self.unrecorded_outputs.push((peer, files));
    }

    /// Records the site outputs that [`Master::note_site_outputs`] has noted, before the outcomes that refer to them. One copy
    /// is enough: of a file that is available elsewhere the new copy is released.
    pub(crate) fn record_site_outputs(&mut self, out: &mut Vec<Effect>) {
        for (peer, files) in std::mem::take(&mut self.unrecorded_outputs) {
            let is_surplus = |file: &FileRef| self.is_available_elsewhere(&peer, file.digest);
            let (surplus, files): (Vec<FileRef>, _) = files.into_iter().partition(is_surplus);
            let foreman = self.children.find(&peer).filter(|_| retains_outputs(&peer));
            if let Some((_, link)) = foreman {
                self.end_retention(link, surplus.iter().map(|file| file.digest));
            }
            if files.is_empty() {
                continue;
            }
            let digests: Vec<Digest> = files.iter().map(|file| file.digest).collect();
            self.record(MasterEvent::Kept(peer, files), out);
            self.full_sites.is_stale = true;
            for digest in &digests {
                self.requeue_waiting(*digest);
            }
            self.files.add_candidates(digests);
        }
    }

    /// Whether another site that is connected, or this master, keeps an output that `peer` has made as well.
    fn is_available_elsewhere(&self, peer: &Peer, digest: Digest) -> bool {
        let output = self.state.site_outputs.get(&digest);
        output.is_some_and(|output| {
            let holder = &output.holder;
            holder != peer && (!retains_outputs(holder) || self.children.find(holder).is_some())
        })
    }

    /// Tells a child again which outputs it retains: its result had counted already, and it does not know that.
    pub(crate) fn repeat_retention(&mut self, link: LinkId, child: ChildId, ran: &RunResult) {
        let peer = self.children.peer_of(child);
        let is_held = |file: &FileRef| {
            let output = self.state.site_outputs.get(&file.digest);
            output.is_some_and(|output| Some(&output.holder) == peer)
        };
        for file in ran.staying().filter(is_held) {
            self.outbox
                .set_retention(link, self.state.master, file.digest, Retention::Kept);
        }
    }

    /// Handles the reconnect of a foreman: the scheduler learns which outputs it has, and it learns which of its copies are
    /// surplus by now.
    pub(crate) fn restore_site_outputs(&mut self, child: ChildId) {
        let Some(peer) = &self.foreman_peer(child).cloned() else {
            return;
        };
        self.awaited_outputs.note_return(peer);
        let outputs = self.state.site_outputs.iter();
        let held: Vec<FileRef> = outputs
            .filter(|(_, output)| output.holder == *peer)
            .map(|(digest, output)| FileRef {
                digest: *digest,
                bytes: output.bytes,
            })
            .collect();
        let surplus = self.state.surplus_copies.iter();
        let surplus: Vec<Digest> = surplus
            .filter(|(holder, _)| holder == peer)
            .map(|(_, digest)| *digest)
            .collect();
        for file in held {
            self.sched.add_file(child, file);
            self.requeue_waiting(file.digest);
        }
        if let Some(link) = self.children.link_of(child) {
            self.end_retention(link, surplus);
        }
    }

    /// Tells a foreman that it need not retain these outputs any more.
    pub(crate) fn end_retention(
        &mut self,
        link: LinkId,
        digests: impl IntoIterator<Item = Digest>,
    ) {
        for digest in digests {
            self.outbox
                .set_retention(link, self.state.master, digest, Retention::Freed);
        }
    }

    /// Fetches a file that was requested here and is not stored, if it stays at a connected site.
    pub(crate) fn fetch_from_site(&mut self, now: Time, digest: Digest, out: &mut Vec<Effect>) {
        let Some(output) = self.state.site_outputs.get(&digest) else {
            return;
        };
        if !retains_outputs(&output.holder) {
            return self.replace_lost_output(now, digest, out);
        }
        let bytes = output.bytes;
        if let Some((_, link)) = self.children.find(&output.holder) {
            // The request does not say for which task it is.
            let urgency = Urgency::default();
            let file = FileRef { digest, bytes };
            self.fetches.start(link, file, urgency, None, out);
        }
    }

    /// Handles the reply of a site that it does not have an output which stays there.
    pub(crate) fn handle_absent_output(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        out: &mut Vec<Effect>,
    ) {
        let output = self.state.site_outputs.get(&digest);
        let holder = output.and_then(|output| self.children.find(&output.holder));
        if holder.is_some_and(|(_, of)| of == link) && !self.read_data_again(digest, out) {
            self.end_retention(link, [digest]);
            self.replace_lost_output(now, digest, out);
        }
    }

    /// Recomputes an output that no site has any more. If that is impossible, the tasks that need it find out when they run.
    fn replace_lost_output(&mut self, now: Time, digest: Digest, out: &mut Vec<Effect>) {
        let may_come = self.recompute(now, digest, out);
        self.record(MasterEvent::Freed(vec![digest]), out);
        if !may_come {
            self.requeue_waiting(digest);
        }
    }

    /// The input that an attempt lacked, if it stays at a site or is being recomputed.
    pub(crate) fn missing_site_output(&self, task: TaskId, ran: &RunResult) -> Option<FileRef> {
        let Err(Failure::InputMissing(name)) = &ran.result else {
            return None;
        };
        // Its own producer has other bytes by now, even if a later step still has the lost ones.
        if !self
            .state
            .recomputed
            .updates(&self.state.open.get(&task)?.body)
            .is_empty()
        {
            return None;
        }
        let may_come = |input: &&InputFile| {
            let digest = input.file.digest;
            let is_kept = self.state.site_outputs.contains_key(&digest);
            let may_be_made =
                self.state.lineage.is_pending(digest) || self.state.maker_of(digest).is_some();
            input.name == *name && (is_kept || may_be_made)
        };
        // A made input replaces a submitted one of its name, which a step may have passed on to a site.
        let made = self
            .state
            .open
            .get(&task)?
            .body
            .made_inputs()
            .iter()
            .flat_map(|it| &it.files);
        let mut made = made.filter(|it| it.name == *name).peekable();
        let input = if made.peek().is_some() {
            made.find(may_come)
        } else {
            self.state.inputs(task).find(may_come)
        };
        input.map(|input| input.file)
    }

    /// Makes the task of an attempt wait for a site output that `child` could not get.
    pub(crate) fn wait_for_output(
        &mut self,
        now: Time,
        attempt: AttemptId,
        child: ChildId,
        file: FileRef,
        out: &mut Vec<Effect>,
    ) {
        let AttemptId { key, attempt_no } = attempt;
        self.sched.remove_file(child, file);
        self.sched.remove(key);
        self.live_tasks.or_default(key.task).stage = TaskStage::Ready;
        self.attempts.add_loss(Loss::NotStaged);
        let event = TaskEvent::Lost(attempt_no, Loss::NotStaged);
        self.history.add(now, key.task, event);
        self.awaited_outputs.add(file.digest, key.task);
        // If the site is connected, the fetch shows whether it still has the file.
        self.fetch_from_site(now, file.digest, out);
        self.await_site(now, file.digest);
        self.read_data_elsewhere(file.digest, out);
        if !self.state.site_outputs.contains_key(&file.digest) {
            self.recompute(now, file.digest, out);
        }
    }

    /// The input that a task waits for, if it waits for a site output.
    pub(crate) fn awaited_output(&self, task: TaskId) -> Option<&InputFile> {
        self.state
            .inputs(task)
            .find(|input| self.awaited_outputs.is_waiting(input.file.digest, task))
    }

    /// Puts the tasks that wait for an output back into their queues: it is available again, or lost for good.
    pub(crate) fn requeue_waiting(&mut self, digest: Digest) {
        for task in self.awaited_outputs.take_tasks(digest) {
            if self.state.open.contains_key(&task) {
                self.requeue(task, None);
            }
        }
    }

    /// Whether a site output is kept here, because a worker of this master made it or its site
    /// was full.
    pub(crate) fn is_kept_here(&self, digest: Digest) -> bool {
        let output = self.state.site_outputs.get(&digest);
        output.is_some_and(|output| !retains_outputs(&output.holder))
    }

    /// Lets the site of an unreferenced output delete it. A disconnected site is asked again after another grace period.
    pub(crate) fn free_site_output(&mut self, now: Time, digest: Digest, out: &mut Vec<Effect>) {
        let Some(output) = self.state.site_outputs.get(&digest) else {
            return;
        };
        if !retains_outputs(&output.holder) {
            self.files.add_candidates([digest]);
        } else if let Some((_, link)) = self.children.find(&output.holder) {
            self.end_retention(link, [digest]);
        } else {
            return self.files.schedule_at_site(now + SITE_OUTPUT_GRACE, digest);
        }
        self.needs_tick = true;
        self.record(MasterEvent::Freed(vec![digest]), out);
    }
}
