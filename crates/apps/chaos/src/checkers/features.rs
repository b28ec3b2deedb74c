//! Detects which features take effect on each task in a chaos test, for the coverage report.
//!
//! Enabling a feature does not prove that the test exercised it. For example, `-j 4` takes effect
//! only when a fourth task starts while three are running. The tracker therefore watches journal
//! records, frames and runs for evidence of each feature.
//!
//! Each variant of `Feature` documents its evidence. The tracker looks up tasks in `facts.book`,
//! and their runs in `facts.runs`.

use std::collections::{BTreeMap, BTreeSet};

use muster_foreman::SiteState;
use muster_master::MasterEvent;
use muster_proto::outcome::{AttemptEnd, Failure, Loss, Outcome, OutcomeKind, RunResult};
use muster_proto::task::{Command, EXIT_CODE_RESTART, OutputLocation};
use muster_proto::wire::{Cancel, Frame, Reports, Vacate};
use muster_proto::{AttemptId, Epoch, MasterId, Span, TaskKey, Time};

use crate::checkers::coverage::{Coverage, Feature, FeatureSet};
use crate::checkers::order::is_met;
use crate::checkers::task_book::{BookedTask, Origin};
use crate::checkers::{Facts, RuleChecker};
use muster_sim::actor::{ActorId, Observation, OperatorAction, SimulatedRun};
use muster_sim::scripted_task::SITE_DATA;

/// The features that have taken effect in one simulation.
#[derive(Debug, Default)]
pub struct FeatureTracker {
    /// The features of each task, by `ScriptedTask::task_uid`.
    features_by_task: BTreeMap<u64, FeatureSet>,
    started: BTreeSet<TaskKey>,
    /// When a task of each submit with `--delay` last started. The key is the category name, which
    /// is unique to the submit.
    last_starts: BTreeMap<String, Time>,
    /// Each master's current epoch.
    epochs: BTreeMap<MasterId, Epoch>,
    /// The tasks that were open when each master's journal was compacted.
    open_at_compaction: BTreeMap<ActorId, Vec<TaskKey>>,
    /// Attempts that a parent has asked to stop with a `Vacate` frame.
    vacated: BTreeSet<AttemptId>,
    /// Attempts that were leased ahead. This is noted at assignment. By the time that the run
    /// starts, a restore from a backup may have made a finished predecessor look unfinished.
    leased_ahead: BTreeSet<AttemptId>,
}

impl FeatureTracker {
    /// Returns the pairs of features that took effect together, on one task or in this simulation.
    pub fn coverage(&self) -> Coverage {
        Coverage::of_world(self.features_by_task.values().copied())
    }

    pub(super) fn record(&mut self, facts: Facts<'_>, master: MasterId, event: &MasterEvent) {
        let key = |task| TaskKey { master, task };
        match event {
            MasterEvent::Opened(opened) => {
                self.epochs.insert(master, opened.epoch);
            }
            MasterEvent::AttemptFailed(task, _) => self.add(facts, key(*task), Feature::Retries),
            MasterEvent::Received(task, produced) => {
                let is_delivered = |producer| {
                    facts.book.get(key(producer)).is_some_and(|entry| entry.is_delivered)
                };
                if produced.iter().any(|input| is_delivered(input.producer)) {
                    self.add(facts, key(*task), Feature::CachedOutput);
                }
            }
            MasterEvent::Accounted(outcomes) => outcomes
                .iter()
                .for_each(|outcome| self.on_outcome(facts, key(outcome.task), outcome)),
            _ => {}
        }
    }

    pub(super) fn observe(
        &mut self,
        now: Time,
        facts: Facts<'_>,
        rules: &RuleChecker,
        observation: &Observation<'_>,
    ) {
        if let Observation::FrameSent { frame: Frame::Assign(assign), .. } = observation {
            // An assignment lists only the dependencies that are not met yet.
            let ahead = (assign.tasks.iter()).filter(|task| !task.body.dependencies.is_empty());
            (self.leased_ahead).extend(
                ahead.map(|task| AttemptId::new(assign.master, task.task, task.attempt_no)),
            );
        }
        match *observation {
            Observation::RunStarted { actor, run } => self.run_started(now, facts, actor, run),
            Observation::RunEnded { actor, attempt, result } => {
                self.run_ended(facts, actor, attempt, result)
            }
            Observation::FrameSent { from, to, frame, queued_at, .. } => match frame {
                // A drain takes effect if tasks go to one child while another child is drained.
                Frame::Assign(assign)
                    if facts.actors.children(from).any(|child| {
                        child != to && rules.is_drained(facts.actors, from, child, queued_at)
                    }) =>
                {
                    for task in &assign.tasks {
                        self.add(
                            facts,
                            TaskKey { master: assign.master, task: task.task },
                            Feature::Drain,
                        );
                    }
                }
                Frame::Cancel(Cancel { master, attempts })
                | Frame::Vacate(Vacate { master, attempts }) => {
                    for (task, attempt_no) in attempts {
                        let attempt = AttemptId::new(*master, *task, *attempt_no);
                        self.on_run_revoked(facts, rules, from, frame, attempt);
                    }
                }
                Frame::Reports(reports) => self.on_losses_reported(facts, rules, from, reports),
                _ => {}
            },
            Observation::Operated { actor, action } => {
                self.on_operator_action(facts, actor, action)
            }
            // A compaction takes effect when the master restarts from the compacted journal.
            Observation::ProcessStarted { actor, .. } => {
                for key in self.open_at_compaction.remove(&actor).unwrap_or_default() {
                    if facts.book.get(key).is_some_and(|task| task.outcome.is_none()) {
                        self.add(facts, key, Feature::Compaction);
                    }
                }
            }
            _ => {}
        }
    }

    fn on_operator_action(&mut self, facts: Facts<'_>, actor: ActorId, action: &OperatorAction) {
        let tasks = facts
            .actors
            .master_id_of(actor)
            .into_iter()
            .flat_map(|master| facts.book.tasks_of(master));
        let open = tasks.filter(|(_, task)| task.outcome.is_none()).map(|(key, _)| key);
        match action {
            OperatorAction::Terminate => {
                for (_, run) in facts.runs.running().filter(|(worker, _)| *worker == actor) {
                    self.add(facts, run.attempt.key, Feature::LeavingWorker);
                }
            }
            OperatorAction::Compact => {
                self.open_at_compaction.insert(actor, open.collect());
            }
            OperatorAction::Restore => {
                self.open_at_compaction.remove(&actor);
                open.for_each(|key| self.add(facts, key, Feature::Restore));
            }
            _ => {}
        }
    }

    fn run_started(&mut self, now: Time, facts: Facts<'_>, worker: ActorId, run: &SimulatedRun) {
        let key = run.attempt.key;
        let template = &run.template;
        let Some(entry) = facts.book.get(key) else {
            return;
        };
        self.started.insert(key);
        let same_category = || {
            facts.runs.running().filter(|(_, other)| other.template.category == template.category)
        };
        // Count `--delay` if the previous task started less than two intervals ago.
        let is_delayed = template.start_interval.is_some_and(|interval| {
            self.last_starts
                .insert(template.category.clone(), now)
                .is_some_and(|last| now < last + interval + interval)
        });
        let mut earlier = facts.book.tasks_of(key.master).take_while(|(other, _)| *other < key);
        let overtakes_lower_priority = earlier.any(|(other, task)| {
            task.outcome.is_none()
                && task.description.template.policy.priority < template.policy.priority
                && task.description.body.dependencies.is_empty()
                && !self.started.contains(&other)
        });
        // The first parent of the worker. If a foreman is above it, the foremen are nested.
        let parent = facts.actors.parents[worker.0][0];
        let situational = [
            (
                Feature::JobLimit,
                template
                    .running_max
                    .is_some_and(|limit| same_category().count() + 1 == limit as usize),
            ),
            (Feature::Delay, is_delayed),
            (Feature::WorkerResource, !template.counted.is_empty()),
            (
                Feature::ProjectResource,
                entry.description.template.counted.get(muster_sim::scripted_task::SEATS.0) > 0,
            ),
            (Feature::GpuShare, template.gpu_share_milli > 0),
            (Feature::Priority, overtakes_lower_priority),
            (
                Feature::Speculation,
                template.speculation && facts.runs.runs_of(run.attempt).next().is_some(),
            ),
            (
                Feature::NestedForeman,
                facts.actors.parents[parent.0]
                    .iter()
                    .any(|actor| facts.actors.foremen.contains(actor)),
            ),
        ];
        let features = situational
            .into_iter()
            .chain(features_from_settings(facts, entry, run))
            .chain(features_from_history(facts, entry, run));
        let was_leased_ahead = self.leased_ahead.contains(&run.attempt);
        for (feature, _) in features.filter(|(_, has_effect)| *has_effect) {
            if feature != Feature::LeaseAhead || was_leased_ahead {
                self.add(facts, key, feature);
            }
        }
    }

    fn run_ended(
        &mut self,
        facts: Facts<'_>,
        worker: ActorId,
        attempt: AttemptId,
        ran: &RunResult,
    ) {
        let run = facts.runs.runs_of(attempt).find(|(run_worker, _)| *run_worker == worker);
        let is_stop_due = run
            .and_then(|(_, run)| run.stop_after)
            .is_some_and(|stop_after| stop_after <= ran.measured.wall);
        // A task that asks for a restart without having saved any progress causes a back-off.
        let feature = match ran.result {
            Err(Failure::TimeLimit) => Feature::TimeLimit,
            Err(Failure::Exit(EXIT_CODE_RESTART)) if ran.checkpoint().is_none() => Feature::BackOff,
            Err(Failure::Exit(EXIT_CODE_RESTART))
                if ran.checkpoint().is_some_and(|saved| saved.run_time == Span::ZERO) =>
            {
                Feature::BackOff
            }
            Err(Failure::Cancelled) if is_stop_due && ran.checkpoint().is_some() => {
                Feature::PeriodicStop
            }
            // An output stays at a foreman's site.
            Ok(())
                if ran.staying().next().is_some()
                    && facts.actors.foremen.contains(&facts.actors.parents[worker.0][0]) =>
            {
                Feature::SiteOutput
            }
            _ => return,
        };
        self.add(facts, attempt.key, feature);
    }

    /// Infers why a parent cancels or vacates a running attempt, and records the matching feature.
    fn on_run_revoked(
        &mut self,
        facts: Facts<'_>,
        rules: &RuleChecker,
        parent: ActorId,
        frame: &Frame,
        attempt: AttemptId,
    ) {
        let Some((_, run)) = facts.runs.runs_of(attempt).next() else {
            return;
        };
        let is_vacated = matches!(frame, Frame::Vacate(_));
        let is_first_request = !is_vacated || self.vacated.insert(attempt);
        let site_rules = rules.rules_of(parent);
        let is_older = |(_, other): (ActorId, &SimulatedRun)| {
            other.attempt.key == attempt.key
                && other.attempt.attempt_no < attempt.attempt_no
                && other.started < run.started
        };
        let feature = if site_rules.is_some_and(|site_rules| site_rules.state == SiteState::Stopped)
        {
            Feature::SiteStop
        } else if is_vacated && is_first_request && site_rules.is_none() {
            Feature::FastAbort
        } else if !is_vacated
            && facts.runs.running().any(is_older)
            && facts.book.get(attempt.key).is_some_and(|task| task.outcome.is_none())
        {
            // The attempt is cancelled while an older attempt of the same task still runs.
            Feature::Overtaking
        } else {
            return;
        };
        self.add(facts, attempt.key, feature);
    }

    fn on_losses_reported(
        &mut self,
        facts: Facts<'_>,
        rules: &RuleChecker,
        child: ActorId,
        reports: &Reports,
    ) {
        let site_rules =
            rules.rules_of(child).filter(|site_rules| site_rules.state != SiteState::Stopped);
        for report in &reports.reports {
            let feature = match report.end {
                AttemptEnd::Lost(Loss::FastAbort) => Feature::FastAbort,
                AttemptEnd::Lost(Loss::Evicted | Loss::NotServed) if site_rules.is_some() => {
                    Feature::SiteRules
                }
                _ => continue,
            };
            self.add(facts, TaskKey { master: reports.master, task: report.task }, feature);
        }
    }

    fn on_outcome(&mut self, facts: Facts<'_>, key: TaskKey, outcome: &Outcome) {
        if outcome.is_cancelled() {
            self.add(facts, key, Feature::Cancel);
        }
        // Adoption: the master accepts the result of an attempt from before its restart.
        if let OutcomeKind::Ran { attempt_no, .. } = outcome.kind
            && attempt_no.epoch < self.epochs[&key.master]
        {
            self.add(facts, key, Feature::Adoption);
        }
    }

    fn add(&mut self, facts: Facts<'_>, key: TaskKey, feature: Feature) {
        if let Some(entry) = facts.book.get(key) {
            self.features_by_task.entry(entry.uid()).or_default().insert(feature);
        }
    }
}

/// Returns the features that follow from a run's submitted settings.
fn features_from_settings(
    facts: Facts<'_>,
    entry: &BookedTask,
    run: &SimulatedRun,
) -> [(Feature, bool); 9] {
    let template = &entry.description.template;
    let body = &entry.description.body;
    let is_missing_on_some_worker =
        |feature| facts.actors.features.values().any(|features| !features.contains(feature));
    [
        (Feature::WorkerFeature, template.features.iter().any(is_missing_on_some_worker)),
        (Feature::Software, run.software.is_some()),
        (Feature::Server, matches!(template.command, Command::Call(_))),
        (Feature::InPlace, template.in_place.is_some()),
        (Feature::BatchJob, template.batch_job.is_some()),
        (Feature::Invited, run.template.submitter.is_some()),
        (Feature::After, body.dependencies.iter().any(|dependency| dependency.output().is_none())),
        (Feature::InputFrom, !run.made_inputs.is_empty()),
        (Feature::SiteData, run.inputs.iter().any(|input| input.name.as_str() == SITE_DATA)),
    ]
}

/// Returns the features that follow from the earlier history of a run's task.
fn features_from_history(
    facts: Facts<'_>,
    entry: &BookedTask,
    run: &SimulatedRun,
) -> [(Feature, bool); 8] {
    let key = run.attempt.key;
    let mut dependencies = entry.description.body.dependencies.iter();
    let failures = || facts.runs.results(key).filter_map(|ran| ran.result.as_ref().err());
    // The smallest resource limit that an earlier run of the task exceeded.
    let exhausted_limit = failures()
        .filter_map(|failure| {
            let Failure::Exhausted { limit, .. } = failure else {
                return None;
            };
            Some(*limit)
        })
        .min();
    // An input has changed if it differs from the output in its producer's outcome.
    let has_changed_input = run.made_inputs.iter().any(|produced| {
        let outcome = facts
            .book
            .get(TaskKey { task: produced.producer, ..key })
            .and_then(|producer| producer.outcome.as_ref());
        let Some((Outcome { kind: OutcomeKind::Ran { ran, .. }, .. }, _)) = outcome else {
            return false;
        };
        let original = ran.outputs.iter().find(|output| {
            output.location == OutputLocation::Site && output.name == produced.output
        });
        original
            .is_some_and(|original| produced.files.iter().all(|input| input.file != original.file))
    });
    [
        (Feature::Checkpoint, run.saved_time() > Span::ZERO),
        (
            Feature::SecondTry,
            exhausted_limit.is_some_and(|limit| limit < run.resources.memory_bytes),
        ),
        (
            Feature::Allocation,
            exhausted_limit.is_none()
                && run.resources != entry.description.template.request().resources,
        ),
        (
            // After a SIGILL, a newer CPU is added to the worker labels that the task requires.
            Feature::LaterProcessor,
            run.template.features.len() > entry.description.template.features.len(),
        ),
        (Feature::Recomputation, entry.origin == Origin::Recomputation),
        (Feature::ChangedInput, has_changed_input),
        (Feature::Retry, entry.origin == Origin::Retry),
        (
            Feature::LeaseAhead,
            dependencies.any(|dependency| !is_met(facts.book, key.master, dependency)),
        ),
    ]
}
