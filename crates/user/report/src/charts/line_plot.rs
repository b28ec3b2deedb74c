//! A line plot of means with confidence intervals. An axis is logarithmic if its values span a wide
//! range.

use super::axes::Axes;
use super::figure::{Canvas, Drawing, Figure};
use super::scale::{Scale, Ticks};
use super::style::{self, LegendEntry, SeriesStyle};
use crate::amounts::number;
use crate::markup::tag;
use crate::table::Table;

/// Several series plotted against one variable.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LinePlot {
    pub x_title: String,
    pub y_title: String,
    /// The name and points of each line. Points are ordered from left to right.
    pub lines: Vec<(String, Vec<IntervalPoint>)>,
}

/// A mean with its confidence interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct IntervalPoint {
    pub x: f64,
    pub mean: f64,
    /// Half the width of the interval.
    pub half_width: f64,
}

/// A linear or logarithmic axis.
struct Axis {
    scale: Scale,
    is_logarithmic: bool,
}

impl Axis {
    /// Chooses a scale for `means` that also covers the upper interval bounds in `upper_bounds`.
    fn covering(means: impl Iterator<Item = f64>, upper_bounds: impl Iterator<Item = f64>) -> Axis {
        let (lowest_mean, highest_mean) = means
            .fold((f64::INFINITY, 0.0_f64), |(low, high), mean| (low.min(mean), high.max(mean)));
        let is_logarithmic = lowest_mean > 0.0 && highest_mean >= LOGARITHMIC_RATIO * lowest_mean;
        let highest_bound = upper_bounds.fold(highest_mean, f64::max);
        let scale = if is_logarithmic {
            Scale::new(lowest_mean.log10().floor(), highest_bound.log10().ceil())
        } else {
            Scale::around([lowest_mean.min(0.0), highest_bound])
        };
        Axis { scale, is_logarithmic }
    }

    fn to_scale_value(&self, number: f64) -> f64 {
        if self.is_logarithmic { number.log10() } else { number }.max(self.scale.low)
    }

    fn ticks(&self) -> Ticks {
        if self.is_logarithmic { self.scale.ticks_of_logarithms() } else { self.scale.ticks(5) }
    }
}

impl LinePlot {
    pub fn draw(&self, id: &'static str) -> Figure {
        let title = format!("{} by {}.", self.y_title, self.x_title);
        let mut values =
            Table::new(&title, ["line", &self.x_title, &self.y_title, "half of the interval"]);
        for (name, points) in &self.lines {
            for point in points {
                let numbers = [point.x, point.mean, point.half_width].map(number);
                values.push([name.clone()].into_iter().chain(numbers));
            }
        }
        let description =
            "A mark for each setting. With several seeds, a bar is the 95 % interval of the mean.";
        Figure::new(id, &title, description, values, |canvas| self.draw_on(canvas))
    }

    fn draw_on(&self, canvas: &Canvas) -> Drawing {
        let points = || self.lines.iter().flat_map(|(_, points)| points);
        let x_axis = Axis::covering(points().map(|point| point.x), std::iter::empty());
        let upper_bounds = points().map(|point| point.mean + point.half_width);
        let y_axis = Axis::covering(points().map(|point| point.mean), upper_bounds);
        let named_lines = self.lines.iter().enumerate().filter(|(_, line)| !line.0.is_empty());
        let entries =
            Vec::from_iter(named_lines.map(|(n, line)| LegendEntry {
                label: line.0.clone(),
                style: SeriesStyle::Line(n),
            }));
        let (legend, legend_height) = style::legend(canvas, &entries, 80.0);
        let axes = Axes {
            left: 80.0,
            top: legend_height + 20.0,
            width: canvas.width - 106.0,
            height: 300.0,
            x: x_axis.scale,
            y: y_axis.scale,
        };
        let mut elements = vec![
            legend,
            axes.left_axis(&y_axis.ticks(), &self.y_title),
            axes.bottom_axis(&x_axis.ticks(), &self.x_title),
        ];
        // `side` selects the interval's lower end (-1), the mean (0) or the upper end (1).
        let to_pixels = |point: &IntervalPoint, side: f64| {
            axes.point_px(
                x_axis.to_scale_value(point.x),
                y_axis.to_scale_value(point.mean + side * point.half_width),
            )
        };
        for (n, (_, points)) in self.lines.iter().enumerate() {
            elements.push(
                SeriesStyle::Line(n)
                    .line(style::path(points.iter().map(|point| to_pixels(point, 0.0)))),
            );
            for point in points {
                let bar = tag("path").attr("class", format!("line {}", style::color_class(n)));
                let interval = style::path([to_pixels(point, -1.0), to_pixels(point, 1.0)]);
                elements.push(bar.attr("d", interval).empty());
                let (left, top) = to_pixels(point, 0.0);
                elements.push(style::marker(n, left, top));
            }
        }
        Drawing { height: axes.bottom() + 54.0, elements }
    }
}

/// An axis is logarithmic if its maximum is at least this many times its minimum.
const LOGARITHMIC_RATIO: f64 = 16.0;
