//! Collects the state and history of a task or file for `muster explain`. The client formats the
//! text.

use muster_bookkeeping::PoolTracker;
use muster_proto::limits::EXPLAINED_MAX;
use muster_proto::protection::Unconfinable;
use muster_proto::reason::{CurrentState, Explanation, FileKeeper, TaskEnd, Wait, WaitCause};
use muster_proto::task::Template;
use muster_proto::task::{Command, InputFile};
use muster_proto::wire::ExplainReply;
use muster_proto::{Digest, Peer, TaskId, Time, WallStart};
use muster_sched::{ChildId, WaitReason};

use crate::DurableState;
use crate::attempts::data_writes::unwritten_destinations;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::queues::Queues;
use crate::chains::awaited_outputs::AwaitedOutputs;
use crate::files::site_outputs::is_in_master_store;
use crate::users::submit_table::explain_submit;
use crate::views::demand::pool_notes_of;
use crate::views::history::HistoryEntry;

/// The state from which explanations are built.
pub(crate) struct Explainer<'a> {
    pub state: &'a DurableState,
    pub leases: &'a Leases,
    pub queues: &'a Queues,
    pub awaited_outputs: &'a AwaitedOutputs,
    pub pools: &'a PoolTracker,
    pub wall: WallStart,
}

impl Explainer<'_> {
    /// Returns a task's recent events and its current state.
    pub fn explain_task(&self, now: Time, task: TaskId) -> ExplainReply {
        let entries: Vec<&HistoryEntry> = self.leases.history.of(task).collect();
        let skipped = entries.len().saturating_sub(EXPLAINED_MAX - OTHER_LINES_MAX);
        let mut lines = Vec::new();
        if skipped > 0 {
            let count = skipped as u64;
            lines.push(Explanation::EarlierEvents { count });
        }
        if let Some(name) = self.state.submitters.of(task) {
            let name = name.to_owned();
            lines.push(Explanation::Submitter { name });
        }
        lines.extend(entries[skipped..].iter().map(|entry| Explanation::Event {
            age: now.since(entry.at),
            event: entry.event.clone().map_child(|child| self.peer_of(child)),
        }));
        lines.extend(explain_submit(self.wall.ms_at(now), self.state, task));
        lines.extend(self.explain_allocation(task));
        lines.extend(self.explain_checkpoint(task));
        // If a lost file was recomputed with different contents, tasks may have read different
        // versions of it. Mention that if this task produced the file or read the earlier version.
        let mut mixed = self.state.recomputed.mixed();
        let mixed = mixed.find(|mixed| mixed.producer == task || mixed.earlier_reader == task);
        lines.extend(mixed.map(Explanation::MixedInput));
        lines.push(self.explain_state(now, task));
        ExplainReply { lines: lines.into_iter().map(Into::into).collect() }
    }

    /// Describes an unfinished task's checkpoint, if it has one.
    fn explain_checkpoint(&self, task: TaskId) -> Option<Explanation> {
        let checkpoint = self.state.open.get(&task)?.body.checkpoint()?;
        Some(Explanation::Checkpoint {
            run_time: checkpoint.run_time,
            files: checkpoint.files.len() as u64,
            empty_stops: checkpoint.empty_stops,
        })
    }

    /// Describes the resources that a task gets (its allocation), if they differ from those that
    /// the user requested.
    fn explain_allocation(&self, task: TaskId) -> Option<Explanation> {
        let template_id = self.state.open.get(&task)?.template;
        // The user's request is in the task's template. A task has its own variant if its request
        // was raised. Otherwise it uses the variant, if any, with which the template's tasks make
        // their first attempt.
        let own_variant_id = self.leases.tasks().variant_of(task);
        let variant_id =
            own_variant_id.unwrap_or_else(|| self.queues.variants.for_first_attempt(template_id));
        let variant = self.queues.variants.get(variant_id)?;
        let (template, _) = self.state.task_with_template(task)?;
        // There is nothing to report if the variant only adjusts the required time.
        if variant.time_need.is_some() && variant.resources == template.resources {
            return None;
        }
        Some(Explanation::Allocation {
            resources: variant.resources,
            is_raised: own_variant_id.is_some(),
        })
    }

    /// Describes how many references a file has and who keeps it.
    pub fn explain_file(&self, digest: Digest) -> Explanation {
        Explanation::FileAtMaster {
            references: self.state.reference_count(digest).into(),
            keeper: match self.state.site_outputs.get(&digest) {
                Some(output) if !is_in_master_store(self.state, digest) => {
                    FileKeeper::Child(output.holder.clone())
                }
                Some(_) => FileKeeper::Master,
                None => FileKeeper::None,
            },
        }
    }

    fn peer_of(&self, child: ChildId) -> Option<Peer> {
        self.leases.children.peer_of(child).cloned()
    }

    /// Returns the last line of a task's explanation.
    pub fn explain_state(&self, now: Time, task: TaskId) -> Explanation {
        let state = self.current_state(now, task);
        Explanation::State { task, state }
    }

    /// Returns where a task is running, or the reason why it is waiting (guarantee M14).
    pub fn current_state(&self, now: Time, task: TaskId) -> CurrentState {
        if let Some(outcome) = self.state.undelivered.get(&task) {
            return CurrentState::Undelivered(TaskEnd::of(&outcome));
        }
        if !self.state.open.contains_key(&task) {
            return if self.state.numbering.is_issued(task) {
                CurrentState::Delivered
            } else if self.state.numbering.is_skipped(task) {
                CurrentState::LostInRestore
            } else {
                CurrentState::NeverSubmitted
            };
        }
        match self.leases.tasks().stage_of(task) {
            Some(TaskStage::Leased { attempt_no, child }) => {
                CurrentState::Leased { attempt_no: *attempt_no, child: self.peer_of(*child) }
            }
            // The task was sent to a site before its predecessors finished.
            Some(TaskStage::Ahead { child, .. }) => CurrentState::LeasedAhead {
                wait: self.explain_wait(now, task),
                child: self.peer_of(*child),
            },
            Some(TaskStage::Arriving { result, .. }) => {
                let child = self.peer_of(result.child);
                // All files have arrived, but an output has yet to be written to its destination.
                if result.missing.is_empty()
                    && !self.state.is_dependent(task)
                    && let [first, ..] = unwritten_destinations(self.state, task, &result.ran)
                {
                    let failure = self.leases.writes.blocking_failure(task, &first.place.site);
                    return CurrentState::Storing(first.place.clone(), failure);
                }
                // A result stays unconfirmed until the master has accepted its predecessor's.
                match self.state.awaited_task(task) {
                    Some(predecessor) => CurrentState::Unconfirmed { child, predecessor },
                    None => CurrentState::Arriving {
                        child,
                        files: result.missing.len() as u64,
                        is_disk_full: self.leases.arrivals.fetches.lacks_space(),
                    },
                }
            }
            Some(TaskStage::Ready) | None => CurrentState::Waiting(self.explain_wait(now, task)),
        }
    }

    fn explain_wait(&self, now: Time, task: TaskId) -> Wait {
        match self.cause_outside_queue(now, task) {
            Some(cause) => cause.into(),
            None => Wait {
                cause: self.cause_in_queue(now, task).unwrap_or(WaitCause::Unknown),
                pool_notes: pool_notes_of(self.pools, &self.leases.sched, self.state.key(task)),
            },
        }
    }

    /// Returns why a task is not in the scheduler's queue, or `None` if nothing holds it back.
    fn cause_outside_queue(&self, now: Time, task: TaskId) -> Option<WaitCause> {
        if self.state.held.contains(task) {
            return Some(WaitCause::Held);
        }
        let is_unreadable =
            |input: &&InputFile| self.leases.unreadable.contains(&input.file.digest);
        if let Some(input) = self.state.inputs(task).find(is_unreadable) {
            return Some(WaitCause::InputUnreadable { input: input.name.clone() });
        }
        if let Some(InputFile { name, file, .. }) =
            self.awaited_outputs.awaited_input_of(self.state, task)
        {
            let input = name.clone();
            return Some(if self.state.lineage.is_being_recomputed(file.digest) {
                WaitCause::InputRecomputed { input }
            } else {
                WaitCause::InputUnreachable { input }
            });
        }
        if let Some(predecessor) = self.state.awaited_task(task) {
            return Some(WaitCause::Predecessor { task: predecessor });
        }
        if let Some(foreman) = self.leases.late_site_of(self.state, task) {
            return Some(WaitCause::SiteLate { site: foreman.site.clone() });
        }
        if let Some(recovery) = self.queues.recovery().filter(|recovery| recovery.holds(task)) {
            return Some(WaitCause::Restart(recovery.restart_status(now)));
        }
        // A task is delayed if it asked to be restarted without having changed its checkpoint.
        if self.queues.back_offs().is_delayed(task) {
            return Some(WaitCause::CheckpointUnchanged);
        }
        // Suspects are tasks whose workers were lost while running them. They run one at a time.
        self.queues.suspects().is_held_back(task).then_some(WaitCause::HeldBack)
    }

    /// Returns why workers cannot confine a task, if that is what keeps it waiting for `reason`.
    fn confinement_refusal(&self, template: &Template, reason: WaitReason) -> Option<Unconfinable> {
        let protections = self.leases.children.protection();
        let mut treatments =
            protections.iter().map(|(protection, _)| protection.treat_template(template));
        let is_refused_by_all = treatments.clone().all(|treatment| treatment.is_err());
        let is_cause = reason == WaitReason::NotServed || reason.is_blocking() && is_refused_by_all;
        if is_cause { treatments.find_map(Result::err) } else { None }
    }

    /// Returns why the scheduler does not place a queued task.
    fn cause_in_queue(&self, now: Time, task: TaskId) -> Option<WaitCause> {
        let (template, _) = self.state.task_with_template(task)?;
        let is_call = matches!(template.command, Command::Call(_));
        let total = self.leases.sched.project_resources();
        let (project_needs, worker_needs) = template.counted.split_by(total);
        let reason = self.leases.sched.explain_wait(self.state.key(task))?;
        // If a task is stuck after exhausting a batch job's memory or time, it needs a larger job.
        if let Some(job) = self.queues.job_ends.outgrown_job(task).filter(|_| reason.is_blocking())
        {
            return Some(WaitCause::NoLargerJob { job });
        }
        if let Some(refusal) = self.confinement_refusal(template, reason) {
            return Some(WaitCause::Unconfinable(refusal));
        }
        Some(match reason {
            WaitReason::NoChild
            | WaitReason::NothingFits { .. }
            | WaitReason::NoCountedResources
            | WaitReason::NoFeatures
            | WaitReason::NoDirectory
                if template.layout().is_some() =>
            {
                WaitCause::NoJobOfNodes { nodes: template.nodes, has_pool: self.pools.has_pools() }
            }
            WaitReason::Excluded => WaitCause::Excluded { names: template.excluded.clone() },
            WaitReason::HostsFail { until } => WaitCause::HostsFail { wait: until.since(now) },
            WaitReason::NoChild if self.leases.children.connected().next().is_some() => {
                if self.pools.is_starting_workers() {
                    WaitCause::PoolStarting
                } else {
                    WaitCause::NoSlots
                }
            }
            WaitReason::NoChild => WaitCause::NoChild,
            WaitReason::NothingFits { nearest } => {
                WaitCause::NothingFits { request: template.resources, nearest }
            }
            WaitReason::NoCountedResources => {
                WaitCause::NoCountedResources { needed: worker_needs }
            }
            WaitReason::ProjectHasTooFew => {
                WaitCause::ProjectHasTooFew { needed: project_needs, total: total.clone() }
            }
            WaitReason::ProjectResourcesInUse => WaitCause::ProjectResourcesInUse {
                needed: project_needs,
                used: self.leases.sched.used_project_resources().clone(),
                total: total.clone(),
            },
            WaitReason::NoDirectory => WaitCause::NoDirectory,
            WaitReason::NoFeatures => {
                WaitCause::NoFeatures { features: template.features.to_vec(), is_call }
            }
            WaitReason::NotServed => WaitCause::NotServed { is_call },
            WaitReason::Paced => WaitCause::Paced,
            WaitReason::Behind(ahead) => ahead.into(),
            WaitReason::Quarantined { until } => WaitCause::Quarantined { wait: until.since(now) },
            WaitReason::Drained => WaitCause::Drained,
            WaitReason::FasterSite => WaitCause::FasterSite,
            WaitReason::NoTime => WaitCause::NoTime,
            WaitReason::AtLimit { most } => WaitCause::AtLimit { most },
            // The task is next in the queue, but no suitable child is free.
            WaitReason::NoRoom => match self.queues.too_large().needed_bytes(task) {
                Some(bytes) => WaitCause::NoDiskSpace { bytes },
                None => WaitCause::Next,
            },
        })
    }
}

/// The number of lines in an explanation that are reserved for entries other than events.
const OTHER_LINES_MAX: usize = 7;
