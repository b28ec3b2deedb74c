//! Formats the human-readable output of `muster status`.
//!
//! Keep the parts that scripts parse: the lines `tasks`, `total` and `failed`, the words `in sync`,
//! and the number before ` attempts`, which must appear only once.

use muster_proto::outcome::Failure;
use muster_proto::reason::Sentence;
use muster_proto::text::explanation_text::describe_named_loss;
use muster_proto::text::quantity::counted;
use muster_proto::wire::{LinkStatus, SiteActivity, SiteStatus, StatusReply, WaitingQueue};
use muster_report::amounts::{bytes, count};
use muster_report::escape::escape_control;
use muster_report::live::{LiveProject, describe_phases, tables};
use muster_report::outcome::describe_group;
use muster_report::text_table::Align::{Left, Right};
use muster_report::text_table::TextTable;
use muster_session::connect::status_json;

/// Selects the optional parts of the status text.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Details {
    pub is_verbose: bool,
    /// Whether other people use the federation. If so, the text shows how workers hide their keys
    /// from tasks.
    pub has_invited_people: bool,
}

/// Formats the status as human-readable text.
pub(super) fn describe(live: &LiveProject, details: Details) -> String {
    let status = &live.status;
    let mut text = format!("{}\n", escape_control(&headline(live)));
    let mut add = |label: &str, lines: Vec<String>| {
        for line in lines {
            text += &format!("{label:6} {}\n", escape_control(&line));
        }
    };
    add("tasks", vec![describe_phases(&live.phases())]);
    add("total", vec![describe_totals(status)]);
    add("rate", Vec::from_iter(live.rate().map(|_| live.progress())));
    add("failed", Vec::from_iter(describe_failed_count(live)));
    add("", describe_failure_groups(live));
    add("wait", describe_waits(live));
    // A task that was returned has not run, so it is not run again.
    let is_returned = |cause: &str| cause == muster_proto::outcome::Loss::NotServed.as_str();
    add("rerun", describe_losses(status, |cause| !is_returned(cause)));
    add("return", describe_losses(status, is_returned));
    add(
        "workers",
        Vec::from_iter(status.activity.as_ref().map(|activity| describe_workers(&activity.sites))),
    );
    if details.is_verbose || details.has_invited_people {
        add("trust", describe_protection(status));
    }
    add("standby", Vec::from_iter(status.standby.as_ref().map(|standby| standby.describe())));
    add("reserve", live.reserve_lines(|reserve| reserve.is_configured() || details.is_verbose));
    add("share", Vec::from_iter(live.share_notes().map(ToString::to_string)));
    add("note", describe_notes(live));
    if details.is_verbose {
        add("epoch", Vec::from_iter((status.epoch > 0).then(|| status.epoch.to_string())));
        add("memory", vec![bytes(status.rss_bytes as f64)]);
    }
    if let Some(people) = tables::people(status) {
        text += &people.plain_without_caption();
    }
    if !live.sites().is_empty() {
        text += &tables::sites(live).plain_without_caption();
    }
    // Without `--verbose`, show these tables only for a foreman. The epoch counts a master's starts,
    // so 0 means a foreman.
    if details.is_verbose || status.epoch == 0 {
        text += &link_table(&status.links);
        text += &site_table(&status.sites);
    }
    text
}

fn headline(live: &LiveProject) -> String {
    let name = &live.name;
    let tasks = &live.status.tasks;
    if live.status.epoch == 0 {
        format!("{name}: a foreman")
    } else if tasks.submitted == 0 {
        format!("{name}: no tasks yet")
    } else {
        let percent = u128::from(tasks.accounted) * 100 / u128::from(tasks.submitted);
        let total = counted(count(tasks.submitted), "task");
        format!("{name}: {} of {total} finished ({percent} %)", count(tasks.accounted))
    }
}

fn describe_totals(status: &StatusReply) -> String {
    let tasks = &status.tasks;
    format!(
        "{} submitted, {} ended ({} delivered), {} attempts since the last start",
        tasks.submitted, tasks.accounted, tasks.delivered, tasks.attempts
    )
}

/// Describes how many failures no later task has repeated or replaced.
fn describe_failed_count(live: &LiveProject) -> Option<String> {
    let status = &live.status;
    let failed = live.open_failures.unwrap_or(status.failed);
    if failed == 0 && status.failed > 0 {
        return Some(
            "none open: all were repeated, repaired or dismissed; muster status --tasks failed lists them"
                .to_owned(),
        );
    }
    let qualifier = if failed == status.phases().failed { "" } else { " that can run again" };
    (failed > 0).then(|| {
        format!("{failed}{qualifier}; muster status --tasks failed lists them; in their directory, run `muster retry .`, or their script or workflow again")
    })
}

/// Returns a line for each of the largest groups of similar failures.
fn describe_failure_groups(live: &LiveProject) -> Vec<String> {
    let lines = live.failures.iter().take(FAILURE_GROUPS_MAX).map(|(tasks, first)| {
        let line = format!(
            "{}: {}",
            describe_task_group(*tasks, first.task),
            describe_group(first, *tasks)
        );
        let message: String = first.error_message().chars().take(MESSAGE_CHARS_MAX).collect();
        let command = String::from_iter(
            crate::output::shell_quote(&first.shown_command()).chars().take(MESSAGE_CHARS_MAX),
        );
        let command = if command.is_empty() { command } else { format!(" [{command}]") };
        match first.command.first() {
            _ if !message.is_empty() => format!("{line}: {message}{command}"),
            Some(program) if first.failure == Some(Failure::NotFound) => {
                format!("{line}: {program} on {}", first.host)
            }
            Some(_) | None => line + &command,
        }
    });
    lines.collect()
}

/// Returns a line for each reason why tasks are waiting. Blocked tasks, which no connected worker
/// can run, come first.
fn describe_waits(live: &LiveProject) -> Vec<String> {
    let phases = live.phases();
    let only_needs_slot = |queue: &WaitingQueue| match queue.reason.wait() {
        Some((_, wait)) => wait.cause.is_turn() && wait.pool_notes.is_empty(),
        None => !queue.is_blocked,
    };
    // The master reports waiting tasks in queues, each with one reason. Merge the queues with the
    // same reason, as (total number of tasks, first queue).
    let mut groups: Vec<(u64, &WaitingQueue)> = Vec::new();
    for queue in live.overview.queues.iter().filter(|queue| !only_needs_slot(queue)) {
        let wait_of = |queue: &WaitingQueue| queue.reason.wait().map(|(_, wait)| wait.clone());
        let wait = wait_of(queue);
        match (groups.iter_mut()).find(|(_, first)| wait.is_some() && wait_of(first) == wait) {
            Some((tasks, _)) => *tasks = tasks.saturating_add(queue.tasks),
            None => groups.push((queue.tasks, queue)),
        }
    }
    groups.sort_by_key(|(tasks, queue)| (!queue.is_blocked, std::cmp::Reverse(*tasks)));
    let explained = groups.iter().map(|(tasks, _)| *tasks).fold(0, u64::saturating_add);
    let mut lines = Vec::from_iter(groups.iter().map(|(tasks, queue)| match queue.reason.wait() {
        Some((first, wait)) => format!("{}: {wait}", describe_task_group(*tasks, first)),
        None => format!("{}: {}", counted(count(*tasks), "task"), queue.reason),
    }));
    // Tasks without a listed reason are assumed to wait for a free slot. That holds only while
    // other tasks are running; otherwise a note gives the real cause, such as a restart.
    let is_busy = phases.running > 0 && live.status.can_progress() && live.status.epoch > 0;
    let waiting_for_slot = phases.queued.saturating_sub(explained);
    if waiting_for_slot > 0 && is_busy {
        lines.push(format!("{}: queued for a free slot", counted(count(waiting_for_slot), "task")));
    }
    if phases.waiting > 0 {
        lines.push(format!("{}: blocked by other tasks", counted(count(phases.waiting), "task")));
    }
    lines
}

fn describe_task_group(tasks: u64, first: muster_proto::TaskId) -> String {
    if tasks == 1 { first.to_string() } else { format!("{} tasks such as {first}", count(tasks)) }
}

/// Returns a line for each cause of lost attempts, with its count.
fn describe_losses(status: &StatusReply, is_listed: impl Fn(&str) -> bool) -> Vec<String> {
    let losses = status.losses.iter().filter(|(cause, times)| *times > 0 && is_listed(cause));
    let lines = losses.map(|(name, times)| {
        let cause = describe_named_loss(name);
        format!("{}: {cause}", counted(count(*times), "time"))
    });
    lines.collect()
}

fn describe_workers(sites: &[SiteActivity]) -> String {
    let sum =
        |field: fn(&SiteActivity) -> u64| sites.iter().map(field).fold(0, u64::saturating_add);
    let from_milli = |milli: u64| milli as f64 / 1e3;
    let gpus = match sum(|site| site.gpus_milli) {
        0 => String::new(),
        total => format!(
            ", and {} of {}",
            from_milli(sum(|site| site.used_gpus_milli)),
            counted(from_milli(total), "GPU")
        ),
    };
    match sum(|site| site.workers) {
        0 => "none connected".to_owned(),
        workers => format!(
            "{} connected, {} of {} in use{gpus}",
            count(workers),
            from_milli(sum(|site| site.used_cores_milli)),
            counted(from_milli(sum(|site| site.cores_milli)), "core")
        ),
    }
}

/// Returns a line for each protection that workers have.
fn describe_protection(status: &StatusReply) -> Vec<String> {
    let lines = (status.protection.iter())
        .map(|(protection, workers)| format!("{}: {protection}", counted(workers, "worker")));
    lines.collect()
}

/// Warns if tasks are queued while at least half the capacity is idle. Capacity means GPUs if any
/// are in use, and cores otherwise.
fn warn_of_idle(status: &StatusReply) -> Option<String> {
    let sites = &status.activity.as_ref()?.sites;
    let phases = status.phases();
    let sum = |field: fn(&SiteActivity) -> u64| {
        sites
            .iter()
            .filter(|site| !site.is_silent)
            .map(field)
            .fold(0, u64::saturating_add)
            .div_ceil(1_000)
    };
    let (capacity, used, resource, other_resources) = match sum(|site| site.used_gpus_milli) {
        0 => (sum(|site| site.cores_milli), sum(|site| site.used_cores_milli), "cores", "memory"),
        used => (sum(|site| site.gpus_milli), used, "GPUs", "cores or memory"),
    };
    let is_explained = status.problems().any(|problem| problem.kind.is_fault);
    // Do not warn if a reported fault or a file transfer (staging) explains the idle capacity.
    (!is_explained && phases.queued > 0 && used > 0 && phases.staging == 0 && used <= capacity / 2).then(|| {
        format!("{} of {capacity} {resource} idle while tasks are queued: the workers may lack {other_resources}, or a limit such as -j or a pool's --cores applies", capacity - used)
    })
}

fn describe_notes(live: &LiveProject) -> Vec<String> {
    let notices = live.notices();
    let notes = notices.iter().map(Sentence::with_remedy);
    notes.chain(warn_of_idle(&live.status)).collect()
}

fn link_table(links: &[LinkStatus]) -> String {
    if links.is_empty() {
        return String::new();
    }
    let mut table = TextTable::new([Left, Left, Right, Right, Right, Right, Right]);
    table.row([&"peer", &"role", &"slots", &"leased", &"sent", &"received", &"round trip"]);
    for link in links {
        table.row([
            &format!("{}/{}", link.peer.site, link.peer.name),
            &link.peer.role,
            &link.slots,
            &link.leased,
            &bytes(link.sent_bytes as f64),
            &bytes(link.received_bytes as f64),
            &format!("{:.1} ms", link.rtt_us as f64 / 1e3),
        ]);
    }
    table.to_string()
}

/// Returns a row for each foreman: its workers and its file cache.
fn site_table(sites: &[SiteStatus]) -> String {
    if sites.is_empty() {
        return String::new();
    }
    let mut alignment = [Right; 10];
    alignment[0] = Left;
    let mut table = TextTable::new(alignment);
    table.row([
        &"foreman", &"links", &"slots", &"leased", &"files", &"cached", &"hits", &"fetched",
        &"evicted", &"spoiled",
    ]);
    for site in sites {
        let cache = &site.cache;
        let hits = status_json::hit_rate(cache)
            .map_or_else(|| "-".to_owned(), |rate| format!("{:.1} %", 100.0 * rate));
        table.row([
            &format!("{}/{}", site.peer.site, site.peer.name),
            &site.below,
            &site.slots,
            &site.leased,
            &cache.files,
            &bytes(cache.bytes as f64),
            &hits,
            &bytes(cache.fetched_bytes as f64),
            &cache.evicted,
            &cache.spoiled,
        ]);
    }
    table.to_string()
}

/// Maximum number of failure groups shown. `muster report` shows them all.
const FAILURE_GROUPS_MAX: usize = 3;
/// Maximum length of a failed task's error message, and of its command.
const MESSAGE_CHARS_MAX: usize = 120;

#[cfg(test)]
mod tests {
    use muster_proto::phase::PhaseCounts;
    use muster_proto::protection::{Means, Protection};
    use muster_proto::reason::{CurrentState, Explanation, WaitCause};
    use muster_proto::wire::ActivitySummary;
    use muster_proto::{Resources, TaskId};

    use super::*;

    #[test]
    fn tasks_that_wait_for_one_reason_have_one_line() {
        let too_large = WaitCause::NothingFits {
            request: Resources::cores(64),
            nearest: Some(Resources::cores(8)),
        };
        let mut live = project();
        live.overview.queues = vec![
            // First task, number of tasks, cause. `Next` means that they only need a free slot.
            queue(1, 30, WaitCause::Next),
            queue(31, 3, too_large.clone()),
            queue(34, 2, too_large),
        ];

        let text = describe(&live, Details::default());

        let waits = Vec::from_iter(text.lines().filter(|line| line.starts_with("wait")));
        assert_eq!(waits.len(), 2, "{text}");
        assert!(
            waits[0].starts_with(
                "wait   5 tasks such as t31: no worker is large enough: the task asks for cores=64"
            ),
            "{text}"
        );
        assert_eq!(waits[1], "wait   30 tasks: queued for a free slot");
    }

    #[test]
    fn details_are_optional_and_parsed_lines_are_stable() {
        let render = |is_verbose, has_invited_people| {
            describe(&project(), Details { is_verbose, has_invited_people })
        };

        let plain = render(false, false);

        assert!(
            plain.starts_with("p: 10 of 50 tasks finished (20 %)\ntasks  35 queued, "),
            "{plain}"
        );
        assert!(
            plain.contains("total  50 submitted, 10 ended (0 delivered), 0 attempts"),
            "{plain}"
        );
        assert!(plain.contains("return 22 times: a worker or site could not run"), "{plain}");
        assert_eq!(plain.matches(" attempts").count(), 1, "{plain}");
        assert!(!plain.contains("epoch") && !plain.contains("trust"), "{plain}");
        assert!(render(false, true).contains("trust  2 workers: "));
        assert!(render(true, false).contains("epoch  3") && render(true, false).contains("trust"));
    }

    fn project() -> LiveProject {
        let phases = PhaseCounts { queued: 35, running: 5, done: 10, ..PhaseCounts::default() };
        let mut status = StatusReply {
            epoch: 3,
            losses: vec![("no_directory".to_owned(), 22)],
            protection: vec![(
                Protection {
                    trusted: vec!["owner".to_owned()],
                    confines_all: false,
                    means: Means::Landlock,
                },
                2,
            )]
            .into(),
            activity: Some(Box::new(ActivitySummary { phases, sites: Vec::new() })),
            ..StatusReply::default()
        };
        (status.tasks.submitted, status.tasks.accounted) = (50, 10);
        let mut live = LiveProject::default();
        live.name = "p".to_owned();
        live.set_overview_and_status(0, status);
        live
    }

    fn queue(first: u64, tasks: u64, cause: WaitCause) -> WaitingQueue {
        let is_blocked = !cause.is_turn();
        let task = TaskId(first);
        let state = CurrentState::Waiting(cause.into());
        WaitingQueue {
            tasks,
            last: TaskId(first + tasks - 1),
            reason: Explanation::State { task, state }.into(),
            is_blocked,
        }
    }
}
