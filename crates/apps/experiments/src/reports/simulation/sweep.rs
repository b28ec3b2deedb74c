//! Reports a parameter sweep: one scenario simulated under several settings. A setting is one
//! combination of `--set` overrides, such as `fast_abort=2, latency=20ms`. Each override is a
//! `(key, value)` pair.

use std::collections::BTreeSet;

use muster_sim::run::RunReport;
use muster_sim::scenario::{Bytes, Duration, Override, Rate};
use serde_json::Value;

use super::metrics::{self, Metric};
use super::text;
use muster_report::charts::Figure;
use muster_report::charts::line_plot::{IntervalPoint, LinePlot};
use muster_report::charts::stacked_bars::{StackedBar, StackedBarChart};
use muster_report::escape::escape_lines;
use muster_report::markup::tag;
use muster_report::page::{page, section};
use muster_report::table::Table;
use muster_report::{amounts, csv};

/// The settings of a sweep and the reports of their runs.
#[derive(Debug)]
pub struct Sweep {
    settings: Vec<Vec<Override>>,
    /// The reports of each setting, one for each seed.
    reports: Vec<Vec<RunReport>>,
    /// The reports as JSON, from which metrics are read.
    json_reports: Vec<Vec<Value>>,
    /// The keys that differ between settings.
    swept_keys: Vec<String>,
}

/// The swept parameter that plots use as their x axis.
struct SweepAxis {
    /// An index into `Sweep::swept_keys`.
    key_index: usize,
    title: String,
    /// The x value of each setting.
    x_values: Vec<f64>,
}

/// One setting of a sweep, with the reports of its runs.
struct SettingRuns<'a> {
    setting: &'a [Override],
    json: &'a [Value],
    reports: &'a [RunReport],
}

impl Sweep {
    /// Pairs each setting with its reports, one per seed. Every setting needs at least one report.
    ///
    /// # Errors
    /// Fails if a report cannot be written as JSON.
    pub fn new(
        settings: Vec<Vec<Override>>,
        reports: Vec<Vec<RunReport>>,
    ) -> serde_json::Result<Sweep> {
        let values = reports.iter().map(|runs| runs.iter().map(serde_json::to_value).collect());
        let values: Result<Vec<Vec<Value>>, _> = values.collect();
        let keys = varying_keys(&settings);
        Ok(Sweep { json_reports: values?, settings, reports, swept_keys: keys })
    }

    /// Returns the table for a terminal.
    pub fn text(&self) -> String {
        let table = self.table().plain();
        let runs = || self.reports.iter().flatten();
        let incomplete =
            runs().filter(|report| !report.is_complete && report.planned_end_s.is_none());
        let mut text = escape_lines(&table);
        if let count @ 1.. = incomplete.count() {
            text += &format!("{count} of {} are not complete\n", runs().count());
        }
        let notes = String::from_iter(self.notes().iter().map(|note| format!("note: {note}\n")));
        text + &escape_lines(&(self.scaling_table().plain() + &notes))
    }

    /// Returns the table as CSV, with plain numbers.
    pub fn csv(&self) -> String {
        let metrics = metrics::sweep_metrics(&self.json_reports.concat());
        let mut header = self.swept_keys.clone();
        header.extend(metrics.iter().map(Metric::name));
        header.extend(["seed", "trace_hash", "bottleneck"].map(str::to_owned));
        let scaling = metrics::scaling_metrics();
        header.extend(scaling.iter().map(Metric::name));
        let runs = self.rows().flat_map(|row| {
            let runs = row.json.iter().zip(row.reports);
            runs.map(move |(json, report)| (row.setting, json, report))
        });
        let rows = runs.map(|(setting, json, report)| {
            let metric_cell = |metric: &Metric| {
                metric.value(json).map_or(String::new(), |number| number.to_string())
            };
            let provenance = [
                report.seed.to_string(),
                report.trace_hash.clone(),
                report.scaling.bottleneck.clone(),
            ];
            self.swept_values(setting)
                .chain(metrics.iter().map(metric_cell))
                .chain(provenance)
                .chain(scaling.iter().map(metric_cell))
                .collect()
        });
        csv::file([header].into_iter().chain(rows))
    }

    /// Returns the sweep as a page.
    pub fn page(&self) -> String {
        let figures = self.figures().into_iter().map(|(_, figure)| figure.html());
        let notes = self.notes().into_iter().map(|note| tag("p").text(format!("Note: {note}.")));
        let mut reports = self.reports.iter().flatten();
        let about = reports.next().map_or("", |report| &report.about);
        let runs = self.reports.iter().flatten().map(|report| {
            let provenance = format!(
                "{}: trace hash {}, {} events",
                text::name(report),
                report.trace_hash,
                amounts::count(report.events)
            );
            tag("li").text(provenance)
        });
        page(
            &self.title(),
            &text::first_sentence(about),
            [
                section("Bottlenecks", notes.chain([self.scaling_table().html()])),
                section("Charts", figures),
                section("Runs", [self.table().html()]),
                section("Parameters", [tag("ul").holding(runs)]),
            ],
        )
    }

    /// Returns the figures with their names: line plots if a swept parameter is numeric, and
    /// otherwise a bar chart with one bar per setting.
    pub fn figures(&self) -> Vec<(&'static str, Figure)> {
        let Some(axis) = self.axis() else {
            return vec![("sweep", self.bars().draw("sweep"))];
        };
        let (unit_s, unit) = self.makespan_unit();
        let [throughput, speedup, efficiency, master, foreman, worker] = metrics::scaling_metrics();
        // Each entry is `(name, metric, y title, divisor)`. A divisor of 0.01 gives percent.
        let plots = [
            ("sweep", metrics::makespan(), &*format!("Makespan ({unit})"), unit_s),
            ("throughput", throughput, "Results in a second", 1.0),
            ("speedup", speedup, "Speed-up", 1.0),
            ("efficiency", efficiency, "Efficiency (%)", 0.01),
            ("master-load", master, "Load of the busiest master (%)", 0.01),
            ("foreman-load", foreman, "Load of the busiest foreman (%)", 0.01),
            ("worker-load", worker, "Occupied slots of workers (%)", 0.01),
            ("goodput", metrics::goodput(), "Goodput (%)", 0.01),
        ];
        plots
            .map(|(id, metric, title, divisor)| {
                (id, self.plot(&axis, &metric, title, divisor).draw(id))
            })
            .into()
    }

    fn rows(&self) -> impl Iterator<Item = SettingRuns<'_>> {
        let zipped = self.settings.iter().zip(&self.json_reports).zip(&self.reports);
        zipped.map(|((setting, json), reports)| SettingRuns { setting, json, reports })
    }

    /// Returns a setting's value for each of the `swept_keys`.
    fn swept_values(&self, setting: &[Override]) -> impl Iterator<Item = String> {
        let cells = self.swept_keys.iter().map(|key| {
            let found = setting.iter().rfind(|(name, _)| name == key);
            found.map_or(String::new(), |(_, value)| value.clone())
        });
        cells.collect::<Vec<_>>().into_iter()
    }

    fn table(&self) -> Table {
        let metrics = metrics::sweep_metrics(&self.json_reports.concat());
        let labels = metrics.iter().map(|metric| metric.label.clone());
        let columns = self.swept_keys.iter().cloned().chain(labels);
        let mut table = Table::new(self.title(), columns);
        for row in self.rows() {
            let figures = metrics.iter().map(|metric| metric.format(row.json));
            table.push(self.swept_values(row.setting).chain(figures));
        }
        table
    }

    fn title(&self) -> String {
        let runs = self.reports.first().map_or(&[][..], |runs| runs);
        let name = runs.first().map_or("", |report| &*report.scenario);
        let seeds = match runs {
            [first, .., last] => format!("seeds {} to {}", first.seed, last.seed),
            runs => format!("seed {}", runs.first().map_or(0, |report| report.seed)),
        };
        let fixed: Vec<String> = self
            .settings
            .first()
            .into_iter()
            .flatten()
            .filter(|(key, _)| !self.swept_keys.contains(key))
            .map(|(key, value)| format!(", {key}={value}"))
            .collect();
        let by = match self.swept_keys.join(" and ") {
            keys if keys.is_empty() => String::new(),
            keys => format!(" by {keys}"),
        };
        format!("{name}{by}, {seeds}{}", fixed.concat())
    }

    /// Chooses the numeric key with the most distinct values as the x axis. The first wins a tie.
    fn axis(&self) -> Option<SweepAxis> {
        let axes = (0..self.swept_keys.len()).rev().filter_map(|key| {
            let values: Vec<String> = self
                .settings
                .iter()
                .filter_map(|setting| self.swept_values(setting).nth(key))
                .collect();
            let (unit, x_values) = parse_axis(&values)?;
            let title = if unit.is_empty() {
                self.swept_keys[key].clone()
            } else {
                format!("{} ({unit})", self.swept_keys[key])
            };
            Some((BTreeSet::from_iter(values).len(), SweepAxis { key_index: key, title, x_values }))
        });
        // On a tie, `max_by_key` returns the last candidate, which is the first key because the
        // keys are reversed above.
        axes.max_by_key(|(distinct_values, _)| *distinct_values).map(|(_, axis)| axis)
    }

    /// Plots a metric, divided by `divisor`, against `axis`. Each combination of values of the
    /// other swept keys gets its own line.
    fn plot(&self, axis: &SweepAxis, metric: &Metric, y_title: &str, divisor: f64) -> LinePlot {
        let mut lines: Vec<(String, Vec<IntervalPoint>)> = Vec::new();
        for (row, &x) in self.rows().zip(&axis.x_values) {
            let setting = row.setting;
            let runs = row.json;
            let others = self
                .swept_keys
                .iter()
                .zip(self.swept_values(setting))
                .filter(|cell| *cell.0 != self.swept_keys[axis.key_index]);
            let name =
                Vec::from_iter(others.map(|(key, value)| format!("{key}={value}"))).join(", ");
            // Omit the point if the value is only a lower bound, as for an incomplete run's
            // makespan.
            let estimate = metric.estimate(runs).filter(|_| !metric.is_lower_bound(runs));
            let point = estimate.map(|estimate| IntervalPoint {
                x,
                mean: estimate.mean / divisor,
                half_width: estimate.half_width.unwrap_or(0.0) / divisor,
            });
            match lines.iter_mut().find(|line| line.0 == name) {
                Some((_, points)) => points.extend(point),
                None => lines.push((name, Vec::from_iter(point))),
            }
        }
        for (_, points) in &mut lines {
            points.sort_by(|a, b| a.x.total_cmp(&b.x));
        }
        LinePlot { x_title: axis.title.clone(), y_title: y_title.to_owned(), lines }
    }

    fn scaling_table(&self) -> Table {
        let metrics = metrics::scaling_metrics();
        let labels = metrics
            .iter()
            .map(|metric| metric.label.to_lowercase())
            .chain(["bottleneck".to_owned()]);
        let mut table = Table::new("Scaling", self.swept_keys.iter().cloned().chain(labels));
        for row in self.rows() {
            let setting = row.setting;
            let json_reports = row.json;
            let figures = metrics.iter().map(|metric| metric.format(json_reports));
            table.push(
                self.swept_values(setting)
                    .chain(figures)
                    .chain([metrics::most_common_bottleneck(json_reports)]),
            );
        }
        table
    }

    /// Returns the deduplicated notes of all runs.
    fn notes(&self) -> BTreeSet<&str> {
        self.reports.iter().flatten().flat_map(text::notes).collect()
    }

    /// Returns the length in seconds and the name of the unit in which makespans are charted.
    fn makespan_unit(&self) -> (f64, &'static str) {
        let reports = self.reports.iter().flatten();
        amounts::time_unit(reports.map(|report| report.makespan_s).fold(0.0, f64::max))
    }

    fn bars(&self) -> StackedBarChart {
        let (unit_s, unit) = self.makespan_unit();
        let rows = self.rows().map(|row| {
            let setting = row.setting;
            let runs = row.json;
            let makespan = metrics::makespan().estimate(runs);
            let goodput = metrics::goodput().format(runs);
            let note = match runs {
                [_] => format!("goodput {goodput}"),
                runs => format!("{}, goodput {goodput}", metrics::makespan().format(runs)),
            };
            StackedBar {
                name: self.swept_values(setting).collect::<Vec<_>>().join(", "),
                lengths: vec![makespan.map_or(0.0, |figure| figure.mean) / unit_s],
                note,
            }
        });
        StackedBarChart {
            title: "Makespan and goodput.".to_owned(),
            description: format!(
                "The length of a bar is the makespan; rows are {}.",
                self.swept_keys.join(", ")
            ),
            x_title: format!("makespan ({unit})"),
            sections: vec!["makespan".to_owned()],
            rows: rows.collect(),
        }
    }
}

/// Returns the keys whose values differ between settings.
fn varying_keys(settings: &[Vec<Override>]) -> Vec<String> {
    let first = settings.first().into_iter().flatten();
    let differs = |change: &&Override| settings.iter().any(|setting| !setting.contains(change));
    let mut keys: Vec<String> = Vec::new();
    for (key, _) in first.filter(differs) {
        if !keys.contains(key) {
            keys.push(key.clone());
        }
    }
    keys
}

/// Converts values to a common unit, and returns the unit and the numbers. For example, `20ms` and
/// `50ms` stay in ms, while `20ms` and `4s` become 0.02 and 4 s. Mixed sizes become MB, and mixed
/// rates become Mbit/s.
fn parse_axis(values: &[String]) -> Option<(String, Vec<f64>)> {
    let in_unit = |unit: &str, parse: &dyn Fn(&str) -> Option<f64>| {
        let numbers = values.iter().map(|text| parse(text.trim_matches(['"', '\''])));
        Some((unit.to_owned(), numbers.collect::<Option<_>>()?))
    };
    let (_, first_unit) = parse_quantity(values.first()?)?;
    in_unit(&first_unit, &|text| {
        parse_quantity(text).filter(|(_, unit)| *unit == first_unit).map(|(number, _)| number)
    })
    .or_else(|| in_unit("s", &|text| Some(text.parse::<Duration>().ok()?.0.as_secs_f64())))
    .or_else(|| in_unit("MB", &|text| Some(text.parse::<Bytes>().ok()?.0 as f64 / 1e6)))
    .or_else(|| {
        in_unit("Mbit/s", &|text| {
            // A `Rate` is in bytes per second, and 125,000 bytes are one megabit.
            Some(text.parse::<Rate>().ok()?.0 as f64 / 125_000.0)
        })
    })
}

/// Parses a number with an optional unit: `1.5`, `"64MiB"`, `20 ms`.
fn parse_quantity(value: &str) -> Option<(f64, String)> {
    let value = value.trim().trim_matches(['"', '\'']).replace('_', "");
    let is_number = |c: char| c.is_ascii_digit() || c == '.' || c == '-';
    let end = value.find(|c| !is_number(c)).unwrap_or(value.len());
    let (number, unit) = value.split_at(end);
    let number: f64 = number.parse().ok()?;
    // Compound values such as 1h30m and exponents are not supported.
    let is_plain = unit.chars().all(|c| !c.is_ascii_digit()) && unit != "e";
    (number.is_finite() && is_plain).then(|| (number, unit.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    /// Builds a sweep from `(fast_abort, latency)` values. The runs take 30 days, 60 days, and so
    /// on. The first run is incomplete.
    fn sweep(values: &[(&str, &str)]) -> Sweep {
        let settings = values.iter().map(|(abort, latency)| {
            let change = |key: &str, value: &str| (key.to_owned(), value.to_owned());
            vec![change("fast_abort", abort), change("latency", latency)]
        });
        let reports = values.iter().enumerate().map(|(n, _)| {
            let mut report = fixture::report();
            report.makespan_s *= 1.0 + n as f64;
            report.is_complete = n > 0;
            vec![report]
        });
        Sweep::new(settings.collect(), reports.collect()).expect("reports are JSON")
    }

    #[test]
    fn a_row_for_each_setting_with_losses_by_cause() {
        let sweep = sweep(&[("1.5", "20ms"), ("2", "20ms")]);
        let expected = "\
sample by fast_abort, seed 7, latency=20ms
  fast_abort  makespan  all ended  received  goodput  lost core days  top messages  top bytes  lost: evicted  lost: failed  lost: fast abort  open at the end
  1.5         > 30.0 d         no   122 141   83.5 %            2100       900 000    40.0 GB        161 000            86               600                3
  2             60.0 d        yes   122 141   83.5 %            2100       900 000    40.0 GB        161 000            86               600                3
1 of 2 are not complete
";
        assert_eq!(sweep.text().split("Scaling").next(), Some(expected));
        let csv = sweep.csv();
        assert!(
            csv.starts_with("fast_abort,makespan_s,is_complete,received,goodput,core_days.lost,"),
            "{csv}"
        );
        assert!(csv.contains("\r\n1.5,2592000,0,122141,"), "{csv}");
    }

    #[test]
    fn key_with_most_values_becomes_x_axis() {
        let numbers = sweep(&[("1", "20ms"), ("1", "4s"), ("1", "1s"), ("2", "20ms")]);
        let axis = numbers.axis().expect("numbers");
        assert_eq!((&*axis.title, &*axis.x_values), ("latency (s)", &[0.02, 4.0, 1.0, 0.02][..]));
        let plot = numbers.plot(&axis, &metrics::goodput(), "goodput", 1.0);
        let lines = plot
            .lines
            .iter()
            .map(|line| (&*line.0, Vec::from_iter(line.1.iter().map(|point| point.x))));
        assert_eq!(
            Vec::from_iter(lines),
            [("fast_abort=1", vec![0.02, 1.0, 4.0]), ("fast_abort=2", vec![0.02])]
        );
        // The x axis is logarithmic, so its labels are powers of ten.
        let svg = plot.draw("x").svg_file();
        assert!([">0.01<", ">0.1<", ">10<"].iter().all(|label| svg.contains(label)), "{svg}");

        // Values that are not numbers give a bar chart.
        let bars = sweep(&[("1", "files"), ("1", "time")]).figures();
        assert!(bars[0].1.svg_file().contains("goodput 83.5 %"));
    }

    #[test]
    fn parses_number_with_optional_unit() {
        assert_eq!(parse_quantity("1.5"), Some((1.5, String::new())));
        assert_eq!(parse_quantity("'64 MiB'"), Some((64.0, "MiB".to_owned())));
        for invalid in ["", "files", "1h30m", "1e5", "{ fixed = 1 }"] {
            assert_eq!(parse_quantity(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_page_escapes_settings() {
        let html = sweep(&[("<b>", "1"), ("</td>", "1")]).page();
        assert!(!html.contains("<b>") && !html.contains("</td></td>"), "{html}");
    }
}
