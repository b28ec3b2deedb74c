//! Compares runs side by side: a table with ratios to the first run, and charts.

use serde_json::{Value, json};

use super::estimate::Estimate;
use super::metrics::{self, Metric};
use muster_report::charts::panels::{Panel, PanelStyle, Panels, Series};
use muster_report::charts::stacked_bars::{StackedBar, StackedBarChart};
use muster_report::escape::escape_lines;
use muster_report::page::{page, section};
use muster_report::table::Table;
use muster_report::{amounts, csv};

/// A comparison of several scenarios or configurations ("sides"). Ratios are relative to the first
/// side.
#[derive(Clone, Debug)]
pub struct Comparison {
    sides: Vec<Side>,
    metrics: Vec<Metric>,
}

/// One column of a comparison: a scenario with its settings, either just simulated or read from
/// saved reports.
#[derive(Clone, Debug)]
pub struct Side {
    /// The name in this comparison.
    pub name: String,
    /// One JSON report per seed. Never empty.
    pub runs: Vec<Value>,
}

impl Side {
    /// The report of the first seed.
    fn first_report(&self) -> &Value {
        self.runs.first().unwrap_or(&Value::Null)
    }
}

impl Comparison {
    /// The name of the JSON schema.
    pub const SCHEMA: &'static str = "muster.sim.compare/1";

    pub fn new(sides: Vec<Side>) -> Comparison {
        let reports: Vec<Value> = sides.iter().flat_map(|side| side.runs.clone()).collect();
        Comparison { metrics: metrics::comparison_metrics(&reports), sides }
    }

    /// Returns the table for a terminal.
    pub fn text(&self) -> String {
        escape_lines(&(self.table().plain() + &self.bottlenecks().plain()))
    }

    /// Returns one line of JSON with the schema `muster.sim.compare/1`.
    ///
    /// The key `figures` lists the metrics. Each has every side's mean, half the width of its 95 %
    /// confidence interval, and its ratio to the first side. Missing values are null. The key `set`
    /// holds a side's `--set` overrides.
    pub fn json(&self) -> String {
        let field =
            |side: &Side, key: &str| side.first_report().get(key).cloned().unwrap_or_default();
        let sides = self.sides.iter().map(|side| {
            json!({
                "name": side.name,
                "scenario": field(side, "scenario"),
                "seed": field(side, "seed"),
                "seeds": side.runs.iter().map(|run| run.get("seed")).collect::<Vec<_>>(),
                "set": field(side, "set"),
                "trace_hash": field(side, "trace_hash"),
            })
        });
        let metric_rows = self.metrics.iter().map(|metric| {
            let estimates = self.sides.iter().map(|side| metric.estimate(&side.runs));
            let estimates: Vec<Option<Estimate>> = estimates.collect();
            let values = estimates.iter().map(|estimate| Some(estimate.as_ref()?.mean));
            let half_widths = estimates.iter().map(|estimate| estimate.as_ref()?.half_width);
            let differs = self.sides.iter().map(|side| self.differs(metric, side));
            let ratios = self.sides.iter().map(|side| self.ratio(metric, side));
            json!({
                "name": metric.name(),
                "values": values.collect::<Vec<_>>(),
                "half_widths": half_widths.collect::<Vec<_>>(),
                "ratios": ratios.collect::<Vec<_>>(),
                "differs": differs.collect::<Vec<_>>(),
            })
        });
        let line = json!({
            "schema": Self::SCHEMA,
            "sides": sides.collect::<Vec<_>>(),
            "figures": metric_rows.collect::<Vec<_>>(),
        });
        line.to_string()
    }

    /// Returns the table as CSV, with plain numbers.
    pub fn csv(&self) -> String {
        let mut header = vec!["figure".to_owned()];
        for side in &self.sides {
            header.extend([side.name.clone(), format!("{} half width", side.name)]);
        }
        let to_cell = |number: Option<f64>| number.map_or(String::new(), |n| n.to_string());
        let rows = self.metrics.iter().map(|metric| {
            let mut row = vec![metric.name()];
            for side in &self.sides {
                let estimate = metric.estimate(&side.runs);
                let mean = estimate.as_ref().map(|figure| figure.mean);
                let half_width = estimate.and_then(|figure| figure.half_width);
                row.extend([to_cell(mean), to_cell(half_width)]);
            }
            row
        });
        csv::file([header].into_iter().chain(rows))
    }

    /// Returns the comparison as a page.
    pub fn page(&self) -> String {
        let names: Vec<&str> = self.sides.iter().map(|side| side.name.as_str()).collect();
        let title = match names.as_slice() {
            [only] => format!("{only}, seed by seed"),
            [first, second] => format!("{first} and {second} compared"),
            names => format!("{} runs compared", names.len()),
        };
        let (unit_s, unit) = amounts::time_unit(self.largest_mean(&metrics::makespan()));
        let makespan = self.bars(&metrics::makespan(), unit_s, unit);
        let messages = self.bars(&metrics::master_messages(), 1e3, "thousands of messages");
        let bytes = self.bars(&metrics::master_bytes(), 1e6, "MB");
        let cpu_load = self.bars(&metrics::master_load(), 0.01, "% of a CPU core");
        page(
            &title,
            if self.has_multiple_seeds() {
                "Each column is the mean of several simulations, with its 95 % interval; beside it is its ratio to the first."
            } else {
                "Each column is a simulation; beside it is its ratio to the first."
            },
            [
                section("Results", [self.table().html(), self.bottlenecks().html()]),
                section("Results over time", [self.progress().draw("progress").html()]),
                section("Makespan", [makespan.draw("makespan").html()]),
                section("Core time", [self.core_time().draw("core-time").html()]),
                section(
                    "Load of the masters",
                    [
                        messages.draw("messages").html(),
                        bytes.draw("bytes").html(),
                        cpu_load.draw("processor-time").html(),
                    ],
                ),
            ],
        )
    }

    fn ratio(&self, metric: &Metric, side: &Side) -> Option<f64> {
        let first = self.sides.first()?;
        metric.ratio(&side.runs, &first.runs)
    }

    /// Whether a side differs significantly from the first.
    fn differs(&self, metric: &Metric, side: &Side) -> Option<bool> {
        let first = self.sides.first()?;
        metric.differs(&side.runs, &first.runs)
    }

    /// Whether every side has several runs, so that significance can be tested.
    fn has_multiple_seeds(&self) -> bool {
        self.sides.iter().all(|side| side.runs.len() > 1)
    }

    fn table(&self) -> Table {
        let mut columns = vec!["what".to_owned()];
        for (n, side) in self.sides.iter().enumerate() {
            columns.push(side.name.clone());
            if n > 0 {
                columns.push("ratio".to_owned());
            }
            if n > 0 && self.has_multiple_seeds() {
                columns.push("differs".to_owned());
            }
        }
        let caption = match self.sides.as_slice() {
            [_] => "Means and their 95 % intervals",
            _ => "Side by side",
        };
        let mut table = Table::new(caption, columns);
        for metric in &self.metrics {
            let mut row = vec![metric.label.clone()];
            for (n, side) in self.sides.iter().enumerate() {
                row.push(metric.format(&side.runs));
                if n > 0 {
                    let ratio = self.ratio(metric, side);
                    row.push(
                        ratio.map_or(amounts::UNKNOWN.to_owned(), |ratio| {
                            amounts::ratio(ratio, 1.0)
                        }),
                    );
                }
                if n > 0 && self.has_multiple_seeds() {
                    let differs = self.differs(metric, side);
                    let differs = differs.map(|differs| if differs { "yes" } else { "no" });
                    row.push(differs.unwrap_or(amounts::UNKNOWN).to_owned());
                }
            }
            table.push(row);
        }
        table
    }

    fn bottlenecks(&self) -> Table {
        let mut table = Table::new("Bottlenecks", ["side", "bottleneck", "CPU and disk costs"]);
        for side in &self.sides {
            let costs =
                if side.first_report()["has_costs"] == true { "counted" } else { "left out" };
            table.push([
                side.name.clone(),
                metrics::most_common_bottleneck(&side.runs),
                costs.to_owned(),
            ]);
        }
        table
    }

    fn largest_mean(&self, metric: &Metric) -> f64 {
        let estimates = self.sides.iter().filter_map(|side| metric.estimate(&side.runs));
        let means = estimates.map(|estimate| estimate.mean);
        means.fold(0.0, f64::max)
    }

    /// Charts a metric with one bar per side. Values are divided by `unit_size`, such as 1e6 for
    /// MB.
    fn bars(&self, metric: &Metric, unit_size: f64, unit: &str) -> StackedBarChart {
        let rows = self.sides.iter().map(|side| StackedBar {
            name: side.name.clone(),
            lengths: vec![
                metric.estimate(&side.runs).map_or(0.0, |figure| figure.mean) / unit_size,
            ],
            note: metric.format(&side.runs),
        });
        StackedBarChart {
            title: format!("{}.", metric.label),
            description: "One bar for each simulation.".to_owned(),
            x_title: unit.to_owned(),
            sections: vec![metric.label.clone()],
            rows: rows.collect(),
        }
    }

    fn core_time(&self) -> StackedBarChart {
        let rows = self.sides.iter().map(|side| {
            let days = |part: &str| {
                let days = side.first_report().pointer(&format!("/core_days/{part}"));
                days.and_then(Value::as_f64).unwrap_or(0.0)
            };
            StackedBar {
                name: side.name.clone(),
                lengths: ["busy", "lost", "idle"].map(days).to_vec(),
                note: format!("goodput {}", metrics::goodput().format(&side.runs)),
            }
        });
        StackedBarChart {
            title: "Core time of workers.".to_owned(),
            description: "Time in accepted attempts (busy), in other attempts (lost), and without a task (idle)."
                .to_owned(),
            x_title: "core days".to_owned(),
            sections: ["busy", "lost", "idle"].map(str::to_owned).to_vec(),
            rows: rows.collect(),
        }
    }

    /// Charts the results received over time. Each point is `(time, results so far)`.
    fn progress(&self) -> Panels {
        let number_field =
            |point: &Value, key: &str| point.get(key).and_then(Value::as_f64).unwrap_or(0.0);
        let points = |side: &Side| -> Vec<(f64, f64)> {
            let timeline = side.first_report().get("timeline").and_then(Value::as_array);
            let points = timeline.into_iter().flatten();
            points
                .map(|point| (number_field(point, "at_s"), number_field(point, "received")))
                .collect()
        };
        let mut series: Vec<Series> = self
            .sides
            .iter()
            .map(|side| Series { name: side.name.clone(), points: points(side) })
            .collect();
        let ends = series.iter().filter_map(|series| series.points.last());
        let (unit_s, unit) = amounts::time_unit(ends.map(|end| end.0).fold(0.0, f64::max));
        for series in &mut series {
            let step = series.points.len().div_ceil(POINTS_MAX).max(1);
            let last = series.points.last().copied();
            series.points = series.points.iter().copied().step_by(step).chain(last).collect();
            series.points.iter_mut().for_each(|point| point.0 /= unit_s);
        }
        Panels {
            title: "Results received so far.".to_owned(),
            description: "One line for each simulation; a steeper line means a higher throughput."
                .to_owned(),
            x_title: format!("{unit} since the start"),
            panels: vec![Panel { y_title: "results".to_owned(), style: PanelStyle::Lines, series }],
            events: Vec::new(),
        }
    }
}

/// Maximum number of points in a plotted series, which gives each point two pixels.
const POINTS_MAX: usize = 460;

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    fn comparison() -> Comparison {
        let side = |name: &str, factor: f64| {
            let mut report = fixture::report();
            report.makespan_s *= factor;
            report.is_complete = true;
            Side {
                name: name.to_owned(),
                runs: vec![serde_json::to_value(report).expect("a report is JSON")],
            }
        };
        Comparison::new(vec![side("flat", 1.0), side("<b>two</b>", 0.5)])
    }

    #[test]
    fn ratios_are_relative_to_the_first_side() {
        let text = comparison().text();
        let makespan = text.lines().find(|line| line.contains("Makespan"));
        let cells: Vec<&str> =
            makespan.expect("the table has a makespan row").split_whitespace().collect();
        assert_eq!(cells, ["Makespan", "30.0", "d", "15.0", "d", "0.500"]);
        let json: Value = serde_json::from_str(&comparison().json()).expect("JSON");
        assert_eq!(json["schema"], "muster.sim.compare/1");
        let figures = json["figures"].as_array().expect("figures");
        let makespan = figures.iter().find(|figure| figure["name"] == "makespan_s");
        assert_eq!(makespan.expect("the JSON has a makespan")["ratios"], json!([1.0, 0.5]));
    }

    #[test]
    fn a_page_escapes_names() {
        let html = comparison().page();
        assert!(!html.contains("<b>two") && html.contains("&lt;b&gt;two"), "{html}");
        assert!(!html.contains("NaN"));
    }

    #[test]
    fn empty_report_shows_unknown_values() {
        let side = |name: &str| Side { name: name.to_owned(), runs: vec![json!({})] };
        let comparison = Comparison::new(vec![side("a"), side("b")]);
        assert!(comparison.text().contains('-'));
        assert!(!comparison.page().contains("NaN"));
    }
}
