//! Renders the report of one simulated run as text for a terminal.

use muster_sim::run::{DoneTimes, RunReport};

use super::tables;
use muster_report::amounts;
use muster_report::escape::escape_lines;
use muster_report::table::Table;

/// Returns the report as text, with control characters escaped.
pub fn text(report: &RunReport) -> String {
    let attempts_by_outcome = tables::ledger(report);
    let parts = [
        heading(report),
        tables::key_results_table(report).plain(),
        attempts_by_outcome.table(report.assigned).plain(),
        tables::core_days(report).plain(),
        completion_summary(report),
        scaling_lines(report).join("\n") + "\n",
        unless_empty(tables::loads(report)),
        unless_empty(tables::groups(report)),
        unless_empty(tables::pool_times(report)),
        unless_empty(tables::links(report)),
        unless_empty(tables::caches(report)),
        unless_empty(tables::files(report)),
        unless_empty(tables::latency(report)),
        tables::master_load(report).plain(),
        simulator_statistics(report),
    ];
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    escape_lines(&parts.join("\n"))
}

/// Returns a run's title: its scenario, seed and overrides.
pub fn name(report: &RunReport) -> String {
    let mut name = format!("{}, seed {}", report.scenario, report.seed);
    if !report.set.is_empty() {
        name += &format!(", with {}", report.set.join(", "));
    }
    name
}

/// Returns a summary line: whether all tasks ended, the makespan, and how many tasks failed.
pub fn completion(report: &RunReport) -> String {
    let makespan = amounts::seconds(report.makespan_s);
    if report.is_complete {
        let mut text = format!("complete: every task had its outcome after {makespan}");
        if report.failed > 0 {
            let failed = report.failed;
            let submitted = report.submitted;
            text +=
                &format!("; {} of {} failed", amounts::count(failed), amounts::count(submitted));
        }
        return text;
    }
    let done = report.received.saturating_add(report.failed);
    let open = amounts::count(report.submitted.saturating_sub(done));
    let submitted = amounts::count(report.submitted);
    let mut text = match report.planned_end_s.map(amounts::seconds) {
        Some(span) => {
            let received = amounts::count(report.received);
            format!(
                "ended as planned after {span}, with {received} results; {open} tasks were left"
            )
        }
        None => {
            format!("not complete: after {makespan} {open} of {submitted} tasks had no outcome")
        }
    };
    if report.failed > 0 {
        text += &format!(", and {} had failed", amounts::count(report.failed));
    }
    // Name each worker pool that ran out of workers, and when, as a likely cause.
    for (pool, ended_s) in &report.ended_pools {
        let ended = amounts::seconds(*ended_s);
        text += &format!(
            "; pool {pool} had no workers after {ended} (set `stays` to replace evicted workers)"
        );
    }
    text
}

/// Returns the first sentence of a scenario's description.
pub fn first_sentence(about: &str) -> String {
    let words: Vec<&str> = about.split_whitespace().collect();
    let about = words.join(" ");
    match about.find(". ") {
        Some(end) => about[..=end].to_owned(),
        None => about,
    }
}

/// Returns caveats about the model behind a run.
pub(super) fn notes(report: &RunReport) -> impl Iterator<Item = &str> {
    let no_costs_note = "without `costs = \"measured\"`, masters and foremen take no time but their `task_cost`, and links have no queues";
    let run_notes = report.scaling.notes.iter().map(String::as_str);
    run_notes.chain((!report.scaling.has_costs).then_some(no_costs_note))
}

/// Formats a run's throughput, bottleneck and caveats.
pub(super) fn scaling_lines(report: &RunReport) -> Vec<String> {
    let scaling = &report.scaling;
    let [rate, speedup] = [scaling.throughput_per_s, scaling.speedup].map(amounts::number);
    let mut lines = vec![
        format!(
            "{rate} results/s, speed-up {speedup}, efficiency {}",
            amounts::percent(scaling.efficiency)
        ),
        format!("bottleneck: {}", scaling.bottleneck),
    ];
    lines.extend(notes(report).map(|note| format!("note: {note}")));
    lines
}

fn heading(report: &RunReport) -> String {
    format!("{}\n{}\n", name(report), first_sentence(&report.about))
}

fn completion_summary(report: &RunReport) -> String {
    let DoneTimes { p50_s, p95_s, p99_s } = report.done;
    format!(
        "goodput {}, makespan {}\n50 %, 95 % and 99 % of the outcomes after {}, {} and {}\n{}\n",
        amounts::percent(report.goodput),
        amounts::seconds(report.makespan_s),
        amounts::seconds(p50_s),
        amounts::seconds(p95_s),
        amounts::seconds(p99_s),
        completion(report),
    )
}

fn simulator_statistics(report: &RunReport) -> String {
    format!(
        "{} events in {}, {} events/s\ntrace hash {}\n",
        amounts::count(report.events),
        amounts::seconds(report.wall_s),
        tables::events_per_s(report),
        report.trace_hash,
    )
}

/// Returns a table as text, or nothing if it has no rows.
fn unless_empty(table: Table) -> String {
    if table.rows.is_empty() { String::new() } else { table.plain() }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn report_matches_snapshot() {
        let expected = include_str!("sample.txt");
        let text = text(&fixture::report());
        assert_eq!(text, expected, "the text is:\n{text}");
    }

    #[test]
    fn a_run_that_ends_at_its_planned_time_is_not_called_incomplete() {
        let report = RunReport { planned_end_s: Some(86_400.0 * 30.0), ..fixture::report() };
        assert_eq!(
            completion(&report),
            "ended as planned after 30.0 d, with 122 141 results; 7842 tasks were left, and 17 had failed"
        );
    }

    #[test]
    fn control_characters_in_names_are_escaped() {
        let mut report = fixture::report();
        report.scenario = "a\u{1b}[2Jb".to_owned();
        let text = text(&report);
        assert!(!text.contains('\u{1b}') && text.starts_with("a\\u{1b}[2Jb, seed 7"), "{text}");
    }

    #[test]
    fn first_sentence_ignores_decimal_points() {
        assert_eq!(first_sentence("One\n two 1.5 x. Three."), "One two 1.5 x.");
        assert_eq!(first_sentence("  Alone "), "Alone");
    }
}
