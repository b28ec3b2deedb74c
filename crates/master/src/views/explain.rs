//! Explains the state and history of a task or file, for `muster explain`.

use muster_proto::limits::EXPLAINED_MAX;
use muster_proto::task::{Command, InputFile, SERVER_REFUSED};
use muster_proto::wire::ExplainReply;
use muster_proto::{Digest, TaskId, Time, WallStart};
use muster_sched::{ChildId, PoolTracker, WaitReason};

use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::project_resources::{counted_needs, project_resources_note};
use crate::attempts::queues::Queues;
use crate::chains::awaited_outputs::AwaitedOutputs;
use crate::files::site_outputs::is_kept_here;
use crate::users::submit_table::describe_submit;
use crate::views::demand::pool_notes_of;
use crate::views::history::{HistoryEntry, describe_outcome};
use crate::views::status::full_disk_note;
use crate::{DurableState, wall_ms};

/// What explanations are made from.
pub(crate) struct Explainer<'a> {
    pub state: &'a DurableState,
    pub leases: &'a Leases,
    pub queues: &'a Queues,
    pub awaited_outputs: &'a AwaitedOutputs,
    pub pools: &'a PoolTracker,
    pub wall: WallStart,
}

impl Explainer<'_> {
    /// Lists a task's events and its present state.
    pub fn explain_task(&self, now: Time, task: TaskId) -> ExplainReply {
        let describe = |entry: &HistoryEntry| {
            let event = entry.event.describe(|child| self.name_of(child));
            format!("{} ago: {event}", now.since(entry.at))
        };
        let entries: Vec<&HistoryEntry> = self.leases.history.of(task).collect();
        let skipped = entries.len().saturating_sub(EXPLAINED_MAX - 7);
        let shown = entries.iter().skip(skipped).copied();
        let mut lines: Vec<String> = shown.map(describe).collect();
        if let Some(name) = self.state.submitters.of(task) {
            lines.insert(0, format!("submitted by {name}"));
        }
        if skipped > 0 {
            lines.insert(0, format!("{skipped} earlier event(s)"));
        }
        lines.extend(describe_submit(wall_ms(now, self.wall), self.state, task));
        lines.extend(self.describe_allocation(task));
        lines.extend(self.describe_checkpoint(task));
        let mut mixed = self.state.recomputed.mixed();
        lines.extend(
            mixed
                .find(|it| it.producer == task || it.earlier_reader == task)
                .map(|it| it.to_string()),
        );
        lines.push(self.describe_state(now, task));
        ExplainReply { lines }
    }

    /// Says what the checkpoint of an open task holds.
    fn describe_checkpoint(&self, task: TaskId) -> Option<String> {
        let saved = self.state.open.get(&task)?.body.checkpoint()?;
        let files = saved.files.len();
        let held = format!(
            "its checkpoint holds {} of run time in {files} file(s)",
            saved.run_time
        );
        Some(match saved.empty_stops {
            0 => held,
            stops => format!(
                "{held}; {stops} periodic stop(s) saved nothing, and each has doubled the interval"
            ),
        })
    }

    /// Says what a task gets, if that is not what its submit asks for.
    fn describe_allocation(&self, task: TaskId) -> Option<String> {
        let submitted = self.state.open.get(&task)?.template;
        let own = self.leases.tasks().variant_of(task);
        let variant = own.unwrap_or_else(|| self.queues.variants.first(submitted));
        let resources = self.queues.variants.get(variant)?.resources;
        let why = match own {
            Some(_) => "an attempt has needed more",
            None => "others of its category have used that",
        };
        Some(format!("gets {resources}: {why}"))
    }

    /// Says, as the end of a sentence, what the submit of an open task asks for.
    fn describe_request(&self, task: TaskId) -> Option<String> {
        let template = self.state.open.get(&task)?.template;
        let resources = self.state.templates.get(&template)?.template.resources;
        Some(format!("; it asks for {resources}"))
    }

    /// Says which tasks need a file, and where it stays.
    pub fn explain_file(&self, digest: Digest) -> String {
        let needed = match self.state.reference_count(digest) {
            0 => "no unfinished task needs it".to_owned(),
            count => format!("{count} task(s), templates or undelivered results need it"),
        };
        match self.state.site_outputs.get(&digest) {
            Some(output) if !is_kept_here(self.state, digest) => {
                format!("this master: {needed}; it stays at {}", output.holder)
            }
            Some(_) => format!("this master: {needed}; it stays here"),
            None => format!("this master: {needed}"),
        }
    }

    fn name_of(&self, child: ChildId) -> String {
        self.leases
            .children
            .peer_of(child)
            .map_or_else(|| "one that has left".to_owned(), ToString::to_string)
    }

    /// Says where a task is, or why it waits (M14).
    pub fn describe_state(&self, now: Time, task: TaskId) -> String {
        if let Some(outcome) = self.state.undelivered.get(&task) {
            let outcome = describe_outcome(outcome);
            return format!("{task} has ended, result not yet delivered: {outcome}");
        }
        if !self.state.open.contains_key(&task) {
            let state = if self.state.numbering.is_issued(task) {
                "has ended, result delivered"
            } else if self.state.numbering.is_skipped(task) {
                "is unknown: the master was restored from a copy that did not have it"
            } else {
                "was never submitted"
            };
            return format!("{task} {state}");
        }
        match self.leases.tasks().stage_of(task) {
            Some(TaskStage::Leased { attempt_no, child }) => {
                let child = self.name_of(*child);
                format!("{task} runs or waits at {child}, attempt {attempt_no}")
            }
            Some(TaskStage::Ahead { child, .. }) => format!(
                "{}; it is leased ahead to {}, which starts it without the master",
                self.explain_wait(now, task),
                self.name_of(*child)
            ),
            Some(TaskStage::Arriving { result, .. }) => {
                let Some(holder) = self.leases.children.peer_of(result.child) else {
                    return format!("{task} is arriving");
                };
                if let Some(awaited) = self.state.awaited_task(task) {
                    return format!(
                        "{task} has run at {holder}; its result counts after that of {awaited}"
                    );
                }
                format!(
                    "{task} has run at {holder}; {} file(s) of its result are being received{}",
                    result.missing.len(),
                    full_disk_note(&self.leases.arrivals)
                        .map(|it| format!("; {it}"))
                        .unwrap_or_default()
                )
            }
            Some(TaskStage::Ready) | None => self.explain_wait(now, task),
        }
    }

    fn explain_wait(&self, now: Time, task: TaskId) -> String {
        if let Some(InputFile { name, file, .. }) = self.awaited_outputs.input_of(self.state, task)
        {
            return if self.state.lineage.is_pending(file.digest) {
                format!("{task} waits: its input {name} was lost and is computed again")
            } else {
                format!("{task} waits for a disconnected site that has its input {name}")
            };
        }
        if let Some(awaited) = self.state.awaited_task(task) {
            return format!("{task} waits for {awaited}");
        }
        if let Some(recovery) = self.queues.recovery().filter(|it| it.holds(task)) {
            return format!("{task} waits: {}", recovery.note(now));
        }
        if self.queues.back_offs().is_delayed(task) {
            return format!(
                "{task} waits a moment: it ended with code 85, and its checkpoint has not changed"
            );
        }
        if self.queues.suspects().is_held_back(task) {
            return format!(
                "{task} waits: workers have ended while they ran it, and such tasks run one at a time"
            );
        }
        let placement = self.explain_placement(now, task);
        let notes = pool_notes_of(self.pools, &self.leases.sched, self.state.key(task)).into_iter();
        ExplainReply::line(notes.fold(placement, |line, note| format!("{line}; {note}")))
    }

    /// Says why no child can be given work.
    fn describe_no_child(&self) -> &'static str {
        if self.leases.children.connected().next().is_some() {
            "the connected sites offer no slots: they have no workers, or are stopped or draining"
        } else {
            "no worker or foreman is connected"
        }
    }

    /// Says why the scheduler does not place a task.
    fn explain_placement(&self, now: Time, task: TaskId) -> String {
        let sched = &self.leases.sched;
        match sched.explain_wait(self.state.key(task)) {
            Some(WaitReason::NoChild) => format!("{task} waits: {}", self.describe_no_child()),
            Some(WaitReason::NothingFits {
                nearest: Some(nearest),
            }) => {
                let needs = self.describe_request(task).unwrap_or_default();
                format!("{task} waits: no worker is large enough; the nearest has {nearest}{needs}")
            }
            Some(WaitReason::NothingFits { nearest: None }) => {
                format!("{task} waits: no worker offers resources")
            }
            Some(WaitReason::NoCountedResources) => format!(
                "{task} waits: it needs {}, and no worker that it fits has that; see --resource of `muster worker` and `muster master`",
                counted_needs(self.state, sched, task).1
            ),
            Some(WaitReason::ProjectHasTooFew) => format!(
                "{task} waits: it needs {}, and the project has only {}",
                counted_needs(self.state, sched, task).0,
                sched.project_resources()
            ),
            Some(WaitReason::ProjectResourcesInUse) => format!(
                "{task} waits: it needs {} of the project; {}",
                counted_needs(self.state, sched, task).0,
                project_resources_note(sched).unwrap_or_default()
            ),
            Some(WaitReason::EarlierRelease { missing }) => format!(
                "{task} waits: workers or foremen that it fits are of an earlier release, which cannot run tasks with {missing}; upgrade them"
            ),
            Some(WaitReason::NoDirectory) => {
                format!("{task} waits: no worker sees the directory in which it runs")
            }
            Some(WaitReason::NoFeatures) => format!(
                "{task} waits: no worker that it fits has all features that it needs: {}{}",
                self.needed_features(task),
                self.refused_server(task)
            ),
            Some(WaitReason::NotServed) => {
                format!(
                    "{task} waits: the sites that it fits have refused it: none runs tasks of its submitter, or their workers are drained, or their time ends before the task would{}",
                    self.refused_server(task)
                )
            }
            Some(WaitReason::Paced) => {
                format!("{task} waits: the tasks of its submit start one after the other")
            }
            Some(WaitReason::Behind { tasks }) => {
                format!("{task} waits behind {tasks} other task(s)")
            }
            Some(WaitReason::Quarantined { until }) => {
                let wait = until.since(now);
                format!(
                    "{task} waits: the workers that it fits have failed their last tasks; they are tried again in {wait}"
                )
            }
            Some(WaitReason::Drained) => {
                format!("{task} waits: users have drained every host that it fits")
            }
            Some(WaitReason::NoTime) => {
                format!(
                    "{task} waits: the workers that it fits end before it would; it needs one with more time"
                )
            }
            Some(WaitReason::AtLimit { most }) => {
                format!("{task} waits: {most} of its ensemble run, as many as may run at once")
            }
            Some(WaitReason::NoRoom) => self.queues.too_large().describe_next(task),
            None => format!("{task} waits"),
        }
    }

    /// Returns the features that a task needs, separated by spaces.
    fn needed_features(&self, task: TaskId) -> String {
        let open = self.state.open.get(&task);
        let shared = open.and_then(|open| self.state.templates.get(&open.template));
        shared.map_or_else(String::new, |it| it.template.features.join(" "))
    }

    /// Returns the further reason for which workers refuse a call, and nothing for a program.
    fn refused_server(&self, task: TaskId) -> String {
        let open = self.state.open.get(&task);
        let shared = open.and_then(|open| self.state.templates.get(&open.template));
        let call = shared.filter(|it| matches!(it.template.command, Command::Call(_)));
        call.map_or_else(String::new, |_| format!("; {SERVER_REFUSED}"))
    }
}
