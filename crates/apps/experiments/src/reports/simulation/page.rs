//! Renders the report of one simulated run as an HTML page.

use muster_sim::run::RunReport;

use super::tables::Ledger;
use super::{figures, tables, text};
use muster_report::amounts;
use muster_report::charts::list_events;
use muster_report::markup::{Markup, all, tag};
use muster_report::page::{self, CheckResult, Headline, headlines, section, side_by_side};
use muster_report::table::Table;

pub fn page(report: &RunReport) -> String {
    let ledger = tables::ledger(report);
    let checks = checks(report, &ledger);
    let checks = checks.iter().map(|(check, sentence)| (*check, sentence.as_str()));
    let sections = [
        headline_numbers(report),
        page::checks(checks),
        workers(report),
        what_was_simulated(report),
        section(
            "Results",
            [side_by_side([
                tables::key_results_table(report).html(),
                ledger.table(report.assigned).html(),
            ])],
        ),
        section(
            "Bottleneck",
            text::scaling_lines(report)
                .iter()
                .map(|line| tag("p").text(line))
                .chain([tables::loads(report).html()]),
        ),
        waiting_section(report),
        section("Tasks over time", [figures::tasks(report).draw("tasks").html()]),
        section("Core time", [figures::core_time(report).draw("core-time").html()]),
        run_times(report),
        links(report),
        caches(report),
        files(report),
        latency(report),
        section(
            "The run",
            [side_by_side([tables::provenance(report).html(), tables::master_load(report).html()])],
        ),
    ];
    let lead = text::first_sentence(&report.about);
    page::page(&text::name(report), &lead, sections)
}

fn headline_numbers(report: &RunReport) -> Markup {
    let headline = |number: String, what: &str| Headline { number, label: what.to_owned() };
    headlines(&[
        headline(amounts::count(report.assigned), "tasks assigned"),
        headline(amounts::count(report.received), "results received"),
        headline(amounts::percent(report.goodput), "goodput"),
        headline(amounts::count(report.workers), "workers"),
        headline(amounts::count(report.machines), "machines"),
        headline(amounts::seconds(report.makespan_s), "makespan"),
    ])
}

/// Checks that every task succeeded, and that no attempt is unaccounted for. `ledger` breaks the
/// attempts down into successful, lost and still open, which must add up to the total.
fn checks(report: &RunReport, ledger: &Ledger) -> Vec<(CheckResult, String)> {
    let complete = match report.is_complete || report.planned_end_s.is_some() {
        true if report.failed == 0 => CheckResult::Ok,
        true => CheckResult::NotOk,
        false => CheckResult::Open,
    };
    let sum_check = match ledger.excess {
        0 => (
            CheckResult::Ok,
            "results, losses and open attempts sum to the attempts assigned".to_owned(),
        ),
        excess => (
            CheckResult::NotOk,
            format!("results, losses and open attempts are {excess} off the attempts assigned"),
        ),
    };
    vec![(complete, text::completion(report)), sum_check]
}

/// Splits a text into paragraphs at blank lines.
/// Renders the scenario's description, unless the page's lead is all of it, and what was read from
/// its job lists.
fn what_was_simulated(report: &RunReport) -> Markup {
    let mut parts = Vec::new();
    if text::first_sentence(&report.about) != report.about.trim() {
        parts.extend(paragraphs(&report.about));
    }
    parts.extend(report.scaling.job_lists.iter().map(|line| tag("p").text(line)));
    if parts.is_empty() { Markup::default() } else { section("What was simulated", parts) }
}

fn paragraphs(description: &str) -> Vec<Markup> {
    let mut paragraphs = vec![String::new()];
    for line in description.lines() {
        match paragraphs.last_mut() {
            Some(last) if !line.trim().is_empty() => {
                last.push_str(line.trim());
                last.push('\n');
            }
            _ => paragraphs.push(String::new()),
        }
    }
    let non_empty = paragraphs.iter().filter(|paragraph| !paragraph.is_empty());
    non_empty.map(|paragraph| tag("p").text(paragraph.trim_end())).collect()
}

fn waiting_section(report: &RunReport) -> Markup {
    let done =
        [("half", report.done.p50_s), ("95 %", report.done.p95_s), ("99 %", report.done.p99_s)];
    let done = done.map(|(part, at_s)| format!("{part} after {}", amounts::seconds(at_s)));
    let done = format!("Outcomes: {}.", done.join(", "));
    section("Waiting", [tag("p").text(done), tables::groups(report).html()])
}

fn workers(report: &RunReport) -> Markup {
    let figure = figures::workers(report);
    let event_legend = match figure.events.as_slice() {
        [] => Markup::default(),
        events => list_events(events),
    };
    let pool_times = tables::pool_times(report);
    let pool_times = if pool_times.rows.is_empty() { Markup::default() } else { pool_times.html() };
    section("Workers over time", [figure.draw("workers").html(), event_legend, pool_times])
}

fn run_times(report: &RunReport) -> Markup {
    let figure = figures::run_times(report);
    let event_legend = match figure.events.as_slice() {
        [] => Markup::default(),
        events => list_events(events),
    };
    section("Run times", [figure.draw("run-times").html(), event_legend])
}

fn links(report: &RunReport) -> Markup {
    let figure = || figures::links(report).draw("links").html();
    chart_and_table("Links", &tables::links(report), figure)
}

fn caches(report: &RunReport) -> Markup {
    let figure = || figures::caches(report).draw("caches").html();
    chart_and_table("Caches", &tables::caches(report), figure)
}

fn files(report: &RunReport) -> Markup {
    chart_and_table("Files", &tables::files(report), Markup::default)
}

fn latency(report: &RunReport) -> Markup {
    let figure = || figures::latency(report).draw("latency").html();
    chart_and_table("Latency", &tables::latency(report), figure)
}

/// Renders a section with a chart and a table, or with "None." if the table is empty.
fn chart_and_table(heading: &str, table: &Table, figure: impl Fn() -> Markup) -> Markup {
    let parts =
        if table.rows.is_empty() { tag("p").text("None.") } else { all([figure(), table.html()]) };
    section(heading, [parts])
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn names_cannot_become_markup() {
        let mut report = fixture::report();
        report.scenario = "</title><script>alert(1)</script>".to_owned();
        report.links[0].upper = "\" onload=\"x".to_owned();
        report.latency[0].hop = "<img src=x>".to_owned();
        let html = page(&report);
        // `<b>condor` and `<numbers>` come from the fixture's pool name and description.
        for forbidden in
            ["<script", "<b>condor", "<img", "<numbers>", "\" onload=\"", "src=\"", "href="]
        {
            assert!(!html.contains(forbidden), "{forbidden}");
        }
        assert!(html.contains("&lt;b&gt;condor&lt;/b&gt;"));
    }

    #[test]
    fn page_has_title_and_no_external_resources() {
        let html = page(&fixture::report());
        assert!(html.contains("<h1>sample, seed 7, with fast_abort=2</h1>"));
        assert!(html.contains("default-src &#39;none&#39;"));
        assert_eq!(html.matches("<figure").count(), 7);
        for forbidden in ["NaN", "@import", "url(http"] {
            assert!(!html.contains(forbidden), "{forbidden}");
        }
        for label in ["= assigned", "open at the end", "+ lost: evicted"] {
            assert!(html.contains(label), "{label}");
        }
    }

    #[test]
    fn blank_lines_separate_paragraphs() {
        let html: String = paragraphs("a\nb\n\n \nc").iter().map(Markup::as_str).collect();
        assert_eq!(html, "<p>a\nb</p>\n<p>c</p>\n");
    }
}
