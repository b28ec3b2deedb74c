//! The charts of a project's history: workers and tasks over time, and run times by site.
//!
//! The task curves have two sources. *Buckets* sum up the logged task events for equal time
//! intervals. *Load samples* are task counts that the master records periodically.

use std::collections::{BTreeMap, BTreeSet};

use super::History;
use super::buckets::SlotChange;
use super::prediction::{PredictedProgress, Prediction};
use super::tables::truncate_cell;
use crate::amounts;
use crate::charts::panels::{Panel, PanelStyle, Panels, Series};
use crate::charts::percentiles::{PercentileChart, PercentileRow};
use crate::charts::{EventMark, letter};
use crate::live::stream::Steps;

/// Charts workers, running tasks and successful (done) tasks over time. The curves of the
/// simulator's `prediction` are shifted to start at the first submit.
pub fn over_time(history: &History, prediction: Option<&Prediction>) -> Panels {
    let buckets = &history.buckets;
    let total_s = (buckets.end_ms - buckets.begin_ms) as f64 / 1e3;
    let (unit_s, unit) = amounts::time_unit(total_s);
    let to_axis_time = |at_ms: u64| at_ms.saturating_sub(buckets.begin_ms) as f64 / 1e3 / unit_s;
    let bucket_width = buckets.width_ms as f64 / 1e3 / unit_s;
    let steps = (0..).map(|index| f64::from(index) * bucket_width).zip(&buckets.entries);
    let running = (0..).map(|index| f64::from(index) * bucket_width).zip(running(history));
    let done = (1..).map(|index| f64::from(index) * bucket_width).zip(done(history));
    let first_submit =
        steps.clone().find(|(_, bucket)| bucket.submitted > 0).map_or(0.0, |(at, _)| at);
    let panel = |name: &str, points, predicted: fn(&PredictedProgress) -> u64| {
        let to_point = |point: &PredictedProgress| {
            (first_submit + point.at_s as f64 / unit_s, predicted(point) as f64)
        };
        let predicted = prediction.map(|report| Series {
            name: format!("{name}, predicted"),
            points: report.timeline.iter().map(to_point).collect(),
        });
        let real = Series { name: name.to_owned(), points };
        Panel {
            y_title: name.to_owned(),
            style: PanelStyle::Lines,
            series: [real].into_iter().chain(predicted).collect(),
        }
    };
    let tasks = [
        panel("running tasks", running.collect(), |point| point.running),
        panel("tasks done", [(0.0, 0.0)].into_iter().chain(done).collect(), |point| point.received),
    ];
    let events = events(&history.slots.changes, buckets.begin_ms, unit_s);
    let events_note =
        if events.is_empty() { "" } else { " Letters mark when workers came and left." };
    Panels {
        title: "Workers and tasks.".to_owned(),
        description: format!(
            "{} tasks were done in {}.{events_note}",
            amounts::count(history.done),
            amounts::seconds(total_s)
        ),
        x_title: format!("{unit} since the first event"),
        panels: workers_panel(history, to_axis_time).into_iter().chain(tasks).collect(),
        events,
    }
}

/// Returns the mean number of running tasks in each bucket.
///
/// Task completion events give exact run times, but only for final attempts that are still in the
/// log. The master's periodic load samples also cover running and lost attempts. Each bucket uses
/// the larger of the two values.
pub(super) fn running(history: &History) -> Vec<f64> {
    let buckets = &history.buckets;
    let samples = history.load.samples();
    let steps = bucket_steps(history);
    let sampled = steps.all_running(samples);
    let last = samples.last().filter(|_| history.ended() < history.submitted);
    let bucket_value = |(index, sampled): (usize, f64)| {
        let end_ms = steps.begin_ms + (index as u64 + 1) * steps.step_ms;
        // If tasks are still open, assume that the last sample's count holds after that sample.
        let latest_running =
            last.filter(|last| last.at_ms < end_ms).map(|last| last.phases.running as f64);
        let completed_run_ms = buckets.entries.get(index).map_or(0, |bucket| bucket.running_ms);
        (completed_run_ms as f64 / steps.step_ms as f64).max(latest_running.unwrap_or(sampled))
    };
    sampled.into_iter().enumerate().map(bucket_value).collect()
}

/// Returns the number of tasks that have succeeded by the end of each bucket. The load samples
/// supply the tasks whose events were dropped from the size-limited log.
fn done(history: &History) -> Vec<f64> {
    let steps = bucket_steps(history);
    let mut done = 0;
    let mut samples = history.load.samples().iter().peekable();
    let bucket_value = |index: usize| {
        done += history.buckets.entries.get(index).map_or(0, |bucket| bucket.done);
        let end_ms = steps.begin_ms + (index as u64 + 1) * steps.step_ms;
        while let Some(sample) = samples.next_if(|sample| sample.at_ms < end_ms) {
            done = done.max(sample.phases.done);
        }
        done as f64
    };
    (0..steps.count).map(bucket_value).collect()
}

/// Returns one time step per bucket, extended to reach the last load sample.
fn bucket_steps(history: &History) -> Steps {
    let buckets = &history.buckets;
    let step_ms = buckets.width_ms.max(1);
    let sampled = history
        .load
        .samples()
        .last()
        .map(|last| last.at_ms.saturating_sub(buckets.begin_ms) / step_ms);
    let count = buckets.entries.len().max(sampled.unwrap_or(0).min(SAMPLED_STEPS_MAX) as usize);
    Steps { begin_ms: buckets.begin_ms, step_ms, count }
}

/// Maximum number of time steps derived from load samples. It exceeds the maximum number of
/// buckets.
const SAMPLED_STEPS_MAX: u64 = 1_000;

/// Draws the size of each pool. If any site reported no pools, draws each site's task slots
/// instead.
fn workers_panel(history: &History, to_axis_time: impl Fn(u64) -> f64) -> Option<Panel> {
    let pools = &history.pools;
    let changes = &history.slots.changes;
    let end = to_axis_time(history.buckets.end_ms);
    // A pool's label starts with its site and a slash.
    let sites_with_pools: BTreeSet<&str> =
        pools.pools.iter().filter_map(|(label, _)| label.split('/').next()).collect();
    let pool_series = pools.pools.iter().enumerate().map(|(index, (label, size))| {
        let steps = pools.steps.iter().map(|(at_ms, workers)| {
            (to_axis_time(*at_ms), workers.get(index).copied().unwrap_or(0).into())
        });
        Series { name: label.clone(), points: steps.chain([(end, size.workers.into())]).collect() }
    });
    let (y_title, series) =
        if changes.iter().all(|change| sites_with_pools.contains(change.site.as_str())) {
            ("workers", pool_series.collect())
        } else {
            ("slots of workers", slot_series(changes, end, &to_axis_time))
        };
    (!series.is_empty()).then(|| Panel {
        y_title: y_title.to_owned(),
        style: PanelStyle::StackedAreas,
        series,
    })
}

/// Returns the slots of each site as a step function, all with the same steps.
fn slot_series(changes: &[SlotChange], end: f64, to_axis_time: impl Fn(u64) -> f64) -> Vec<Series> {
    let sites: BTreeSet<&str> = changes.iter().map(|change| change.site.as_str()).collect();
    // Downsample to at most `STEPS_MAX` steps, because a figure cannot show more.
    let stride = changes.len().div_ceil(STEPS_MAX).max(1);
    let mut current_slots: BTreeMap<&str, u64> = BTreeMap::new();
    let mut points: BTreeMap<&str, Vec<(f64, f64)>> = BTreeMap::new();
    for (index, change) in changes.iter().enumerate() {
        current_slots.insert(&change.site, change.slots);
        if (index + 1) % stride == 0 || index + 1 == changes.len() {
            for site in &sites {
                let slots = current_slots.get(site).copied().unwrap_or(0);
                let points = points.entry(site).or_default();
                points.push((to_axis_time(change.at_ms), slots as f64));
            }
        }
    }
    let series = points.into_iter().map(|(site, mut points)| {
        let last = points.last().map_or(0.0, |&(_, slots)| slots);
        points.push((end, last));
        let name = format!("slots at {site}");
        Series { name, points }
    });
    series.collect()
}

/// Returns a lettered mark for each time that workers joined or left. Changes that are close in
/// time share one mark.
pub fn events(changes: &[SlotChange], begin_ms: u64, unit_s: f64) -> Vec<EventMark> {
    let last_ms = changes.last().map_or(begin_ms, |change| change.at_ms);
    // Merge changes within a sixtieth of the time covered, or within one second if that is longer.
    let merge_window_ms = (last_ms.saturating_sub(begin_ms) / 60).max(1_000);
    let mut groups: Vec<Vec<&SlotChange>> = Vec::new();
    for change in changes.iter().filter(|change| change.before != change.after) {
        match groups.last_mut() {
            Some(group) if change.at_ms.saturating_sub(group[0].at_ms) <= merge_window_ms => {
                group.push(change)
            }
            Some(_) | None => groups.push(vec![change]),
        }
    }
    let marks = groups.iter().take(EVENTS_MAX).enumerate().map(|(index, group)| {
        let after_s = group[0].at_ms.saturating_sub(begin_ms) as f64 / 1e3;
        EventMark {
            at: after_s / unit_s,
            label: letter(index),
            description: format!(
                "after {}: {}",
                amounts::seconds(after_s),
                describe_changes(group)
            ),
        }
    });
    marks.collect()
}

fn describe_changes(group: &[&SlotChange]) -> String {
    if let [only] = group {
        let SlotChange { site, name, before, after, .. } = only;
        return match (*before, *after) {
            (0, after) => format!("{site}/{name} came with {after} slots"),
            (before, 0) => format!("{site}/{name} left with {before} slots"),
            (before, after) => format!("{site}/{name} has {after} slots instead of {before}"),
        };
    }
    let sites: BTreeSet<&str> = group.iter().map(|change| change.site.as_str()).collect();
    let sites: Vec<&str> = sites.into_iter().take(4).collect();
    let sum = |amount: fn(&SlotChange) -> u32| -> u64 {
        group.iter().map(|change| u64::from(amount(change))).sum()
    };
    let added = sum(|change| change.after.saturating_sub(change.before));
    let removed = sum(|change| change.before.saturating_sub(change.after));
    let sites = sites.join(", ");
    match (added, removed) {
        (added, 0) => format!("{added} slots came at {sites}"),
        (0, removed) => format!("{removed} slots left at {sites}"),
        (added, removed) => format!("{added} slots came and {removed} left at {sites}"),
    }
}

/// Draws how long tasks ran at each site.
pub fn run_times(history: &History) -> PercentileChart {
    let rows = history.sites.iter().filter(|(_, site)| site.run_times.count > 0);
    let rows = rows.take(SITES_MAX).map(|(name, site)| PercentileRow {
        name: name.clone(),
        values: PERCENTILES.iter().map(|(share, _)| site.run_times.percentile(*share)).collect(),
    });
    let (limits, notes) = straggler_limits(history);
    PercentileChart {
        limits,
        title: "Run times by site.".to_owned(),
        description: "The first mark is the median run time, the last mark the maximum.".to_owned()
            + &notes.concat(),
        x_title: "seconds".to_owned(),
        percentile_names: PERCENTILES.iter().map(|(_, name)| (*name).to_owned()).collect(),
        rows: rows.collect(),
    }
}

/// Returns the straggler limits of the largest task categories, and a caption for each. A task that
/// runs longer than this limit, in seconds, counts as a straggler.
fn straggler_limits(history: &History) -> (Vec<f64>, Vec<String>) {
    let mut categories: Vec<_> =
        history.categories.iter().filter(|(_, stats)| stats.done > 0).collect();
    categories.sort_by_key(|(_, stats)| std::cmp::Reverse(stats.done));
    let limits = categories.into_iter().take(LIMITS_MAX).map(|(name, stats)| {
        let factor = f64::from(stats.fast_abort_percent.unwrap_or(STRAGGLER_PERCENT)) / 100.0;
        let limit = factor * stats.run_times.mean();
        let of = if name.is_empty() { "" } else { " of " };
        let time = amounts::seconds(limit);
        let name = truncate_cell(name);
        (
            limit,
            format!(" A dashed line marks stragglers{of}{name}: {time}, {factor} times the mean."),
        )
    });
    limits.unzip()
}

/// The default straggler limit, as a percentage of the mean run time.
const STRAGGLER_PERCENT: u32 = 300;
/// Maximum number of categories whose straggler limit is drawn.
const LIMITS_MAX: usize = 3;
/// The run time percentiles to show, with their labels.
pub const PERCENTILES: [(f64, &str); 4] =
    [(0.5, "50 %"), (0.9, "90 %"), (0.99, "99 %"), (1.0, "all")];
/// The maximum number of steps in a plot of slots.
const STEPS_MAX: usize = 1_000;
/// The maximum number of lettered events in a figure.
const EVENTS_MAX: usize = 26;
/// Maximum number of sites in a figure.
const SITES_MAX: usize = 25;
