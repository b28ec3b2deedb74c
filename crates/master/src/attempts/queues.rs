//! Puts open tasks into the scheduler's queues, and holds back those that must wait.
//!
//! A task's class follows from its template. To give a task other resources, for example more
//! memory, the master queues it under a variant.

use muster_bookkeeping::ChildRegistry;
use muster_proto::machine::Deadline;
use muster_proto::outcome::{Outcome, RunResult};
use muster_proto::task_set::TaskSet;
use muster_proto::{TaskId, TemplateId, Time};
use muster_sched::{ChildId, ClassId, Scheduler};

use crate::attempts::checkpoints::BackOffs;
use crate::attempts::job_ends::JobEndTracker;
use crate::attempts::leases::Leases;
use crate::attempts::live_tasks::TaskStage;
use crate::attempts::recovery::RecoveryWait;
use crate::attempts::results::ReportedResult;
use crate::attempts::second_tries::SecondTries;
use crate::attempts::suspects::Suspects;
use crate::attempts::template_classes::TemplateClasses;
use crate::attempts::template_numbers::TemplateNumbers;
use crate::attempts::too_large::TooLargeTasks;
use crate::attempts::variants::{KnownWorkers, Variants};
use crate::chains::awaited_outputs::AwaitedOutputs;
use crate::journal::MasterJournal;
use crate::views::history::TaskEvent;
use crate::{DurableState, Effect, MasterEvent};

/// The state that decides which queue a task enters, and when.
#[derive(Debug)]
pub(crate) struct Queues {
    pub variants: Variants,
    pub classes: TemplateClasses,
    /// Tasks that were interrupted because their worker's batch job ended.
    pub job_ends: JobEndTracker,
    /// Tasks that are ready to run but are withheld, or are kept for a late site.
    pub withheld: TaskSet,
    /// Tasks that are rerun with more of a resource that they exhausted.
    pub(super) second_tries: SecondTries,
    /// Set while a restarted master waits for its children to reconnect.
    pub(super) recovery: Option<RecoveryWait>,
    /// Tasks that may have crashed their workers. They run one at a time.
    pub(super) suspects: Suspects,
    /// Tasks that are delayed because they requested a restart without saving a checkpoint.
    pub(super) back_offs: BackOffs,
    /// Tasks that wait for a worker with a large enough disk.
    pub(super) too_large: TooLargeTasks,
}

impl Queues {
    pub fn new(numbers: TemplateNumbers) -> Queues {
        Queues {
            variants: Variants::new(numbers),
            classes: TemplateClasses::default(),
            job_ends: JobEndTracker::default(),
            withheld: TaskSet::default(),
            second_tries: SecondTries::default(),
            recovery: None,
            suspects: Suspects::default(),
            back_offs: BackOffs::default(),
            too_large: TooLargeTasks::default(),
        }
    }

    /// Starts recovery after a restart: open tasks stay out of the queues until the children have
    /// listed the attempts that they still hold.
    pub fn begin_recovery(&mut self, now: Time, state: &DurableState, children: &ChildRegistry) {
        self.recovery = RecoveryWait::of(now, state, children);
    }

    /// Extends the time that recovery waits for the children.
    pub fn extend_recovery(&mut self, extension: muster_proto::Span) {
        if let Some(recovery) = &mut self.recovery {
            recovery.awaited.extend(extension);
        }
    }

    pub fn recovery(&self) -> Option<&RecoveryWait> {
        self.recovery.as_ref()
    }

    pub fn suspects(&self) -> &Suspects {
        &self.suspects
    }

    pub fn back_offs(&self) -> &BackOffs {
        &self.back_offs
    }

    pub fn too_large(&self) -> &TooLargeTasks {
        &self.too_large
    }

    /// Returns whether recovery keeps `task` out of its queue. This applies even if an attempt was
    /// just lost, because a child that has not reconnected yet may hold another attempt.
    pub fn is_recovering(&self, task: TaskId) -> bool {
        self.recovery().is_some_and(|recovery| recovery.holds(task))
    }

    /// Marks the second tries for re-evaluation, because workers have joined or left.
    pub fn note_workers_changed(&mut self) {
        self.second_tries.mark_stale();
    }

    /// Returns the earliest deadline of the tasks that are held back.
    pub fn deadline(&self) -> Option<Deadline> {
        let recovery = self.recovery().map(RecoveryWait::deadline);
        let deadlines = [
            recovery,
            self.too_large.deadline(),
            self.job_ends.deadline(),
            self.back_offs.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Puts an open task back into its queue, unless it has to wait for something else. `avoid` is
    /// a child that should preferably not get the task again.
    pub fn requeue(
        &mut self,
        state: &DurableState,
        leases: &mut Leases,
        task: TaskId,
        avoid: Option<ChildId>,
    ) {
        // Skip a task that got an attempt while it was held back, through a late result or a
        // reconnecting child.
        if !matches!(leases.tasks.stage_of(task), None | Some(TaskStage::Ready)) {
            return;
        }
        // Tasks that depend on this one may already be leased. Take those leases back.
        leases.withdraw_successors(state, task);
        leases.withdraw_reserved_successors(state, task, None);
        // Skip a task with unfinished predecessors. It is queued when they finish.
        if state.is_dependent(task) {
            return;
        }
        if let Some(recovery) = self.recovery.as_mut().filter(|recovery| recovery.holds(task)) {
            return recovery.avoid(task, avoid);
        }
        if state.open.contains_key(&task) && !self.suspects.hold_back(&leases.tasks, task, avoid) {
            self.enqueue(state, leases, task, avoid);
        }
    }

    /// Queues an open task under the template of its next attempt, unless the task is withheld.
    pub fn enqueue(
        &mut self,
        state: &DurableState,
        leases: &mut Leases,
        task: TaskId,
        avoid: Option<ChildId>,
    ) {
        if leases.is_withheld(state, task) || leases.late_site_of(state, task).is_some() {
            self.withheld.insert(task);
        } else if let Some(class) = self.class_for(state, leases, task) {
            leases.sched.enqueue(state.key(task), class, avoid);
            leases.reserves.set_placement_hint(state, &mut leases.sched, task);
        }
    }

    /// Returns the scheduler class for an open task's next attempt, and creates it if necessary. A
    /// task that waits for others can be in a reserve only once its class exists.
    pub fn class_for(
        &mut self,
        state: &DurableState,
        leases: &mut Leases,
        task: TaskId,
    ) -> Option<ClassId> {
        let template = self.variant_for(state, leases, task)?;
        self.class_of(state, &mut leases.sched, template)
    }

    /// Returns the scheduler class for `template`. If the template is not a variant, this is the
    /// class of its tasks' first attempts.
    pub fn class_of(
        &mut self,
        state: &DurableState,
        sched: &mut Scheduler,
        template: TemplateId,
    ) -> Option<ClassId> {
        self.classes.acquire(state, &self.variants, sched, template)
    }

    /// Returns the template or variant for the next attempt at an open task.
    pub fn variant_for(
        &mut self,
        state: &DurableState,
        leases: &mut Leases,
        task: TaskId,
    ) -> Option<TemplateId> {
        let workers = self.workers(&leases.sched, &leases.children);
        let variants = &mut self.variants;
        let tasks = &mut leases.tasks;
        self.second_tries.cap_request(state, workers, variants, tasks, task);
        let origin = state.open.get(&task)?.template;
        Some(tasks.variant_of(task).unwrap_or(origin))
    }

    /// Plans a second try with more of the resource that an attempt lacked. Returns the history
    /// event, or `None` if a larger request would fit no worker or would not help.
    pub(super) fn plan_second_try(
        &mut self,
        state: &DurableState,
        leases: &mut Leases,
        reported: &ReportedResult,
    ) -> Option<TaskEvent> {
        let workers = self.workers(&leases.sched, &leases.children);
        let variants = &mut self.variants;
        let tasks = &mut leases.tasks;
        self.second_tries.plan(state, workers, variants, tasks, reported)
    }

    /// Records a task's resource usage, and occasionally recomputes the resources of the waiting
    /// tasks in its category.
    pub(super) fn note_usage(
        &mut self,
        state: &DurableState,
        leases: &mut Leases,
        template: TemplateId,
        run_result: &RunResult,
    ) {
        let Some(category) = self.variants.note_usage(state, template, run_result) else {
            return;
        };
        let workers = self.workers(&leases.sched, &leases.children);
        for (origin, resources) in self.variants.choose_allocations(state, workers, &category) {
            // `origin` is the template that the user submitted. Move its waiting tasks from the
            // queue of the old variant to the queue of the new variant.
            let old_class = self.classes.get(self.variants.for_first_attempt(origin));
            if let Some(first_variant) =
                self.variants.set_first_allocation(state, origin, resources)
                && let (Some(from), Some(to)) =
                    (old_class, self.class_of(state, &mut leases.sched, first_variant))
            {
                leases.sched.move_waiting(from, to);
            }
        }
    }

    /// Requeues a bounded number of recovered tasks, once all children have reported or timed out.
    /// Returns whether recovery made progress.
    pub fn release_recovered(
        &mut self,
        now: Time,
        journal: &mut MasterJournal,
        leases: &mut Leases,
        awaited_outputs: &AwaitedOutputs,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some(recovery) = self.recovery.as_mut() else {
            return false;
        };
        if !recovery.awaited.is_over(now) {
            return false;
        }
        let released = recovery.take_next(journal.state());
        if released.is_empty() {
            // Record that children that never reconnected hold no leases, so that the next restart
            // does not wait for them.
            for peer in recovery.awaited.absent(&leases.children) {
                journal.record(MasterEvent::Cleared(peer), out);
            }
            self.recovery = None;
            return true;
        }
        let state = journal.state();
        for (task, avoid) in released {
            if state.is_dependent(task) {
                // The task may be leased ahead.
                leases.ahead.add_candidate(task);
                self.class_for(state, leases, task);
            } else if leases.tasks.holder_of(task).is_none()
                && awaited_outputs.awaited_input_of(state, task).is_none()
            {
                self.enqueue(state, leases, task, avoid);
            } else {
                leases.reserves.withdraw(state, task);
            }
        }
        // `--delay` sets a minimum time between task starts. The time of the last start is not
        // journaled, so wait for a full interval.
        leases.sched.begin_intervals(now);
        true
    }

    /// Lets the next suspect run once the previous suspect has its outcome.
    pub fn release_suspect(&mut self, state: &DurableState, leases: &mut Leases) {
        if !self.suspects.take_turn(state) {
            return;
        }
        // Loop because a task may no longer be suspected. `requeue` then queues it normally, and
        // the next suspect gets the turn.
        while let Some((task, avoid)) = self.suspects.pop_unless_running() {
            if state.open.contains_key(&task) {
                self.requeue(state, leases, task, avoid);
            }
        }
    }

    /// Puts the tasks whose back-off is over into their queues.
    pub fn release_delayed(&mut self, now: Time, state: &DurableState, leases: &mut Leases) {
        while let Some(task) = self.back_offs.pop_due(now) {
            self.requeue(state, leases, task, None);
        }
    }

    /// Adjusts the requests of the waiting second tries if the workers have changed.
    pub fn refit_second_tries(&mut self, state: &DurableState, leases: &mut Leases) {
        for task in self.second_tries.take_stale() {
            let key = state.key(task);
            let queued_template = leases.sched.template_of(key);
            let Some(queued_template) =
                queued_template.filter(|_| leases.sched.child_of(key).is_none())
            else {
                continue;
            };
            if self.variant_for(state, leases, task) != Some(queued_template) {
                leases.sched.remove(key);
                self.requeue(state, leases, task, None);
            }
        }
    }

    /// Fails the tasks for which no large enough disk appeared in time, and returns their outcomes.
    pub fn fail_too_large(
        &mut self,
        now: Time,
        state: &DurableState,
        leases: &mut Leases,
    ) -> Vec<Outcome> {
        self.too_large.take_failed(now, state, &mut leases.sched, &mut leases.tasks)
    }

    /// Tells children which templates are no longer used by any task.
    pub fn retire_templates(&mut self, journal: &mut MasterJournal, leases: &mut Leases) {
        let mut unused = journal.take_unused_templates();
        let variants =
            unused.iter().flat_map(|template| self.variants.remove_variants_of(*template));
        let variants: Vec<_> = variants.collect();
        unused.extend(variants);
        let master = journal.state().master;
        for template in unused {
            self.classes.release(template, &mut leases.sched);
            for link in leases.children.retire_template(master, template) {
                leases.outbox.retire_template(link, master, template);
            }
        }
    }

    fn workers<'a>(&self, sched: &'a Scheduler, children: &'a ChildRegistry) -> KnownWorkers<'a> {
        KnownWorkers { sched, children, may_return: self.recovery.is_some() }
    }
}
