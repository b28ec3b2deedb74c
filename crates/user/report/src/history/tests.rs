//! Tests of the history and its page, using event log lines in the master's format.

use muster_proto::logs::load_history::LoadSample;

use super::page::report_page;
use super::*;

/// Nine tasks succeed (10 s, two cores each). A tenth is evicted once, and then fails after 1 s.
/// The log ends with an unknown event and a truncated line.
pub(crate) fn sample_event_log() -> String {
    let mut lines = vec![
        r#"{"event":"slots_changed","lsn":1,"site":"a","name":"w1","role":"worker","slots":4,"at_ms":1000000}"#.to_owned(),
        r#"{"event":"tasks_submitted","lsn":2,"first":1,"count":10,"submitted_ms":1001000}"#.to_owned(),
    ];
    for task in 1..=9 {
        let ended_ms = 1_001_000 + 10_000 * task;
        lines.push(format!(
            r#"{{"event":"task_ended","lsn":3,"task":{task},"state":"done","site":"a","host":"w1","ended_ms":{ended_ms},"wall":10000000,"cores_milli":2000,"attempts":1,"category":"fit","command":["fit","<b>"]}}"#
        ));
    }
    lines.push(
        r#"{"event":"attempt_repeated","lsn":4,"task":10,"cause":"evicted","at_ms":1050000}"#
            .to_owned(),
    );
    lines.push(r#"{"event":"task_ended","lsn":5,"task":10,"state":"failed","failure":{"Exit":3},"site":"a","host":"w1","ended_ms":1200000,"wall":1000000,"attempts":2,"category":"fit","command":["fit"],"stderr":"x\nno file 17\n"}"#.to_owned());
    lines.push(r#"{"event":"slots_changed","lsn":5,"site":"a","name":"w1","role":"worker","slots":0,"at_ms":1200000}"#.to_owned());
    lines.push(r#"{"event":"of a later release","lsn":5}"#.to_owned());
    lines.join("\n") + "\n{\"event\":\"task_en"
}

#[test]
fn a_log_is_folded_into_counts_times_and_groups() {
    let history = History::read(sample_event_log().as_bytes()).expect("the sample log is readable");
    assert_eq!((history.submitted, history.done, history.failed), (10, 9, 1));
    assert_eq!((history.attempts, history.repeated_attempts["evicted"]), (11, 1));
    assert_eq!(history.unreadable_lines, 1, "only the truncated last line is unreadable");
    // 9 tasks * 10 s * 2 cores, plus 1 s on one core.
    assert!((history.core_s - 181.0).abs() < 0.1);
    let running: u64 = history.buckets.entries.iter().map(|bucket| bucket.running_ms).sum();
    assert_eq!(running, 91_000, "the buckets add up to the total run time");
    let times = &history.sites["a"].run_times;
    assert_eq!((times.mean(), times.percentile(0.5)), (10.0, 10.0));
    let groups: Vec<_> =
        history.failures.largest().iter().map(|(_, first)| first.failure_pattern()).collect();
    // Failures are grouped with their numbers masked, so "17" becomes "#".
    assert!(groups[0].ends_with("no file #"), "{groups:?}");
}

#[test]
fn the_notes_account_for_every_submitted_task() {
    let mut history = History { submitted: 368, done: 264, ..History::default() };
    let mut sample = LoadSample::default();
    (sample.phases.done, sample.phases.running) = (264, 8);
    history.load.add(sample);

    let notes = history.notes();

    assert!(notes[0].starts_with("8 tasks are open"), "{notes:?}");
    // 368 submitted - 264 done - 8 running = 96.
    assert_eq!(notes[1], "The event log has no outcome for 96 other tasks.");
}

#[test]
fn attempt_rows_sum_to_assigned_total() {
    let history = History::read(sample_event_log().as_bytes()).expect("the sample log is readable");
    let table = tables::attempts(&history);
    let sum_counts = |rows: &[Vec<String>]| -> u64 {
        rows.iter().filter_map(|row| row[1].parse::<u64>().ok()).sum()
    };
    let (last, rows) = table.rows.split_last().expect("there are rows");
    assert_eq!((sum_counts(rows), last[1].as_str()), (11, "11"));
}

#[test]
fn page_lists_worker_changes_and_escapes_text() {
    let history = History::read(sample_event_log().as_bytes()).expect("the sample log is readable");
    let page = report_page("<p>", &history, None);
    assert!(page.contains("a/w1 came with 4 slots") && page.contains("a/w1 left with 4 slots"));
    assert!(!page.contains("<b>\"") && !page.contains("fit <b>") && page.contains("fit &lt;b&gt;"));
    assert!(!page.contains("NaN") && page.len() < 200_000);
    let empty = report_page("p", &History::default(), None);
    assert!(empty.contains("No task has ended yet.") && !empty.contains("NaN"));
}

#[test]
fn a_month_of_events_fits_in_bounded_buckets() {
    let mut buckets = Buckets::default();
    for minute in 0..45_000_u64 {
        buckets.add_ended(1_000_000 + 60_000 * minute, 30_000, true);
    }
    assert!(buckets.entries.len() <= 800);
    assert_eq!(buckets.entries.iter().map(|span| span.done).sum::<u64>(), 45_000);
}

#[test]
fn workers_are_drawn_by_pool_in_a_bounded_number_of_steps() {
    let mut history = History::default();
    for workers in 1..=5_000 {
        let pool = ["", "gpu"][workers % 2];
        let at_ms = 60_000 * workers;
        history.add_line(&format!(
            r#"{{"event":"pool_changed","site":"a","pool":"{pool}","workers":{workers},"hosts":3,"slots":9,"at_ms":{at_ms}}}"#
        ));
    }
    let chart = figures::over_time(&history, None);
    assert!(chart.panels[0].series[0].points.len() <= 801);
    let values = chart.draw("id").values;
    // The unnamed pool is labelled with just its site. It had the even worker counts.
    assert_eq!(values.columns[1..3], ["a/gpu", "a"]);
    assert_eq!(values.rows.last().expect("rows")[1..3], ["4999", "5000"]);
    // Two pools with 3 hosts each.
    assert_eq!(history.pools.hosts_max, 6);
}

#[test]
fn stragglers_begin_at_three_times_the_mean() {
    let history = History::read(sample_event_log().as_bytes()).expect("the sample log is readable");
    // The successful tasks ran for 10 s each.
    assert_eq!(figures::run_times(&history).limits, [30.0]);
}

#[test]
fn retry_counts_once_with_or_without_submit_event() {
    let mut history = History::default();

    for line in [
        r#"{"event":"tasks_submitted","first":1,"count":2}"#,
        r#"{"event":"tasks_submitted","first":3,"count":1}"#,
        r#"{"event":"tasks_retried","tasks":[[1,3]]}"#,
        r#"{"event":"tasks_retried","tasks":[[2,4]]}"#,
    ] {
        history.add_line(line);
    }

    // Task 3 retries task 1 and has a submit event. Task 4 retries task 2 and has none.
    assert_eq!(history.submitted, 4);
}

#[test]
fn csv_reports_running_tasks_as_plain_numbers() {
    let mut history = History::default();
    history
        .add_line(r#"{"event":"tasks_submitted","first":1,"count":20000,"submitted_ms":1000000}"#);
    history.add_line(
        r#"{"event":"load_sampled","at_ms":1060000,"span_ms":60000,"phases":{"waiting":0,"queued":8000,"staging":0,"running":12000,"unreachable":0,"done":0,"failed":0,"cancelled":0,"forgotten":0},"run_ms":{"a":720000000}}"#,
    );

    let table = tables::buckets_csv(&history);

    // The last column is the mean number of running tasks: 720,000,000 ms of run time in 60 s.
    let running = table.lines().skip(1).map(|row| row.rsplit(',').next());
    assert_eq!(std::collections::BTreeSet::from_iter(running), [Some("12000.000")].into());
}

#[test]
fn task_that_never_ran_is_not_counted_as_attempt() {
    let mut history = History::default();
    history.add_line(r#"{"event":"task_ended","task":1,"state":"failed","attempts":1}"#);
    history.add_line(r#"{"event":"task_ended","task":2,"state":"failed","attempts":0}"#);

    let rows = tables::attempts(&history).rows;

    // One row for the failed attempt of task 1, and one for the total.
    assert_eq!(rows.len(), 2, "{rows:?}");
    assert_eq!(rows[0][..2], ["failed", "1"]);
}
