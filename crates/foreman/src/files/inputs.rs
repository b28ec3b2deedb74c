//! Inputs that arrive from parents, or cannot be had.

use std::sync::Arc;

use muster_proto::Time;
use muster_proto::machine::{FetchResult, Gate, Output};
use muster_proto::outcome::{AttemptEnd, Failure, Loss, RunResult};
use muster_proto::{Digest, LinkId, Role, TaskKey};
use muster_sched::{FetchCompletion, QueueEnd};

use crate::attempts::leases::{Lease, LeaseStage};
use crate::{Effect, Foreman};

impl Foreman {
    /// Handles the end of a fetch, from a parent or a child.
    pub(crate) fn finish_fetch(
        &mut self,
        now: Time,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        if self.parents.contains(link) {
            self.finish_input_fetch(link, digest, result, out);
        } else {
            self.finish_output_fetch(link, digest, result, out);
        }
        self.relieve_disk(now, result, out);
    }

    fn finish_input_fetch(
        &mut self,
        link: LinkId,
        digest: Digest,
        result: FetchResult,
        out: &mut Vec<Effect>,
    ) {
        let is_disk_full = result == FetchResult::DiskFull;
        if is_disk_full {
            self.disk.refused_inputs.insert(digest);
            self.park_all_but_first();
        }
        match self.cache.finish_fetch(link, digest, result) {
            FetchCompletion::Stored(tasks) => {
                let bytes = self.cache.bytes_of(digest).unwrap_or_default();
                self.admission.raise_limit(self.cache.bytes_needed(), bytes);
                tasks.into_iter().for_each(|key| self.add_input(key));
            }
            FetchCompletion::Retry(streamed_to) => {
                self.stage_again(streamed_to);
                out.extend(self.cache.fetch_from(link, digest));
            }
            FetchCompletion::Failed(tasks) => {
                for key in tasks {
                    let is_final = self.is_authoritative(link, key);
                    let result = if is_final {
                        result
                    } else {
                        FetchResult::Failed
                    };
                    self.fail_input(key, digest, result);
                }
            }
            FetchCompletion::Ignored => {}
        }
        if is_disk_full && self.cache.bytes_of(digest).is_none() {
            // Nothing needs the file any more: the part that has arrived is deleted.
            let gate = Gate::Durable(self.journal.last());
            out.push(Output::Forget { digest, gate });
        }
    }

    /// Lets tasks go on that wait for a file, because it has begun to arrive and is served meanwhile.
    pub(crate) fn start_streaming(&mut self, digest: Digest) {
        if self.admission.is_limited() {
            // The disk may not have space for the whole file.
            return;
        }
        for key in self.cache.start_streaming(digest) {
            self.add_input(key);
        }
    }

    /// Makes tasks wait again for a file that has stopped streaming, unless they have been placed.
    pub(crate) fn stage_again(&mut self, streamed_to: Vec<TaskKey>) {
        for key in streamed_to {
            match self.leases.get_mut(&key).map(|lease| &mut lease.stage) {
                Some(LeaseStage::Staging { missing }) => *missing += 1,
                Some(stage @ (LeaseStage::Ready | LeaseStage::Waiting { child: None })) => {
                    *stage = LeaseStage::Staging { missing: 1 };
                    self.sched.forget(key);
                }
                Some(
                    LeaseStage::Parked
                    | LeaseStage::Waiting { .. }
                    | LeaseStage::Leased { .. }
                    | LeaseStage::Arriving,
                )
                | None => {}
            }
        }
    }

    /// Fetches a file again that is missing or damaged in the store, from the parent of a lease that needs it.
    pub(crate) fn replace_missing_input(&mut self, digest: Digest, out: &mut Vec<Effect>) {
        if !self.cache.is_stored(digest) {
            return;
        }
        let needs_it = |lease: &Lease| {
            let task = lease.assigned();
            task.is_some_and(|task| task.input_name(digest).is_some())
        };
        let needing = self.leases.iter().filter(|(_, lease)| needs_it(lease));
        let linked = needing.filter_map(|(key, _)| Some((*key, self.parents.link_to(key.master)?)));
        let link = linked.min().map(|(_, link)| link);
        self.cache.replace_missing(digest, link, out);
    }

    /// Whether the peer of `link` can say for certain that a task's input does not exist. Only the task's own master can:
    /// another master has other files, and a foreman may have lost its files.
    fn is_authoritative(&self, link: LinkId, key: TaskKey) -> bool {
        let peer = self.parents.peer_at(link);
        self.parents.link_to(key.master) == Some(link)
            && peer.is_some_and(|peer| peer.role == Role::Master)
    }

    /// Notes that an input of a lease has arrived. With the last one the lease is ready.
    fn add_input(&mut self, key: TaskKey) {
        let lease = self.leases.get_mut(&key);
        if let Some(LeaseStage::Staging { missing }) = lease.map(|lease| &mut lease.stage) {
            *missing -= 1;
            if *missing == 0 {
                self.enqueue(key, QueueEnd::Back, None);
            }
        }
    }

    /// Ends a lease whose input cannot be had: as failed if its master does not have the file, as lost otherwise. An attempt
    /// that was placed while the file streamed fails at its worker.
    fn fail_input(&mut self, key: TaskKey, digest: Digest, result: FetchResult) {
        let Some(lease) = self.leases.get(&key) else {
            return;
        };
        let is_unplaced = matches!(
            lease.stage,
            LeaseStage::Staging { .. } | LeaseStage::Waiting { .. } | LeaseStage::Ready
        );
        let Some(task) = lease.assigned().filter(|_| is_unplaced) else {
            return;
        };
        let (attempt_no, name) = (lease.attempt_no, task.input_name(digest));
        // The master may not have the outputs of predecessors yet.
        let is_final = result == FetchResult::Absent && !lease.is_ahead();
        self.sched.forget(key);
        match name {
            Some(name) if is_final => {
                self.end_lease(key);
                let failure = Err(Failure::InputMissing(name));
                let ran = RunResult::without_run(self.config.name.clone(), failure);
                self.report(key, attempt_no, AttemptEnd::Ran(Arc::new(ran)));
            }
            Some(_) | None => self.lose_lease(key, Loss::NotStaged),
        }
    }
}
