//! The charts of one simulated run.

use muster_sim::run::{RunReport, TimelinePoint};

use super::tables;
use muster_report::amounts;
use muster_report::charts::Figure;
use muster_report::charts::panels::{Panel, PanelStyle, Panels, Series};
use muster_report::charts::percentiles::{self, PercentileChart};
use muster_report::charts::stacked_bars::{StackedBar, StackedBarChart};
use muster_report::charts::{EventMark, letter};

/// Charts the workers of each pool over time.
pub fn workers(report: &RunReport) -> Panels {
    let (unit_s, unit) = amounts::time_unit(timeline_length_s(report));
    let at = |point: &TimelinePoint| point.at_s as f64 / unit_s;
    let points = downsample(&report.timeline);
    let individual_pools = report.pools.len().min(POOLS_MAX);
    let mut series: Vec<Series> = (0..individual_pools)
        .map(|pool| Series {
            name: report.pools[pool].clone(),
            points: points.iter().map(|point| (at(point), workers_in_pool(point, pool))).collect(),
        })
        .collect();
    if report.pools.len() > individual_pools {
        let others = |point: &TimelinePoint| {
            (individual_pools..report.pools.len()).map(|n| workers_in_pool(point, n)).sum()
        };
        series.push(Series {
            name: format!("{} other pools", report.pools.len() - individual_pools),
            points: points.iter().map(|point| (at(point), others(point))).collect(),
        });
    }
    let sums = points.iter().map(|point| point.workers.iter().map(|n| u64::from(*n)).sum());
    let peak_workers: u64 = sums.max().unwrap_or(0);
    Panels {
        title: "Workers by pool over time.".to_owned(),
        description: format!(
            "Available workers, stacked by pool ({}); at most {} at once.{}",
            series.iter().map(|series| series.name.as_str()).collect::<Vec<_>>().join(", "),
            amounts::count(peak_workers),
            events_note(report),
        ),
        x_title: format!("{unit} since the start"),
        panels: vec![Panel {
            y_title: "workers".to_owned(),
            style: PanelStyle::StackedAreas,
            series,
        }],
        events: event_marks(report),
    }
}

/// Charts running tasks, and below them attempts assigned and results received.
pub fn tasks(report: &RunReport) -> Panels {
    let (unit_s, unit) = amounts::time_unit(timeline_length_s(report));
    let points = downsample(&report.timeline);
    let series = |name: &str, value_of: fn(&TimelinePoint) -> u64| Series {
        name: name.to_owned(),
        points: points
            .iter()
            .map(|point| (point.at_s as f64 / unit_s, value_of(point) as f64))
            .collect(),
    };
    let panel = |title: &str, series: Vec<Series>| {
        in_thousands(Panel { y_title: title.to_owned(), style: PanelStyle::Lines, series })
    };
    Panels {
        title: "Running and finished tasks over time.".to_owned(),
        description: format!(
            "Above: running attempts. Below: attempts assigned and results received so far; in the end {} and {}.{}",
            amounts::count(report.assigned),
            amounts::count(report.received),
            events_note(report),
        ),
        x_title: format!("{unit} since the start"),
        panels: vec![
            panel("running attempts", vec![series("running", |point| point.running)]),
            panel(
                "tasks",
                vec![
                    series("assigned so far", |point| point.assigned),
                    series("received so far", |point| point.received),
                ],
            ),
        ],
        events: event_marks(report),
    }
}

/// Charts the distribution of run times. Marks each category's fast-abort threshold, beyond which
/// an attempt is aborted as a straggler.
pub fn run_times(report: &RunReport) -> Panels {
    let longest_s = report.run_times.last().map_or(0, |bar| bar.to_s) as f64;
    let (unit_s, unit) = amounts::time_unit(longest_s);
    let mut points = Vec::new();
    let mut bin_start_s = 0;
    for bar in &report.run_times {
        points.push((bin_start_s as f64 / unit_s, bar.count as f64));
        bin_start_s = bar.to_s;
    }
    points.push((bin_start_s as f64 / unit_s, 0.0));
    // `abort_lines` maps each task category to its fast-abort threshold in seconds.
    let thresholds = report.abort_lines.iter();
    let (drawn, off_chart): (Vec<_>, Vec<_>) =
        thresholds.partition(|(_, threshold_s)| **threshold_s <= THRESHOLD_RATIO_MAX * longest_s);
    let marks = drawn.iter().enumerate().map(|(n, (category, threshold_s))| EventMark {
        at: **threshold_s / unit_s,
        label: letter(n),
        description: describe_abort_threshold(category, **threshold_s),
    });
    let off_chart: String = off_chart
        .iter()
        .map(|(category, threshold_s)| {
            format!(" Off the figure: {}.", describe_abort_threshold(category, **threshold_s))
        })
        .collect();
    let threshold_note = match (drawn.is_empty(), off_chart.is_empty()) {
        (false, _) => " A letter marks where an attempt is aborted as a straggler.",
        (true, false) => "",
        (true, true) => " No attempt is aborted as a straggler, because fast abort is off.",
    };
    Panels {
        title: "Run times of received results.".to_owned(),
        description: format!(
            "Number of attempts by run time; average {} min, standard deviation {} min.{threshold_note}{off_chart}",
            amounts::number(report.execution_minutes.mean),
            amounts::number(report.execution_minutes.sd),
        ),
        x_title: format!("run time ({unit})"),
        panels: vec![Panel {
            y_title: "results".to_owned(),
            style: PanelStyle::StackedAreas,
            series: vec![Series { name: "results".to_owned(), points }],
        }],
        events: marks.collect(),
    }
}

fn describe_abort_threshold(category: &str, threshold_s: f64) -> String {
    format!("fast abort of {category} beyond {}", amounts::seconds(threshold_s))
}

/// A fast-abort threshold beyond this multiple of the longest run time is mentioned in the caption
/// instead of drawn.
const THRESHOLD_RATIO_MAX: f64 = 2.0;

/// Charts core time as busy, lost and idle.
pub fn core_time(report: &RunReport) -> StackedBarChart {
    let days = report.core_days;
    let mut parts = vec![("busy", days.busy), ("lost", days.lost), ("idle", days.idle)];
    parts.extend((days.open > 0.0).then_some(("open at the end", days.open)));
    let total: f64 = parts.iter().map(|(_, amount)| *amount).sum();
    let sections = parts.iter().map(|&(name, amount)| {
        format!(
            "{name} {} ({})",
            amounts::number(amount),
            amounts::percent(amounts::share(amount, total))
        )
    });
    StackedBarChart {
        title: "Core time of workers.".to_owned(),
        description: format!(
            "Time in accepted attempts (busy), in other attempts (lost), and without a task (idle). Goodput, which is busy / (busy + lost), is {}.",
            amounts::percent(report.goodput)
        ),
        x_title: "core days".to_owned(),
        sections: sections.collect(),
        rows: vec![StackedBar {
            name: String::new(),
            lengths: parts.iter().map(|(_, amount)| *amount).collect(),
            note: String::new(),
        }],
    }
}

/// Charts the bytes that crossed each kind of link.
pub fn links(report: &RunReport) -> StackedBarChart {
    let byte_counts = report
        .links
        .iter()
        .flat_map(|link| [link.bytes_down, link.bytes_up, link.files_down, link.files_up]);
    let (size, unit) = byte_unit(byte_counts.max().unwrap_or(0));
    let rows = report.links.iter().map(|link| {
        let parts = [link.files_down, link.files_up, link.bytes_down, link.bytes_up];
        let total: f64 = parts.iter().map(|part| *part as f64).sum();
        StackedBar {
            name: tables::link_name(link),
            lengths: parts.map(|part| part as f64 / size).to_vec(),
            note: amounts::bytes(total),
        }
    });
    let names = ["files down", "files up", "messages down", "messages up"];
    StackedBarChart {
        title: "Bytes per link.".to_owned(),
        description:
            "Down is the direction away from the master. Links of the same kind are added up; the \
            table has the numbers."
                .to_owned(),
        x_title: unit.to_owned(),
        sections: names.map(str::to_owned).to_vec(),
        rows: rows.collect(),
    }
}

/// Charts hits and misses of the caches.
pub fn caches(report: &RunReport) -> StackedBarChart {
    let rows = report.caches.iter().map(|cache| {
        let hits = cache.hits as f64;
        let misses = cache.misses as f64;
        let hit_share = amounts::share(hits, hits + misses);
        StackedBar {
            name: cache.level.clone(),
            lengths: vec![hit_share, amounts::share(misses, hits + misses)],
            note: format!("{} hits", amounts::percent(hit_share)),
        }
    });
    StackedBarChart {
        title: "Cache hits.".to_owned(),
        description: "A hit is a file that was cached when an attempt needed it. A miss is a file that was absent or still being downloaded."
            .to_owned(),
        x_title: "share of the files needed".to_owned(),
        sections: vec!["hits".to_owned(), "misses".to_owned()],
        rows: rows.collect(),
    }
}

/// Charts the latency of each hop.
pub fn latency(report: &RunReport) -> PercentileChart {
    let rows = report.latency.iter().map(|hop| percentiles::PercentileRow {
        name: hop.hop.clone(),
        values: vec![hop.p50_s, hop.p90_s, hop.p99_s],
    });
    let names = ["median", "90th percentile", "99th percentile"];
    PercentileChart {
        limits: Vec::new(),
        title: "Latency by hop.".to_owned(),
        description: "Time between the stages of an attempt. The scale is logarithmic: each grid line is a factor of ten."
            .to_owned(),
        x_title: "seconds".to_owned(),
        percentile_names: names.map(str::to_owned).to_vec(),
        rows: rows.collect(),
    }
}

/// Returns the charts that have data, with their file names.
pub fn files(report: &RunReport) -> Vec<(&'static str, Figure)> {
    let mut files = vec![
        ("workers", workers(report).draw("workers")),
        ("tasks", tasks(report).draw("tasks")),
        ("core_time", core_time(report).draw("core-time")),
        ("run_times", run_times(report).draw("run-times")),
    ];
    if !report.links.is_empty() {
        files.push(("links", links(report).draw("links")));
    }
    if !report.caches.is_empty() {
        files.push(("caches", caches(report).draw("caches")));
    }
    if !report.latency.is_empty() {
        files.push(("latency", latency(report).draw("latency")));
    }
    files
}

/// Converts the scenario's events (`report.marks`) to labelled marks on a chart's time axis. An
/// unlabelled event gets the next letter, and events with the same time and label are merged.
pub fn event_marks(report: &RunReport) -> Vec<EventMark> {
    let (unit_s, _) = amounts::time_unit(timeline_length_s(report));
    let mut marks: Vec<EventMark> = Vec::new();
    for event in &report.marks {
        let next_letter = letter(marks.len());
        let at = event.at_s as f64 / unit_s;
        match marks.last_mut() {
            Some(last) if last.at == at && last.label == event.label => {
                last.description += &format!("; {}", event.what);
            }
            _ => marks.push(EventMark {
                at,
                label: if event.label.is_empty() { next_letter } else { event.label.clone() },
                description: format!("{}: {}", amounts::seconds(event.at_s as f64), event.what),
            }),
        }
    }
    marks
}

fn events_note(report: &RunReport) -> &'static str {
    if report.marks.is_empty() { "" } else { " Letters are events." }
}

fn workers_in_pool(point: &TimelinePoint, pool: usize) -> f64 {
    f64::from(point.workers.get(pool).copied().unwrap_or(0))
}

/// Returns the length of the time axis.
fn timeline_length_s(report: &RunReport) -> f64 {
    report.timeline.last().map_or(0.0, |point| point.at_s as f64)
}

/// Downsamples points to fit the axis, always keeping the last point.
fn downsample(points: &[TimelinePoint]) -> Vec<&TimelinePoint> {
    let step = points.len().div_ceil(POINTS_MAX).max(1);
    let last = points.len().saturating_sub(1);
    let kept = points.iter().enumerate().filter(|(n, _)| n % step == 0 || *n == last);
    kept.map(|(_, point)| point).collect()
}

/// Converts a panel's y values to thousands if they are too long for the axis labels.
fn in_thousands(mut panel: Panel) -> Panel {
    let points = panel.series.iter().flat_map(|series| &series.points);
    if points.map(|(_, y)| *y).fold(0.0, f64::max) >= 1e6 {
        panel.y_title += " (thousands)";
        for (_, y) in panel.series.iter_mut().flat_map(|series| &mut series.points) {
            *y /= 1e3;
        }
    }
    panel
}

/// Returns the size in bytes and the name of the unit for an axis that reaches `max_bytes`.
fn byte_unit(max_bytes: u64) -> (f64, &'static str) {
    match max_bytes {
        0..10_000 => (1.0, "bytes"),
        10_000..10_000_000 => (1e3, "kB"),
        10_000_000..10_000_000_000 => (1e6, "MB"),
        10_000_000_000..10_000_000_000_000 => (1e9, "GB"),
        _ => (1e12, "TB"),
    }
}

/// Maximum number of pools drawn individually. A legend is readable up to about eight entries.
const POOLS_MAX: usize = 8;

/// Maximum number of points in a plotted series, which gives each point two pixels.
const POINTS_MAX: usize = 460;

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn excess_pools_are_merged_into_one_series() {
        let mut report = fixture::report();
        report.pools = (0..30).map(|n| format!("pool{n}")).collect();
        report.timeline.iter_mut().for_each(|point| point.workers = vec![1; 30]);
        let panel = &workers(&report).panels[0];
        assert_eq!(panel.series.len(), POOLS_MAX + 1);
        let first: f64 = panel.series.iter().map(|series| series.points[0].1).sum();
        assert_eq!(first, 30.0);
        assert_eq!(panel.series[POOLS_MAX].name, "22 other pools");
    }

    #[test]
    fn downsampling_keeps_last_point() {
        let mut report = fixture::report();
        let last = report.timeline[60].clone();
        report.timeline =
            (0..=10_000).map(|n| TimelinePoint { at_s: n * 60, ..last.clone() }).collect();
        let points = downsample(&report.timeline);
        assert!(points.len() <= POINTS_MAX + 1, "{}", points.len());
        assert_eq!(points.last().map(|point| point.at_s), Some(600_000));
    }

    #[test]
    fn events_are_lettered_and_duplicates_merged() {
        let mut report = fixture::report();
        // The fixture has three events. Add a fourth with the same time and label as the second.
        let mut duplicate = report.marks[1].clone();
        duplicate.what = "40 in the cloud".to_owned();
        report.marks.insert(2, duplicate);
        let marks = event_marks(&report);
        let labels: Vec<&str> = marks.iter().map(|mark| mark.label.as_str()).collect();
        assert_eq!(labels, ["A", "B", "C"]);
        assert!(marks[1].description.ends_with("\"two\"; 40 in the cloud"), "{:?}", marks[1]);
    }

    #[test]
    fn limits_of_fast_abort_are_drawn_or_named() {
        let mut report = fixture::report();
        // The fixture's category `md` has a threshold that fits on the chart. Add a category whose
        // threshold of 1e6 s (11.6 days) does not fit.
        report.abort_lines.insert("rare".to_owned(), 1e6);
        let figure = run_times(&report);
        let marks: Vec<&str> =
            figure.events.iter().map(|event| event.description.as_str()).collect();
        assert_eq!(marks, ["fast abort of md beyond 4.17 h"]);
        assert!(
            figure.description.contains("Off the figure: fast abort of rare beyond 11.6 d."),
            "{}",
            figure.description
        );
        report.abort_lines.clear();
        assert!(run_times(&report).description.contains("fast abort is off"));
    }

    #[test]
    fn figures_of_an_empty_run_have_finite_coordinates() {
        let mut report = fixture::report();
        report.timeline.clear();
        report.run_times.clear();
        report.core_days = Default::default();
        report.links.clear();
        let files = files(&report);
        assert!(files.iter().all(|(name, _)| *name != "links"));
        for (name, figure) in files {
            let svg = figure.svg_file();
            assert!(!svg.contains("NaN") && !svg.contains("inf"), "{name}: {svg}");
        }
    }
}
