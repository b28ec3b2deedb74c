//! A plot of means with error bars.

use super::axes::Axes;
use super::figure::{Canvas, Drawing, Figure};
use super::scale::Scale;
use super::style;
use crate::amounts::number;
use crate::markup::{Markup, all, tag};
use crate::table::Table;

/// Means with error bars, joined by a line.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ErrorBarPlot {
    pub title: String,
    /// A description of the chart in a sentence or two.
    pub description: String,
    pub x_title: String,
    pub y_title: String,
    /// The points, ordered from left to right.
    pub points: Vec<Point>,
}

/// A mean with its standard deviation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    pub x: f64,
    pub mean: f64,
    /// The standard deviation.
    pub deviation: f64,
}

impl ErrorBarPlot {
    pub fn draw(&self, id: &'static str) -> Figure {
        Figure::new(id, &self.title, &self.description, self.values(), |canvas| {
            self.draw_on(canvas)
        })
    }

    fn draw_on(&self, canvas: &Canvas) -> Drawing {
        let bar_ends = |point: &Point| [point.mean - point.deviation, point.mean + point.deviation];
        let xs = || self.points.iter().map(|point| point.x);
        let margin = 0.04 * xs().fold(0.0, f64::max);
        let axes = Axes {
            left: 68.0,
            top: 16.0,
            width: canvas.width - 80.0,
            height: 236.0,
            x: Scale::new(
                xs().fold(f64::INFINITY, f64::min) - margin,
                xs().fold(0.0, f64::max) + margin,
            ),
            y: Scale::around(self.points.iter().flat_map(bar_ends)),
        };
        let line = style::path(self.points.iter().map(|point| axes.point_px(point.x, point.mean)));
        Drawing {
            height: axes.bottom() + 54.0,
            elements: vec![
                axes.left_axis(&axes.y.ticks(5), &self.y_title),
                axes.bottom_axis(&axes.x.ticks(5), &self.x_title),
                tag("path").attr("class", "line s0").attr("d", line).empty(),
                all(self.points.iter().map(|point| error_bar(&axes, point))),
            ],
        }
    }

    fn values(&self) -> Table {
        let mut table = Table::new(&self.title, [&self.x_title, &self.y_title, "deviation"]);
        for point in &self.points {
            table.push([point.x, point.mean, point.deviation].map(number));
        }
        table
    }
}

/// Draws a marker with its error bar; the caps keep short bars visible.
fn error_bar(axes: &Axes, point: &Point) -> Markup {
    let (x, y) = axes.point_px(point.x, point.mean);
    let high = axes.y_px(point.mean + point.deviation);
    let low = axes.y_px(point.mean - point.deviation);
    let shape = [
        style::path([(x, high), (x, low)]),
        style::path([(x - 5.0, high), (x + 5.0, high)]),
        style::path([(x - 5.0, low), (x + 5.0, low)]),
    ];
    all([
        tag("path").attr("class", "spread").attr("d", shape.concat()).empty(),
        style::marker(0, x, y),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mean_has_a_marker_and_a_bar() {
        let points =
            [(0.55, -84.0), (0.9, -25.0)].map(|(x, mean)| Point { x, mean, deviation: 6.0 });
        let points = ErrorBarPlot {
            title: "E(T)".to_owned(),
            points: points.to_vec(),
            ..ErrorBarPlot::default()
        };
        let figure = points.draw("energy").svg_file();
        assert_eq!(figure.matches("class=\"spread\"").count(), 2, "{figure}");
        assert_eq!(figure.matches("<circle").count(), 2, "{figure}");
        assert!(!figure.contains("NaN"), "{figure}");
    }

    #[test]
    fn plot_without_points_renders() {
        let figure = ErrorBarPlot::default().draw("none").html();
        assert!(
            !figure.as_str().contains("NaN") && !figure.as_str().contains("inf"),
            "{}",
            figure.as_str()
        );
    }
}
