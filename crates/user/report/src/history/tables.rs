//! The tables of a project's history.

use std::collections::BTreeMap;

use muster_proto::text::explanation_text::describe_named_loss;

use super::prediction::Prediction;
use super::{History, TaskStats};
use crate::amounts::{self, count, number, percent, seconds, share};
use crate::csv;
use crate::outcome::describe_group;
use crate::table::Table;

/// Returns the project's totals, beside the simulator's predicted totals if there are any.
pub fn totals(history: &History, prediction: Option<&Prediction>) -> Table {
    let columns = ["figure", "measured"].into_iter().chain(prediction.map(|_| "predicted"));
    let mut table = Table::new("Totals", columns);
    let mut row = |name: &str, measured: String, predicted: fn(&Prediction) -> String| {
        table.push([name.to_owned(), measured].into_iter().chain(prediction.map(predicted)));
    };
    let times = history.run_times();
    row("tasks assigned", count(history.attempts), |simulated| count(simulated.assigned));
    row("results received", count(history.done), |simulated| count(simulated.received));
    let goodput = share(history.done as f64, history.attempts as f64);
    row("goodput, by attempts", percent(goodput), |simulated| {
        percent(share(simulated.received as f64, simulated.assigned as f64))
    });
    row("mean run time", seconds(times.mean()), |simulated| seconds(simulated.run_time_mean_s));
    row("deviation", seconds(times.deviation()), |simulated| {
        seconds(simulated.run_time_deviation_s)
    });
    row("workers", count(history.hosts() as u64), |_| String::new());
    if history.pools.hosts_max > 0 {
        row("machines at once", count(history.pools.hosts_max), |_| String::new());
    }
    row("CPU days", number(history.core_s / 86_400.0), |_| String::new());
    table
}

/// Tabulates the input and output bytes of each site's tasks.
pub fn files(history: &History) -> Table {
    let mut table = Table::new(
        "Files of tasks; a shared input counts for each task",
        ["site", "inputs", "outputs"],
    );
    for (site, stats) in &history.sites {
        if stats.input_bytes > 0 || stats.output_bytes > 0 {
            let [inputs, outputs] =
                [stats.input_bytes, stats.output_bytes].map(|bytes| amounts::bytes(bytes as f64));
            table.push([site.clone(), inputs, outputs]);
        }
    }
    table
}

/// Tabulates task statistics by category.
pub fn summary(history: &History) -> Table {
    stats_table("Tasks by category", "category", &history.categories)
}

/// Tabulates task statistics by site.
pub fn sites(history: &History) -> Table {
    stats_table("Tasks by site", "site", &history.sites)
}

fn stats_table(title: &str, first_column: &str, groups: &BTreeMap<String, TaskStats>) -> Table {
    let columns = [
        first_column,
        "done",
        "failed",
        "mean run time",
        "deviation",
        "longest",
        "core time",
        "peak memory",
        "workers",
    ];
    let mut table = Table::new(title, columns);
    for (name, stats) in groups {
        let name = if name.is_empty() { "(none)" } else { name };
        table.push(stats_cells(name, stats));
    }
    table
}

fn stats_cells(name: &str, stats: &TaskStats) -> Vec<String> {
    let times = &stats.run_times;
    vec![
        truncate_cell(name),
        count(stats.done),
        count(stats.failed),
        seconds(times.mean()),
        seconds(times.deviation()),
        seconds(times.longest),
        seconds(stats.core_s),
        amounts::bytes(stats.memory_bytes as f64),
        count(stats.hosts.len() as u64),
    ]
}

/// Breaks down attempts by how they ended. The rows sum to the number of assigned attempts.
pub fn attempts(history: &History) -> Table {
    let mut table = Table::new("How the attempts ended", ["end", "count", "share"]);
    let mut accounted = 0;
    let mut row = |name: String, attempts: u64| {
        accounted += attempts;
        if attempts > 0 {
            let percentage = percent(share(attempts as f64, history.attempts as f64));
            table.push([name, count(attempts), percentage]);
        }
    };
    row("results".to_owned(), history.done);
    // Unassigned tasks ended without any attempt, so they do not count here.
    row("failed".to_owned(), history.failed - history.failed_unassigned);
    row("cancelled".to_owned(), history.cancelled - history.cancelled_unassigned);
    for (cause, attempts) in &history.repeated_attempts {
        row(format!("repeated: {}", describe_named_loss(cause)), *attempts);
    }
    if accounted < history.attempts {
        let rest = history.attempts - accounted;
        let percentage = percent(share(rest as f64, history.attempts as f64));
        table.push(["cause not recorded".to_owned(), count(rest), percentage]);
    } else if accounted > history.attempts {
        // The total counts only the attempts of ended tasks. The "repeated" rows also count
        // attempts of unfinished tasks, and attempts that never ran. Subtract the excess so that
        // the rows sum to the total.
        let rest = accounted - history.attempts;
        table.push([
            "minus repeated attempts of open tasks, or that never started".to_owned(),
            format!("\u{2212}{}", count(rest)),
            String::new(),
        ]);
    }
    table.push(["= assigned".to_owned(), count(history.attempts), percent(1.0)]);
    table
}

/// Lists groups of similar failures, most frequent first.
pub fn failures(history: &History) -> Table {
    let mut table = Table::new(
        "Failures, grouped by message",
        ["why", "tasks", "first", "where", "command", "last line of standard error"],
    );
    for (tasks, first) in &history.failures.largest() {
        table.push([
            describe_group(first, *tasks),
            count(*tasks),
            first.task.0.to_string(),
            format!("{}/{}", first.site, first.host),
            truncate_cell(&first.shown_command().join(" ")),
            truncate_cell(&first.error_message()),
        ]);
    }
    table
}

/// Lists the longest-running tasks.
pub fn slowest(history: &History) -> Table {
    let mut table =
        Table::new("Tasks with the longest run times", ["task", "run time", "worker and command"]);
    for slow in history.slowest() {
        table.push([
            slow.task.to_string(),
            seconds(slow.wall_ms as f64 / 1e3),
            truncate_cell(&slow.description),
        ]);
    }
    table
}

/// Returns the project's activity over time as CSV.
pub fn buckets_csv(history: &History) -> String {
    let header =
        ["begin_s", "submitted", "done", "not_done", "running"].map(str::to_owned).to_vec();
    let buckets = &history.buckets;
    let running = super::figures::running(history).into_iter().enumerate();
    let rows = running.map(|(index, running)| {
        let begin_s = (index as u64 * buckets.width_ms) as f64 / 1e3;
        let bucket = buckets.entries.get(index).copied().unwrap_or_default();
        vec![
            begin_s.to_string(),
            bucket.submitted.to_string(),
            bucket.done.to_string(),
            bucket.not_done.to_string(),
            format!("{running:.3}"),
        ]
    });
    csv::file([header].into_iter().chain(rows))
}

/// Joins `text` into one line and truncates it to fit a table cell.
pub(crate) fn truncate_cell(text: &str) -> String {
    let text = text.lines().collect::<Vec<&str>>().join(" ");
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => format!("{}\u{2026}", &text[..end]),
        None => text,
    }
}

/// The maximum number of characters in a table cell.
const CELL_CHARS_MAX: usize = 100;
