//! Draws the history of a project: running tasks by site, and the tasks that are open and done.
//!
//! The input is a list of load samples. Each sample covers a time interval, and holds the task
//! counts and each site's total task run time. The intervals vary in length, so this module
//! resamples them into equal *steps*.

use std::collections::BTreeMap;

use muster_proto::logs::load_history::LoadSample;
use muster_proto::phase::PhaseCounts;

use super::LiveProject;
use crate::amounts::{seconds, time_unit};
use crate::charts::panels::{Panel, PanelStyle, Panels, Series};

/// A time range divided into steps of equal length.
#[derive(Clone, Copy, Debug)]
pub struct Steps {
    /// The start of the first step, in milliseconds since 1970.
    pub begin_ms: u64,
    pub step_ms: u64,
    pub count: usize,
}

impl Steps {
    /// Divides a project's history into `count` steps. Returns `None` if nothing has happened.
    ///
    /// With `window_ms`, the steps cover only that much of the recent past. Otherwise they cover
    /// the whole history, which ends at the last sample if the project is idle.
    pub fn of(project: &LiveProject, window_ms: Option<u64>, count: usize) -> Option<Steps> {
        let samples = project.history.samples();
        let now_ms = project.overview.at_ms;
        let first = samples.iter().find(|sample| sample.phases != PhaseCounts::default())?;
        let is_idle = project.phases().open() == 0 && window_ms.is_none();
        let end_ms = if is_idle { samples.last()?.at_ms } else { now_ms };
        let begin_ms = window_ms.map_or(first.begin_ms(), |window| now_ms.saturating_sub(window));
        let length_ms = end_ms.saturating_sub(begin_ms).max(1_000);
        let step_ms = length_ms.div_ceil(count.max(1) as u64);
        // Align the steps to the end, because a partial last step would have too low a mean.
        let begin_ms = (begin_ms + length_ms).saturating_sub(step_ms * count as u64);
        Some(Steps { begin_ms, step_ms, count })
    }

    /// Returns the mean number of running tasks in each step, by site.
    pub fn running<'a>(&self, samples: &'a [LoadSample]) -> BTreeMap<&'a str, Vec<f64>> {
        let mut sites: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
        for sample in
            samples.iter().filter(|sample| sample.at_ms > self.begin_ms && sample.span_ms > 0)
        {
            let first = sample.begin_ms().saturating_sub(self.begin_ms) / self.step_ms;
            for step in first as usize..self.count {
                let from = self.step_start_ms(step);
                let until = self.step_start_ms(step + 1);
                let overlap_ms =
                    until.min(sample.at_ms).saturating_sub(from.max(sample.begin_ms()));
                if overlap_ms == 0 {
                    break;
                }
                // For example, if half of a sample with 60 s of run time falls into a step of 10 s,
                // the sample adds 30 s / 10 s = 3 running tasks to that step.
                let weight = overlap_ms as f64 / sample.span_ms as f64 / self.step_ms as f64;
                for (site, run_ms) in &sample.run_ms {
                    let steps = sites.entry(site).or_insert_with(|| vec![0.0; self.count]);
                    steps[step] += *run_ms as f64 * weight;
                }
            }
        }
        sites
    }

    /// Returns the mean number of running tasks in each step.
    pub fn all_running(&self, samples: &[LoadSample]) -> Vec<f64> {
        let sites = self.running(samples);
        let sum = |step: usize| sites.values().map(|steps| steps[step]).sum();
        (0..self.count).map(sum).collect()
    }

    fn step_start_ms(&self, step: usize) -> u64 {
        self.begin_ms.saturating_add(self.step_ms.saturating_mul(step as u64))
    }
}

/// Charts the whole history, or its last `window_ms`. Returns `None` if nothing has happened yet.
pub fn figure(project: &LiveProject, window_ms: Option<u64>) -> Option<Panels> {
    let steps = Steps::of(project, window_ms, STEPS)?;
    let samples = project.history.samples();
    let (unit_s, unit) = time_unit((steps.step_ms * STEPS as u64) as f64 / 1e3);
    let time = |step: usize| (steps.step_ms * step as u64) as f64 / 1e3 / unit_s;
    let by_site = steps.running(samples).into_iter().map(|(site, running)| {
        let last = running.last().copied();
        let points = running.into_iter().chain(last).enumerate();
        Series {
            name: site.to_owned(),
            points: points.map(|(step, tasks)| (time(step), tasks)).collect(),
        }
    });
    let counts = |name: &str, count_in: fn(&PhaseCounts) -> u64| {
        // A step shows the counts of the last sample before it. The step in which the project
        // begins has no such sample, so it shows the first sample that has any tasks.
        let point_at = |step: usize| {
            let samples_before =
                samples.partition_point(|sample| sample.at_ms <= steps.step_start_ms(step));
            let first = samples.iter().find(|sample| sample.phases != PhaseCounts::default());
            let first_if_started =
                first.filter(|sample| sample.begin_ms() <= steps.step_start_ms(step + 1));
            let sample = samples[..samples_before]
                .last()
                .filter(|sample| sample.phases != PhaseCounts::default());
            let tasks = sample.or(first_if_started).map_or(0, |sample| count_in(&sample.phases));
            (time(step), tasks as f64)
        };
        Series { name: name.to_owned(), points: (0..=STEPS).map(point_at).collect() }
    };
    let running = Panel {
        y_title: "running, by site".to_owned(),
        style: PanelStyle::StackedAreas,
        series: by_site.collect(),
    };
    let mut totals = Panel {
        y_title: "tasks".to_owned(),
        style: PanelStyle::Phases,
        series: vec![
            counts("open", PhaseCounts::open),
            counts("done", |phases| phases.done),
            counts("failed", |phases| phases.failed),
        ],
    };
    totals.series.retain(|series| series.points.iter().any(|(_, tasks)| *tasks > 0.0));
    let age_s = project.overview.at_ms.saturating_sub(steps.begin_ms) as f64 / 1e3;
    let has_gap = samples.windows(2).any(|pair| {
        let begin_ms = pair[1].begin_ms();
        pair[0].phases.running > 0 && begin_ms > steps.begin_ms.max(pair[0].at_ms + GAP_MIN_MS)
    });
    let gap_note = if has_gap {
        " Times in which the master was down are empty; tasks may have run."
    } else {
        ""
    };
    Some(Panels {
        title: "Tasks over time.".to_owned(),
        description: format!(
            "The chart begins {} ago. Running tasks are means over {}.{gap_note}",
            seconds(age_s.round()),
            seconds(steps.step_ms as f64 / 1e3)
        ),
        x_title: unit.to_owned(),
        panels: vec![running, totals],
        ..Panels::default()
    })
}

/// Number of time steps in the chart.
const STEPS: usize = 120;
/// If tasks were running and the next sample begins more than this much later, the master is
/// assumed to have been down.
const GAP_MIN_MS: u64 = 2_000;
