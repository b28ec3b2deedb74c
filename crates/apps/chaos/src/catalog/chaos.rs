//! Chaos tests for the catalog. A seed determines the replicas, clients, operator actions and
//! faults. After all faults have ended ("healing"), the catalog must recover.
//!
//! To test the checks themselves, a run can target a mutant. The run then uses only the faults that
//! can expose that bug.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use muster_proto::Role;
use muster_proto::catalog::{
    Filter, Freshness, KeyKind, NodeId, Pattern, Query, ReplicaStatus, Response,
};
use muster_proto::wire::CatalogOperation;

use super::clients::{Clients, revisions_by_name};
use super::conditions::{CatalogMutant, Conditions, GOOD};
use super::event::CatalogEvent;
use super::geography::Geography;
use super::operator::{CatalogOperator, OPERATOR_ID};
use super::world::{CatalogWorld, ReplicaHost, identity};
use crate::federation::FailedSeed;
use muster_proto::rng::Rng;

/// Faults are scheduled as wake-ups of a client with this ID. No such client exists.
const FAULTS_ID: u64 = 2_000;
const SECOND_US: u64 = 1_000_000;

/// Event counts of one or more chaos tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CatalogChaosReport {
    /// Calls by clients.
    pub calls: usize,
    /// Processes killed.
    pub crashes: usize,
    /// Disks lost.
    pub wipes: usize,
    /// Network partitions injected.
    pub partitions: usize,
    /// Hosts paused.
    pub pauses: usize,
    /// Membership changes.
    pub membership_changes: usize,
    /// Changes delivered to the watcher, a client that subscribes to changes of the keys.
    pub watched_changes: usize,
    /// How often the watcher fell behind log compaction, and had to list all keys again.
    pub watcher_relists: usize,
    /// Simulated events.
    pub events: u64,
}

/// Whether the target mutant is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MutantMode {
    /// The mutant is active, and the test should detect it.
    Injected,
    /// A control run with the same faults but without the mutant, which should pass.
    NotInjected,
}

struct ChaosRun {
    world: CatalogWorld,
    /// The mutant that the faults should expose.
    target: CatalogMutant,
    clients: Clients,
    operator: CatalogOperator,
    rng: Rng,
    is_healed: bool,
    report: CatalogChaosReport,
}

impl ChaosRun {
    fn new(seed: u64, target: CatalogMutant, mode: MutantMode) -> Self {
        let mutant = if mode == MutantMode::Injected { target } else { CatalogMutant::None };
        let mut rng = Rng::new(seed ^ 0x5ca1_ab1e);
        let host_count = [1, 3, 3, 3, 5][rng.below(5) as usize];
        // Use three replicas when targeting a mutant, because a mutant is only visible if replicas
        // can disagree.
        let host_count = if target == CatalogMutant::None { host_count } else { 3 };
        let mut world = CatalogWorld::new(seed, host_count, mutant, GOOD);
        world.compact_entries = [20, 60, 200, 100_000][rng.below(4) as usize];
        if target == CatalogMutant::ForgetMembership {
            world.compact_entries = 20;
        }
        world.geography = Geography::draw(seed, host_count, target, mutant);
        if world.geography.distance_us > 0 {
            // Compact less often on slow links. A joining replica could never catch up if the log
            // were compacted more than once per round trip.
            world.compact_entries = world.compact_entries.max(200);
        }
        world.start_all();
        let operator = CatalogOperator::new(&mut world, host_count);
        let (client_count, key_count) = match target {
            CatalogMutant::None => (rng.between(2, 6) as usize, rng.between(2, 4)),
            CatalogMutant::LeaseRead
            | CatalogMutant::ForgetMembership
            | CatalogMutant::AckBeforeSync
            | CatalogMutant::VoteAfterWipe
            | CatalogMutant::ReferToLeader
            | CatalogMutant::FoundAfterWipe => (8, 2),
        };
        let clients = Clients::new(&mut world, client_count, key_count);
        Self {
            world,
            target,
            clients,
            operator,
            rng,
            is_healed: false,
            report: CatalogChaosReport::default(),
        }
    }

    fn run(&mut self) -> Result<CatalogChaosReport, String> {
        // All phases last longer if the hosts are far apart.
        let scaled_second = SECOND_US * self.world.geography.timeout_factor();
        let formation_deadline = self.world.now + 20 * scaled_second;
        self.run_until(formation_deadline, |run| run.operator.is_membership_complete(&run.world))?;
        self.require(
            self.operator.is_membership_complete(&self.world),
            "the replicas do not come together",
        )?;
        self.world.conditions = self.draw_conditions();
        self.world.schedule(self.world.now, CatalogEvent::Wake { client: FAULTS_ID });
        let end = self.world.now + 25 * scaled_second;
        self.run_until(end, |_| false)?;
        self.end_faults();
        let healed_at = self.world.now;
        (self.clients.slowest_call_us, self.clients.healed_at) = (0, healed_at);
        self.run_until(healed_at + 30 * scaled_second, |run| {
            run.operator.is_membership_complete(&run.world)
        })?;
        self.require(
            self.operator.is_membership_complete(&self.world),
            "the membership is not what it should be after healing",
        )?;
        // Let the clients run without faults, then wait for their last calls to return.
        self.run_until(self.world.now + 5 * scaled_second, |_| false)?;
        self.clients.is_closing = true;
        self.run_until(self.world.now + 10 * scaled_second, |run| run.clients.are_idle())?;
        self.require(self.clients.are_idle(), "calls do not return after healing")?;
        self.run_until(self.world.now + 3 * scaled_second, |_| false)?;
        self.check_end_state()
    }

    /// Advances the clock, and runs the clients and the operator, until a condition holds.
    fn run_until(&mut self, until: u64, condition: impl Fn(&Self) -> bool) -> Result<(), String> {
        while !condition(self) && self.world.run_until_due(until) {
            for client_id in std::mem::take(&mut self.world.due_clients) {
                match client_id {
                    OPERATOR_ID => self.operator.wake(&mut self.world),
                    FAULTS_ID => self.inject_fault(),
                    client_id => self.clients.wake_client(&mut self.world, client_id),
                }
            }
            for (request, response) in std::mem::take(&mut self.world.responses) {
                self.operator.handle_response(request, &response);
                self.clients.handle_response(&mut self.world, request, response);
            }
            if let Some(violation) = self.world.violation.take() {
                return Err(violation);
            }
        }
        Ok(())
    }

    /// Fails with `message` and every replica's Raft status, unless `condition` holds.
    fn require(&self, condition: bool, message: &str) -> Result<(), String> {
        condition.then_some(()).ok_or_else(|| {
            let short_ids = |nodes: &[NodeId]| {
                let ids = nodes.iter().map(|node| format!("{:04x}", node.0 >> 48));
                Vec::from_iter(ids).join(" ")
            };
            let status = |host: &ReplicaHost| {
                let id = short_ids(&[host.node_id]);
                host.replica.as_ref().map_or(format!("{id} is down"), |node| {
                    let replica_status = node.status();
                    let ReplicaStatus { term, committed, applied, .. } = replica_status;
                    let leader = short_ids(&Vec::from_iter(replica_status.leader));
                    let voters = short_ids(&replica_status.voters);
                    let outgoing = short_ids(&replica_status.outgoing);
                    let learners = short_ids(&replica_status.learners);
                    let log = format!("{applied} of {committed}");
                    let members = format!("[{voters}] [{outgoing}] [{learners}]");
                    format!("{id} follows {leader} in {term}, {log}, {members}")
                })
            };
            let statuses: Vec<String> = self.world.hosts.iter().map(status).collect();
            format!("{message}:\n{}", statuses.join("\n"))
        })
    }

    fn draw_conditions(&mut self) -> Conditions {
        let rng = &mut self.rng;
        Conditions {
            loss_permille: [0, 0, 10, 100, 300][rng.below(5) as usize],
            duplicate_permille: [0, 20, 200][rng.below(3) as usize],
            latency_ms: [(1, 3), (1, 40), (30, 90)][rng.below(3) as usize],
            sync_ms: [(1, 2), (1, 30), (5, 100)][rng.below(3) as usize],
        }
    }

    fn inject_fault(&mut self) {
        if self.is_healed {
            return;
        }
        let gap_us = self.rng.between(200, 2_500) * 1_000 * self.world.geography.timeout_factor();
        self.world.schedule(self.world.now + gap_us, CatalogEvent::Wake { client: FAULTS_ID });
        let host_count = self.world.hosts.len() as u64;
        let host = self.rng.below(host_count) as usize;
        let leader = self.world.current_leader();
        // Bias faults towards the leader.
        let leader_permille = match self.target {
            CatalogMutant::LeaseRead => 900,
            CatalogMutant::None
            | CatalogMutant::ForgetMembership
            | CatalogMutant::AckBeforeSync
            | CatalogMutant::VoteAfterWipe
            | CatalogMutant::ReferToLeader
            | CatalogMutant::FoundAfterWipe => 400,
        };
        let host = if self.rng.permille(leader_permille) { leader.unwrap_or(host) } else { host };
        // Choose only among faults that can expose the target mutant. A fault with several numbers
        // is more likely: 0-2 crash, 3-4 pause, 5-7 partition, 8 lose a disk, 9 replace a replica,
        // 10 kill a majority, 11 change the network and disk conditions.
        let fault_kinds: &[u64] = match self.target {
            CatalogMutant::None => &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11],
            CatalogMutant::LeaseRead | CatalogMutant::ReferToLeader => &[3, 5],
            CatalogMutant::ForgetMembership => &[0, 5, 9],
            CatalogMutant::AckBeforeSync => &[0, 10, 11],
            CatalogMutant::VoteAfterWipe | CatalogMutant::FoundAfterWipe => &[0, 5, 8],
        };
        match fault_kinds[self.rng.below(fault_kinds.len() as u64) as usize] {
            0..=2 => {
                self.report.crashes += 1;
                let downtime_us = self.rng.between(1, 4_000) * 1_000;
                self.world.kill_process(host, downtime_us);
            }
            3..=4 => {
                self.report.pauses += 1;
                self.world.hosts[host].paused_until =
                    self.world.now + self.rng.between(100, 5_000) * 1_000;
            }
            5..=7 => self.partition_host(host, host_count),
            8 => self.lose_disk(host),
            9 => self.operator.host_to_replace = self.is_membership_settled().then_some(host),
            10 => self.kill_majority(),
            _ => self.world.conditions = self.draw_conditions(),
        }
    }

    /// Kills all replicas, or all but one, at the same instant. Every acknowledged write must
    /// survive on their disks.
    fn kill_majority(&mut self) {
        // Half of the time, this index is out of range and no host is spared.
        let spared = self.rng.below(2 * self.world.hosts.len() as u64) as usize;
        for host in (0..self.world.hosts.len()).filter(|host| *host != spared) {
            self.report.crashes += 1;
            let downtime_us = self.rng.between(1, 2_000) * 1_000;
            self.world.kill_process(host, downtime_us);
        }
    }

    /// Cuts `host` off from one other host or from all others, for a random time.
    fn partition_host(&mut self, host: usize, host_count: u64) {
        self.report.partitions += 1;
        let until = self.world.now + self.rng.between(300, 6_000) * 1_000;
        // `directions` is 0 to cut incoming traffic, 1 to cut outgoing traffic, and 2 to cut both.
        let directions = self.rng.below(3);
        let is_single_link = self.rng.permille(300);
        let single_peer = self.rng.below(host_count) as usize;
        for other in (0..host_count as usize)
            .filter(|other| *other != host && (!is_single_link || *other == single_peer))
        {
            if directions != 0 {
                self.world.partitioned_until.insert((host, other), until);
            }
            if directions != 1 {
                self.world.partitioned_until.insert((other, host), until);
            }
        }
    }

    /// Wipes a disk, but only if all other disks are intact and every earlier loss has been
    /// repaired, so that only a minority is affected.
    fn lose_disk(&mut self, host: usize) {
        if self.is_membership_settled() && self.world.hosts.len() >= 3 {
            self.report.wipes += 1;
            self.operator.host_to_replace = None;
            let downtime_us = self.rng.between(2_000, 4_000) * 1_000;
            self.world.lose_disk(host, downtime_us);
        }
    }

    /// Whether no replacement is pending, and the current membership is stored on disk.
    fn is_membership_settled(&self) -> bool {
        self.operator.host_to_replace.is_none() && self.operator.is_membership_durable(&self.world)
    }

    fn end_faults(&mut self) {
        self.is_healed = true;
        self.operator.host_to_replace = None;
        self.world.conditions = GOOD;
        self.world.partitioned_until.clear();
        for host in 0..self.world.hosts.len() {
            self.world.resume(host);
            if self.world.hosts[host].replica.is_none() {
                self.world.schedule(self.world.now, CatalogEvent::Restart { host });
            }
        }
    }

    /// Checks the final state: equal replicas, a watcher that saw every change, and linearizable histories.
    fn check_end_state(&mut self) -> Result<CatalogChaosReport, String> {
        self.world.check_replicas();
        let hashes = self
            .world
            .hosts
            .iter()
            .filter_map(|host| host.replica.as_ref())
            .map(|node| node.directory().hash());
        let hashes: Vec<u64> = hashes.collect();
        let are_equal =
            hashes.len() == self.world.hosts.len() && hashes.iter().all(|hash| *hash == hashes[0]);
        self.require(are_equal, "the replicas are not equal after healing")?;
        let query = Query::List {
            filter: Filter { kind: KeyKind::Setting, names: Pattern::All },
            after: None,
            limit: 1_000,
        };
        let operation = CatalogOperation::Query(query, Freshness::Linearizable);
        let found = self.world.request_and_wait(0, &identity(Role::User, "last"), operation);
        let Some(Response::Found(found)) = found else {
            return Err(format!("the last list is {found:?}"));
        };
        if revisions_by_name(&found.items) != self.clients.watcher.setting_revisions {
            return Err(format!(
                "the watcher has folded {:?} and not {:?}",
                self.clients.watcher.setting_revisions,
                revisions_by_name(&found.items)
            ));
        }
        self.clients.check_histories()?;
        // Unless a disk was lost, calls must return within 6.5 s (scaled for distance) once the
        // faults have ended.
        let slowest_call_ms = self.clients.slowest_call_us / 1_000;
        self.require(
            self.report.wipes > 0
                || slowest_call_ms < 6_500 * self.world.geography.timeout_factor(),
            &format!("a call took {slowest_call_ms} ms around the healing"),
        )?;
        Ok(CatalogChaosReport {
            calls: self.clients.call_count(),
            membership_changes: self.operator.change_count,
            watched_changes: self.clients.watcher.change_count,
            watcher_relists: self.clients.watcher.relist_count,
            events: self.world.event_count,
            ..self.report.clone()
        })
    }
}

/// Tests one seed.
///
/// # Errors
/// Returns a description of the violated guarantee or of a replica's panic.
pub fn run_seed(
    seed: u64,
    target_mutant: CatalogMutant,
    mode: MutantMode,
) -> Result<CatalogChaosReport, String> {
    run_seed_timed(seed, target_mutant, mode).map_err(|(_, description)| description)
}

/// Tests one seed; an error includes the virtual time in microseconds.
fn run_seed_timed(
    seed: u64,
    target_mutant: CatalogMutant,
    mode: MutantMode,
) -> Result<CatalogChaosReport, (u64, String)> {
    let mut run = ChaosRun::new(seed, target_mutant, mode);
    let outcome = catch_unwind(AssertUnwindSafe(|| run.run()));
    let result = outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        Err(text.unwrap_or_else(|| "a panic".to_owned()))
    });
    result.map_err(|description| (run.world.now, description))
}

/// Tests one seed and converts the result to the report type that all chaos tests share.
pub fn report_seed(seed: u64, profile: &'static str) -> crate::federation::ChaosReport {
    let (events, failures) =
        match run_seed_timed(seed, CatalogMutant::None, MutantMode::NotInjected) {
            Ok(report) => (report.events, Vec::new()),
            Err((at, description)) => {
                let failure = FailedSeed {
                    seed,
                    profile,
                    checker: "catalog".to_owned(),
                    at: at as f64 / 1e6,
                    description,
                    world: describe_seed(seed),
                    transcript: Vec::new(),
                };
                (0, vec![failure])
            }
        };
    crate::federation::ChaosReport {
        seeds: 1,
        failures,
        events,
        ..crate::federation::ChaosReport::default()
    }
}

/// Returns a human-readable description of the simulation that a seed generates.
pub fn describe_seed(seed: u64) -> String {
    let run = ChaosRun::new(seed, CatalogMutant::None, MutantMode::NotInjected);
    format!(
        "{} replica(s), a snapshot every {} entries, {} client(s), {:?}",
        run.world.hosts.len(),
        run.world.compact_entries,
        run.clients.client_count(),
        run.world.geography
    )
}

/// Tests several seeds and adds up their counts.
///
/// # Panics
/// Panics if a seed fails.
pub fn run_seeds(seeds: Range<u64>) -> CatalogChaosReport {
    let mut sum = CatalogChaosReport::default();
    for seed in seeds {
        let report = run_seed(seed, CatalogMutant::None, MutantMode::NotInjected);
        let report = report.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        sum.calls += report.calls;
        sum.crashes += report.crashes;
        sum.wipes += report.wipes;
        sum.partitions += report.partitions;
        sum.pauses += report.pauses;
        sum.membership_changes += report.membership_changes;
        sum.watched_changes += report.watched_changes;
        sum.watcher_relists += report.watcher_relists;
        sum.events += report.events;
    }
    sum
}
