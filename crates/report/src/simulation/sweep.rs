//! Reports a sweep: one scenario under several settings.

use muster_sim::run::RunReport;
use muster_sim::scenario::Override;
use serde_json::Value;

use super::estimate::Estimate;
use super::metrics::{self, Metric};
use super::text;
use crate::charts::Figure;
use crate::charts::panels::{Panel, PanelStyle, Panels, Series};
use crate::charts::stacked_bars::{StackedBar, StackedBarChart};
use crate::escape::escape_lines;
use crate::markup::tag;
use crate::page::{page, section};
use crate::table::Table;
use crate::{amounts, csv};

/// The settings of a sweep and a report for each.
#[derive(Debug)]
pub struct Sweep {
    settings: Vec<Vec<Override>>,
    /// The reports of each setting, one for each seed.
    reports: Vec<Vec<RunReport>>,
    /// The same as JSON, from which metrics are read.
    values: Vec<Vec<Value>>,
    /// The keys that differ between settings.
    keys: Vec<String>,
}

impl Sweep {
    /// Pairs `settings` with their reports, one for each seed; at least one.
    ///
    /// # Errors
    /// A report cannot be written as JSON.
    pub fn new(
        settings: Vec<Vec<Override>>,
        reports: Vec<Vec<RunReport>>,
    ) -> serde_json::Result<Sweep> {
        let values = reports
            .iter()
            .map(|runs| runs.iter().map(serde_json::to_value).collect());
        let values: Result<Vec<Vec<Value>>, _> = values.collect();
        let keys = varying_keys(&settings);
        Ok(Sweep {
            values: values?,
            settings,
            reports,
            keys,
        })
    }

    /// Returns the table for a terminal.
    pub fn text(&self) -> String {
        let table = self.table().plain();
        let runs = || self.reports.iter().flatten();
        let incomplete = runs().filter(|report| !report.is_complete);
        let mut text = escape_lines(&table);
        if let count @ 1.. = incomplete.count() {
            text += &format!("{count} of {} are not complete\n", runs().count());
        }
        text
    }

    /// Returns the table as CSV, with plain numbers.
    pub fn csv(&self) -> String {
        let metrics = metrics::sweep_metrics(&self.values.concat());
        let mut head = self.keys.clone();
        head.extend(metrics.iter().map(Metric::name));
        head.extend(["seed", "trace_hash"].map(str::to_owned));
        let runs = self.rows().flat_map(|(setting, values, reports)| {
            let runs = values.iter().zip(reports);
            runs.map(move |(value, report)| (setting, value, report))
        });
        let rows = runs.map(|(setting, value, report)| {
            let figures = metrics.iter().map(|metric| {
                let figure = metric.value(value);
                figure.map_or(String::new(), |figure| figure.to_string())
            });
            let made = [report.seed.to_string(), report.trace_hash.clone()];
            self.cells(setting).chain(figures).chain(made).collect()
        });
        csv::file([head].into_iter().chain(rows))
    }

    /// Returns the sweep as a page.
    pub fn page(&self) -> String {
        let figure = self.chart().html();
        let mut reports = self.reports.iter().flatten();
        let about = reports.next().map_or("", |report| &report.about);
        let runs = self.reports.iter().flatten().map(|report| {
            let made = format!(
                "{}: trace hash {}, {} events",
                text::name(report),
                report.trace_hash,
                amounts::count(report.events)
            );
            tag("li").text(made)
        });
        page(
            &self.title(),
            &text::first_sentence(about),
            [
                section("Makespan and goodput", [figure]),
                section("Runs", [self.table().html()]),
                section("Parameters", [tag("ul").holding(runs)]),
            ],
        )
    }

    /// Charts makespan and goodput over the swept number, or as a bar for each setting if it is no single number.
    pub fn chart(&self) -> Figure {
        match self.axis() {
            Some((title, places)) => self.plot(title, &places).draw("sweep"),
            None => self.bars().draw("sweep"),
        }
    }

    fn rows(&self) -> impl Iterator<Item = (&[Override], &[Value], &[RunReport])> {
        let both = self.settings.iter().zip(&self.values).zip(&self.reports);
        both.map(|((setting, values), reports)| (&**setting, &**values, &**reports))
    }

    fn cells(&self, setting: &[Override]) -> impl Iterator<Item = String> {
        let cells = self.keys.iter().map(|key| {
            let found = setting.iter().rfind(|(known, _)| known == key);
            found.map_or(String::new(), |(_, value)| value.clone())
        });
        cells.collect::<Vec<_>>().into_iter()
    }

    fn table(&self) -> Table {
        let metrics = metrics::sweep_metrics(&self.values.concat());
        let words = metrics.iter().map(|metric| metric.label.clone());
        let columns = self.keys.iter().cloned().chain(words);
        let caption = format!("{}; after the bytes, losses by cause", self.title());
        let mut table = Table::new(caption, columns);
        for (setting, value, _) in self.rows() {
            let figures = metrics.iter().map(|metric| metric.format(value));
            table.push(self.cells(setting).chain(figures));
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
            .filter(|(key, _)| !self.keys.contains(key))
            .map(|(key, value)| format!(", {key}={value}"))
            .collect();
        let by = match self.keys.join(" and ") {
            keys if keys.is_empty() => String::new(),
            keys => format!(" by {keys}"),
        };
        format!("{name}{by}, {seeds}{}", fixed.concat())
    }

    /// Returns the title of the bottom axis and the position of each run, if a single key has numbers in one unit.
    fn axis(&self) -> Option<(String, Vec<f64>)> {
        let [key] = self.keys.as_slice() else {
            return None;
        };
        let values = self.settings.iter().map(|setting| {
            let (_, value) = setting.iter().rfind(|(known, _)| known == key)?;
            parse_quantity(value)
        });
        let values: Vec<(f64, String)> = values.collect::<Option<_>>()?;
        let (_, unit) = values.first()?;
        if values.iter().any(|(_, other)| other != unit) {
            return None;
        }
        let title = match unit.as_str() {
            "" => key.clone(),
            unit => format!("{key} ({unit})"),
        };
        Some((
            title,
            values.into_iter().map(|(number, _)| number).collect(),
        ))
    }

    fn plot(&self, x_title: String, places: &[f64]) -> Panels {
        let (unit_s, unit) = self.makespan_unit();
        let panel = |y_title: String, name: &str, metric: &Metric, size: f64| {
            let estimates = self.values.iter().map(|runs| metric.estimate(runs));
            let mut points: Vec<(f64, Estimate)> = places
                .iter()
                .copied()
                .zip(estimates)
                .filter_map(|(x, estimate)| Some((x, estimate?)))
                .collect();
            points.sort_by(|a, b| a.0.total_cmp(&b.0));
            let line = points.iter().map(|(x, figure)| (*x, figure.mean / size));
            let mut series = vec![Series {
                name: name.to_owned(),
                points: line.collect(),
            }];
            if points.iter().all(|(_, figure)| figure.half_width.is_some()) {
                for (side, sign) in [("least", -1.0), ("most", 1.0)] {
                    let ends = points.iter().map(|(x, figure)| {
                        let half_width = figure.half_width.unwrap_or_default();
                        (*x, (figure.mean + sign * half_width) / size)
                    });
                    series.push(Series {
                        name: format!("{side} by its 95 % interval"),
                        points: ends.collect(),
                    });
                }
            }
            Panel {
                y_title,
                style: PanelStyle::LinesAndMarkers,
                series,
            }
        };
        Panels {
            title: "Makespan and goodput.".to_owned(),
            description: format!(
                "Above: the makespan in {unit}. Below: the share of the core time of runs whose results count. One \
                 mark for each of {} settings.",
                self.reports.len()
            ),
            x_title,
            panels: vec![
                panel(
                    format!("makespan ({unit})"),
                    "makespan",
                    &metrics::makespan(),
                    unit_s,
                ),
                panel(
                    "goodput (%)".to_owned(),
                    "goodput",
                    &metrics::goodput(),
                    0.01,
                ),
            ],
            events: Vec::new(),
        }
    }

    /// Returns the unit in which makespans are charted, and its length in seconds.
    fn makespan_unit(&self) -> (f64, &'static str) {
        let longest = self.reports.iter().flatten();
        amounts::time_unit(longest.map(|report| report.makespan_s).fold(0.0, f64::max))
    }

    fn bars(&self) -> StackedBarChart {
        let (unit_s, unit) = self.makespan_unit();
        let rows = self.rows().map(|(setting, runs, _)| {
            let makespan = metrics::makespan().estimate(runs);
            let goodput = metrics::goodput().format(runs);
            let note = match runs {
                [_] => format!("goodput {goodput}"),
                runs => format!("{}, goodput {goodput}", metrics::makespan().format(runs)),
            };
            StackedBar {
                name: self.cells(setting).collect::<Vec<_>>().join(", "),
                lengths: vec![makespan.map_or(0.0, |figure| figure.mean) / unit_s],
                note,
            }
        });
        StackedBarChart {
            title: "Makespan and goodput.".to_owned(),
            description: format!(
                "The length of a bar is the makespan; rows are {}.",
                self.keys.join(", ")
            ),
            x_title: format!("makespan ({unit})"),
            segments: vec!["makespan".to_owned()],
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

/// Parses a number with an optional unit: `1.5`, `"64MiB"`, `20 ms`.
fn parse_quantity(value: &str) -> Option<(f64, String)> {
    let value = value.trim().trim_matches(['"', '\'']);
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
        let wanted = "\
sample by fast_abort, seed 7, latency=20ms; after the bytes, losses by cause
  fast_abort  makespan  complete  received  goodput  lost core days  top messages  top bytes  evicted  failed  fast abort  open at the end
  1.5           30.0 d        no   122 141   83.5 %            2100       900 000    40.0 GB  161 000      86         600                3
  2             60.0 d       yes   122 141   83.5 %            2100       900 000    40.0 GB  161 000      86         600                3
1 of 2 are not complete
";
        assert_eq!(sweep.text(), wanted);
        let csv = sweep.csv();
        assert!(
            csv.starts_with("fast_abort,makespan_s,is_complete,received,goodput,core_days.lost,"),
            "{csv}"
        );
        assert!(csv.contains("\r\n1.5,2592000,0,122141,"), "{csv}");
    }

    #[test]
    fn one_number_is_plotted_and_other_settings_are_bars() {
        let numbers = sweep(&[("1.5", "20ms"), ("3", "20ms"), ("2", "20ms")]);
        let (title, places) = numbers.axis().expect("one number");
        assert_eq!(
            (title.as_str(), places),
            ("fast_abort", vec![1.5, 3.0, 2.0])
        );
        let units = sweep(&[("1", "\"20ms\""), ("1", "\"40ms\"")]);
        assert_eq!(
            units.axis().map(|axis| axis.0),
            Some("latency (ms)".to_owned())
        );
        for bars in [
            sweep(&[("1", "20ms"), ("1", "1s")]),
            sweep(&[("1", "files"), ("1", "time")]),
            sweep(&[("1", "1s"), ("2", "2s")]),
        ] {
            assert_eq!(bars.axis(), None);
            let figure = bars.chart().svg_file();
            assert!(figure.contains("goodput 83.5 %"), "{figure}");
        }
    }

    #[test]
    fn values_are_numbers_with_a_unit_or_none() {
        assert_eq!(parse_quantity("1.5"), Some((1.5, String::new())));
        assert_eq!(parse_quantity("'64 MiB'"), Some((64.0, "MiB".to_owned())));
        for wrong in ["", "files", "1h30m", "1e5", "{ fixed = 1 }"] {
            assert_eq!(parse_quantity(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_page_escapes_settings() {
        let html = sweep(&[("<b>", "1"), ("</td>", "1")]).page();
        assert!(
            !html.contains("<b>") && !html.contains("</td></td>"),
            "{html}"
        );
    }
}
