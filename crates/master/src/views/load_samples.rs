//! Follows what the children do, and writes samples of it to the event log.

use std::collections::BTreeMap;

use muster_proto::logs::load_history::LoadSample;
use muster_proto::machine::Deadline;
use muster_proto::phase::PhaseCounts;
use muster_proto::{Span, Time};
use muster_sched::{ActivityTable, Debounce};

use crate::{Effect, LogEvent, Master};

/// The reports of the children, and the run time since the last sample.
#[derive(Debug, Default)]
pub(crate) struct ProjectActivity {
    pub table: ActivityTable,
    debounce: Debounce,
    /// The submitted, ended and leased tasks at the end of the last turn.
    counts: (u64, u64, u64),
    /// The running tasks of each site since `measured_at`.
    running: BTreeMap<String, u64>,
    measured_at: Time,
    /// The sample that is being collected, its beginning, and the time at which it ends.
    sample: Option<(LoadSample, Time, Time)>,
    logged: PhaseCounts,
    /// The time since which the project has open tasks.
    busy_since: Option<Time>,
}

impl ProjectActivity {
    pub fn deadline(&self) -> Option<Deadline> {
        let sample = self.sample.as_ref().map(|(.., at)| Deadline {
            at: *at,
            why: "a sample of the load is due",
        });
        sample.into_iter().chain(self.debounce.deadline()).min()
    }

    /// Adds the run time up to now to the sample, which begins if there is none.
    fn measure(&mut self, now: Time, has_open_tasks: bool) {
        self.busy_since = has_open_tasks.then(|| self.busy_since.unwrap_or(now));
        let busy = now.since(self.busy_since.unwrap_or(now));
        let interval = Span(busy.0 / SAMPLES_PER_BUSY_TIME).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let (sample, begin, end) =
            (self.sample).get_or_insert_with(|| (LoadSample::default(), now, now + interval));
        *end = (*end).min(*begin + interval);
        let elapsed_ms = now.since(self.measured_at).0 / 1_000;
        for (site, running) in &self.running {
            sample.add_run_time(site, running.saturating_mul(elapsed_ms));
        }
        self.measured_at = now;
    }
}

impl Master {
    /// Makes it keep what its children report, for its views and its event log.
    #[must_use]
    pub fn with_activity(mut self) -> Self {
        self.activity = Some(Box::default());
        self
    }

    /// Changes the table of what children do, if there is one.
    pub(crate) fn note_activity(&mut self, now: Time, change: impl FnOnce(&mut ActivityTable)) {
        if let Some(activity) = &mut self.activity {
            change(&mut activity.table);
            activity.debounce.note_change(now);
        }
    }

    /// Ends a turn: measures the load after a change, and logs the sample when it is complete.
    /// Samples follow each other while tasks run; an idle project writes none.
    pub(crate) fn sample_load(&mut self, now: Time, out: &mut Vec<Effect>) {
        let counts = self.counts();
        let Some(activity) = &mut self.activity else {
            return;
        };
        let counts = (counts.submitted, counts.accounted, counts.leased);
        if std::mem::replace(&mut activity.counts, counts) != counts {
            activity.debounce.note_change(now);
        }
        let is_complete = |it: &(LoadSample, Time, Time)| it.2 <= now;
        if !activity.debounce.take_due(now) && !activity.sample.as_ref().is_some_and(is_complete) {
            return;
        }
        let has_open_tasks = !self.state.open.is_empty();
        activity.measure(now, has_open_tasks);
        let complete = activity.sample.take_if(|it| is_complete(it));
        let sites = self.site_activities();
        let sample = complete.map(|(sample, begin, _)| LoadSample {
            at_ms: self.wall_ms(now),
            span_ms: now.since(begin).0 / 1_000,
            phases: self.count_phases(&sites),
            ..sample
        });
        let Some(activity) = &mut self.activity else {
            return;
        };
        let running = sites
            .iter()
            .map(|site| (site.site.clone(), site.load().running));
        activity.running = running
            .filter(|(_, count)| has_open_tasks && *count > 0)
            .collect();
        if !activity.running.is_empty() {
            activity.measure(now, has_open_tasks);
        }
        if let Some(mut sample) = sample
            && (sample.phases != activity.logged || !sample.run_ms.is_empty())
        {
            activity.logged = sample.phases;
            sample.limit_sites();
            self.log(LogEvent::Sampled(sample), out);
        }
    }
}

/// A sample is this part of the time for which the project has been busy, within the next two
/// limits. A month takes 44 000 lines.
const SAMPLES_PER_BUSY_TIME: u64 = 600;
const INTERVAL_MIN: Span = Span::secs(1);
const INTERVAL_MAX: Span = Span::secs(60);
