//! Tests of `Record`, which collects the data for the demo's final report. The second argument of
//! `Record::new` is the expected number of workers.

use muster_proto::outcome::ResourceUsage;
use muster_proto::wire::{LinkStatus, TaskCounts};
use muster_proto::{Peer, Span};

use super::*;
use crate::ensemble;

#[test]
fn changes_in_worker_count_are_recorded() {
    let mut record = Record::new(&ensemble::exchange(1), 4);
    record.add_status(at_ms(100), status([("site-a", 1), ("site-b", 0)]));
    record.add_status(at_ms(300), status([("site-a", 2), ("site-b", 2)]));
    record.add_status(at_ms(500), status([("site-a", 2), ("site-b", 2)]));
    record.add_status(at_ms(700), status([("site-a", 2), ("site-b", 1)]));
    record.add_status(at_ms(900), status([("site-a", 2), ("site-b", 2)]));
    let timeline = record.timeline();
    // Each pair is a time in seconds and the site's new number of workers.
    assert_eq!(timeline.sites[0].workers, [(0.1, 1), (0.3, 2)]);
    assert_eq!(timeline.sites[1].workers, [(0.3, 2), (0.7, 1), (0.9, 2)]);
    let events: Vec<_> = timeline.events.iter().map(|event| event.description.as_str()).collect();
    assert_eq!(
        events,
        ["all 4 workers are connected", "3 of 4 workers connected", "again 4 workers"]
    );
}

#[test]
fn a_site_whose_link_is_gone_has_no_workers() {
    let mut record = Record::new(&ensemble::exchange(1), 2);
    record.add_status(at_ms(100), status([("site-a", 2)]));
    record.add_status(at_ms(200), status([]));
    assert_eq!(record.timeline().sites[0].workers, [(0.1, 2), (0.2, 0)]);
}

#[test]
fn late_results_do_not_overlap_on_one_worker() {
    let mut record = Record::new(&ensemble::exchange(1), 1);
    record.submitted(at_ms(100));
    record.add_result(at_ms(500), "site-a", &run_result("w1", 300));
    record.add_result(at_ms(600), "site-a", &run_result("w1", 300));
    record.add_result(at_ms(600), "site-a", &run_result("w2", 300));
    let runs = &record.timeline().sites[0].runs;
    let runs: Vec<_> =
        runs.iter().map(|(start, end)| ((start * 10.0).round(), (end * 10.0).round())).collect();
    // Each pair is a start and an end, in tenths of a second. A run is assumed to start 300 ms (its
    // run time) before its result arrives, but w1's second run cannot start before its first ends.
    assert_eq!(runs, [(2.0, 5.0), (5.0, 6.0), (3.0, 6.0)]);
    assert_eq!((record.received(), record.makespan()), (3, 0.5));
    assert_eq!(record.timeline().events.len(), 2, "the first submit and the first result");
}

#[test]
fn counts_accumulate_across_master_restarts() {
    let mut record = Record::new(&ensemble::exchange(1), 4);
    let status_with = |epoch, attempts, evicted| StatusReply {
        epoch,
        tasks: Box::new(TaskCounts { attempts, ..TaskCounts::default() }),
        losses: vec![("evicted".to_owned(), evicted)],
        ..StatusReply::default()
    };
    record.add_status(at_ms(100), status_with(1, 8, 1));
    record.add_status(at_ms(200), status_with(1, 16, 2));
    assert_eq!((record.counted().attempts, record.counted().lost(), record.restarts()), (16, 2, 0));
    // Epoch 2 is a restarted master, which counts from zero: 16 + 5 attempts, and 2 + 1 losses.
    record.add_status(at_ms(300), status_with(2, 5, 1));
    assert_eq!((record.counted().attempts, record.counted().lost(), record.restarts()), (21, 3, 1));
    let events: Vec<_> =
        record.timeline().events.into_iter().map(|event| event.description).collect();
    let lost = "an attempt was lost; another follows";
    assert_eq!(events, [lost, lost, "the master is back", lost]);
}

fn at_ms(ms: u64) -> Time {
    Time(ms * 1_000)
}

fn status<const N: usize>(sites: [(&str, u32); N]) -> StatusReply {
    let links = sites.map(|(site, slots)| LinkStatus {
        peer: Peer { role: Role::Foreman, site: site.to_owned(), name: "foreman".to_owned() },
        is_below: true,
        slots,
        leased: 0,
        sent_bytes: 0,
        received_bytes: 0,
        rtt_us: 0,
    });
    StatusReply { links: links.into(), ..StatusReply::default() }
}

fn run_result(worker: &str, wall_ms: u64) -> RunResult {
    RunResult {
        measured: ResourceUsage { wall: Span::millis(wall_ms), ..ResourceUsage::default() },
        ..RunResult::without_run(worker.to_owned(), Ok(()))
    }
}
