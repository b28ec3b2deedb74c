//! Recomputes lost site outputs: runs the task that made an output again, without a user, for the tasks that need it.
//!
//! A disconnected site may come back with its outputs. The master waits for it as long as the recomputation would take, and
//! at least as long as for a foreman's leases. So whatever the site does, waiting at most doubles the time.

use std::sync::Arc;

use muster_proto::limits::{FOREMAN_GRACE, TASK_NUMBER_MAX};
use muster_proto::task::TaskBody;
use muster_proto::{AttemptNo, Digest, TaskId, Time};
use muster_sched::QueueEnd;

use crate::files::site_outputs::retains_outputs;
use crate::{DurableState, Maker};
use crate::{Effect, Master, MasterEvent, Submitted};

/// The session under which a master submits tasks itself.
pub const RECOMPUTE_SESSION: u64 = u64::MAX;

impl DurableState {
    /// Returns the task to run for lost contents: their source, or else a step that has passed them
    /// on and has other bytes to read by now.
    pub(crate) fn maker_of(&self, digest: Digest) -> Option<(TaskId, &Maker)> {
        let reads_other_bytes = |(_, maker): &(TaskId, &Maker)| {
            let body = self.with_new_inputs(&maker.body);
            maker
                .template
                .files()
                .chain(body.files())
                .all(|input| input.file.digest != digest)
        };
        self.lineage
            .maker(digest)
            .or_else(|| self.lineage.passers(digest).find(reads_other_bytes))
    }

    /// Returns a task with the present contents of the outputs that it reads.
    fn with_new_inputs(&self, body: &TaskBody) -> TaskBody {
        let mut body = body.clone();
        for made in body.progress.iter_mut().flat_map(|it| &mut it.made_inputs) {
            if let Some(new) = self.recomputed.update(made) {
                *made = new;
            }
        }
        body
    }
}

impl Master {
    /// Runs the task that made an output again, unless that is under way. Returns whether the output may come back.
    pub(crate) fn recompute(&mut self, now: Time, digest: Digest, out: &mut Vec<Effect>) -> bool {
        if self.state.lineage.is_pending(digest) {
            return true;
        }
        let Some((of, maker)) = self.state.maker_of(digest) else {
            return false;
        };
        let (contents, mut body) = (
            Arc::clone(&maker.template),
            self.state.with_new_inputs(&maker.body),
        );
        body.progress
            .get_or_insert_default()
            .recomputes
            .get_or_insert(of);
        let first = self.state.numbering.next_task();
        if first.0 > TASK_NUMBER_MAX {
            return false;
        }
        let mut templates = self.state.templates.iter().rev();
        let known = templates.find(|(_, shared)| shared.template == contents);
        let (template, contents) = match known {
            Some((known, _)) => (*known, None),
            None => (self.number_template(), Some(contents)),
        };
        let submitted = Submitted {
            session: RECOMPUTE_SESSION,
            sequence: of.0,
            template,
            contents,
            first,
            tasks: vec![body],
            part: None,
            keys: Vec::new(),
        };
        // The tasks that need the output have waited already.
        self.accept(now, submitted, QueueEnd::Front, out);
        true
    }

    /// Starts the timeout after which an output is recomputed, if its site is disconnected.
    pub(crate) fn await_site(&mut self, now: Time, digest: Digest) {
        if let Some((_, maker)) = self.state.lineage.maker(digest)
            && self.is_site_disconnected(digest)
            && let Some(output) = self.state.site_outputs.get(&digest)
        {
            // The outputs of a lost chain are missed one after the other, and share one wait.
            let since = self
                .awaited_outputs
                .absent_since(output.holder.clone(), now);
            let due = since + maker.wall.max(FOREMAN_GRACE);
            self.awaited_outputs.start_timeout(due.max(now), digest);
        }
    }

    /// Whether an output stays at a site that is disconnected.
    pub(crate) fn is_site_disconnected(&self, digest: Digest) -> bool {
        let output = self.state.site_outputs.get(&digest);
        output.is_some_and(|output| {
            retains_outputs(&output.holder) && self.children.find(&output.holder).is_none()
        })
    }

    /// Recomputes outputs whose site has been disconnected for too long, if a task still waits for them.
    /// A data file is requested again instead.
    pub(crate) fn recompute_absent(&mut self, now: Time, out: &mut Vec<Effect>) {
        while let Some(digest) = self.awaited_outputs.pop_timed_out(now) {
            if !self.read_data_again(digest, out) && self.is_site_disconnected(digest) {
                self.recompute(now, digest, out);
            }
        }
    }

    /// Gives a task the new contents of inputs that were computed again. Returns whether it had any.
    /// It begins anew: its checkpoint and its attempts so far come from the lost contents.
    pub(crate) fn update_inputs(&mut self, task: TaskId, out: &mut Vec<Effect>) -> bool {
        let Some(open) = self
            .state
            .open
            .get(&task)
            .filter(|_| !self.state.recomputed.is_empty())
        else {
            return false;
        };
        let (made, has_saved) = (
            self.state.recomputed.updates(&open.body),
            open.body.checkpoint().is_some(),
        );
        if made.is_empty() {
            return false;
        }
        let last = AttemptNo {
            epoch: self.state.epoch,
            n: self.live_tasks.get(&task).map_or(0, |live| live.attempts),
        };
        self.record(MasterEvent::Outdated(task, last), out);
        if has_saved {
            self.record(MasterEvent::Checkpointed(task, Box::default()), out);
        }
        self.record_before_assignments(MasterEvent::Received(task, made), out);
        true
    }

    /// Says which outputs tasks have read in two forms.
    pub(crate) fn mixture_notes(&self) -> impl Iterator<Item = String> {
        self.state
            .recomputed
            .mixed()
            .take(MIXTURES_NOTED_MAX)
            .map(|mixed| mixed.to_string())
    }

    /// Says how many tasks are recomputing outputs, if any.
    pub(crate) fn recompute_note(&self) -> Option<String> {
        let count = self.state.lineage.recomputing_count();
        (count > 0)
            .then(|| format!("{count} task(s) run again because a site has lost their outputs"))
    }
}

/// Notes of the status about changed outputs. `explain` and the event log have all.
const MIXTURES_NOTED_MAX: usize = 8;
