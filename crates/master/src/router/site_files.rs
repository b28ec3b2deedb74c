//! Handles files that are kept at sites, and the tasks that wait for them. A site output is
//! recomputed if it is lost. A *data file* comes from the site's own storage, and is read again if
//! it is lost. The master tracks both kinds in `site_outputs`. A data file also has an entry in
//! `data_paths`.

use muster_bookkeeping::send_after;
use muster_proto::wire::{DataUnavailable, DataWritten, FoundData};
use muster_proto::{Digest, LinkId, TaskId, Time};
use muster_sched::ChildId;

use crate::attempts::live_tasks::TaskStage;
use crate::chains::recompute::plan_recomputation;
use crate::files::site_data::{READ_AGAIN_AFTER, Requester, record_data_path};
use crate::files::site_outputs::{foreman_peer, is_site_disconnected, link_to_holder, outputs_at};
use crate::{Effect, Master, MasterEvent};

impl Master {
    /// Journals the pending site outputs, and requeues the tasks that were waiting for them.
    pub(super) fn record_site_outputs(&mut self, out: &mut Vec<Effect>) {
        for (peer, outputs) in self.files.unrecorded.take() {
            let journal = &mut self.journal;
            let sites = &mut self.attempts.leases.sites();
            for digest in self.files.record_site_outputs(journal, sites, peer, outputs, out) {
                self.requeue_waiting(digest);
            }
        }
    }

    /// Requeues the tasks that wait for an output, which is either available again or lost for
    /// good.
    pub(super) fn requeue_waiting(&mut self, digest: Digest) {
        let awaited_outputs = &mut self.chains.awaited_outputs;
        awaited_outputs.requeue(self.journal.state(), &mut self.attempts, digest);
    }

    /// Handles a child's reconnect. If the child is a foreman, its outputs become available again.
    /// The foreman may also be asked to read data files in place of a disconnected foreman of the
    /// same site.
    pub(super) fn restore_site_outputs(&mut self, child: ChildId, out: &mut Vec<Effect>) {
        let state = self.journal.state();
        let attempts = &mut self.attempts;
        let awaited_outputs = &mut self.chains.awaited_outputs;
        if let Some(peer) = &foreman_peer(&attempts.leases.children, child).cloned() {
            awaited_outputs.note_reconnect(peer);
            for file in outputs_at(state, peer) {
                attempts.leases.sched.add_file(child, file);
                awaited_outputs.requeue(state, attempts, file.digest);
            }
            attempts.leases.sites().release_surplus_copies(state, child, peer);
        }
        for digest in awaited_outputs.digests() {
            let requests = &mut self.files.data_requests;
            requests.read_elsewhere(state, &attempts.leases.children, digest, out);
        }
    }

    /// Makes a task wait for a site output that its last attempt could not fetch.
    pub(super) fn wait_for_output(
        &mut self,
        now: Time,
        task: TaskId,
        digest: Digest,
        out: &mut Vec<Effect>,
    ) {
        self.chains.awaited_outputs.add(digest, task);
        // If the site is connected, the fetch shows whether it still has the file.
        self.handle_missed(digest, out);
        let Master { chains, files, .. } = self;
        let state = self.journal.state();
        let children = &self.attempts.leases.children;
        chains.awaited_outputs.await_site(now, state, children, digest);
        files.data_requests.read_elsewhere(state, children, digest, out);
        if !state.site_outputs.contains_key(&digest) {
            self.recompute(now, digest, out);
        }
    }

    /// Handles a site's reply that it no longer has one of its site outputs.
    pub(super) fn handle_absent_output(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        out: &mut Vec<Effect>,
    ) {
        let state = self.journal.state();
        let leases = &mut self.attempts.leases;
        let requests = &mut self.files.data_requests;
        if link_to_holder(state, &leases.children, digest) == Some(link)
            && !requests.read_again(state, &leases.children, digest, out)
        {
            leases.sites().end_retention(state, link, [digest]);
            self.replace_lost_output(now, digest, out);
        }
    }

    /// Recomputes outputs whose site has been disconnected for too long, if a task still waits for
    /// them. A data file is requested again instead.
    pub(super) fn recompute_absent(&mut self, now: Time, out: &mut Vec<Effect>) {
        while let Some(digest) = self.chains.awaited_outputs.pop_timed_out(now) {
            let state = self.journal.state();
            let children = &self.attempts.leases.children;
            let requests = &mut self.files.data_requests;
            if requests.read_again(state, children, digest, out)
                || !is_site_disconnected(state, children, digest)
            {
                continue;
            }
            let holder = state.site_outputs.get(&digest).map(|output| &output.holder);
            match holder.and_then(|holder| self.attempts.leases.reserves.late_until(holder)) {
                // Check again soon, because the user may give the site up.
                Some(until) => {
                    let due = until.min(now + muster_proto::limits::FOREMAN_GRACE);
                    self.chains.awaited_outputs.start_timeout(due, digest);
                }
                None => drop(self.recompute(now, digest, out)),
            }
        }
    }

    /// Recomputes an output that no site has any more. If that is impossible, the waiting tasks are
    /// requeued anyway, and find their input missing when they run.
    pub(super) fn replace_lost_output(&mut self, now: Time, digest: Digest, out: &mut Vec<Effect>) {
        // Start the recomputation first, because the `Freed` record makes the master forget which
        // task produced the file.
        let may_recover = self.recompute(now, digest, out);
        self.journal.record(MasterEvent::Freed(vec![digest]), out);
        if !may_recover {
            self.requeue_waiting(digest);
        }
    }

    /// Reruns the task that produced an output, unless it is already being rerun. Returns whether
    /// the output may be recovered.
    fn recompute(&mut self, now: Time, digest: Digest, out: &mut Vec<Effect>) -> bool {
        let state = self.journal.state();
        let variants = &mut self.attempts.queues.variants;
        if state.lineage.is_being_recomputed(digest) {
            return true;
        }
        let Some(submitted) = plan_recomputation(state, variants, digest) else {
            return false;
        };
        let key = state.key(submitted.first);
        self.accept_tasks(now, submitted, out);
        // Let the recomputation skip the queue, because tasks are already waiting for its output.
        self.attempts.leases.sched.move_to_front(key);
        true
    }

    /// Records what a foreman has found in its data directories, and answers the requester.
    pub(super) fn answer_data(
        &mut self,
        now: Time,
        link: LinkId,
        reply: FoundData,
        out: &mut Vec<Effect>,
    ) {
        let Some(request) = self.files.data_requests.take_answered(link, reply.ask) else {
            return;
        };
        let found = reply.found;
        let sites = &mut self.attempts.leases.sites();
        if let Ok(file) = found
            && self.files.unrecorded.add_data(sites, link, file)
        {
            self.record_site_outputs(out);
            let journal = &mut self.journal;
            let children = &self.attempts.leases.children;
            record_data_path(journal, children, link, file.digest, request.place, out);
        }
        // Either a user asked for the file, or the master did because its copy was lost.
        match request.requester {
            Requester::User(user, request_id) => {
                let answer = FoundData { ask: request_id, found };
                out.push(send_after(self.journal.last(), user, answer));
            }
            Requester::Lost(digest)
                if matches!(found, Err(DataUnavailable::NoSite | DataUnavailable::NotAllowed)) =>
            {
                // The site cannot serve the request at the moment, so ask again later.
                let due = now + READ_AGAIN_AFTER;
                self.chains.awaited_outputs.start_timeout(due, digest);
            }
            Requester::Lost(digest) => {
                if !found.is_ok_and(|file| file.digest == digest) {
                    // The file has changed or is gone. Stop tracking it, so that the tasks that
                    // read it fail with an error that names it.
                    let mut sites = self.attempts.leases.sites();
                    sites.end_retention(self.journal.state(), link, [digest]);
                    self.journal.record(MasterEvent::Freed(vec![digest]), out);
                }
                self.requeue_waiting(digest);
            }
        }
    }

    /// Advances the writes of outputs to site storage, and accepts the results whose writes ended.
    pub(super) fn write_outputs(&mut self, now: Time, out: &mut Vec<Effect>) {
        let mut outcomes = Vec::new();
        for task in self.attempts.leases.advance_writes(now, &self.journal, out) {
            let leases = &self.attempts.leases;
            if let Some(TaskStage::Arriving { result, .. }) = leases.tasks().stage_of(task) {
                // The master may have downloaded outputs only to relay them to another site. Delete
                // these copies now, before the outcome adds references to them.
                let relayed = result.ran.stored().map(|(output, _)| output.file.digest).collect();
                self.files.delete_deferred(&self.journal, &leases.arrivals, relayed, out);
            }
            outcomes.extend(self.accept_arrived(now, task, out));
        }
        self.record_outcomes(now, outcomes, out);
    }

    /// Handles a site's answer to a write request. An output that was written is from then on
    /// tracked as a data file of that site.
    pub(super) fn accept_written(
        &mut self,
        now: Time,
        link: LinkId,
        answer: DataWritten,
        out: &mut Vec<Effect>,
    ) {
        self.files.data_requests.answer_check(link, answer, out);
        let state = self.journal.state();
        let leases = &mut self.attempts.leases;
        let Some((file, place)) = leases.writes.accept_answer(now, link, answer) else {
            return;
        };
        // A file that is already tracked as a task's site output does not become a data file.
        let is_site_output = state.site_outputs.contains_key(&file.digest)
            && !state.data_paths.contains_key(&file.digest);
        if !is_site_output && self.files.unrecorded.add_data(&mut leases.sites(), link, file) {
            self.record_site_outputs(out);
            let journal = &mut self.journal;
            let children = &self.attempts.leases.children;
            record_data_path(journal, children, link, file.digest, place, out);
        }
    }
}
