//! Injects faults and operator actions into the simulated world. Starts, kills, pauses and resumes
//! processes, cuts and heals links, and backs up, restores or damages disks.
//!
//! Pauses and cuts make connections go silent, so they call `update_silence`, which starts or stops
//! the idle timeouts of a host's connections.

use std::collections::{BTreeMap, VecDeque};

use muster_bookkeeping::BroadcastTrees;
use muster_proto::machine::Input;
use muster_proto::peer::Role;
use muster_proto::{Digest, Span, Time};
use muster_sched::SmallMap;

use crate::actor::{ActorId, LocalInput, Observation, Observer, OperatorAction, RoleStateMachine};
use crate::disk::{Backup, SimulatedJournal};
use crate::network::{PartitionState, REDIAL_MIN};
use crate::world::link_table::LinkTable;
use crate::world::{Mutant, ParentDialer, Process, ScheduledEvent, World};

impl<B: RoleStateMachine, O: Observer> World<B, O> {
    /// Starts a host's process from the state on its disk, unless it is already running.
    pub(super) fn start_process(&mut self, actor: ActorId) {
        let now = self.local_time(actor);
        self.mutate_journal(actor);
        // Mutants are deliberately injected bugs. This mutant replays a torn (partly written)
        // record as if it were complete.
        let keeps_torn = self.has_mutant(Mutant::KeepTorn);
        let host = &mut self.actors[actor.0];
        if host.process.is_some() {
            return;
        }
        // Records that survived the crash without an fsync are durable from now on.
        for record in host.journal.unsynced_survivors() {
            self.observer.observe(self.now, &Observation::RecordDurable { actor, record });
        }
        // The incarnation counts how often the process has been started.
        host.incarnation += 1;
        let incarnation = host.incarnation;
        if keeps_torn {
            host.journal.keep_torn();
        }
        let mut state_machine =
            B::start(now, &host.details.spec.config, host.journal.replay(), &host.details.contents);
        if self.config.has_ledgers {
            state_machine = state_machine.with_ledger();
        }
        if let Some(policy) = &self.config.placement {
            state_machine.set_placement_policy(std::sync::Arc::clone(policy));
        }
        let dialers = host
            .details
            .spec
            .parents
            .iter()
            .map(|&parent| ParentDialer { parent, backoff: REDIAL_MIN });
        let dialers: Vec<ParentDialer> = dialers.collect();
        let parent_count = dialers.len();
        host.process = Some(Process {
            state_machine,
            links: LinkTable::default(),
            dialers,
            wake_at: None,
            is_due_now: false,
            gated_effects: VecDeque::new(),
            fetches: BTreeMap::new(),
            fetches_started: 0,
            blocked_fetches: BTreeMap::new(),
            broadcast_trees: BroadcastTrees::default(),
            runs: SmallMap::new(),
            queued_runs: BTreeMap::new(),
        });
        self.stale_frames.receiver_started(actor);
        self.observe(&Observation::ProcessStarted { actor, incarnation });
        for parent_index in 0..parent_count {
            self.schedule_dial(actor, parent_index);
        }
        self.schedule_wake(actor);
    }

    /// Kills a process. If `restart_after` is set, the process restarts after that delay.
    pub fn kill_process(&mut self, actor: ActorId, restart_after: Option<Span>) {
        let now = self.now;
        self.cancel_transfers(actor);
        let host = &mut self.actors[actor.0];
        let Some(process) = host.process.take() else {
            return;
        };
        host.is_paused = false;
        host.details.paused_events.clear();
        host.details.stall = Default::default();
        if let Some(processor) = &mut host.processor {
            processor.stop(now);
        }
        host.journal.crash(&mut self.rng);
        if host.role == Role::Worker {
            host.details.contents.clear();
        }
        // The crash may be a power cut, which also loses the store's unsynced files.
        self.cut_power(actor);
        self.observe(&Observation::ProcessKilled { actor });
        for run_spec in process.runs.into_values() {
            let attempt = run_spec.attempt;
            self.observe(&Observation::RunKilled { actor, attempt, loss: None });
        }
        for (conn, side) in self.network.connections_of(actor) {
            self.close_endpoint(conn, side, super::links::CloseMode::Silent);
        }
        self.redirect_blocked_fetches(process.blocked_fetches.into_values().flatten());
        if let Some(restart_after) = restart_after {
            self.event_queue.schedule(now + restart_after, ScheduledEvent::Restart { actor });
        }
    }

    /// Asks a process to drain: to accept no new work and hand back its current work.
    pub fn drain_process(&mut self, actor: ActorId) {
        self.handle_input(actor, Input::Drain);
    }

    /// Reports an operator's action to the observer.
    pub fn report_operator_action(&mut self, actor: ActorId, action: &OperatorAction) {
        self.observe(&Observation::Operated { actor, action });
    }

    /// Delivers a role-specific input to a process.
    pub fn send_local_input(&mut self, actor: ActorId, input: LocalInput) {
        self.handle_input(actor, Input::Local(input));
    }

    /// Replaces a journal's durable records with `records`, but only if the journal becomes
    /// shorter. Returns whether the records were replaced.
    pub fn compact_journal(&mut self, actor: ActorId, records: Vec<Vec<u8>>) -> bool {
        self.actors[actor.0].journal.compact(records)
    }

    /// Returns a backup of a host's durable journal records and its files.
    pub fn back_up(&self, actor: ActorId) -> Backup {
        Backup {
            records: self.journal(actor).durable_records().to_vec(),
            contents: self.contents(actor).clone(),
        }
    }

    /// Restores a host's disk from a backup. The process must be down.
    pub fn restore(&mut self, actor: ActorId, backup: Backup) {
        let host = &mut self.actors[actor.0];
        (host.journal, host.details.contents) =
            (SimulatedJournal::of(backup.records), backup.contents);
        host.details.store.unsynced.clear();
    }

    /// Deletes the disk of a host whose process is down.
    pub fn lose_disk(&mut self, actor: ActorId) {
        let host = &mut self.actors[actor.0];
        if host.process.is_none() {
            host.journal = SimulatedJournal::default();
            host.details.contents.clear();
            self.observe(&Observation::DiskLost { actor });
        }
    }

    /// Simulates corruption by removing a file from a host's store. Only files that a parent also
    /// has are candidates. `pick` receives the number of candidates and returns an index.
    pub fn corrupt_content(&mut self, actor: ActorId, pick: impl FnOnce(u64) -> u64) {
        let details = &self.actors[actor.0].details;
        let is_at_parent = |digest: &Digest| {
            let mut parents = details.spec.parents.iter();
            parents.any(|parent| self.actors[parent.0].details.contents.contains_key(digest))
        };
        let candidates: Vec<Digest> =
            details.contents.keys().copied().filter(is_at_parent).collect();
        if !candidates.is_empty() {
            let index = pick(candidates.len() as u64) as usize;
            self.actors[actor.0].details.contents.remove(&candidates[index]);
        }
    }

    /// Removes files from a host's store without notifying the host's process.
    pub fn lose_contents(&mut self, actor: ActorId, digests: &[Digest]) {
        self.actors[actor.0].details.contents.retain(|digest, _| !digests.contains(digest));
    }

    /// Pauses a process for `span`, as SIGSTOP does.
    pub fn pause_process(&mut self, actor: ActorId, span: Span) {
        let host = &mut self.actors[actor.0];
        if host.process.is_none() || host.is_paused {
            return;
        }
        host.is_paused = true;
        self.event_queue.schedule(self.now + span, ScheduledEvent::Resume { actor });
        self.update_silence(actor);
    }

    /// Resumes a paused process, which then handles all events that arrived meanwhile.
    pub fn resume_process(&mut self, actor: ActorId) {
        let host = &mut self.actors[actor.0];
        if !std::mem::take(&mut host.is_paused) {
            return;
        }
        for event in std::mem::take(&mut host.details.paused_events) {
            self.event_queue.schedule(self.now, event);
        }
        self.update_silence(actor);
    }

    /// Starts a process now, if it is down.
    pub fn restart_process(&mut self, actor: ActorId) {
        self.event_queue.schedule(self.now, ScheduledEvent::Restart { actor });
    }

    /// Blocks packets from `from` to `to` until `heals_at`.
    pub fn cut_direction(&mut self, from: ActorId, to: ActorId, heals_at: Time) {
        self.network.set_partition(from, to, PartitionState::Cut);
        self.event_queue.schedule(heals_at, ScheduledEvent::Heal { from, to });
        self.update_silence(from);
        self.update_silence(to);
    }

    /// Unblocks packets from `from` to `to`.
    pub fn heal_direction(&mut self, from: ActorId, to: ActorId) {
        self.network.set_partition(from, to, PartitionState::Healed);
        for conn in self.network.connections_between(from, to) {
            self.schedule_arrivals(conn);
        }
        self.update_silence(from);
        self.update_silence(to);
    }

    /// Ends every fault: heals all cuts, and starts or resumes all processes.
    pub fn heal_all(&mut self) {
        for (from, to) in self.network.cuts() {
            self.heal_direction(from, to);
        }
        for actor in self.actors() {
            self.actors[actor.0].details.fault = None;
            self.actors[actor.0].details.store.reads_fail_until = self.now;
            self.end_stall(actor);
            self.resume_process(actor);
            self.restart_process(actor);
        }
        self.network.loss_permille = 0;
        self.config.duplicate_permille = 0;
        self.config.fetch_failure_permille = 0;
        self.config.disk_full_permille = 0;
    }
}
