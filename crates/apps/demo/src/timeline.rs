//! Charts the demo's workers and tasks over time.

use muster_report::charts::EventMark;
use muster_report::charts::panels::{Panel, PanelStyle, Panels, Series};

/// The workers, task executions and events of one demo run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Timeline {
    /// The end of the timeline, in seconds since the start.
    pub end_s: f64,
    /// The sites, in the order they are stacked.
    pub sites: Vec<Site>,
    /// The events, oldest first.
    pub events: Vec<Event>,
}

/// One site's workers and task executions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Site {
    pub name: String,
    /// Each change in the number of connected workers, as (seconds, new count), oldest first.
    pub workers: Vec<(f64, u32)>,
    /// The start and end of each finished task, in seconds.
    pub runs: Vec<(f64, f64)>,
}

/// An event on the timeline. The chart numbers the events in chronological order.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Seconds since the start.
    pub at_s: f64,
    pub description: String,
}

impl Timeline {
    /// Returns the chart: running tasks stacked by site, connected workers and finished tasks.
    pub fn chart(&self) -> Panels {
        let panel = |label: &str, style, points: fn(&Site, f64) -> Vec<(f64, f64)>| Panel {
            y_title: label.to_owned(),
            style,
            series: self
                .sites
                .iter()
                .map(|site| Series {
                    name: format!("{}: {label}", site.name),
                    points: points(site, self.end_s),
                })
                .collect(),
        };
        Panels {
            title: "Workers, running and finished tasks.".to_owned(),
            description: "By site. Numbers mark events.".to_owned(),
            x_title: "seconds since the start".to_owned(),
            panels: vec![
                panel("running tasks", PanelStyle::StackedAreas, |site, end| {
                    running_tasks(&site.runs, end)
                }),
                panel("workers", PanelStyle::Lines, connected_workers),
                panel("finished tasks", PanelStyle::Lines, |site, end| {
                    finished_tasks(&site.runs, end)
                }),
            ],
            events: self.event_marks(),
        }
    }

    /// Returns the events with their numbers.
    pub fn event_marks(&self) -> Vec<EventMark> {
        let marks = self.events.iter().enumerate().map(|(n, event)| EventMark {
            at: event.at_s,
            label: (n + 1).to_string(),
            description: format!("{:.1} s: {}", event.at_s, event.description),
        });
        marks.collect()
    }
}

/// Returns the mean number of running tasks in each of [`BINS`] equal time intervals.
pub(crate) fn running_tasks(runs: &[(f64, f64)], end: f64) -> Vec<(f64, f64)> {
    let width = end / f64::from(BINS);
    let points = (0..=BINS).map(|bin| {
        let from = f64::from(bin) * width;
        let to = f64::from(bin + 1) * width;
        let busy = runs.iter().map(|(start, stop)| (stop.min(to) - start.max(from)).max(0.0));
        let mean = busy.sum::<f64>() / width;
        // The last point only closes the last bin.
        (from, if bin < BINS && mean.is_finite() { mean } else { 0.0 })
    });
    points.collect()
}

/// Returns the points of a step chart of connected workers.
fn connected_workers(site: &Site, end: f64) -> Vec<(f64, f64)> {
    let mut points = vec![(0.0, 0.0)];
    let mut previous_count = 0.0;
    for (at, count) in &site.workers {
        points.extend([(*at, previous_count), (*at, f64::from(*count))]);
        previous_count = f64::from(*count);
    }
    points.push((end, previous_count));
    points
}

/// Returns the cumulative number of finished tasks at each task's end time.
fn finished_tasks(runs: &[(f64, f64)], end: f64) -> Vec<(f64, f64)> {
    let mut ends: Vec<f64> = runs.iter().map(|run| run.1).collect();
    ends.sort_by(f64::total_cmp);
    ends.push(end);
    let counts = (0..=runs.len()).map(|count| count as f64);
    // The line starts at the origin, and repeats the final count at `end`.
    std::iter::once((0.0, 0.0))
        .chain(ends.into_iter().zip(counts.skip(1).chain([runs.len() as f64])))
        .collect()
}

/// The number of time bins. Narrower bins would show the gaps between individual tasks.
const BINS: u32 = 42;

#[cfg(test)]
mod tests {
    use super::*;

    fn site() -> Site {
        Site {
            name: "site-a".to_owned(),
            workers: vec![(0.5, 1), (0.6, 2)],
            runs: vec![(0.0, 42.0), (1.5, 2.0)],
        }
    }

    #[test]
    fn series_match_the_site_history() {
        // Each bin is one second wide. The short task fills half of the bin that starts at 1 s.
        let running = running_tasks(&site().runs, 42.0);
        assert_eq!(running[..3], [(0.0, 1.0), (1.0, 1.5), (2.0, 1.0)]);
        assert_eq!(running.last(), Some(&(42.0, 0.0)));
        let workers = [(0.0, 0.0), (0.5, 0.0), (0.5, 1.0), (0.6, 1.0), (0.6, 2.0), (42.0, 2.0)];
        assert_eq!(connected_workers(&site(), 42.0), workers);
        let finished = [(0.0, 0.0), (2.0, 1.0), (42.0, 2.0), (42.0, 2.0)];
        assert_eq!(finished_tasks(&site().runs, 42.0), finished);
    }

    #[test]
    fn a_chart_can_be_drawn_with_and_without_data() {
        let full = Timeline {
            end_s: 42.0,
            sites: vec![site()],
            events: vec![Event { at_s: 0.5, description: "tasks & more".to_owned() }],
        };
        for (timeline, letters) in [(full, 1), (Timeline::default(), 0)] {
            let figure = timeline.chart().draw("timeline").svg_file();
            assert!(!figure.contains("NaN") && !figure.contains("inf"), "{figure}");
            assert_eq!(figure.matches("class=\"event\"").count(), letters);
        }
    }
}
