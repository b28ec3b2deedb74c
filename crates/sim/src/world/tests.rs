//! Tests of the simulated world with a minimal state machine.
//!
//! `master_and_worker(seed, ..)` creates a world in which the worker usually sends two numbered
//! frames per second. Most tests inject a fault at 10 s, such as a *cut*: a network partition in
//! one direction. If the link stays silent, the idle timeout closes it between 19 s and 23 s.
//!
//! The tests then search a log with lines such as `0 link down`, in which actor 0 is the master and
//! actor 1 is the worker. The line `1 left` means that a frame has left the worker.

use muster_proto::machine::{Deadline, FetchResult, Gate, Machine, Urgency};
use muster_proto::peer::Role;
use muster_proto::wire::Started;
use muster_proto::{AttemptNo, Epoch, Lsn, MasterId, Resources, TaskId};

use super::*;
use crate::event_hash::EventHash;
use crate::scripted_task;

#[test]
fn a_short_cut_delays_frames_and_loses_none() {
    let mut world = master_and_worker(1, TestMachine::SENDING);
    world.run_until(secs(10));
    world.cut_direction(WORKER, MASTER, secs(20));
    world.run_until(secs(20));
    let before = world.observer.numbers_received();
    world.run_until(secs(30));
    let after = world.observer.numbers_received();
    assert!(after.len() > before.len() + 15, "the delayed frames arrive after the cut");
    assert!(after.windows(2).all(|two| two[1] == two[0] + 1), "in order, without a gap: {after:?}");
    assert_eq!(world.observer.count("down"), 0);
}

#[test]
fn long_cut_times_out_each_end_separately_and_the_child_reconnects() {
    let mut world = master_and_worker(2, TestMachine::SENDING);
    world.run_until(secs(10));
    world.cut_direction(WORKER, MASTER, secs(60));
    world.cut_direction(MASTER, WORKER, secs(60));
    world.run_until(secs(59));
    let downs = world.observer.times("down");
    assert_eq!(downs.len(), 2);
    assert!(downs.iter().all(|at| (secs(19)..=secs(23)).contains(at)), "{downs:?}");
    assert_ne!(downs[0], downs[1], "the two ends time out at different times");
    world.run_until(secs(70));
    // Each end logs "up" once for the first link and once for the new link.
    let ups = world.observer.times("up");
    assert_eq!(ups.len(), 4, "both ends report the new link");
    assert!(ups[2] > secs(60) && ups[2] < secs(64), "the worker redials within 4 s: {ups:?}");
}

#[test]
fn one_way_cut_times_out_the_receiver_first() {
    let mut world = master_and_worker(3, TestMachine::SENDING);
    world.run_until(secs(10));
    world.cut_direction(WORKER, MASTER, secs(600));
    world.run_until(secs(100));
    let master = world.observer.times("0 link down");
    let worker = world.observer.times("1 link down");
    assert!((secs(19)..=secs(23)).contains(&master[0]), "{master:?}");
    assert!(worker[0] >= master[0] + Span::secs(8), "{worker:?}");
    assert_eq!(world.observer.count("up"), 2, "no new link opens during the cut");
}

#[test]
fn quick_reconnect_replaces_the_old_link() {
    let mut world = master_and_worker(4, TestMachine::SENDING);
    world.run_until(secs(10));
    world.kill_process(WORKER, Some(Span::millis(500)));
    world.run_until(secs(14));
    let master: Vec<&str> =
        world.observer.lines("0 ").filter(|line| line.contains("link")).collect();
    assert_eq!(master, ["0 link up", "0 link down", "0 link up"]);
}

#[test]
fn dead_peer_is_detected_after_the_idle_timeout() {
    let mut world = master_and_worker(5, TestMachine::SENDING);
    world.run_until(secs(10));
    world.kill_process(WORKER, None);
    world.run_until(secs(40));
    let down = world.observer.times("0 link down");
    assert!((secs(19)..=secs(23)).contains(&down[0]), "{down:?}");
}

#[test]
fn paused_process_receives_its_backlog_on_resume() {
    let mut world = master_and_worker(6, TestMachine::SENDING);
    world.run_until(secs(10));
    world.pause_process(MASTER, Span::secs(8));
    world.run_until(secs(17));
    let before = world.observer.numbers_received().len();
    world.run_until(secs(20));
    assert!(world.observer.numbers_received().len() > before + 10);
    assert_eq!(world.observer.count("down"), 0);
}

/// The worker journals each number, and sends its frame with `Gate::Durable`.
#[test]
fn gated_frame_is_sent_only_once_its_record_is_durable() {
    let mut world = master_and_worker(7, TestMachine::RECORDING);
    world.config.fsync_us = (400_000, 400_000);
    world.run_until(Time(3_100_000));
    let durable = world.observer.times("1 durable");
    let sent = world.observer.times("1 left");
    assert_eq!(durable[0], sent[0], "the frame is sent as soon as its record is durable");
    // Now crash the worker before the fsync has finished, with 20 different seeds.
    let mut records_lost = 0;
    for seed in 0..20 {
        let mut world = master_and_worker(seed, TestMachine::RECORDING);
        world.config.fsync_us = (400_000, 400_000);
        while !world.has_unsynced_records(WORKER) {
            world.process_next_event();
        }
        world.kill_process(WORKER, Some(Span::secs(1)));
        assert_eq!(
            world.observer.count("1 left"),
            0,
            "no frame is sent before its record is durable"
        );
        records_lost += usize::from(world.journal(WORKER).appended() == Lsn(0));
    }
    assert!(
        (1..20).contains(&records_lost),
        "only some crashes lose the unsynced record: {records_lost}"
    );
}

#[test]
fn fetch_succeeds_only_if_the_peer_has_the_file() {
    let mut world = master_and_worker(8, TestMachine::FETCHING);
    world.put_content(MASTER, scripted_task::digest_from_seed(1), 10);
    world.run_until(secs(5));
    let results: Vec<&str> = world.observer.lines("1 fetched").collect();
    assert!(
        results.contains(&"1 fetched Stored") && results.contains(&"1 fetched Absent"),
        "{results:?}"
    );
    assert!(world.contents(WORKER).contains_key(&scripted_task::digest_from_seed(1)));
    world.kill_process(WORKER, None);
    assert!(world.contents(WORKER).is_empty(), "a crash empties the worker's store");
}

#[test]
fn events_are_determined_by_seed() {
    let hash = |seed| {
        let config = WorldConfig { loss_permille: 100, ..WorldConfig::default() };
        let mut world: World<TestMachine, EventHash> = World::new(seed, config, EventHash::new());
        populate(&mut world, TestMachine::RECORDING);
        for n in 1..20 {
            world.run_until(secs(n * 5));
            world.kill_process(WORKER, Some(Span::secs(2)));
        }
        (world.observer.value(), world.observer.event_count())
    };
    assert_eq!(hash(1), hash(1));
    assert_ne!(hash(1), hash(2));
}

const MASTER: ActorId = ActorId(0);
const WORKER: ActorId = ActorId(1);

fn secs(n: u64) -> Time {
    Time(n * 1_000_000)
}

fn master_and_worker(seed: u64, child: TestMachine) -> World<TestMachine, EventRecorder> {
    let mut world = World::new(seed, WorldConfig::default(), EventRecorder::default());
    populate(&mut world, child);
    world
}

fn populate<O: Observer>(world: &mut World<TestMachine, O>, child: TestMachine) {
    let actor_spec = |role, name: &str, config, parents| ActorSpec {
        peer: Peer { role, site: "here".into(), name: name.into() },
        config,
        parents,
        latency_us: 10_000,
        loss_ppm: 0,
        parent_links: Vec::new(),
        own_link: None,
        task_cost: Span::ZERO,
        peer_bytes_per_s: 0,
        shape: Resources::cores(1),
    };
    world.add_actor(actor_spec(Role::Master, "m", TestMachine::SILENT, vec![]), Span::ZERO);
    world.add_actor(actor_spec(Role::Worker, "w", child, vec![MASTER]), Span::ZERO);
}

/// A minimal state machine. It either sends an increasing number every half second, optionally
/// journalling it first, or fetches files when it connects.
#[derive(Clone, Debug)]
struct TestMachine {
    sends_numbers: bool,
    records_numbers: bool,
    fetches: bool,
    link: Option<LinkId>,
    next_send_at: Option<Time>,
    last_number: u64,
}

impl TestMachine {
    const SILENT: TestMachine = TestMachine {
        sends_numbers: false,
        records_numbers: false,
        fetches: false,
        link: None,
        next_send_at: None,
        last_number: 0,
    };
    const SENDING: TestMachine = TestMachine { sends_numbers: true, ..TestMachine::SILENT };
    const RECORDING: TestMachine = TestMachine { records_numbers: true, ..TestMachine::SENDING };
    const FETCHING: TestMachine = TestMachine { fetches: true, ..TestMachine::SILENT };
}

impl RoleStateMachine for TestMachine {
    type Config = TestMachine;

    fn start(
        _: Time,
        config: &TestMachine,
        records: &[Vec<u8>],
        _: &BTreeMap<Digest, u64>,
    ) -> TestMachine {
        TestMachine { last_number: records.len() as u64, ..config.clone() }
    }
}

impl Machine for TestMachine {
    type Input = Input<LocalInput>;
    type Output = Output<Vec<u8>, LocalEffect>;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        match input {
            Input::LinkUp { link, .. } => {
                self.link = Some(link);
                self.next_send_at = self.sends_numbers.then_some(now + Span::millis(500));
                // Fetch files 1 and 2. The test gives the master only file 1.
                for n in if self.fetches { 1..3 } else { 0..0 } {
                    let digest = scripted_task::digest_from_seed(n);
                    out.push(Output::Fetch { link, digest, bytes: 10, urgency: Urgency::Staging });
                }
            }
            Input::LinkDown { .. } => (self.link, self.next_send_at) = (None, None),
            Input::Tick => {
                self.last_number += 1;
                self.next_send_at = Some(now + Span::millis(500));
                let gate = if self.records_numbers {
                    Gate::Durable(Lsn(self.last_number))
                } else {
                    Gate::Now
                };
                if self.records_numbers {
                    out.push(Output::Record(vec![0]));
                }
                let attempt_no = AttemptNo { epoch: Epoch(1), n: 1 };
                // Send the number as the task ID of a `Started` frame.
                let attempts = vec![(TaskId(self.last_number), attempt_no)];
                let frame = Frame::Started(Started { master: MasterId(1), attempts });
                let link = self.link.expect("the machine ticks only while connected");
                out.push(Output::Send { link, frame, gate });
            }
            Input::Frame { .. }
            | Input::Fetched { .. }
            | Input::Arriving { .. }
            | Input::Announced { .. }
            | Input::Store(_)
            | Input::Missed { .. }
            | Input::Drain
            | Input::Local(_) => {}
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        self.next_send_at.map(|at| Deadline { at, why: "count" })
    }

    fn check(&self) {}
}

/// Records each observed event as a line of text. "left" means that a frame was sent, and "came"
/// that one was received.
#[derive(Debug, Default)]
struct EventRecorder(Vec<(Time, String)>);

impl EventRecorder {
    fn lines<'a>(&'a self, pattern: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().map(|(_, line)| line.as_str()).filter(move |line| line.contains(pattern))
    }

    fn count(&self, pattern: &str) -> usize {
        self.lines(pattern).count()
    }

    fn times(&self, pattern: &str) -> Vec<Time> {
        self.0.iter().filter(|(_, line)| line.contains(pattern)).map(|(at, _)| *at).collect()
    }

    fn numbers_received(&self) -> Vec<u64> {
        self.lines("came").filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
    }
}

impl Observer for EventRecorder {
    fn observe(&mut self, now: Time, observation: &Observation<'_>) {
        let line = match observation {
            Observation::LinkUp { actor, .. } => format!("{} link up", actor.0),
            Observation::LinkDown { actor, .. } => format!("{} link down", actor.0),
            Observation::FrameSent { from, .. } => format!("{} left", from.0),
            Observation::FrameReceived { to, frame: Frame::Started(started), .. } => {
                // The first task ID is the number that `TestMachine` sent.
                format!("{} came {}", to.0, started.attempts[0].0.0)
            }
            Observation::RecordDurable { actor, .. } => format!("{} durable", actor.0),
            Observation::FetchEnded { actor, result, .. } => {
                let result: &FetchResult = result;
                format!("{} fetched {result:?}", actor.0)
            }
            Observation::FrameReceived { .. }
            | Observation::ProcessStarted { .. }
            | Observation::ProcessKilled { .. }
            | Observation::Operated { .. }
            | Observation::DiskLost { .. }
            | Observation::FilesDestroyed { .. }
            | Observation::DiskStalled { .. }
            | Observation::DataWritten { .. }
            | Observation::TaskRepeated { .. }
            | Observation::ContentDeleted { .. }
            | Observation::RunStarted { .. }
            | Observation::RunEnded { .. }
            | Observation::RunKilled { .. }
            | Observation::InvariantBroken { .. } => format!("{observation:?}"),
        };
        self.0.push((now, line));
    }
}
