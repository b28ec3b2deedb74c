//! The overview page: the project's progress, its workers, and anything that blocks its tasks.

use muster_proto::phase::Phase;
use muster_proto::text::explanation_text::describe_named_loss;

use super::sites::{links, site_table};
use super::submits::submits;
use super::{address, link, nav_link, notices, query_value};
use crate::amounts::{about, count, number};
use crate::history::tables::truncate_cell;
use crate::live::{LiveProject, UNKNOWN_OUTCOME_LABEL, stream, tables};
use crate::markup::{Markup, all, tag, text};
use crate::outcome::describe_group;
use crate::page::section;
use crate::table::Table;

/// Renders the overview page. The `window` query parameter selects the chart's time range.
pub fn overview(project: &LiveProject, query: &str) -> Markup {
    let pools = Some(tables::pools(&project.overview.status, None));
    // A pool's row is labelled `site/pool`. Hide the table if it only has rows for workers outside
    // any pool.
    let pools = pools.filter(|pools| pools.rows.iter().any(|row| row[0].contains('/')));
    let sites = [site_table(project)].into_iter().chain(pools.iter().map(Table::html));
    all([
        phases(project),
        key_numbers(project),
        notices(project),
        submits(project),
        all(tables::people(&project.overview.status).map(|table| section("People", [table.html()]))),
        history_section(project, &query_value(query, "window").unwrap_or_default()),
        failures(project),
        wait_reasons_section(project),
        section("Sites", sites.chain([links(project, LINKS_SHOWN_MAX)])),
        losses(project),
    ])
}

fn headline(class: &str, label: &str, value: Markup) -> Markup {
    let parts = [tag("dt").text(label), tag("dd").holding([value])];
    tag("div").attr("class", class).holding(parts)
}

fn phases(project: &LiveProject) -> Markup {
    let phases = project.phases();
    let shown = phases.shown().map(|(phase, tasks)| {
        let list_url = address("tasks", &[("state", phase.as_str())]);
        let label = format!("{tasks} {}", phase.label());
        let number = tag("a").attr("href", list_url).attr("aria-label", label).text(count(tasks));
        // A count of 0 has no colour, so that a healthy project shows no red.
        headline(if tasks > 0 { phase.as_str() } else { "none" }, phase.label(), number)
    });
    // Finished tasks whose outcome the master has forgotten.
    let forgotten = (phases.forgotten > 0).then(|| {
        headline("forgotten", UNKNOWN_OUTCOME_LABEL, link("./tasks", &count(phases.forgotten)))
    });
    tag("dl").attr("class", "headlines phases").holding(shown.chain(forgotten))
}

/// Renders the worker count, core usage, task rate and estimated time remaining.
fn key_numbers(project: &LiveProject) -> Markup {
    let mut workers = 0_u64;
    let mut cores = 0_u64;
    let mut used = 0_u64;
    for site in project.sites() {
        workers = workers.saturating_add(site.workers);
        cores = cores.saturating_add(site.cores_milli);
        used = used.saturating_add(site.load().cores_milli);
    }
    let or_dash = |value: Option<String>| text(value.unwrap_or_else(|| "\u{2013}".to_owned()));
    let end = project.remaining_s().map(|remaining_s| format!("in {}", about(remaining_s)));
    let cores = format!("{} of {}", tables::cores(used), tables::cores(cores));
    let site_headlines = [
        headline("workers", "workers", link("./workers", &count(workers))),
        headline("cores", "cores for this project", link("./workers", &cores)),
    ];
    let site_headlines =
        site_headlines.into_iter().filter(|_| project.overview.status.activity.is_some());
    tag("dl").attr("class", "headlines minor").holding(site_headlines.chain([
        headline("rate", "tasks a second", or_dash(project.rate().map(number))),
        headline("end", "expected end", or_dash(end)),
    ]))
}

fn history_section(project: &LiveProject, window: &str) -> Markup {
    let selected = WINDOWS.iter().find(|(name, ..)| *name == window);
    let (window, _, window_ms) = selected.unwrap_or(&WINDOWS[0]);
    let Some(figure) = stream::figure(project, *window_ms) else {
        return section("History", [tag("p").text("No task has been submitted yet.")]);
    };
    let choices = WINDOWS.map(|(name, label, _)| {
        nav_link(&address("", &[("window", name)]), label, name == *window)
    });
    let choices = tag("nav").attr("aria-label", "Time shown").holding(choices);
    section("History", [choices, figure.draw("live").html()])
}

fn failures(project: &LiveProject) -> Markup {
    let columns = ["why", "tasks", "first", "command", "error message"];
    let mut table = Table::new("Failed tasks, grouped by message", columns);
    for (row, (tasks, first)) in project.failures.iter().enumerate() {
        let id = first.task.0.to_string();
        table.push([
            truncate_cell(&describe_group(first, *tasks)),
            count(*tasks),
            id.clone(),
            truncate_cell(&first.shown_command().join(" ")),
            truncate_cell(&first.error_message()),
        ]);
        table.link(row, 1, address("tasks", &[("state", "failed"), ("like", &id)]));
        table.link(row, 2, address("task", &[("id", &id)]));
    }
    let grouped = project.failures.iter().map(|(tasks, _)| *tasks).fold(0, u64::saturating_add);
    let ungrouped = project.phases().failed.saturating_sub(grouped);
    if ungrouped > 0 {
        table.push([
            "other or older failures".to_owned(),
            count(ungrouped),
            String::new(),
            String::new(),
            String::new(),
        ]);
        table.link(project.failures.len(), 1, address("tasks", &[("state", "failed")]));
    }
    if table.rows.is_empty() { Markup::default() } else { section("Failures", [table.html()]) }
}

/// Renders the table of reasons why open tasks are not running.
fn wait_reasons_section(project: &LiveProject) -> Markup {
    let mut table = Table::new("Open tasks that are not running", ["phase", "tasks", "why"]);
    for (row, reason) in tables::wait_reasons(project).into_iter().enumerate() {
        table.push([reason.phase.label().to_owned(), count(reason.tasks), reason.why]);
        // The task list selects a queue by the ID of a task in it.
        let queue = reason.queue.map(|task| task.0.to_string()).unwrap_or_default();
        // After the rows for individual queues, one row counts all other queued tasks. That row
        // gets no link, because the task list has no filter for exactly these tasks.
        if reason.phase == Phase::Queued && queue.is_empty() && row > 0 {
            continue;
        }
        let state = reason.phase.as_str();
        table.link(row, 1, address("tasks", &[("state", state), ("queue", &queue)]));
    }
    if table.rows.is_empty() {
        Markup::default()
    } else {
        section("Why tasks wait", [table.html()])
    }
}

fn losses(project: &LiveProject) -> Markup {
    let mut table =
        Table::new("Attempts without a result, since the master started", ["cause", "attempts"]);
    for (cause, lost) in project.overview.status.losses.iter().filter(|(_, lost)| *lost > 0) {
        table.push([describe_named_loss(cause).to_owned(), count(*lost)]);
    }
    if table.rows.is_empty() { Markup::default() } else { section("Lost attempts", [table.html()]) }
}

/// The chart's time windows: query value, label, and length in milliseconds.
const WINDOWS: [(&str, &str, Option<u64>); 4] = [
    ("", "all", None),
    ("day", "last day", Some(86_400_000)),
    ("hour", "last hour", Some(3_600_000)),
    ("minutes", "last 5 minutes", Some(300_000)),
];
/// Maximum number of the master's connections to list on the overview.
const LINKS_SHOWN_MAX: usize = 10;
