//! Percentiles of several distributions on a logarithmic scale.

use super::axes::Axes;
use super::figure::{Canvas, Drawing, Figure};
use super::scale::Scale;
use super::style;
use crate::amounts::number;
use crate::markup::{Markup, all, tag};
use crate::table::Table;

/// A row of markers for each distribution, on a logarithmic scale.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PercentileChart {
    pub title: String,
    /// A description of the chart in a sentence or two.
    pub description: String,
    pub x_title: String,
    /// The names of the percentiles, in ascending order.
    pub percentile_names: Vec<String>,
    /// The rows, ordered from top to bottom.
    pub rows: Vec<PercentileRow>,
    /// Values at which a dashed line crosses all rows. The description says what they mean.
    pub limits: Vec<f64>,
}

/// The percentiles of one distribution.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PercentileRow {
    /// The label to the left of the row.
    pub name: String,
    /// A value for each percentile. Zero is drawn at the left edge.
    pub values: Vec<f64>,
}

impl PercentileChart {
    pub fn draw(&self, id: &'static str) -> Figure {
        Figure::new(id, &self.title, &self.description, self.values(), |canvas| {
            self.draw_on(canvas)
        })
    }

    fn draw_on(&self, canvas: &Canvas) -> Drawing {
        let name_widths = self.rows.iter().map(|row| style::text_width(&row.name));
        let left =
            NAME_GAP_PX + name_widths.fold(0.0, f64::max).min(canvas.width / 3.0) + NAME_SLACK_PX;
        let count = self.rows.len().max(1) as f64;
        let axes = Axes {
            left,
            top: 40.0,
            width: canvas.width - left - 30.0,
            height: ROW_PX * count,
            x: self.exponents(),
            y: Scale::new(0.0, count),
        };
        let rows = self.rows.iter().enumerate().map(|(n, row)| {
            let y = axes.top + ROW_PX * (n as f64 + 0.5);
            draw_row(&axes, row, y)
        });
        // Draw the axis without ticks, because `draw_grid` draws the labels.
        let mut no_ticks = axes.x.ticks(1);
        no_ticks.positions.clear();
        Drawing {
            elements: vec![
                self.legend(if canvas.is_narrow() { 10.0 } else { left }),
                draw_grid(&axes),
                all(self.limits.iter().map(|limit| limit_line(&axes, *limit))),
                all(rows),
                axes.bottom_axis(&no_ticks, &self.x_title),
            ],
            height: axes.bottom() + 54.0,
        }
    }

    fn values(&self) -> Table {
        let mut table =
            Table::new(&self.title, [&self.x_title].into_iter().chain(&self.percentile_names));
        for row in &self.rows {
            table
                .push([row.name.clone()].into_iter().chain(row.values.iter().copied().map(number)));
        }
        table
    }

    /// Returns the x scale: the range of base-10 exponents that covers all values and limits.
    fn exponents(&self) -> Scale {
        let values = self.rows.iter().flat_map(|row| &row.values).chain(&self.limits);
        let exponents = values
            .filter(|value| value.is_finite() && **value > 0.0)
            .map(|value| value.log10().clamp(-EXPONENT_MAX, EXPONENT_MAX));
        let (low, high) = exponents.fold((f64::INFINITY, f64::NEG_INFINITY), |(low, high), at| {
            (low.min(at), high.max(at))
        });
        Scale::new(low.floor(), high.ceil())
    }

    fn legend(&self, left: f64) -> Markup {
        let mut x = left;
        all(self.percentile_names.iter().enumerate().map(|(n, name)| {
            let label = tag("text").coord("x", x + 12.0).coord("y", 18.5).text(name);
            let entry = all([style::marker(n, x, 14.0), label]);
            x += 36.0 + style::text_width(name);
            entry
        }))
    }
}

fn limit_line(axes: &Axes, limit: f64) -> Markup {
    let x = axes.x_px(limit.log10().max(axes.x.low).min(axes.x.high));
    let line = tag("line").attr("class", "event").coord("x1", x).coord("x2", x);
    line.coord("y1", axes.top).coord("y2", axes.bottom()).empty()
}

/// Draws a line at each power of ten, and labels as many lines as there is space for.
fn draw_grid(axes: &Axes) -> Markup {
    let low = axes.x.low as i32;
    let high = axes.x.high as i32;
    let label_stride = (f64::from(high - low) * LABEL_WIDTH_PX / axes.width).ceil().max(1.0) as i32;
    all((low..=high).map(|exponent| {
        let x = axes.x_px(f64::from(exponent));
        let line = tag("line").attr("class", "grid").coord("x1", x).coord("x2", x);
        let label = tag("text").attr("class", "tick").attr("text-anchor", "middle");
        let decimals = usize::try_from(-exponent).unwrap_or(0);
        let label = label.coord("x", x).coord("y", axes.bottom() + 20.0);
        let label = (exponent % label_stride == 0)
            .then(|| label.text(format!("{:.decimals$}", 10_f64.powi(exponent))));
        all([line.coord("y1", axes.top).coord("y2", axes.bottom()).empty()]
            .into_iter()
            .chain(label))
    }))
}

/// Draws one row at height `y`: its name, and its percentile markers joined by a line.
fn draw_row(axes: &Axes, row: &PercentileRow, y: f64) -> Markup {
    let name = tag("text").attr("class", "tick").attr("text-anchor", "end");
    let name = name.coord("x", axes.left - NAME_GAP_PX).coord("y", y + 4.5);
    let name = name.text(style::shorten(&row.name, axes.left - NAME_GAP_PX - NAME_SLACK_PX + 2.0));
    let to_pixels = |value: f64| {
        let exponent = if value > 0.0 { value.log10() } else { axes.x.low };
        (axes.x_px(exponent.clamp(axes.x.low, axes.x.high)), y)
    };
    let points: Vec<_> = row.values.iter().map(|value| to_pixels(*value)).collect();
    let line = tag("path").attr("class", "line faint");
    let marks = points.iter().enumerate().map(|(n, &(x, y))| style::marker(n, x, y));
    all([name, line.attr("d", style::path(points.iter().copied())).empty()]
        .into_iter()
        .chain(marks))
}

/// The distance between a row's name and the plot area.
const NAME_GAP_PX: f64 = 14.0;
/// Room for a name whose letters are wider than the mean.
const NAME_SLACK_PX: f64 = 10.0;
/// The space for one number on the axis.
const LABEL_WIDTH_PX: f64 = 52.0;
const ROW_PX: f64 = 30.0;

/// The axis is clamped to this power of ten in both directions.
const EXPONENT_MAX: f64 = 12.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_each_power_of_ten_and_handles_zero() {
        let chart = PercentileChart {
            limits: Vec::new(),
            percentile_names: ["half", "nine of ten"].map(str::to_owned).to_vec(),
            rows: vec![PercentileRow {
                name: "lease <to> start".to_owned(),
                values: vec![0.0, 0.02, 300.0],
            }],
            ..PercentileChart::default()
        };
        let figure = chart.draw("r").html();
        let figure = figure.as_str();
        for label in [">0.01<", ">0.1<", ">1<", ">10<", ">100<", ">1000<", "lease &lt;to&gt;"] {
            assert!(figure.contains(label), "{label} in {figure}");
        }
        assert!(!figure.contains("inf") && !figure.contains("NaN"), "{figure}");
    }

    #[test]
    fn empty_chart_renders() {
        let figure = PercentileChart::default().draw("r").html();
        assert!(!figure.as_str().contains("inf"), "{}", figure.as_str());
    }
}
