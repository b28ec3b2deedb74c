//! The report of a project or run, as one self-contained page.

use super::prediction::Prediction;
use super::{History, figures, tables};
use crate::amounts::{count, percent, seconds, share};
use crate::charts::list_events;
use crate::markup::{Markup, tag};
use crate::page::{Headline, headlines, page, section};
use crate::table::Table;

/// Renders the report as HTML. A simulator prediction, if given, is shown beside the measurements.
pub fn report_page(title: &str, history: &History, prediction: Option<&Prediction>) -> String {
    let buckets = &history.buckets;
    let total_s = (buckets.end_ms - buckets.begin_ms) as f64 / 1e3;
    let introduction = match history.ended() {
        0 => "No task has ended yet.".to_owned(),
        _some => format!(
            "{} of {} tasks have ended, {} of them successfully.",
            count(history.ended()),
            count(history.submitted),
            count(history.done)
        ),
    };
    let introduction = [vec![introduction], history.notes()].concat().join(" ");
    let headline = |what: &str, number: String| Headline { label: what.to_owned(), number };
    let success_rate = share(history.done as f64, history.attempts as f64);
    let numbers = [
        headline("tasks done", count(history.done)),
        headline("failed", count(history.failed)),
        headline("elapsed time", seconds(total_s)),
        headline("core time", seconds(history.core_s)),
        headline("attempts with a result", percent(success_rate)),
        headline("workers", count(history.hosts() as u64)),
    ];
    let over_time = figures::over_time(history, prediction);
    let event_key = match over_time.events.as_slice() {
        [] => Markup::default(),
        events => list_events(events),
    };
    let run_times = figures::run_times(history);
    let sections = [
        headlines(&numbers),
        section("Over time", [over_time.draw("over-time").html(), event_key]),
        tables_or_note(
            "Work",
            &[
                tables::totals(history, prediction),
                tables::summary(history),
                tables::sites(history),
                history.people.table(),
            ],
        ),
        section("Run times", [run_times.draw("run-times").html()]),
        section("Attempts", [tables::attempts(history).html()]),
        tables_or_note("Failures", &[tables::failures(history)]),
        tables_or_note("Slowest tasks", &[tables::slowest(history)]),
        tables_or_note("Files", &[tables::files(history)]),
    ];
    page(title, &introduction, sections)
}

/// Builds a section from the non-empty tables, or with a note if all are empty.
fn tables_or_note(heading: &str, tables: &[Table]) -> Markup {
    let non_empty = tables.iter().filter(|table| !table.rows.is_empty());
    let non_empty: Vec<Markup> = non_empty.map(Table::html).collect();
    if non_empty.is_empty() {
        section(heading, [tag("p").text("None.")])
    } else {
        section(heading, non_empty)
    }
}
