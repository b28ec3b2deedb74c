//! Presents a running project and its federation as pages, tables and metrics.
//!
//! The data comes from two kinds of reply from the master: the overview, which is polled often, and
//! the more expensive full status, which also covers the sites. Both carry notes, which are
//! messages for the user, for example about why tasks wait.

pub mod federation;
pub mod metrics;
pub mod pages;
pub mod replay;
pub mod site_state;
pub mod stream;
pub mod tables;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use muster_proto::TaskId;
use muster_proto::logs::load_history::{LoadHistory, LoadSample};
use muster_proto::logs::task_record::TaskRecord;
use muster_proto::phase::{Phase, PhaseCounts};
use muster_proto::reason::{Note, Sentence, without_symptoms};
use muster_proto::wire::{Overview, SiteActivity, StatusReply, SubmitProgress};

use self::site_state::{Severity, site_linked_by_tcp};
use crate::amounts::{about, count, number};

/// The project state that a live view displays.
#[derive(Clone, Debug, Default)]
pub struct LiveProject {
    pub name: String,
    /// The latest overview. All counts come from it.
    pub overview: Overview,
    /// The latest full status, which is polled less often.
    pub status: StatusReply,
    /// Load samples, which are the task counts at points in time. They start with the master's own
    /// samples, and later overviews add more.
    pub history: LoadHistory,
    /// The largest groups of similar failures, each with its size and first task.
    pub failures: Vec<(u64, TaskRecord)>,
    /// The number of failed tasks that no later task has repeated or replaced, if it is known.
    pub open_failures: Option<u64>,
    /// The command of each submit in the overview, keyed by the submit's first task.
    pub commands: BTreeMap<TaskId, String>,
    /// The error of the last request, if the master does not answer.
    pub last_error: Option<String>,
    /// The sites' notes, that is, the notes in the full status that the overview lacks.
    site_notes: Vec<Sentence<Note>>,
}

impl LiveProject {
    /// Sets both the status and the overview from a status reply taken at `at_ms`.
    pub fn set_overview_and_status(&mut self, at_ms: u64, status: StatusReply) {
        self.set_overview(Overview { at_ms, status: status.clone(), ..Overview::default() });
        self.set_status(status);
    }

    /// Replaces the overview and appends a load sample to the history.
    pub fn set_overview(&mut self, overview: Overview) {
        (self.overview, self.last_error) = (overview, None);
        let at_ms = self.overview.at_ms;
        let phases = self.phases();
        let last = self.history.samples().last();
        // An idle project whose counts have not changed needs no new sample.
        if phases.running == 0 && last.is_some_and(|last| last.phases == phases) {
            return;
        }
        // The new sample covers the time since the last sample only if tasks were running then.
        let last_busy_sample = last.filter(|last| last.phases.running > 0);
        let span_ms =
            last_busy_sample.map_or(0, |last| at_ms.saturating_sub(last.at_ms).min(SPAN_MAX_MS));
        let mut sample = LoadSample { at_ms, span_ms, phases, ..LoadSample::default() };
        for site in self.sites() {
            sample.add_run_time(&site.site, site.load().running.saturating_mul(span_ms));
        }
        if self.sites().is_empty() {
            sample.add_run_time("all sites", phases.running.saturating_mul(span_ms));
        }
        self.history.add(sample);
    }

    /// Replaces the full status.
    pub fn set_status(&mut self, status: StatusReply) {
        let overview_notes = &self.overview.status.notes;
        let extra_notes = (status.notes.iter())
            .filter(|note| !overview_notes.iter().any(|known| known.is_like(note)));
        self.site_notes = extra_notes.cloned().collect();
        self.status = status;
    }

    /// Returns the number of tasks in each phase.
    pub fn phases(&self) -> PhaseCounts {
        self.overview.status.phases()
    }

    /// Returns the sites that serve the project.
    pub fn sites(&self) -> &[SiteActivity] {
        self.overview.status.activity.as_ref().map_or(&[], |activity| &activity.sites)
    }

    /// Returns the problems of the master and its sites.
    pub fn problems(&self) -> impl Iterator<Item = muster_proto::reason::Problem<'_>> {
        self.notes().filter_map(Sentence::problem)
    }

    /// Returns the notes that a view lists, the most severe first. Omits the `share_notes`, and
    /// notes that a site's state replaces.
    pub fn notices(&self) -> Vec<Sentence<Note>> {
        let is_in_site_state = |note: &Sentence<Note>| {
            site_linked_by_tcp(note)
                .is_some_and(|name| self.sites().iter().any(|site| site.site == name))
        };
        let notes = self.notes().filter(|note| !note.is_share() && !is_in_site_state(note));
        let mut notices = Vec::from_iter(notes.cloned());
        notices.sort_by_key(|note| Reverse(Severity::of(note)));
        notices
    }

    /// Returns the notes that report a project's actual and entitled share of a site.
    pub fn share_notes(&self) -> impl Iterator<Item = &Sentence<Note>> {
        self.notes().filter(|note| note.is_share())
    }

    fn notes(&self) -> impl Iterator<Item = &Sentence<Note>> {
        let overview_notes = &self.overview.status.notes;
        let site_notes = self.site_notes.iter().filter(|note| !overview_notes.contains(note));
        without_symptoms(overview_notes.iter().chain(site_notes)).into_iter()
    }

    /// Returns the polling interval for the full status. Each poll causes a packet on every link of
    /// every site, so large federations are polled less often. The interval is proportional to the
    /// square of the number of links, within fixed bounds.
    pub fn status_interval(&self) -> Duration {
        let site_link_counts = self.status.sites.iter().map(|site| site.below);
        let links = site_link_counts.fold(self.status.links.len() as u64, u64::saturating_add);
        let ms = links.saturating_mul(links) / LINKS_SQUARED_PER_MS;
        Duration::from_millis(ms.clamp(INTERVAL_MIN_MS, INTERVAL_MAX_MS))
    }

    /// Returns how many tasks succeed or fail per second, or `None` while no task is open.
    ///
    /// The rate covers the last minute, or a longer time if fewer than ten tasks ended in that
    /// minute. Cancelled tasks do not count.
    pub fn rate(&self) -> Option<f64> {
        let now_ms = self.overview.at_ms;
        let phases = self.phases();
        let finished = |phases: &PhaseCounts| phases.ended().saturating_sub(phases.cancelled);
        let mut window = None;
        for sample in self.history.samples().iter().rev() {
            if sample.phases.open() == 0 {
                break;
            }
            let age_ms = now_ms.saturating_sub(sample.at_ms);
            let ended = finished(&phases).saturating_sub(finished(&sample.phases));
            window = Some((age_ms, ended));
            if age_ms >= RATE_WINDOW_MS && ended >= RATE_TASKS {
                break;
            }
        }
        let (age_ms, ended) = window.filter(|(age_ms, _)| *age_ms > 0)?;
        Some(ended as f64 * 1e3 / age_ms as f64)
    }

    /// Formats the task rate and the estimated time remaining.
    pub fn progress(&self) -> String {
        let rate = self.rate().map_or_else(|| "-".to_owned(), number);
        let end = self.remaining_s().map(|remaining_s| format!(", done in {}", about(remaining_s)));
        format!("{rate} tasks a second{}", end.unwrap_or_default())
    }

    /// Estimates the seconds until all tasks have ended, at the current rate. Returns `None` if the
    /// project cannot make progress, or if some tasks fit no worker.
    pub fn remaining_s(&self) -> Option<f64> {
        let is_working = self.overview.status.can_progress();
        let is_blocked = self.overview.queues.iter().any(|queue| queue.is_blocked);
        let rate = self.rate().filter(|rate| *rate > 0.0 && is_working && !is_blocked)?;
        Some(self.phases().open() as f64 / rate)
    }

    /// Estimates the seconds until a submit finishes. Uses the project's current rate if all open
    /// tasks belong to the submit, and otherwise the submit's own mean rate.
    pub fn remaining_s_of(&self, submit: &SubmitProgress) -> Option<f64> {
        if submit.open > 0 && submit.open == self.phases().open() {
            return self.remaining_s();
        }
        let mut blocked = self.overview.queues.iter().filter(|queue| queue.is_blocked);
        let contains_task =
            |task| submit.ranges.iter().any(|(first, last)| (*first..=*last).contains(&task));
        if blocked.any(|queue| contains_task(queue.last)) || !self.overview.status.can_progress() {
            return None;
        }
        let ended = submit.done.saturating_add(submit.failed);
        let age_s = self.overview.at_ms.saturating_sub(submit.at_ms) as f64 / 1e3;
        let submit_s =
            (submit.open > 0 && ended > 0).then(|| submit.open as f64 * age_s / ended as f64)?;
        // The submit's mean rate includes the initial wait for workers and can be too pessimistic,
        // so cap the estimate at the estimate for the whole project.
        Some(self.remaining_s().map_or(submit_s, |project_s| submit_s.min(project_s)))
    }
}

/// Formats the number of tasks in each phase.
pub fn describe_phases(phases: &PhaseCounts) -> String {
    // Omit an empty waiting phase, because "0 waiting for tasks, 35 queued" looks contradictory.
    let shown = phases.shown().filter(|entry| *entry != (Phase::Waiting, 0));
    let shown = shown.map(|(phase, tasks)| (phase.label(), tasks));
    let forgotten = (phases.forgotten > 0).then_some((UNKNOWN_OUTCOME_LABEL, phases.forgotten));
    let parts = shown.chain(forgotten).map(|(label, tasks)| format!("{} {label}", count(tasks)));
    parts.collect::<Vec<_>>().join(", ")
}

/// The label for ended tasks whose outcome is no longer known.
const UNKNOWN_OUTCOME_LABEL: &str = "ended with an unknown result";
/// Minimum polling interval. An unresponsive peer is detected by the third poll, so within two
/// seconds.
const INTERVAL_MIN_MS: u64 = 400;
/// Scales the polling interval so that a federation with 500 links is polled every 50 s.
const LINKS_SQUARED_PER_MS: u64 = 5;
const INTERVAL_MAX_MS: u64 = 120_000;
/// The longest time span that a load sample derived from one overview may cover: twice the master's
/// sampling interval.
const SPAN_MAX_MS: u64 = 120_000;
/// The rate is measured over at least this long and at least `RATE_TASKS` tasks.
const RATE_WINDOW_MS: u64 = 60_000;
const RATE_TASKS: u64 = 10;
