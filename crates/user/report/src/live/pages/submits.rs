//! Renders a progress bar for each submit.

use std::cmp::Reverse;

use muster_proto::wire::SubmitProgress;

use super::{address, link};
use crate::amounts::{count, percent, seconds, share};
use crate::history::tables::truncate_cell;
use crate::live::LiveProject;
use crate::live::tables::{describe_end, task_count_of};
use crate::markup::{Markup, tag};
use crate::page::section;

/// Renders the progress bars. Submits with unfinished tasks come first, largest first. Finished
/// submits follow, newest first.
pub(super) fn submits(project: &LiveProject) -> Markup {
    let mut submits: Vec<&SubmitProgress> = project.overview.submits.iter().rev().collect();
    // Sort by all tasks instead of the open (unfinished) ones, so that the bars do not swap places
    // as tasks end.
    submits.sort_by_key(|submit| Reverse((submit.open > 0).then(|| task_count_of(submit))));
    let listed_open = submits.iter().map(|submit| submit.open).fold(0, u64::saturating_add);
    let other_open = project.phases().open().saturating_sub(listed_open);
    let other_open = (other_open > 0).then(|| {
        let label = format!("Open tasks of other submits: {}", count(other_open));
        tag("p").holding([link(&address("tasks", &[("state", "open")]), &label)])
    });
    if submits.is_empty() {
        return Markup::default();
    }
    let items = submits.into_iter().filter_map(|submit| item(project, submit));
    let list = tag("ul").attr("class", "submits").holding(items);
    section("Submits", [list].into_iter().chain(other_open))
}

fn item(project: &LiveProject, submit: &SubmitProgress) -> Option<Markup> {
    let (first, _) = submit.ranges.first()?;
    let id = first.0.to_string();
    let list_url = |state| address("tasks", &[("state", state), ("submit", &id)]);
    let command = project.commands.get(first).filter(|command| !command.is_empty());
    let command =
        command.map_or_else(|| format!("tasks from {id} on"), |command| truncate_cell(command));
    let age_s = project.overview.at_ms.saturating_sub(submit.at_ms) / 1_000;
    let origin = format!("{}, {} ago", submit.person, seconds(age_s as f64));
    let title = [link(&list_url(""), &command), tag("span").text(origin)];
    let counts = [
        ("done", submit.done),
        ("failed", submit.failed),
        ("cancelled", submit.cancelled),
        ("open", submit.open),
    ];
    let counts = counts.into_iter().filter(|(_, tasks)| *tasks > 0);
    let counts =
        counts.map(|(state, tasks)| link(&list_url(state), &format!("{} {state}", count(tasks))));
    let retried = (submit.retried > 0)
        .then(|| tag("span").text(format!("{} submitted again", count(submit.retried))));
    let end = tag("span").attr("class", "end").text(describe_end(project, submit));
    Some(tag("li").holding([
        tag("p").attr("class", "title").holding(title),
        progress_bar(submit),
        tag("p").holding(counts.chain(retried).chain([end])),
    ]))
}

/// Draws the share of each outcome. A resubmitted task counts once.
fn progress_bar(submit: &SubmitProgress) -> Markup {
    let total = task_count_of(submit) as f64;
    let failed = submit.failed.saturating_sub(submit.retried);
    let parts = [("done", submit.done), ("failed", failed), ("cancelled", submit.cancelled)];
    let parts = parts.into_iter().filter(|(_, tasks)| *tasks > 0).map(|(class, tasks)| {
        let width = format!("width:{:.2}%", 100.0 * share(tasks as f64, total));
        tag("span").attr("class", class).attr("style", width).holding([])
    });
    let ended = 1.0 - share(submit.open as f64, total);
    tag("div")
        .attr("class", "bar")
        .attr("role", "progressbar")
        .attr("aria-label", format!("{} of the tasks have ended", percent(ended)))
        .attr("aria-valuenow", (100.0 * ended).floor())
        .holding(parts)
}
