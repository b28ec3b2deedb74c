//! Tests of a foreman's answers to status and explain queries, including the parts that it collects
//! from child foremen. Sample files are identified by small numbers.

use muster_proto::Role;
use muster_proto::limits::FAN_OUT_TIMEOUT;
use muster_proto::machine::{FetchResult, Relation};
use muster_proto::wire::{
    CacheStatus, Explain, ExplainReply, ExplainSubject, FileStatistics, Frame, Status, StatusReply,
};

use crate::harness::{Harness, MASTER, digest, first, peer};

fn take_status(harness: &mut Harness, link: muster_proto::LinkId) -> StatusReply {
    harness.tick();
    match harness.take_frames(link).pop() {
        Some(Frame::StatusReply(reply)) => reply,
        other => panic!("no status: {other:?}"),
    }
}

#[test]
fn status_reports_cache_statistics() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    harness.add_worker("w1", 4);
    // Every task has file 7 as its input.
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[7]);
    harness.finish_fetch(master, 7, FetchResult::Stored);
    harness.assign(master, MASTER, 1, &[first(3)], &[7]);
    harness.take_frames(master);
    harness.receive(master, Status {});
    let CacheStatus { files, wanted, hits, joined, fetches, fetched_bytes, bytes, busiest, .. } =
        *take_status(&mut harness, master).cache;
    // Three tasks wanted the file: task 1 fetched it, task 2 joined that fetch, and task 3 found it
    // in the cache.
    assert_eq!((files, wanted, hits, joined, fetches), (1, 3, 1, 1, 1));
    assert_eq!(fetched_bytes, bytes);
    let file_stats = FileStatistics { digest: digest(7), bytes, wanted: 3, fetches: 1 };
    assert_eq!(busiest, [file_stats]);
    harness.receive(master, Explain { subject: ExplainSubject::File(digest(7)) });
    harness.tick();
    let Some(Frame::ExplainReply(explanation)) = harness.take_frames(master).pop() else {
        panic!("the foreman sent no explanation")
    };
    assert!(
        explanation.lines[0]
            .to_string()
            .contains("needed by 3 tasks now, wanted 3 times, fetched 1 time"),
        "{explanation:?}"
    );
}

#[test]
fn status_includes_child_foremen_that_reply_in_time() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let [responsive, silent] = ["f2", "f3"].map(|name| {
        let link = harness.connect(&peer(Role::Foreman, name), Relation::Child);
        harness.list_held(link, &[]);
        link
    });
    harness.take_frames(master);
    harness.receive(master, Status {});
    for link in [responsive, silent] {
        assert!(matches!(harness.take_frames(link).pop(), Some(Frame::Status(_))));
    }
    harness.receive(
        responsive,
        StatusReply {
            // An arbitrary value by which to recognise this reply.
            rss_bytes: 5,
            ..StatusReply::default()
        },
    );
    harness.tick();
    let is_reply = |frame: &Frame| matches!(frame, Frame::StatusReply(_));
    let frames = harness.take_frames(master);
    assert!(!frames.iter().any(is_reply), "the reply waits for the silent foreman: {frames:?}");
    harness.advance(FAN_OUT_TIMEOUT);
    let StatusReply { sites, notes, .. } = take_status(&mut harness, master);
    let notes = Vec::from_iter(notes.iter().map(ToString::to_string));
    assert!(notes[0].ends_with("f3") && notes[0].starts_with("no answer from"), "{notes:?}");
    let reported_sites: Vec<_> =
        sites.iter().map(|site| (site.peer.name.as_str(), site.rss_bytes)).collect();
    assert_eq!(reported_sites, [("f2", 5)]);
}

#[test]
fn an_explanation_of_a_file_names_the_foremen_that_know_it() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let child = harness.connect(&peer(Role::Foreman, "f2"), Relation::Child);
    harness.list_held(child, &[]);
    harness.take_frames(master);
    harness.receive(master, Explain { subject: ExplainSubject::File(digest(7)) });
    harness.receive(
        child,
        ExplainReply { lines: vec![muster_proto::reason::Sentence::cut_text("here")] },
    );
    harness.tick();
    let Some(Frame::ExplainReply(explanation)) = harness.take_frames(master).pop() else {
        panic!("the foreman sent no explanation")
    };
    // The foreman's own answer comes first, and then the child's.
    assert_eq!(explanation.lines.len(), 2);
    assert_eq!(explanation.lines[0].to_string(), "not in the cache");
    assert!(explanation.lines[1].to_string().ends_with("f2: here"), "{explanation:?}");
}

#[test]
fn a_result_that_is_acknowledged_twice_unpins_its_files_once() {
    let mut harness = Harness::new();
    let master = harness.connect_parent("m1");
    let worker = harness.add_worker("w1", 2);
    harness.assign(master, MASTER, 1, &[first(1), first(2)], &[]);
    // Both tasks output file 5. Each result pins the file in the cache until it is acknowledged.
    for task in [1, 2] {
        harness.finish(worker, first(task), &[5]);
        harness.finish_fetch(worker, 5, FetchResult::Stored);
    }
    // Acknowledge task 1 twice. Task 2's pin must remain.
    harness.acknowledge(master, MASTER, &[first(1), first(1)]);
    harness.take_frames(master);
    let subject = ExplainSubject::File(digest(5));
    harness.receive(master, Explain { subject });
    harness.tick();
    let Some(Frame::ExplainReply(explanation)) = harness.take_frames(master).pop() else {
        panic!("the foreman sent no explanation")
    };
    assert!(explanation.lines[0].to_string().contains("needed by 1 task now"), "{explanation:?}");
}

#[test]
fn a_parent_learns_of_the_workers_that_have_connected_before_it() {
    let mut harness = Harness::new().with_pool_table();
    harness.add_worker("w1", 4);

    let master = harness.connect_parent("m1");
    harness.tick();

    let frames = harness.take_frames(master);
    let Some(Frame::Pools(frame)) = frames.iter().find(|frame| matches!(frame, Frame::Pools(_)))
    else {
        panic!("no pools: {frames:?}");
    };
    let workers = frame.pools.iter().map(|pool| pool.size.workers);
    assert_eq!(workers.collect::<Vec<_>>(), [1]);
}
