//! Injects the faults of a plan.

use std::collections::BTreeSet;

use muster_proto::limits::FOREMAN_GRACE;
use muster_proto::outcome::Loss;
use muster_proto::rng::Rng;
use muster_proto::{Role, Span, Time};

use crate::actor::{ActorId, Observer, SimulatedRun};
use crate::chaos::fault_plan::{FaultKind, FaultPlan};
use crate::chaos_task::run_result;
use crate::network::REDIAL_MAX;
use crate::role_machine::RoleMachine;
use crate::world::World;

/// Picks faults at random and injects them.
#[derive(Debug)]
pub struct FaultInjector {
    rng: Rng,
    plan: FaultPlan,
    next_fault_at: Time,
    /// Future cuts of flapping links.
    planned_cuts: BTreeSet<(Time, LinkCut)>,
}

/// A cut of one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LinkCut {
    child: ActorId,
    parent: ActorId,
    heals_at: Time,
    directions: u64,
}

impl FaultInjector {
    pub fn new(rng: Rng, fault_plan: FaultPlan) -> Self {
        let mut faults = Self {
            rng,
            plan: fault_plan,
            next_fault_at: Time(0),
            planned_cuts: BTreeSet::new(),
        };
        faults.schedule_next(Time(0));
        faults
    }

    /// Returns when the next fault is due.
    pub fn next_at(&self) -> Time {
        let flap = self.planned_cuts.first().map(|(at, _)| *at);
        flap.map_or(self.next_fault_at, |at| at.min(self.next_fault_at))
    }

    /// Injects every fault that is due.
    pub fn inject_due<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let now = world.now();
        while let Some((_, flap)) = self
            .planned_cuts
            .first()
            .copied()
            .filter(|(at, _)| *at <= now)
        {
            self.planned_cuts.pop_first();
            cut_link(world, flap);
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
            None => {}
        }
        self.schedule_next(world.now());
    }

    fn schedule_next(&mut self, now: Time) {
        self.next_fault_at = now + Span(self.rng.between(1, 2 * self.plan.mean_interval.0));
    }

    fn pick_kind(&mut self) -> Option<FaultKind> {
        let sum = self
            .plan
            .weighted_kinds
            .iter()
            .map(|(_, weight)| weight)
            .sum();
        let mut at = self.rng.below(sum);
        for (kind, weight) in &self.plan.weighted_kinds {
            match at.checked_sub(*weight) {
                Some(rest) => at = rest,
                None => return Some(*kind),
            }
        }
        None
    }

    /// Kills a process. For masters and foremen, most kills wait for a moment at which records are not yet durable.
    fn crash_process<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        if let Some(victim) = self.pick_victim(world) {
            let has_journal = matches!(world.identity(victim).role, Role::Master | Role::Foreman);
            self.kill_process(world, victim, has_journal);
        }
    }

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
        let away = [(10, 300), (300, 3_000), (3_000, 25_000), (25_000, 90_000)];
        let (low, high) = *self.rng.pick(&away);
        let back = Span::millis(self.rng.between(low, high));
        world.kill_process(victim, Some(back));
    }

    /// Kills a foreman and deletes its journal and store. Other roles are left out: a worker loses
    /// its disk whenever it is killed, and a master's disk holds the only copy of its queue,
    /// without which nothing is guaranteed.
    fn lose_foreman_disk<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let live = world.actors().filter(|actor| world.is_running(*actor));
        let foremen: Vec<ActorId> = live
            .filter(|actor| world.identity(*actor).role == Role::Foreman)
            .collect();
        if !foremen.is_empty() {
            let victim = *self.rng.pick(&foremen);
            self.kill_process(world, victim, true);
            world.lose_disk(victim);
        }
    }

    /// Corrupts contents in a foreman's store, unless it holds the only copy.
    fn corrupt_foreman_content<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let foremen: Vec<ActorId> = world
            .actors()
            .filter(|actor| world.identity(*actor).role == Role::Foreman)
            .collect();
        if !foremen.is_empty() {
            let victim = *self.rng.pick(&foremen);
            world.corrupt_content(victim, |below| self.rng.below(below));
        }
    }

    /// Makes the host of a worker lose all runs for a while.
    fn break_worker<O: Observer>(&mut self, world: &mut World<RoleMachine, O>, loss: Loss) {
        let workers = running_workers(world);
        if !workers.is_empty() {
            let victim = *self.rng.pick(&workers);
            let (low, high) = *self.rng.pick(&[(100, 5_000), (5_000, 90_000)]);
            let span = Span::millis(self.rng.between(low, high));
            world.break_host(victim, loss, span);
        }
    }

    /// Gives a worker the name of another one with the same parent.
    fn share_worker_name<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let workers = running_workers(world);
        let pairs = workers.iter().flat_map(|one| {
            let others = workers.iter().filter(move |other| *other != one);
            others.map(move |other| (*one, *other))
        });
        let siblings = pairs.filter(|(one, other)| {
            let (a, b) = (world.identity(*one), world.identity(*other));
            world.parents(*one) == world.parents(*other) && a.site == b.site
        });
        let siblings: Vec<(ActorId, ActorId)> = siblings.take(SIBLINGS_MAX).collect();
        if !siblings.is_empty() {
            let (one, other) = *self.rng.pick(&siblings);
            // Never copy the last worker's name: tasks may exclude that name, and would then also
            // exclude the renamed worker, which they may need.
            let is_later =
                |actor: ActorId| actor > other && world.identity(actor).role == Role::Worker;
            if world.actors().any(is_later) {
                world.share_name(one, other);
            }
        }
    }

    /// Picks an actor and one of its parents.
    fn pick_link<O: Observer>(&mut self, world: &World<RoleMachine, O>) -> (ActorId, ActorId) {
        let dialling: Vec<ActorId> = world
            .actors()
            .filter(|actor| !world.parents(*actor).is_empty())
            .collect();
        let low = *self.rng.pick(&dialling);
        (low, *self.rng.pick(world.parents(low)))
    }

    /// Cuts the link of a worker with a long attempt, or its foreman's link, for slightly longer
    /// than the usual grace period. The attempt therefore reappears after it has been replaced.
    fn cut_long_run<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let (now, lasts) = (world.now(), Span::millis(self.rng.between(19_000, 26_000)));
        let is_long = |run: &SimulatedRun| {
            run.started + run_result(run).measured.wall > now + lasts + REDIAL_MAX
        };
        let busy: Vec<ActorId> = world
            .actors()
            .filter(|actor| world.running(*actor).any(is_long))
            .collect();
        if busy.is_empty() {
            return;
        }
        let worker = *self.rng.pick(&busy);
        let above = world.parents(worker)[0];
        let (child, lasts) = if world.parents(above).is_empty() || self.rng.permille(700) {
            (worker, lasts)
        } else {
            (above, lasts + FOREMAN_GRACE)
        };
        let parent = *self.rng.pick(world.parents(child));
        cut_link(
            world,
            LinkCut {
                child,
                parent,
                heals_at: now + lasts,
                directions: 2,
            },
        );
    }

    /// Cuts a link in one direction or both.
    fn partition_link<O: Observer>(&mut self, world: &mut World<RoleMachine, O>) {
        let (child, parent) = self.pick_link(world);
        let lasts = [(50, 2_000), (2_000, 18_000), (15_000, 70_000)];
        let (short, long) = *self.rng.pick(&lasts);
        let heals_at = world.now() + Span::millis(self.rng.between(short, long));
        let directions = self.rng.below(4);
        let flap = LinkCut {
            child,
            parent,
            heals_at,
            directions,
        };
        cut_link(world, flap);
    }

    /// Cuts a link repeatedly, for shorter and longer times than its idle time-out.
    fn plan_flapping<O: Observer>(&mut self, world: &World<RoleMachine, O>) {
        let (child, parent) = self.pick_link(world);
        let (directions, longest) = (self.rng.below(4), *self.rng.pick(&[500, 3_000, 30_000]));
        let mut at = world.now();
        for _ in 0..self.rng.between(2, 10) {
            let heals_at = at + Span::millis(self.rng.between(20, longest));
            let flap = LinkCut {
                child,
                parent,
                heals_at,
                directions,
            };
            self.planned_cuts.insert((at, flap));
            at = heals_at + Span::millis(self.rng.between(1, longest));
        }
    }

    /// Suspends a master, or partitions one of its sites from it. Other faults continue meanwhile.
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
            cut_link(
                world,
                LinkCut {
                    child,
                    parent,
                    heals_at: world.now() + span,
                    directions: 2,
                },
            );
        }
    }

    /// Stalls a whole node or its disk. Stalls overlap, and end at different times.
    fn stall<O: Observer>(
        &mut self,
        world: &mut World<RoleMachine, O>,
        begin: fn(&mut World<RoleMachine, O>, ActorId, Span),
    ) {
        if let Some(victim) = self.pick_victim(world) {
            let (low, high) = *self
                .rng
                .pick(&[(20, 2_000), (2_000, 40_000), (40_000, 150_000)]);
            begin(world, victim, Span::millis(self.rng.between(low, high)));
        }
    }

    /// Picks a running master, foreman or worker. Masters and foremen together are picked more
    /// often than workers.
    fn pick_victim<O: Observer>(&mut self, world: &World<RoleMachine, O>) -> Option<ActorId> {
        let of = |roles: &[Role]| -> Vec<ActorId> {
            let live = world.actors().filter(|actor| world.is_running(*actor));
            live.filter(|actor| roles.contains(&world.identity(*actor).role))
                .collect()
        };
        let schedulers = of(&[Role::Master, Role::Foreman]);
        let workers = of(&[Role::Worker]);
        let some = if self.rng.permille(600) {
            &schedulers
        } else {
            &workers
        };
        (!some.is_empty()).then(|| *self.rng.pick(some))
    }
}

/// Deletes the files that foremen retain for their masters, as a purge of scratch space does.
fn lose_site_files<O: Observer>(world: &mut World<RoleMachine, O>) {
    for actor in world.actors() {
        if let Some(RoleMachine::Foreman(foreman)) = world.state_machine(actor) {
            let retained: Vec<_> = foreman
                .spool()
                .retained
                .keys()
                .map(|(_, digest)| *digest)
                .collect();
            world.lose_contents(actor, &retained);
        }
    }
}

fn running_workers<O: Observer>(world: &World<RoleMachine, O>) -> Vec<ActorId> {
    let live = world.actors().filter(|actor| world.is_running(*actor));
    live.filter(|actor| world.identity(*actor).role == Role::Worker)
        .collect()
}

/// The maximum number of worker pairs to choose from. A large world has many more.
const SIBLINGS_MAX: usize = 1_000;

fn cut_link<O: Observer>(world: &mut World<RoleMachine, O>, flap: LinkCut) {
    let LinkCut {
        child,
        parent,
        heals_at,
        directions,
    } = flap;
    if directions != 0 {
        world.cut_direction(child, parent, heals_at);
    }
    if directions != 1 {
        world.cut_direction(parent, child, heals_at);
    }
}
