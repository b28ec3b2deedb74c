//! Tracks the activity of children, and writes load samples to the event log.
//!
//! A *load sample* covers an interval of 1 to 60 seconds. It holds the total run time of the tasks
//! at each site in that interval, and the number of tasks in each phase at its end.

use std::collections::BTreeMap;

use muster_bookkeeping::{ActivityTable, Debounce};
use muster_proto::logs::load_history::LoadSample;
use muster_proto::machine::Deadline;
use muster_proto::phase::PhaseCounts;
use muster_proto::{Span, Time, WallStart};

use crate::DurableState;
use crate::attempts::leases::Leases;
use crate::chains::dependents::Dependents;
use crate::views::phases::PhaseView;
use crate::views::status::count_tasks;

/// The children's latest activity reports, and the load sample that is being collected.
#[derive(Debug, Default)]
pub(crate) struct ProjectActivity {
    table: ActivityTable,
    /// Combines a burst of changes into one measurement of the load.
    debounce: Debounce,
    /// The counts at the last tick.
    last_task_counts: WatchedCounts,
    /// The number of tasks that were running at each site at `measured_at`.
    running_by_site: BTreeMap<String, u64>,
    measured_at: Time,
    sample: Option<OpenSample>,
    last_logged_phases: PhaseCounts,
    /// Since when the project has had unfinished tasks.
    busy_since: Option<Time>,
}

/// The task counts whose change triggers a measurement of the load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct WatchedCounts {
    submitted: u64,
    finished: u64,
    leased: u64,
}

/// The load sample that is being collected.
#[derive(Debug)]
struct OpenSample {
    load: LoadSample,
    begin: Time,
    end: Time,
}

impl ProjectActivity {
    pub fn deadline(&self) -> Option<Deadline> {
        let sample = self
            .sample
            .as_ref()
            .map(|sample| Deadline { at: sample.end, why: "a sample of the load is due" });
        sample.into_iter().chain(self.debounce.deadline()).min()
    }

    pub fn table(&self) -> &ActivityTable {
        &self.table
    }

    pub fn change_table(&mut self, now: Time, change: impl FnOnce(&mut ActivityTable)) {
        change(&mut self.table);
        self.debounce.note_change(now);
    }

    /// Updates the current sample if the load has changed, and returns it once it is complete.
    /// Samples are contiguous while tasks run, and an idle project produces none.
    pub fn sample_load(
        &mut self,
        now: Time,
        wall: WallStart,
        state: &DurableState,
        leases: &Leases,
        dependents: &Dependents,
    ) -> Option<LoadSample> {
        let counts = count_tasks(state, leases);
        let watched = WatchedCounts {
            submitted: counts.submitted,
            finished: counts.accounted,
            leased: counts.leased,
        };
        if std::mem::replace(&mut self.last_task_counts, watched) != watched {
            self.debounce.note_change(now);
        }
        let is_complete = |sample: &OpenSample| sample.end <= now;
        if !self.debounce.take_due(now) && !self.sample.as_ref().is_some_and(is_complete) {
            return None;
        }
        let has_open_tasks = !state.open.is_empty();
        self.accumulate_run_time(now, has_open_tasks);
        let finished_sample = self.sample.take_if(|sample| is_complete(sample));
        let view = PhaseView { state, leases, dependents, activity: Some(&self.table) };
        let sites = view.site_activities();
        let sample = finished_sample.map(|OpenSample { load, begin, .. }| LoadSample {
            at_ms: wall.ms_at(now),
            span_ms: now.since(begin).0 / 1_000,
            phases: view.count_phases(&sites),
            ..load
        });
        let running = sites.iter().map(|site| (site.site.clone(), site.load().running));
        self.running_by_site = running.filter(|(_, count)| has_open_tasks && *count > 0).collect();
        // While tasks run, start the next sample at once so that there is no gap.
        if !self.running_by_site.is_empty() {
            self.accumulate_run_time(now, has_open_tasks);
        }
        // Drop a sample in which nothing ran and no count changed.
        let mut sample = sample.filter(|sample| {
            sample.phases != self.last_logged_phases || !sample.run_ms.is_empty()
        })?;
        self.last_logged_phases = sample.phases;
        sample.limit_sites();
        Some(sample)
    }

    /// Adds the run time up to `now` to the current sample, starting a sample if necessary.
    fn accumulate_run_time(&mut self, now: Time, has_open_tasks: bool) {
        self.busy_since = has_open_tasks.then(|| self.busy_since.unwrap_or(now));
        let busy_time = now.since(self.busy_since.unwrap_or(now));
        let interval = Span(busy_time.0 / SAMPLES_PER_BUSY_TIME).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let OpenSample { load, begin, end } = self.sample.get_or_insert_with(|| OpenSample {
            load: LoadSample::default(),
            begin: now,
            end: now + interval,
        });
        // End the sample earlier if the interval has shrunk, because the project has become idle.
        *end = (*end).min(*begin + interval);
        // A `Span` counts microseconds.
        let elapsed_ms = now.since(self.measured_at).0 / 1_000;
        for (site, running) in &self.running_by_site {
            load.add_run_time(site, running.saturating_mul(elapsed_ms));
        }
        self.measured_at = now;
    }
}

/// The sample interval is the time for which the project has been busy, divided by this number and
/// clamped between `INTERVAL_MIN` and `INTERVAL_MAX`. For example, it is 6 s after one busy hour. A
/// busy month takes 44 000 log lines.
const SAMPLES_PER_BUSY_TIME: u64 = 600;
const INTERVAL_MIN: Span = Span::secs(1);
const INTERVAL_MAX: Span = Span::secs(60);
