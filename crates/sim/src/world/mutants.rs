//! Mutants: bugs that are injected deliberately, to verify that the chaos checkers detect them.
//!
//! The production state machines contain no mutants. Instead, a mutant alters a state machine's
//! inputs or outputs. The hooks in this file do nothing unless their mutant is active.

use std::sync::Arc;

use muster_master::MasterEvent;
use muster_proto::limits::MOVES_MAX;
use muster_proto::machine::{FetchResult, Record};
use muster_proto::outcome::{AttemptEnd, Failure, Loss, RunResult};
use muster_proto::task::TaskBody;
use muster_proto::wire::{Frame, Reports};
use muster_proto::{Digest, LinkId, Role, Span};

use crate::actor::{ActorId, Observer, RoleStateMachine};
use crate::scripted_task::{EXIT_NOT_FOUND, LICENCE, STATE, path};
use crate::world::World;

/// A deliberately injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A master sends frames and deletes files without waiting for its journal.
    AckBeforeDurable,
    /// A foreman acknowledges a worker's result before the result is durable in its spool on disk.
    AckBeforeSpooled,
    /// Some of a master's records are not written, so replaying its journal gives a different
    /// state.
    DropRecord,
    /// Some records of masters are written twice.
    WriteTwice,
    /// A restarting process reads a torn (partly written) record as if it were complete.
    KeepTorn,
    /// Stale frames from an old epoch are accepted as current.
    IgnoreEpoch,
    /// Reports that a child resends after reconnecting are lost.
    LoseInventoryReports,
    /// Some reports of workers are lost although the link is up.
    DropReport,
    /// Outcomes that a master resends after a user reconnects are lost.
    LoseRedelivery,
    /// A late result is attributed to the latest attempt.
    ConfuseAttempts,
    /// A parent ignores a reconnecting child's inventory.
    IgnoreInventory,
    /// A parent skips the grace period for a disconnected child.
    SkipGrace,
    /// Workers do not receive cancellations.
    IgnoreCancel,
    /// Workers advertise twice their real resources.
    OfferTooMuch,
    /// A worker's store deletes some files that were just fetched and pinned for a task.
    ForgetPinned,
    /// A failed fetch is reported as successful.
    UnverifiedFetch,
    /// Silent links never reach their idle timeout.
    NeverIdle,
    /// Attempts lost to a host fault are blamed on their tasks.
    BlameForHost,
    /// Attempts lost to a full disk are blamed on their tasks.
    BlameForDisk,
    /// A new connection always displaces a connected process that has the same name.
    PushOffNamesake,
    /// Workers receive different templates under the same ID.
    ReuseTemplateNumbers,
    /// A checkpoint holds only the files that `--checkpoint` names, and no other output.
    SaveOnlyState,
    /// A checkpoint does not hold standard output.
    SaveNoStdout,
    /// Inputs that a task has deleted reappear when it resumes.
    SaveNoDeletions,
    /// A program that saves a checkpoint and exits on request is reported as successful.
    StoppedIsDone,
    /// A master drops the checkpoints of runs that were stopped.
    DropSnapshots,
    /// A restart resets the counts of `--retries`.
    ForgetRetries,
    /// A submitted input takes precedence over another task's output of the same name.
    LocalFileWins,
    /// After an out-of-memory failure, the master chooses the retry's memory by looking at all
    /// workers, including workers that cannot run the task.
    SizeByAnyWorker,
    /// The master waits only half of `--delay` between task starts.
    HalveDelay,
    /// A run whose worker reconnects is cancelled, regardless of its progress.
    CancelReturningRun,
    /// Journal records are synced without the files that they reference.
    SkipFileSync,
    /// A site reports that it has written an output which it never received.
    SkipRelay,
    /// A foreman with a full disk does not evict inputs to make space for a result.
    PinInputs,
    /// A master does not move retained outputs away from a site whose disk is full.
    PinSiteOutputs,
    /// A foreman's backlog of waiting tasks is hidden from its parent, which therefore recalls none
    /// of them.
    HideBacklog,
    /// A process is not told that its disk has stalled.
    IgnoreStall,
    /// A parent blames the task for a program that is missing on a host.
    BlameForProgram,
    /// A master does not learn that its store has lost a file.
    HideLoss,
    /// A read error at the source counts as a failed transfer.
    ReadErrorFails,
}

/// Mutants that act only sometimes do so once in this many opportunities.
const MUTATED_ONE_IN: u64 = 8;

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    pub(super) fn has_mutant(&self, mutant: Mutant) -> bool {
        self.config.mutant == Some(mutant)
    }

    fn role_of(&self, actor: ActorId) -> Role {
        self.actors[actor.0].role
    }

    /// Returns how often a record is written: once, unless a mutant is active.
    pub(super) fn record_copies(&mut self, actor: ActorId) -> usize {
        let mutated_copies = match self.config.mutant {
            Some(Mutant::DropRecord) => 0,
            Some(Mutant::WriteTwice) => 2,
            _others => return 1,
        };
        let is_mutated = self.role_of(actor) == Role::Master && self.rng.below(MUTATED_ONE_IN) == 0;
        if is_mutated { mutated_copies } else { 1 }
    }

    /// Returns whether an actor's frames do not wait for its journal.
    pub(super) fn skips_journal_wait(&self, actor: ActorId) -> bool {
        match self.role_of(actor) {
            Role::Master => self.has_mutant(Mutant::AckBeforeDurable),
            Role::Foreman => self.has_mutant(Mutant::AckBeforeSpooled),
            Role::Worker | Role::Catalog | Role::User | Role::Submitter | Role::Observer => false,
        }
    }

    /// Returns whether the active mutant drops this frame.
    pub(super) fn loses_frame(
        &mut self,
        actor: ActorId,
        frame: &Frame,
        is_sending_inventory: bool,
    ) -> bool {
        match (self.config.mutant, frame) {
            (Some(Mutant::LoseInventoryReports), Frame::Reports(_)) => is_sending_inventory,
            (Some(Mutant::DropReport), Frame::Reports(_)) => {
                !is_sending_inventory
                    && self.role_of(actor) == Role::Worker
                    && self.rng.below(MUTATED_ONE_IN) == 0
            }
            (_, _) => false,
        }
    }

    /// Applies the active mutant to a frame before delivery. Returns `None` to drop the frame.
    pub(super) fn mutate_frame(
        &mut self,
        to: ActorId,
        link: LinkId,
        mut frame: Frame,
    ) -> Option<Frame> {
        match (self.config.mutant, &mut frame) {
            (Some(Mutant::LoseRedelivery), Frame::Outcomes(_)) => {
                // Link 1 is a user's first connection. Drop outcomes on all later links.
                (self.role_of(to) != Role::User || link == LinkId(1)).then_some(frame)
            }
            (Some(Mutant::IgnoreCancel), Frame::Cancel(_)) => {
                (self.role_of(to) != Role::Worker).then_some(frame)
            }
            (Some(Mutant::ReuseTemplateNumbers), Frame::Assign(assign))
                if self.role_of(to) == Role::Worker =>
            {
                let defined = assign.templates.iter_mut().map(|(number, _)| number);
                let used = assign.tasks.iter_mut().map(|task| &mut task.template);
                defined.chain(used).for_each(|number| number.0 = u32::MAX);
                Some(frame)
            }
            (Some(Mutant::IgnoreInventory), Frame::Inventory(inventory)) => {
                inventory.held.clear();
                Some(frame)
            }
            (Some(Mutant::BlameForHost), Frame::Reports(reports)) => {
                blame_tasks(reports, Loss::HostFault, &AttemptEnd::Lost(Loss::NotStaged));
                Some(frame)
            }
            (Some(Mutant::BlameForDisk), Frame::Reports(reports)) => {
                let result = Err(Failure::TooMuchOutput);
                let failed = RunResult::without_run("worker".to_owned(), result);
                blame_tasks(reports, Loss::DiskFull, &AttemptEnd::Ran(failed.into()));
                Some(frame)
            }
            (Some(Mutant::ConfuseAttempts), Frame::Reports(reports)) => {
                for report in &mut reports.reports {
                    if self.role_of(to) == Role::Master && matches!(report.end, AttemptEnd::Ran(_))
                    {
                        let latest = self.stale_frames.latest_attempt(to, report.task);
                        report.attempt_no = latest
                            .map_or(report.attempt_no, |latest| latest.max(report.attempt_no));
                    }
                }
                Some(frame)
            }
            (Some(mutant), _) => {
                self.mutate_other_frames(mutant, to, &mut frame);
                Some(frame)
            }
            (None, _) => Some(frame),
        }
    }

    /// Applies the mutants that concern checkpoints, task inputs, retries, limits and sites.
    fn mutate_other_frames(&self, mutant: Mutant, to: ActorId, frame: &mut Frame) {
        match (mutant, self.role_of(to), frame) {
            (Mutant::HideBacklog, _, Frame::Backlog(backlog)) => backlog.tasks.clear(),
            (Mutant::BlameForProgram, _, Frame::Reports(reports)) => {
                for report in &mut reports.reports {
                    if let AttemptEnd::Ran(ran) = &mut report.end
                        && ran.result == Err(Failure::Exit(EXIT_NOT_FOUND))
                    {
                        // A task whose program is missing normally moves to another host, up to
                        // `MOVES_MAX` times. Pretend that it has reached that limit.
                        Arc::make_mut(ran).moves = MOVES_MAX;
                    }
                }
            }
            (Mutant::HalveDelay, Role::Master, Frame::Submit(submit)) => {
                let interval = &mut Arc::make_mut(&mut submit.template).start_interval;
                *interval = interval.map(|interval| Span(interval.0 / 2));
            }
            // Workers get the submitted template, so that only the times of the starts are wrong.
            (Mutant::HalveDelay, Role::Worker, Frame::Assign(assign)) => {
                for (_, template) in &mut assign.templates {
                    let interval = &mut Arc::make_mut(template).start_interval;
                    *interval = interval.map(|interval| Span(interval.0 * 2));
                }
            }
            (_, Role::Worker, Frame::Assign(assign)) => {
                assign.tasks.iter_mut().for_each(|task| mutate_body(mutant, &mut task.body))
            }
            (Mutant::DropSnapshots, Role::Master, Frame::Reports(reports)) => {
                for report in &mut reports.reports {
                    if let AttemptEnd::Ran(ran) = &mut report.end
                        && ran.result == Err(Failure::Cancelled)
                        && let Some(interruption) = &mut Arc::make_mut(ran).interruption
                    {
                        interruption.checkpoint = None;
                    }
                }
            }
            (Mutant::SizeByAnyWorker, Role::Master, Frame::Offer(offer)) => {
                for worker in &mut offer.featured {
                    // Pretend that every worker has the licence that some tasks need.
                    worker.features.insert(LICENCE.to_owned());
                }
            }
            (Mutant::PinSiteOutputs, Role::Master, Frame::Offer(offer)) => {
                offer.is_disk_full = false
            }
            (Mutant::CancelReturningRun, Role::Master, Frame::Inventory(inventory)) => {
                for held in &mut inventory.held {
                    // Pretend that the run has only just started: 1 microsecond ago.
                    held.run_time = held.run_time.min(Span(1));
                }
            }
            (_, _, _) => {}
        }
    }

    /// Changes the result of a run before its worker gets it.
    pub(super) fn mutate_result(&self, ran: &mut RunResult) {
        if self.has_mutant(Mutant::StoppedIsDone)
            && ran.result == Err(Failure::Cancelled)
            && ran.checkpoint().is_some()
        {
            (ran.result, ran.interruption) = (Ok(()), None);
        }
    }

    /// Applies `ForgetRetries` before a master starts, by replacing each journal record of a failed
    /// attempt with a record that has no effect.
    pub(super) fn mutate_journal(&mut self, actor: ActorId) {
        if !self.has_mutant(Mutant::ForgetRetries)
            || self.role_of(actor) != Role::Master
            || self.state_machine(actor).is_some()
        {
            return;
        }
        for record in self.actors[actor.0].journal.records_mut() {
            if let Ok(MasterEvent::AttemptFailed(..)) = MasterEvent::decode(record) {
                record.clear();
                MasterEvent::Delivered(Vec::new()).encode(record);
            }
        }
    }

    /// Applies the active mutant to a fetch result before the state machine sees it.
    pub(super) fn mutate_fetch_result(&self, result: FetchResult) -> FetchResult {
        if self.has_mutant(Mutant::UnverifiedFetch) { FetchResult::Stored } else { result }
    }

    /// Returns whether the `PinInputs` mutant suppresses a disk-full error. It does so when `actor`
    /// fetches a result from one of its children, so that `actor` sees no reason to evict inputs.
    pub(super) fn hides_full_disk(&self, actor: ActorId, source: ActorId) -> bool {
        self.has_mutant(Mutant::PinInputs) && self.parents(source).contains(&actor)
    }

    /// Applies `ForgetPinned`. Called after a file was stored and reported to the state machine.
    pub(super) fn content_stored(&mut self, actor: ActorId, digest: Digest) {
        if self.has_mutant(Mutant::ForgetPinned)
            && self.role_of(actor) == Role::Worker
            && self.rng.below(MUTATED_ONE_IN) == 0
        {
            self.remove_content(actor, digest);
        }
    }

    /// Applies `SkipGrace` by advancing the clock. Called before an actor learns that a link is
    /// lost.
    pub(super) fn link_about_to_drop(&mut self, actor: ActorId) {
        if self.has_mutant(Mutant::SkipGrace) {
            self.actors[actor.0].clock.offset += BEYOND_EVERY_GRACE;
        }
    }
}

/// Hides part of an assigned task's checkpoint, or an input that another task has produced.
///
/// The worker still downloads a hidden checkpoint file, but the program does not find it, because
/// the file is renamed to `unused` or moved to the `stderr` field.
fn mutate_body(mutant: Mutant, body: &mut TaskBody) {
    let Some(progress) = &mut body.progress else {
        return;
    };
    match (mutant, &mut progress.checkpoint) {
        (Mutant::SaveOnlyState, Some(saved)) => saved
            .files
            .iter_mut()
            .filter(|file| file.name.as_str() != STATE)
            .for_each(|file| file.name = path("unused")),
        (Mutant::SaveNoStdout, Some(saved)) if !saved.files.is_empty() => {
            saved.stderr = saved.stdout.take()
        }
        // `layout` is the file that lists the deleted inputs.
        (Mutant::SaveNoDeletions, Some(saved)) => saved.stderr = saved.layout.take(),
        (Mutant::LocalFileWins, _) => progress
            .made_inputs
            .retain(|made| body.inputs.iter().all(|input| input.name != made.name)),
        (_, _) => {}
    }
}

/// Replaces each report of the loss `lost` with `blamed`, which counts against the task.
fn blame_tasks(reports: &mut Reports, lost: Loss, blamed: &AttemptEnd) {
    for report in &mut reports.reports {
        if report.end == AttemptEnd::Lost(lost) {
            report.end = blamed.clone();
        }
    }
}

/// A clock jump that is long enough to expire every grace period.
const BEYOND_EVERY_GRACE: Span = Span::secs(90);
