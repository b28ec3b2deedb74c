//! The event loop of a standby chaos test. It advances time, delivers messages, runs the catalog
//! and injects faults.
//!
//! The test checks failover from a primary master to a standby. The catalog records which disk is
//! the primary's, and which mirror is in sync.

use muster_catalog::{Directory, Proposal};
use muster_proto::catalog::{CatalogCommand, CommandId, CommandReply, Key, Value, VersionedRecord};
use muster_proto::rng::Rng;
use muster_proto::wire::StandbyState;
use muster_proto::{CopyId, LinkId, MasterId, Peer, Role as PeerRole, Span, Time};
use muster_standby::{CatalogAnswer, CatalogCall, PrimaryInput};

use super::disk::{Disk, Role};
use super::faults::{DIRECTIONS, FAULT_TIME_MAX, FAULTS_END, Fault, FaultPlan, Target};
use super::history::{Finding, History};
use super::host::{Host, Process};
use super::network::{CATALOG, HOSTS, Message, Network, Stream, StreamEnds};
use super::{BrokenGuarantee, StandbyCounts, StandbyMutant};
use muster_sim::event_queue::EventQueue;

pub(super) enum Event {
    /// Advances the process on the host with this index by one step.
    Tick(usize),
    Deliver(LinkId, Stream),
    /// A process's call arrives at the catalog. The flag says whether the caller still waits for
    /// the answer.
    Call(Caller, CatalogCall, bool),
    Answer(Caller, CatalogAnswer),
    Fault(Fault),
}

/// A host index and the ID of its process.
pub(super) type Caller = (usize, u64);

pub(super) struct World {
    pub now: Time,
    pub rng: Rng,
    pub hosts: Vec<Host>,
    pub network: Network,
    pub history: History,
    pub counts: StandbyCounts,
    /// A deliberate bug that the test must detect.
    pub mutant: Option<StandbyMutant>,
    plan: FaultPlan,
    events: EventQueue<Event>,
    catalog: Directory,
    /// The number of commands that the catalog has applied.
    applied_commands: u64,
}

impl World {
    pub fn new(seed: u64, plan: FaultPlan, mutant: Option<StandbyMutant>) -> World {
        let mut rng = Rng::new(seed).fork(2);
        // Each host's clock runs at 900 to 1100 thousandths of the true speed.
        let hosts = (0..HOSTS)
            .map(|_| Host::new(Disk::empty(CopyId(rng.next())), rng.between(900, 1_100)))
            .collect();
        let mut events = EventQueue::new();
        (0..HOSTS).for_each(|host| events.schedule(Time(0), Event::Tick(host)));
        plan.faults
            .iter()
            .for_each(|(at, fault)| events.schedule(*at + WARM_UP, Event::Fault(*fault)));
        World {
            now: Time(0),
            rng,
            hosts,
            network: Network::default(),
            history: History::default(),
            counts: StandbyCounts::default(),
            mutant,
            plan,
            events,
            catalog: Directory::default(),
            applied_commands: 0,
        }
    }

    pub fn run(mut self) -> Result<StandbyCounts, BrokenGuarantee> {
        self.run_to_end().map_err(|(checker, description)| BrokenGuarantee {
            checker,
            at: self.now,
            description,
        })?;
        Ok(StandbyCounts { acknowledged: self.history.acknowledged.len() as u64, ..self.counts })
    }

    /// Injects all faults, waits for recovery, and checks that records are acknowledged again.
    fn run_to_end(&mut self) -> Result<(), Finding> {
        self.start_primary(0, None)?;
        self.run_until(FAULTS_END + WARM_UP + FAULT_TIME_MAX)?;
        self.plan.late_call_permille = 0;
        self.run_until(self.now + RECOVERY_TIME)?;
        let acknowledged_before = self.history.acknowledged.len();
        self.run_until(self.now + Span::secs(5))?;
        // No recovery is expected if the faults destroyed every complete copy of the journal.
        if !(0..HOSTS).any(|host| self.may_be_primary(host)) {
            self.counts.unrecoverable += 1;
            return Ok(());
        }
        let is_in_sync = |host: &Host| {
            host.primary().is_some_and(|primary| {
                primary.state_machine.standby_state() == Some(StandbyState::InSync)
            })
        };
        if self.history.acknowledged.len() == acknowledged_before
            || !self.hosts.iter().any(is_in_sync)
        {
            return Err((
                "liveness",
                "after the faults, no primary acknowledges with a standby in sync".to_owned(),
            ));
        }
        Ok(())
    }

    fn run_until(&mut self, end: Time) -> Result<(), Finding> {
        while self.events.next_at().is_some_and(|at| at <= end) {
            let Some((now, event)) = self.events.pop() else {
                break;
            };
            self.now = now;
            self.counts.events += 1;
            // If the event is for a paused host, postpone the event until the pause ends.
            let host = match &event {
                Event::Tick(host) | Event::Answer((host, _), _) => Some(*host),
                Event::Deliver(link, stream) => Some(self.network.endpoints(*link, *stream).to),
                Event::Call(..) | Event::Fault(_) => None,
            };
            match host.map(|host| self.hosts[host].paused_until).filter(|until| *until > now) {
                Some(until) => self.events.schedule(until + Span(self.rng.below(1_000)), event),
                None => self.handle(event)?,
            }
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) -> Result<(), Finding> {
        match event {
            Event::Tick(host) => {
                self.events.schedule(
                    self.now + Span(self.rng.between(20_000, 200_000)),
                    Event::Tick(host),
                );
                self.tick(host)
            }
            Event::Deliver(link, stream) => {
                let StreamEnds { from, to } = self.network.endpoints(link, stream);
                let open_at = self.network.partition_end(from, to);
                if open_at > self.now {
                    self.events.schedule(open_at, Event::Deliver(link, stream));
                    return Ok(());
                }
                let message = self
                    .network
                    .queue(link, stream)
                    .pop_front()
                    .expect("each `Deliver` event has a queued message");
                if stream == Stream::ToPrimary {
                    self.receive_at_primary(to, link, message)
                } else {
                    self.receive_at_standby(to, link, message)
                }
            }
            Event::Call(caller, call, is_awaited) => {
                let answer = self.execute_catalog_call(call);
                if is_awaited {
                    let is_lost = self.network.partition_end(CATALOG, caller.0) > self.now;
                    let (delay, answer) = if is_lost {
                        (CALL_TIMEOUT, CatalogAnswer::Failed)
                    } else {
                        (self.draw_delay(), answer)
                    };
                    self.events.schedule(self.now + delay, Event::Answer(caller, answer));
                }
                self.check_in_sync()
            }
            Event::Answer((host, process), answer) if self.hosts[host].process_id == process => {
                self.handle_catalog_answer(host, answer)
            }
            Event::Answer(..) => Ok(()),
            Event::Fault(fault) => self.inject(fault),
        }
    }

    pub fn send(&mut self, link: LinkId, stream: Stream, message: Message) {
        self.network.queue(link, stream).push_back(message);
        let at = self.now + self.draw_delay();
        self.events.schedule(at, Event::Deliver(link, stream));
    }

    /// Sends a call to the catalog. A delayed call may still arrive after its caller has timed out.
    pub fn call_catalog(&mut self, host: usize, call: CatalogCall) {
        let caller = (host, self.hosts[host].process_id);
        let mut at = self.network.partition_end(host, CATALOG).max(self.now) + self.draw_delay();
        if self.rng.permille(self.plan.late_call_permille) {
            at = at + CALL_TIMEOUT + Span(self.rng.below(10_000_000));
        }
        let is_awaited = at < self.now + CALL_TIMEOUT;
        if !is_awaited {
            self.events
                .schedule(self.now + CALL_TIMEOUT, Event::Answer(caller, CatalogAnswer::Failed));
        }
        // Half of the calls that time out are lost, and the other half arrive late.
        if is_awaited || self.rng.permille(500) {
            self.events.schedule(at, Event::Call(caller, call, is_awaited));
        }
    }

    /// Checks that the mirror which the catalog lists as in sync has every acknowledged record.
    pub fn check_in_sync(&self) -> Result<(), Finding> {
        let listed_mirror = self.catalog_entry().and_then(|found| found.record.standby);
        let disk = self
            .hosts
            .iter()
            .map(|host| &host.disk)
            .find(|disk| listed_mirror.is_some_and(|id| disk.role == Role::Mirror(id)));
        disk.map_or(Ok(()), |disk| self.history.check_disk("in_sync", disk))
    }

    fn draw_delay(&mut self) -> Span {
        Span(1 + self.rng.below(self.plan.delay.0))
    }

    fn execute_catalog_call(&mut self, call: CatalogCall) -> CatalogAnswer {
        if let CatalogCall::Swap { expect, record } = call
            && !matches!(
                self.apply(
                    PeerRole::Master,
                    CatalogCommand::SetPrimary { master: MASTER, record, expect }
                ),
                CommandReply::Done { .. }
            )
        {
            return CatalogAnswer::Failed;
        }
        CatalogAnswer::Found(self.catalog_entry())
    }

    /// Applies a command to the catalog in a new session. Opening the session is a command too.
    fn apply(&mut self, role: PeerRole, command: CatalogCommand) -> CommandReply {
        let requester = Peer { role, site: "home".to_owned(), name: PROJECT.to_owned() };
        self.applied_commands += 2;
        let open = Proposal {
            requester: requester.clone(),
            id: None,
            command: CatalogCommand::OpenSession,
        };
        let CommandReply::SessionOpened { session } =
            self.catalog.apply(self.applied_commands - 1, &open)
        else {
            unreachable!("every role may open a session");
        };
        self.catalog.apply(
            self.applied_commands,
            &Proposal { requester, id: Some(CommandId { session, seq: 1 }), command },
        )
    }

    fn catalog_entry(&self) -> Option<VersionedRecord> {
        let item = self.catalog.get(&Key::of_primary(MASTER))?;
        let Value::Primary(record) = &item.value else {
            return None;
        };
        Some(VersionedRecord { version: item.version, record: record.clone() })
    }

    /// Returns whether the catalog names a host's disk as the primary's or as the in-sync mirror.
    fn may_be_primary(&self, host: usize) -> bool {
        let disk = &self.hosts[host].disk;
        self.catalog_entry().is_some_and(|VersionedRecord { record, .. }| {
            record.copy == disk.id || record.standby.is_some_and(|id| disk.role == Role::Mirror(id))
        })
    }

    fn host_of(&self, target: Target) -> usize {
        let record = self.catalog_entry().map(|found| found.record);
        let primary = self
            .hosts
            .iter()
            .position(|host| record.as_ref().is_some_and(|record| record.copy == host.disk.id))
            .unwrap_or(0);
        let is_following = |host: &usize| {
            *host != primary
                && matches!(&self.hosts[*host].process, Process::Standby(standby) if standby.announced_mirror.is_some())
        };
        match target {
            Target::Primary => primary,
            Target::Standby => (0..HOSTS).find(is_following).unwrap_or((primary + 1) % HOSTS),
            Target::Host(host) => host,
        }
    }

    fn inject(&mut self, fault: Fault) -> Result<(), Finding> {
        let now = self.now;
        match fault {
            Fault::Crash(target, duration) => self.crash(self.host_of(target), duration),
            Fault::LoseDisk(target, duration) => {
                let host = self.host_of(target);
                let is_only_copy =
                    !(0..HOSTS).any(|other| other != host && self.may_be_primary(other));
                self.crash(host, duration);
                // If this disk has the only complete journal, erase the disk in only 5 % of cases,
                // so that most tests can recover. Those 5 % verify that a stale standby never takes
                // over.
                if !is_only_copy || self.rng.permille(50) {
                    self.hosts[host].disk = Disk::empty(CopyId(self.rng.next()));
                }
            }
            Fault::Pause(target, duration) => {
                let host = self.host_of(target);
                self.hosts[host].paused_until = now + duration;
            }
            Fault::Cut(bits, duration) => {
                // Each set bit cuts one of the `DIRECTIONS`, which are `(from, to)` pairs of
                // indices into `ends`. The catalog has index 3 there, so index 2 is only a filler.
                let ends = [
                    self.host_of(Target::Primary),
                    self.host_of(Target::Standby),
                    CATALOG,
                    CATALOG,
                ];
                for (_, (from, to)) in
                    DIRECTIONS.into_iter().enumerate().filter(|(bit, _)| bits & (1 << bit) != 0)
                {
                    self.network.partition(ends[from], ends[to], now, duration);
                }
            }
            Fault::CatalogDown(duration) => {
                (0..HOSTS).for_each(|host| self.network.partition(host, CATALOG, now, duration))
            }
            Fault::SlowDisk(target, duration) => {
                let host = self.host_of(target);
                self.hosts[host].slow_until = now + duration;
            }
            Fault::ResetLinks => (0..HOSTS).for_each(|host| self.disconnect_from_primary(host)),
            Fault::HandOver => {
                return self.step_primary(self.host_of(Target::Primary), PrimaryInput::HandOver);
            }
        }
        Ok(())
    }
}

pub(super) const PROJECT: &str = "fold";
const MASTER: MasterId = MasterId(7);
/// The daemons' timeout for catalog calls.
const CALL_TIMEOUT: Span = Span::secs(3);
/// The time before the first fault.
const WARM_UP: Span = Span::secs(1);
/// Time allowed after the last fault for late catalog calls to arrive, a standby to take over, and
/// a new mirror to catch up.
const RECOVERY_TIME: Span = Span::secs(40);
