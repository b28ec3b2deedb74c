//! Injects random faults into a simulated world, as specified by a `FaultPlan`.

use std::collections::BTreeSet;

use muster_proto::limits::FOREMAN_GRACE;
use muster_proto::outcome::Loss;
use muster_proto::outcome::OutcomeKind;
use muster_proto::rng::Rng;
use muster_proto::{Role, Span, Time};

use crate::federation::fault_plan::{FaultKind, FaultPlan};
use muster_sim::actor::{ActorId, Observer, SimulatedRun};
use muster_sim::network::REDIAL_MAX;
use muster_sim::role_machine::RoleMachine;
use muster_sim::scripted_task::run_result;
use muster_sim::world::World;

/// Picks faults at random and injects them.
#[derive(Debug)]
pub struct FaultInjector {
    rng: Rng,
    plan: FaultPlan,
    next_fault_at: Time,
    /// Future cuts of flapping links.
    planned_cuts: BTreeSet<(Time, LinkCut)>,
}

/// A temporary partition of one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LinkCut {
    child: ActorId,
    parent: ActorId,
    heals_at: Time,
    /// 0 cuts parent to child, 1 cuts child to parent, and 2 or more cuts both directions.
    directions: u64,
}

impl FaultInjector {
    pub fn new(rng: Rng, fault_plan: FaultPlan) -> Self {
        let mut faults =
            Self { rng, plan: fault_plan, next_fault_at: Time(0), planned_cuts: BTreeSet::new() };
        faults.schedule_next(Time(0));
        faults
    }

    /// Returns when the next fault is due.
    pub fn next_at(&self) -> Time {
        let cut = self.planned_cuts.first().map(|(at, _)| *at);
        cut.map_or(self.next_fault_at, |at| at.min(self.next_fault_at))
    }

    /// Injects every fault that is due.
    pub fn inject_due<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let now = world.now();
        while let Some((_, cut)) = self.planned_cuts.first().copied().filter(|(at, _)| *at <= now) {
            self.planned_cuts.pop_first();
            cut_link(world, cut);
        }
        if self.next_fault_at > now {
            return;
        }
        match self.pick_kind() {
            Some(FaultKind::Crash) => {
                self.crash_process(world);
            }
            Some(FaultKind::DiskLoss) => self.lose_foreman_disk(world),
            Some(FaultKind::Partition) => self.partition_link(world),
            Some(FaultKind::CutLongRun) => self.cut_long_run(world),
            Some(FaultKind::FlappingLink) => self.plan_flapping(world),
            Some(FaultKind::LongAbsence) => self.disconnect_site_from_master(world),
            Some(FaultKind::Pause) => self.stall(world, World::pause_process),
            Some(FaultKind::DiskStall) => self.stall(world, World::stall_disk),
            Some(FaultKind::StaleFrame) => world.replay_stale_frame(&mut self.rng),
            Some(FaultKind::CorruptContent) => self.corrupt_foreman_content(world),
            Some(FaultKind::LostSiteFiles) => lose_site_files(world),
            Some(FaultKind::HostFault) => self.break_worker(world, Loss::HostFault),
            Some(FaultKind::FullDisk) => self.break_worker(world, Loss::DiskFull),
            Some(FaultKind::SharedName) => self.share_worker_name(world),
            Some(FaultKind::ReadErrors) => self.stall(world, World::fail_reads),
            Some(FaultKind::LostResults) => self.lose_results(world),
            None => {}
        }
        self.schedule_next(world.now());
    }

    fn schedule_next(&mut self, now: Time) {
        self.next_fault_at = now + Span(self.rng.between(1, 2 * self.plan.mean_interval.0));
    }

    fn pick_kind(&mut self) -> Option<FaultKind> {
        let sum = self.plan.weighted_kinds.iter().map(|(_, weight)| weight).sum();
        let mut remaining = self.rng.below(sum);
        for (kind, weight) in &self.plan.weighted_kinds {
            match remaining.checked_sub(*weight) {
                Some(rest) => remaining = rest,
                None => return Some(*kind),
            }
        }
        None
    }

    /// Kills a random process.
    fn crash_process<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        if let Some(victim) = self.pick_victim(world) {
            let has_journal = matches!(world.identity(victim).role, Role::Master | Role::Foreman);
            self.kill_process(world, victim, has_journal);
        }
    }

    /// Kills `victim`, which restarts after a random downtime. If it has a journal, most kills are
    /// timed for a moment at which it has unsynced records.
    fn kill_process<O: Observer>(
        &mut self,
        world: &mut World<RoleMachine, O>,
        victim: ActorId,
        has_journal: bool,
    ) {
        if has_journal && self.rng.permille(900) {
            let deadline = world.now() + Span::secs(3);
            while !world.has_unsynced_records(victim)
                && world.next_at().is_some_and(|at| at < deadline)
            {
                world.process_next_event();
            }
        }
        let downtime_ranges_ms = [(10, 300), (300, 3_000), (3_000, 25_000), (25_000, 90_000)];
        let (low, high) = *self.rng.pick(&downtime_ranges_ms);
        let downtime = Span::millis(self.rng.between(low, high));
        world.kill_process(victim, Some(downtime));
    }

    /// Kills a foreman and deletes its journal and store. This fault does not apply to other roles:
    /// a worker loses its disk whenever it is killed, and nothing is guaranteed if a master loses
    /// the only copy of its queue.
    fn lose_foreman_disk<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let live = world.actors().filter(|actor| world.is_running(*actor));
        let foremen: Vec<ActorId> =
            live.filter(|actor| world.identity(*actor).role == Role::Foreman).collect();
        if !foremen.is_empty() {
            let victim = *self.rng.pick(&foremen);
            self.kill_process(world, victim, true);
            world.lose_disk(victim);
        }
    }

    /// Corrupts a file in a random foreman's store. Picks only among the files that a parent also
    /// has, so that the foreman can fetch the file again.
    fn corrupt_foreman_content<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let foremen: Vec<ActorId> =
            world.actors().filter(|actor| world.identity(*actor).role == Role::Foreman).collect();
        if !foremen.is_empty() {
            let victim = *self.rng.pick(&foremen);
            world.corrupt_content(victim, |bound| self.rng.below(bound));
        }
    }

    /// Deletes or damages some of the files that users have yet to download, as soon as a master
    /// has such files. The master may then be restarted, so that it finds the loss at its start.
    fn lose_results<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let deadline = world.now() + Span::secs(3);
        while world.next_at().is_some_and(|at| at < deadline) {
            for actor in world.actors() {
                let Some(RoleMachine::Master(master)) = world.state_machine(actor) else {
                    continue;
                };
                let outcomes = master.state().undelivered.values();
                let mut files = Vec::from_iter(outcomes.flat_map(|outcome| match &outcome.kind {
                    OutcomeKind::Ran { ran, .. } => {
                        ran.travelling().map(|file| file.digest).collect()
                    }
                    OutcomeKind::GivenUp(_) | OutcomeKind::Cancelled => Vec::new(),
                }));
                // Spare the files that are also inputs or checkpoints of unfinished tasks.
                files.retain(|digest| master.state().reference_count(*digest) == 1);
                files.retain(|_| self.rng.permille(700));
                if !files.is_empty() {
                    world.destroy_contents(actor, &files, self.rng.permille(500));
                    if self.rng.permille(300) {
                        self.kill_process(world, actor, false);
                    }
                    return;
                }
            }
            world.process_next_event();
        }
    }

    /// Makes every attempt on a random worker fail with `loss` for a while.
    fn break_worker<O: Observer>(&mut self, world: &mut World<RoleMachine, O>, loss: Loss) {
        let workers = running_workers(world);
        if !workers.is_empty() {
            let victim = *self.rng.pick(&workers);
            let (low, high) = *self.rng.pick(&[(100, 5_000), (5_000, 90_000)]);
            let span = Span::millis(self.rng.between(low, high));
            world.break_host(victim, loss, span);
        }
    }

    /// Gives a worker the same name as another worker with the same parent and site.
    fn share_worker_name<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let workers = running_workers(world);
        let pairs = workers.iter().flat_map(|one| {
            let others = workers.iter().filter(move |other| *other != one);
            others.map(move |other| (*one, *other))
        });
        let siblings = pairs.filter(|(one, other)| {
            let a = world.identity(*one);
            let b = world.identity(*other);
            world.parents(*one) == world.parents(*other) && a.site == b.site
        });
        let siblings: Vec<(ActorId, ActorId)> = siblings.take(SIBLINGS_MAX).collect();
        if !siblings.is_empty() {
            let (one, other) = *self.rng.pick(&siblings);
            // Do nothing if `other` is the worker with the highest ID, which some generated tasks
            // exclude by name. If `one` took that name too, those tasks might have no worker left.
            let is_later_worker =
                |actor: ActorId| actor > other && world.identity(actor).role == Role::Worker;
            if world.actors().any(is_later_worker) {
                world.share_name(one, other);
            }
        }
    }

    /// Picks an actor and one of its parents.
    fn pick_link<O: Observer>(&mut self, world: &World<RoleMachine, O>) -> (ActorId, ActorId) {
        let children: Vec<ActorId> =
            world.actors().filter(|actor| !world.parents(*actor).is_empty()).collect();
        let child = *self.rng.pick(&children);
        (child, *self.rng.pick(world.parents(child)))
    }

    /// Provokes two concurrent attempts of one task.
    ///
    /// Cuts off a worker that runs a long attempt, or that worker's foreman, in both directions.
    /// The cut lasts slightly longer than the parent waits for a reconnect, so the parent starts
    /// the task elsewhere. The first attempt is still running when the link returns.
    fn cut_long_run<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let now = world.now();
        let duration = Span::millis(self.rng.between(19_000, 26_000));
        // The attempt must outlast both the cut and the time to reconnect.
        let is_long = |run: &SimulatedRun| {
            run.started + run_result(run).measured.wall > now + duration + REDIAL_MAX
        };
        let busy: Vec<ActorId> =
            world.actors().filter(|actor| world.running(*actor).any(is_long)).collect();
        if busy.is_empty() {
            return;
        }
        let worker = *self.rng.pick(&busy);
        let worker_parent = world.parents(worker)[0];
        let (child, duration) = if world.parents(worker_parent).is_empty() || self.rng.permille(700)
        {
            (worker, duration)
        } else {
            (worker_parent, duration + FOREMAN_GRACE)
        };
        let parent = *self.rng.pick(world.parents(child));
        cut_link(world, LinkCut { child, parent, heals_at: now + duration, directions: 2 });
    }

    /// Cuts a link in one direction or both.
    fn partition_link<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let (child, parent) = self.pick_link(world);
        let duration_ranges_ms = [(50, 2_000), (2_000, 18_000), (15_000, 70_000)];
        let (short, long) = *self.rng.pick(&duration_ranges_ms);
        let heals_at = world.now() + Span::millis(self.rng.between(short, long));
        // The values 2 and 3 both mean both directions, so half of all cuts are two-way.
        let directions = self.rng.below(4);
        let cut = LinkCut { child, parent, heals_at, directions };
        cut_link(world, cut);
    }

    /// Schedules a series of partitions of one link, some shorter and some longer than its idle
    /// timeout.
    fn plan_flapping<O: Observer>(&mut self, world: &World<RoleMachine, O>) {
        let (child, parent) = self.pick_link(world);
        let directions = self.rng.below(4);
        let longest_ms = *self.rng.pick(&[500, 3_000, 30_000]);
        let mut at = world.now();
        for _ in 0..self.rng.between(2, 10) {
            let heals_at = at + Span::millis(self.rng.between(20, longest_ms));
            let cut = LinkCut { child, parent, heals_at, directions };
            self.planned_cuts.insert((at, cut));
            at = heals_at + Span::millis(self.rng.between(1, longest_ms));
        }
    }

    /// Pauses a master, or cuts the link to one of its sites in both directions, for 1 to 10
    /// minutes. Other faults continue meanwhile.
    fn disconnect_site_from_master<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let (child, parent) = self.pick_link(world);
        if (world.identity(child).role, world.identity(parent).role)
            != (Role::Foreman, Role::Master)
        {
            return;
        }
        let span = Span::secs(self.rng.between(60, 600));
        if world.is_running(parent) && self.rng.permille(500) {
            world.pause_process(parent, span);
        } else {
            cut_link(world, LinkCut { child, parent, heals_at: world.now() + span, directions: 2 });
        }
    }

    /// Stalls a random process or its disk, depending on `start_stall`. Stalls may overlap.
    fn stall<O: Observer>(
        &mut self,
        world: &mut World<RoleMachine, O>,
        start_stall: fn(&mut World<RoleMachine, O>, ActorId, Span),
    ) {
        if let Some(victim) = self.pick_victim(world) {
            let (low, high) = *self.rng.pick(&[(20, 2_000), (2_000, 40_000), (40_000, 150_000)]);
            start_stall(world, victim, Span::millis(self.rng.between(low, high)));
        }
    }

    /// Picks a running master, foreman or worker. Masters and foremen together are picked more
    /// often than workers.
    fn pick_victim<O: Observer>(&mut self, world: &World<RoleMachine, O>) -> Option<ActorId> {
        let running_with_role = |roles: &[Role]| -> Vec<ActorId> {
            let live = world.actors().filter(|actor| world.is_running(*actor));
            live.filter(|actor| roles.contains(&world.identity(*actor).role)).collect()
        };
        let schedulers = running_with_role(&[Role::Master, Role::Foreman]);
        let workers = running_with_role(&[Role::Worker]);
        let candidates = if self.rng.permille(600) { &schedulers } else { &workers };
        (!candidates.is_empty()).then(|| *self.rng.pick(candidates))
    }
}

/// Deletes the files that foremen retain for their masters, as a purge of scratch space does.
fn lose_site_files<O: Observer>(world: &mut World<RoleMachine, O>) {
    for actor in world.actors() {
        if let Some(RoleMachine::Foreman(foreman)) = world.state_machine(actor) {
            let retained: Vec<_> =
                foreman.spool().retained.keys().map(|(_, digest)| *digest).collect();
            world.lose_contents(actor, &retained);
        }
    }
}

fn running_workers<O: Observer>(world: &World<RoleMachine, O>) -> Vec<ActorId> {
    let live = world.actors().filter(|actor| world.is_running(*actor));
    live.filter(|actor| world.identity(*actor).role == Role::Worker).collect()
}

/// The maximum number of worker pairs to choose from. A large world has many more.
const SIBLINGS_MAX: usize = 1_000;

fn cut_link<O: Observer>(world: &mut World<RoleMachine, O>, cut: LinkCut) {
    let LinkCut { child, parent, heals_at, directions } = cut;
    if directions != 0 {
        world.cut_direction(child, parent, heals_at);
    }
    if directions != 1 {
        world.cut_direction(parent, child, heals_at);
    }
}
