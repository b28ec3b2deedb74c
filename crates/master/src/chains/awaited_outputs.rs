//! Tracks tasks that are blocked on a site output.

use std::collections::{BTreeMap, BTreeSet};

use muster_bookkeeping::ChildRegistry;
use muster_proto::limits::FOREMAN_GRACE;
use muster_proto::machine::Deadline;
use muster_proto::task::InputFile;
use muster_proto::{Digest, Peer, TaskId, Time};

use crate::DurableState;
use crate::attempts::Attempts;
use crate::files::file_timers::FileTimers;
use crate::files::site_outputs::is_site_disconnected;

/// The tasks that wait for each output, until its site reconnects or the output is recomputed.
#[derive(Debug, Default)]
pub(crate) struct AwaitedOutputs {
    tasks: BTreeMap<Digest, BTreeSet<TaskId>>,
    /// For each output at a disconnected site, when to stop waiting and recompute it.
    timeouts: FileTimers,
    /// When each foreman was first found to be disconnected.
    disconnected_at: BTreeMap<Peer, Time>,
}

impl AwaitedOutputs {
    /// Makes a task wait for an output.
    pub fn add(&mut self, digest: Digest, task: TaskId) {
        self.tasks.entry(digest).or_default().insert(task);
    }

    /// Requeues the tasks that wait for an output, which is either available again or lost for
    /// good.
    pub fn requeue(&mut self, state: &DurableState, attempts: &mut Attempts, digest: Digest) {
        for task in self.tasks.remove(&digest).unwrap_or_default() {
            if state.open.contains_key(&task) {
                attempts.queues.requeue(state, &mut attempts.leases, task, None);
            }
        }
    }

    /// Returns the input that a task waits for, if it waits for a site output.
    pub fn awaited_input_of<'a>(
        &self,
        state: &'a DurableState,
        task: TaskId,
    ) -> Option<&'a InputFile> {
        state.inputs(task).find(|input| self.is_waiting(input.file.digest, task))
    }

    /// Starts the timeout after which an output is recomputed, if its site is disconnected.
    pub fn await_site(
        &mut self,
        now: Time,
        state: &DurableState,
        children: &ChildRegistry,
        digest: Digest,
    ) {
        if let Some((_, producer)) = state.lineage.maker(digest)
            && is_site_disconnected(state, children, digest)
            && let Some(output) = state.site_outputs.get(&digest)
        {
            // Measure from when the site was first found to be disconnected. In a chain of tasks,
            // missing outputs are discovered one by one, and their timeouts should not add up.
            let since = self.disconnected_since(output.holder.clone(), now);
            // Wait as long as recomputing would take (the producer's run time), but at least as
            // long as a foreman is given to reconnect.
            let due = since + producer.wall.max(FOREMAN_GRACE);
            self.start_timeout(due.max(now), digest);
        }
    }

    /// Returns whether a task waits for an output.
    fn is_waiting(&self, digest: Digest, task: TaskId) -> bool {
        self.tasks.get(&digest).is_some_and(|tasks| tasks.contains(&task))
    }

    /// Returns all outputs for which a task waits.
    pub fn digests(&self) -> Vec<Digest> {
        self.tasks.keys().copied().collect()
    }

    /// Returns when a foreman was first seen to be disconnected. The first call records `now`.
    pub fn disconnected_since(&mut self, foreman: Peer, now: Time) -> Time {
        *self.disconnected_at.entry(foreman).or_insert(now)
    }

    /// Postpones all timeouts by `extension`.
    pub fn extend_waits(&mut self, extension: muster_proto::Span) {
        self.disconnected_at.values_mut().for_each(|since| *since = *since + extension);
        let mut old_timeouts = std::mem::take(&mut self.timeouts);
        while let Some(Deadline { at, .. }) = old_timeouts.deadline()
            && let Some(digest) = old_timeouts.pop_due(at)
        {
            self.timeouts.set(at + extension, digest);
        }
    }

    /// Records that a foreman has reconnected.
    pub fn note_reconnect(&mut self, foreman: &Peer) {
        self.disconnected_at.remove(foreman);
    }

    /// Sets an output's timeout, unless it already has one.
    pub fn start_timeout(&mut self, due: Time, digest: Digest) {
        if !self.timeouts.contains(digest) {
            self.timeouts.set(due, digest);
        }
    }

    /// Takes the next output whose timeout is over, and for which a task still waits.
    pub fn pop_timed_out(&mut self, now: Time) -> Option<Digest> {
        std::iter::from_fn(|| self.timeouts.pop_due(now))
            .find(|digest| self.tasks.contains_key(digest))
    }

    /// Returns when the earliest timeout expires.
    pub fn deadline(&self) -> Option<Deadline> {
        self.timeouts.deadline()
    }
}
