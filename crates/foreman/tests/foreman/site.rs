//! Tests of a foreman with one master: offers, input caching, results, restarts and full disks.
//!
//! Sample files are identified by small numbers. For example, `assign(master, MASTER, 1,
//! &[first(3)], &[9])` assigns task 3, which reads file 9, in epoch 1.
//!
//! `list_held` sends a settled inventory.
//!
//! The foreman's journal stores results. It also records that a worker may hold attempts
//! (`Leased`), or no longer holds any (`Cleared`). After a restart, the foreman waits up to
//! `SETTLE` for the inventory of each worker that may hold attempts.

use muster_foreman::{ForemanInput, SpoolEvent};
use muster_proto::limits::{SETTLE, WORKER_GRACE};
use muster_proto::machine::{FetchResult, Input, Relation, Urgency};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{FindData, FoundData, Frame, Offer, RetainFiles, Retention, Stop};
use muster_proto::{RelPath, Resources, Role, TaskId};

use crate::harness::{
    FrameSummary, Harness, MASTER, attempt_no, digest, file, first, peer, ran, reports, summarize,
};

/// Returns a foreman, and the links to its master and to a worker with `cores` cores.
fn site(cores: u32) -> (Harness, muster_proto::LinkId, muster_proto::LinkId) {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", cores);
    (harness, master, worker)
}

#[test]
fn the_site_offers_the_sum_of_its_workers_by_shape() {
    let (mut harness, master, worker) = site(4);
    harness.add_worker("w2", 4);
    harness.add_worker("w3", 16);
    let last_offer = |frames: Vec<Frame>| {
        let shapes = frames.into_iter().filter_map(|frame| match frame {
            Frame::Offer(offer) => Some(offer.shapes),
            _ => None,
        });
        shapes.reduce(|_, last| last).expect("an offer")
    };
    let small = Resources::cores(4);
    let large = Resources::cores(16);
    assert_eq!(last_offer(harness.take_frames(master)), [(small, 2), (large, 1)]);
    harness.disconnect(worker);
    assert_eq!(last_offer(harness.take_frames(master)), [(small, 1), (large, 1)]);
}

#[test]
fn excess_shapes_are_merged_without_losing_workers() {
    let mut harness = Harness::new();
    let child_foreman = harness.connect(&peer(Role::Foreman, "f2"), Relation::Child);
    // An offer lists at most 256 shapes. The child has 256, and w1 adds one more.
    let cores = (1..=256).map(|n| (Resources::cores(n), 1)).collect();
    harness.receive(
        child_foreman,
        Offer {
            host: "f2".to_owned(),
            shapes: cores,
            processor_level: 0,
            featured: Vec::new(),
            counted: Vec::new(),
            sites: Vec::new(),
            protection: Vec::new(),
            is_disk_full: false,
            is_stalled: false,
            search_paths: 0,
            reserve: None,
            holds_results: false,
        },
    );
    harness.list_held(child_foreman, &[]);
    harness.add_worker("w1", 300);
    let master = harness.connect_parent("m1");
    harness.tick();
    let sent = harness.take_frames(master);
    let Some(Frame::Offer(offer)) = sent.iter().rfind(|frame| matches!(frame, Frame::Offer(_)))
    else {
        panic!("{sent:?}")
    };
    assert_eq!(offer.shapes.len(), 256);
    assert_eq!(offer.shapes.iter().map(|(_, count)| count).sum::<u32>(), 257);
    assert_eq!(
        offer.shapes[0],
        (Resources::cores(1), 2),
        "the two-core worker is offered as a one-core worker"
    );
}

#[test]
fn a_file_that_many_tasks_need_crosses_the_link_once() {
    let (mut harness, master, worker) = site(3);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[9]);
    harness.assign(master, MASTER, 1, &[first(3)], &[9]);
    assert_eq!(harness.fetches, [(master, digest(9))]);
    assert_eq!(
        summarize(&harness.take_frames(worker)).assigned,
        [],
        "no task is assigned before its input arrives"
    );
    harness.finish_fetch(master, 9, FetchResult::Stored);
    let mut assigned = summarize(&harness.take_frames(worker)).assigned;
    assigned.sort_unstable();
    assert_eq!(assigned, [first(1), first(2), first(3)]);
    assert_eq!(harness.fetches.len(), 1);
}

#[test]
fn file_has_the_urgency_of_its_most_urgent_task() {
    let (mut harness, master, worker) = site(3);
    let assign = |harness: &mut Harness, (task, priority, file)| {
        harness.template.policy.priority = priority;
        harness.assign(master, MASTER, 1, &[first(task)], &[file]);
    };
    for task in [(1, -5, 7), (2, 0, 8), (3, 1, 9)] {
        assign(&mut harness, task);
    }
    let urgencies = |harness: &Harness| [7, 8, 9].map(|n| harness.urgencies[&digest(n)]);
    let low = Urgency::Background;
    let normal = Urgency::Staging;
    let high = Urgency::Interactive;
    assert_eq!(urgencies(&harness), [low, normal, high]);
    assign(&mut harness, (4, 1, 7));
    assert_eq!(
        urgencies(&harness),
        [high, normal, high],
        "an urgent task raises the urgency of file 7"
    );
    harness.disconnect(master);
    harness.connect_parent("m1");
    assert_eq!(urgencies(&harness), [high, normal, high], "the urgencies survive a reconnect");
    harness.finish(worker, first(3), &[5]);
    assert_eq!(harness.urgencies[&digest(5)], high, "the output of an urgent task is urgent too");
}

#[test]
fn a_result_is_acknowledged_and_reported_only_after_it_is_durable() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.take_frames(worker);
    harness.take_frames(master);
    harness.finish(worker, first(1), &[5]);
    assert_eq!(harness.fetches, [(worker, digest(5))]);
    assert_eq!(
        summarize(&harness.take_frames(worker)),
        FrameSummary::default(),
        "the result is not acknowledged before its file arrives"
    );
    harness.finish_fetch(worker, 5, FetchResult::Stored);
    assert!(matches!(harness.journal.last(), Some(SpoolEvent::Spooled(_))));
    for (link, sent) in
        [(worker, harness.take_gated_frames(worker)), (master, harness.take_gated_frames(master))]
    {
        let (frame, gate_lsn) = sent.first().expect("a frame on each link");
        assert!(matches!(frame, Frame::Ack(_) | Frame::Reports(_)), "{link}: {frame:?}");
        // The frame is held back until the latest journal record, the result, is on disk.
        assert_eq!(*gate_lsn, harness.lsn());
    }
    harness.acknowledge(master, MASTER, &[first(1)]);
    assert!(harness.foreman.is_idle());
}

#[test]
fn spooled_results_are_sent_before_the_inventory_on_every_new_link() {
    let (mut harness, master, worker) = site(2);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    harness.disconnect(master);
    harness.finish(worker, first(1), &[]);
    for _ in 0..2 {
        let master = harness.connect_parent("m1");
        let sent = harness.take_frames(master);
        let reports = sent.iter().position(|frame| matches!(frame, Frame::Reports(_)));
        let inventory = sent.iter().position(|frame| matches!(frame, Frame::Inventory(_)));
        assert!(reports.is_some() && reports < inventory, "{sent:?}");
        let sent = summarize(&sent);
        assert_eq!((sent.ran, sent.held), (vec![first(1)], vec![first(2)]));
        harness.disconnect(master);
    }
    let master = harness.connect_parent("m1");
    harness.acknowledge(master, MASTER, &[first(1)]);
    harness.disconnect(master);
    let master = harness.connect_parent("m1");
    assert_eq!(summarize(&harness.take_frames(master)).ran, []);
}

#[test]
fn foreman_keeps_working_without_its_master() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    harness.disconnect(master);
    harness.take_frames(worker);
    harness.finish(worker, first(1), &[]);
    let sent = summarize(&harness.take_frames(worker));
    assert_eq!((sent.acked, sent.assigned), (vec![first(1)], vec![first(2)]));
}

#[test]
fn a_restarted_foreman_waits_for_its_workers_before_its_inventory_is_settled() {
    let (mut harness, master, worker) = site(2);
    harness.assign(master, MASTER, 1, &[first(1), first(2), first(3)], &[]);
    harness.finish(worker, first(3), &[]);
    let mut harness = harness.restart();
    let master = harness.connect_parent("m1");
    harness.tick();
    let sent = harness.take_frames(master);
    assert!(
        sent.iter().all(|frame| !matches!(frame, Frame::Inventory(part) if part.settled)),
        "{sent:?}"
    );
    assert_eq!(summarize(&sent).ran, [first(3)], "the spooled result survives the restart");
    let worker = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
    harness.list_held(worker, &[first(1)]);
    harness.tick();
    let sent = harness.take_frames(master);
    assert!(sent.iter().any(|frame| matches!(frame, Frame::Inventory(part) if part.settled)));
    assert_eq!(
        summarize(&sent).held,
        [first(1)],
        "the inventory omits task 2, which no worker holds"
    );
    harness.finish(worker, first(1), &[]);
    assert_eq!(summarize(&harness.take_frames(master)).ran, [first(1)]);
}

#[test]
fn a_result_is_reported_before_the_settled_inventory_that_lacks_its_attempt() {
    let (mut harness, master, _) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    let mut harness = harness.restart();
    let master = harness.connect_parent("m1");
    harness.tick();
    harness.take_frames(master);
    let worker = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
    // Deliver the worker's report and its inventory before the same tick.
    let end = AttemptEnd::Ran(ran(Ok(()), &[]));
    harness.receive(worker, reports(first(1), end));
    harness.list_held(worker, &[]);
    harness.tick();
    let sent = harness.take_frames(master);
    let reports = sent.iter().position(|frame| matches!(frame, Frame::Reports(_)));
    let inventory = sent.iter().position(|frame| matches!(frame, Frame::Inventory(_)));
    assert!(reports.is_some() && reports < inventory, "{sent:?}");
}

#[test]
fn a_worker_that_does_not_come_back_is_awaited_until_the_timeout() {
    let (mut harness, master, _) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    let mut harness = harness.restart();
    let master = harness.connect_parent("m1");
    harness.tick();
    harness.take_frames(master);
    harness.advance(SETTLE);
    let sent = harness.take_frames(master);
    assert!(sent.iter().any(
        |frame| matches!(frame, Frame::Inventory(part) if part.settled && part.held.is_empty())
    ));
    assert!(harness.journal.contains(&SpoolEvent::Cleared(peer(Role::Worker, "w1"))));
}

#[test]
fn an_expired_worker_that_came_back_with_work_is_awaited_again() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.disconnect(worker);
    harness.advance(WORKER_GRACE);
    harness.add_worker("w2", 1);
    harness.assign(master, MASTER, 1, &[first(2)], &[]);
    let mut harness = harness.restart();
    let leased_records = |harness: &Harness| {
        let leased = SpoolEvent::Leased(peer(Role::Worker, "w1"));
        harness.journal.iter().filter(|event| **event == leased).count()
    };
    // w1 was cleared when it expired, so its return with an attempt needs a new `Leased` record.
    assert_eq!(leased_records(&harness), 1);
    let worker = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
    harness.list_held(worker, &[first(1)]);
    assert_eq!(leased_records(&harness), 2);
}

#[test]
fn a_connected_worker_with_a_late_inventory_is_awaited_after_the_next_start() {
    let (mut harness, master, _) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    let mut harness = harness.restart();
    let worker = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
    // The inventory is not settled, and stays so beyond the timeout.
    harness.send_inventory(worker, &[first(1)], false);
    harness.advance(SETTLE);
    let cleared = SpoolEvent::Cleared(peer(Role::Worker, "w1"));
    assert!(!harness.journal.contains(&cleared));
}

#[test]
fn the_attempt_of_a_lost_worker_is_reported_as_lost_and_not_repeated() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    let other = harness.add_worker("w2", 1);
    harness.disconnect(worker);
    harness.take_frames(master);
    harness.advance(WORKER_GRACE);
    assert_eq!(summarize(&harness.take_frames(master)).lost, [(first(1), Loss::LinkLost)]);
    assert_eq!(
        summarize(&harness.take_frames(other)).assigned,
        [],
        "only the master may start a new attempt"
    );
    let retry = (TaskId(1), attempt_no(1, 2));
    harness.assign(master, MASTER, 1, &[retry], &[]);
    assert_eq!(summarize(&harness.take_frames(other)).assigned, [retry]);
}

#[test]
fn a_worker_that_reconnects_within_its_grace_keeps_its_leases() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.disconnect(worker);
    harness.advance(muster_proto::Span(WORKER_GRACE.0 - 1));
    let worker = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
    harness.list_held(worker, &[first(1)]);
    harness.advance(WORKER_GRACE);
    assert_eq!(summarize(&harness.take_frames(worker)), FrameSummary::default());
    assert_eq!(summarize(&harness.take_frames(master)).lost, []);
}

#[test]
fn missing_attempts_of_an_inventory_are_lost_and_surplus_ones_cancelled() {
    let (mut harness, master, worker) = site(2);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    harness.disconnect(worker);
    harness.take_frames(master);
    let worker = harness.connect(&peer(Role::Worker, "w1"), Relation::Child);
    harness.list_held(worker, &[first(2), first(9)]);
    harness.tick();
    assert_eq!(summarize(&harness.take_frames(worker)).cancelled, [first(9)]);
    assert_eq!(summarize(&harness.take_frames(master)).lost, [(first(1), Loss::Forgotten)]);
}

#[test]
fn a_task_can_be_cancelled_in_every_stage() {
    let (mut harness, master, worker) = site(2);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    harness.assign(master, MASTER, 1, &[first(3)], &[9]);
    harness.finish(worker, first(2), &[5]);
    harness.take_frames(worker);
    // Task 1 is running, task 2's output is being fetched, and task 3 waits for its input.
    harness.cancel(master, MASTER, &[first(1), first(2), first(3)]);
    let mut cancelled = summarize(&harness.take_frames(worker)).cancelled;
    cancelled.sort_unstable();
    assert_eq!(
        cancelled,
        [first(1), first(2)],
        "tasks 1 and 2 are cancelled; task 3 never reached the worker"
    );
    harness.finish_fetch(worker, 5, FetchResult::Stored);
    harness.finish_fetch(master, 9, FetchResult::Stored);
    assert!(harness.foreman.is_idle());
    assert_eq!(summarize(&harness.take_frames(master)), FrameSummary::default());
}

#[test]
fn a_stopped_attempt_is_reported_by_the_node_that_runs_it() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    harness.assign(master, MASTER, 1, &[first(3)], &[9]);
    harness.take_frames(worker);
    let stop = Stop { master: MASTER, attempts: vec![first(1), first(2), first(3)] };
    harness.receive(master, stop);
    harness.tick();
    // Only task 1 has reached the worker. The foreman itself returns the other two.
    let attempts = vec![first(1)];
    let forwarded = Frame::from(Stop { master: MASTER, attempts });
    assert_eq!(harness.take_frames(worker), [forwarded]);
    assert_eq!(
        summarize(&harness.take_frames(master)).lost,
        [(first(2), Loss::Evicted), (first(3), Loss::Evicted)]
    );
    harness.finish(worker, first(1), &[]);
    assert_eq!(summarize(&harness.take_frames(master)).ran, [first(1)]);
}

#[test]
fn assignments_of_an_earlier_epoch_are_ignored() {
    let (mut harness, master, worker) = site(4);
    let newer = (TaskId(1), attempt_no(2, 1));
    harness.assign(master, MASTER, 2, &[newer], &[]);
    harness.take_frames(worker);
    harness.assign(master, MASTER, 1, &[first(2), (TaskId(1), attempt_no(1, 5))], &[]);
    assert_eq!(summarize(&harness.take_frames(worker)), FrameSummary::default());
}

#[test]
fn a_newer_attempt_replaces_the_one_that_runs() {
    let (mut harness, master, worker) = site(2);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.take_frames(worker);
    let newer = (TaskId(1), attempt_no(1, 2));
    harness.assign(master, MASTER, 1, &[newer], &[]);
    let sent = summarize(&harness.take_frames(worker));
    assert_eq!((sent.assigned, sent.cancelled), (vec![newer], vec![first(1)]));
}

#[test]
fn an_absent_input_fails_the_attempt_and_a_failed_fetch_loses_it() {
    let (mut harness, master, _) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[8]);
    harness.assign(master, MASTER, 1, &[first(2)], &[9]);
    harness.take_frames(master);
    harness.finish_fetch(master, 8, FetchResult::Absent);
    assert_eq!(
        summarize(&harness.take_frames(master)).ran,
        [first(1)],
        "an absent input is reported as a failed result"
    );
    // The foreman gives up after three failed fetches.
    for _ in 0..3 {
        harness.finish_fetch(master, 9, FetchResult::Failed);
    }
    assert_eq!(summarize(&harness.take_frames(master)).lost, [(first(2), Loss::NotStaged)]);
    assert!(harness.foreman.is_idle());
}

#[test]
fn a_task_is_placed_while_its_input_streams_and_waits_again_if_that_stops() {
    let (mut harness, master, worker) = site(1);
    let assigned = |harness: &mut Harness| summarize(&harness.take_frames(worker)).assigned;
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[9]);
    assert_eq!(assigned(&mut harness), []);
    harness.start_streaming(9);
    assert_eq!(assigned(&mut harness), [first(1)], "task 1 is assigned while its input streams");
    harness.finish_fetch(master, 9, FetchResult::Failed);
    harness.finish(worker, first(1), &[]);
    assert_eq!(assigned(&mut harness), [], "task 2 waits for the input again");
    harness.finish_fetch(master, 9, FetchResult::Stored);
    assert_eq!(assigned(&mut harness), [first(2)]);
}

#[test]
fn an_unplaced_attempt_fails_when_its_streaming_input_fails() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[9]);
    harness.start_streaming(9);
    harness.take_frames(worker);
    harness.finish_fetch(master, 9, FetchResult::Absent);
    let sent = summarize(&harness.take_frames(master));
    assert_eq!(sent.ran, [first(2)], "task 2 fails with a missing input");
    harness.finish(worker, first(1), &[]);
    assert_eq!(summarize(&harness.take_frames(master)).ran, [first(1)]);
    harness.acknowledge(master, MASTER, &[first(1), first(2)]);
    assert!(harness.foreman.is_idle());
}

#[test]
fn on_a_full_disk_tasks_get_their_inputs_one_after_the_other() {
    let (mut harness, master, worker) = site(2);
    harness.assign(master, MASTER, 1, &[first(1)], &[7]);
    harness.assign(master, MASTER, 2, &[first(2)], &[8]);
    harness.finish_fetch(master, 7, FetchResult::DiskFull);
    harness.finish_fetch(master, 8, FetchResult::DiskFull);
    assert_eq!(harness.deleted_files, [digest(8)], "the partial download of file 8 is deleted");
    let take_fetches = |harness: &mut Harness| std::mem::take(&mut harness.fetches);
    assert_eq!(
        take_fetches(&mut harness),
        [(master, digest(7)), (master, digest(8)), (master, digest(7))]
    );
    harness.start_streaming(7);
    assert_eq!(
        summarize(&harness.take_frames(worker)).assigned,
        [],
        "inputs are not streamed while the disk is full"
    );
    harness.finish_fetch(master, 7, FetchResult::Stored);
    assert_eq!(
        take_fetches(&mut harness),
        [(master, digest(8))],
        "file 8 is fetched once file 7 is stored"
    );
    assert_eq!(summarize(&harness.take_frames(worker)).assigned, [first(1)]);
    harness.finish_fetch(master, 8, FetchResult::Stored);
    assert_eq!(summarize(&harness.take_frames(worker)).assigned, [first(2)]);
}

#[test]
fn a_result_waits_at_its_worker_while_the_disk_is_full() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.finish(worker, first(1), &[5]);
    for _ in 0..9 {
        harness.finish_fetch(worker, 5, FetchResult::DiskFull);
    }
    harness.take_frames(master);
    harness.receive(master, muster_proto::wire::Status {});
    harness.tick();
    let sent = harness.take_frames(master);
    let disk_full_note = muster_proto::reason::NoteKind::ForemanDiskFull.into();
    let has_note = |frame: &Frame| matches!(frame, Frame::StatusReply(reply) if reply.notes.contains(&disk_full_note));
    assert!(sent.iter().any(has_note), "{sent:?}");
    harness.finish_fetch(worker, 5, FetchResult::Stored);
    assert_eq!(summarize(&harness.take_frames(master)).ran, [first(1)]);
}

#[test]
fn a_foreman_refuses_results_of_unknown_masters() {
    // This foreman has had no task from `MASTER`, as if it had lost its journal.
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 1);
    harness.finish(worker, first(1), &[5]);
    assert_eq!(
        summarize(&harness.take_frames(worker)).cancelled,
        [first(1)],
        "the worker may drop a result of an unknown master"
    );
    assert!(harness.foreman.is_idle() && harness.fetches.is_empty());
    let retry = (TaskId(1), attempt_no(1, 2));
    harness.assign(master, MASTER, 1, &[retry], &[]);
    harness.finish(worker, retry, &[]);
    assert_eq!(summarize(&harness.take_frames(master)).ran, [retry]);
}

#[test]
fn a_retained_output_stays_until_its_master_frees_it() {
    let (mut harness, master, worker) = site(1);
    harness.assign(master, MASTER, 1, &[first(1)], &[]);
    harness.finish(worker, first(1), &[107]);
    harness.finish_fetch(worker, 107, FetchResult::Stored);
    let send_retention = |harness: &mut Harness, link, retentions| {
        let files = vec![(digest(107), retentions)];
        let master = MASTER;
        harness.receive(link, RetainFiles { master, files });
    };
    send_retention(&mut harness, master, Retention::Kept);
    // Repeating the request must change nothing.
    send_retention(&mut harness, master, Retention::Kept);
    harness.acknowledge(master, MASTER, &[first(1)]);
    assert!(harness.foreman.is_idle(), "a retained file does not keep the foreman busy");
    let mut harness = harness.restart();
    // Check the last record but one, because the acknowledgement wrote the last record.
    let [SpoolEvent::Kept(MASTER, files)] = &harness.journal[harness.journal.len() - 2..][..1]
    else {
        panic!("{:?}", harness.journal);
    };
    assert_eq!(files, &[file(107)]);
    let other_master = harness.connect_parent("m2");
    send_retention(&mut harness, other_master, Retention::Freed);
    assert_eq!(harness.foreman.spool().retained.len(), 1, "another master cannot free the file");
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w2", 1);
    harness.advance(SETTLE);
    harness.assign(master, MASTER, 1, &[first(2)], &[107]);
    assert_eq!(harness.fetches, [], "the retained file is not fetched");
    assert_eq!(summarize(&harness.take_frames(worker)).assigned, [first(2)]);
    send_retention(&mut harness, master, Retention::Freed);
    assert_eq!(harness.foreman.spool().retained.len(), 0);
}

#[test]
fn site_file_is_retained_for_the_requesting_master() {
    let (mut harness, master, worker) = site(1);
    // A request for a file in the site's data directories. `ask` is the request's ID.
    let find = |master| FindData {
        ask: 7,
        master,
        site: "s1".to_owned(),
        path: RelPath::new("genomes/x").expect("a path"),
        person: None,
    };
    harness.receive(worker, find(Some(MASTER)));
    assert_eq!(harness.data_requests, [], "workers may not ask");
    harness.receive(master, find(Some(MASTER)));
    let request = harness.data_requests.pop().expect("a request");
    let found = Ok(file(3));
    harness.input(Input::Local(ForemanInput::Found(request, found)));
    assert!(harness.foreman.spool().retained.contains_key(&(MASTER, digest(3))));
    let reply = harness.take_gated_frames(master).pop();
    let reply = reply.expect("a reply");
    assert_eq!(reply, (FoundData { ask: 7, found }.into(), harness.lsn()));
    // `restart` checks that the journal reproduces the state, including the retained file.
    harness.restart();
}

#[test]
fn only_people_whom_the_site_serves_read_its_data() {
    let (mut harness, master, _) = site(1);
    let mut rules = muster_foreman::SiteRules::default();
    rules.people.served = vec!["owner".to_owned(), "carol".to_owned()];
    rules.people.banned = vec!["carol".to_owned()];
    harness.input(Input::Local(ForemanInput::Rules(rules)));

    for (person, is_served) in [("owner", true), ("carol", false), ("dave", false)] {
        let find = FindData {
            ask: 7,
            master: Some(MASTER),
            site: "s1".to_owned(),
            path: RelPath::new("genomes/x").expect("a path"),
            person: Some(person.to_owned()),
        };
        // Encode and decode the request, to check that `person` survives the wire format.
        let mut bytes = Vec::new();
        Frame::from(find).encode(&mut bytes);
        let (head, payload) = bytes.split_first_chunk().expect("a header");
        let header = muster_proto::wire::Header::read(*head).expect("a valid header");
        harness.receive(master, Frame::decode(header, payload).expect("a frame"));

        assert_eq!(harness.data_requests.pop().is_some(), is_served, "{person}");
    }
}
