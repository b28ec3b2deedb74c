//! A chart of vertically stacked panels that share an x axis, which shows time or a parameter.
//! Events are marked with letters.

use std::ops::Range;

use super::axes::Axes;
use super::event_marks::{self, EventMark};
use super::figure::{Canvas, Drawing, Figure};
use super::scale::{Scale, Ticks};
use super::style::{self, LegendEntry, SeriesStyle};
use crate::amounts::number;
use crate::markup::{Markup, all};
use crate::table::Table;

/// The maximum number of rows in the chart's data table.
const TABLE_ROWS_MAX: usize = 24;

/// Panels that share an x axis, ordered from top to bottom.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Panels {
    pub title: String,
    /// A description of the chart in a sentence or two.
    pub description: String,
    pub x_title: String,
    pub panels: Vec<Panel>,
    /// The events, from left to right.
    pub events: Vec<EventMark>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Panel {
    pub y_title: String,
    pub style: PanelStyle,
    pub series: Vec<Series>,
}

/// How a panel draws its series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanelStyle {
    /// Hatched step functions, stacked. A value holds until the next point, so the last point only
    /// ends the series. All series have their points at the same positions.
    StackedAreas,
    /// Dashed lines from point to point.
    Lines,
    /// Dashed lines with a marker at each point.
    LinesAndMarkers,
    /// Lines of task counts, coloured by task phase. The series named "done" and "failed" each have
    /// their own colour, and any other series has the colour of unfinished tasks.
    Phases,
}

/// A named series of points.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Series {
    /// The name in the legend.
    pub name: String,
    /// The `(x, y)` points, ordered from left to right.
    pub points: Vec<(f64, f64)>,
}

impl Panels {
    pub fn draw(&self, id: &'static str) -> Figure {
        Figure::new(id, &self.title, &self.description, self.values(), |canvas| {
            self.draw_on(canvas)
        })
    }

    fn draw_on(&self, canvas: &Canvas) -> Drawing {
        let id = &canvas.id;
        let entries = self.legend_entries();
        let (legend, legend_height) = match entries.len() {
            0 | 1 => (Markup::default(), 0.0),
            _ => style::legend(canvas, &entries, LEFT_PX),
        };
        let width = canvas.width - LEFT_PX - RIGHT_PX;
        let top = legend_height + event_marks::height(&self.events, width) + 14.0;
        let all_axes = self.all_axes(top, width);
        let bottom = all_axes.last().map_or(0.0, Axes::bottom);
        let mut elements = vec![style::hatch_patterns(id, entries.len()), legend];
        let mut first_series = 0;
        for (panel, axes) in self.panels.iter().zip(&all_axes) {
            elements.push(axes.left_axis(&panel.ticks(axes), &panel.y_title));
            elements.push(panel.draw(id, axes, first_series));
            elements.push(axes.baseline());
            first_series += panel.series.len();
        }
        if let Some((first, last)) = all_axes.first().zip(all_axes.last()) {
            elements.push(last.bottom_axis(&last.x.ticks(last.x_tick_count()), &self.x_title));
            elements.push(event_marks::draw(&self.events, first, bottom));
        }
        Drawing { height: bottom + 56.0, elements }
    }

    /// Builds the data table by sampling each series at up to `TABLE_ROWS_MAX` x positions.
    fn values(&self) -> Table {
        let series = || self.panels.iter().flat_map(|panel| &panel.series);
        let names = series().map(|series| &series.name);
        let mut table = Table::new(&self.title, [&self.x_title].into_iter().chain(names));
        let mut positions: Vec<f64> =
            series().flat_map(|series| &series.points).map(|point| point.0).collect();
        positions.sort_by(f64::total_cmp);
        positions.dedup();
        let stride = positions.len().div_ceil(TABLE_ROWS_MAX).max(1);
        for &at in positions.iter().rev().step_by(stride).rev() {
            let cells = series().map(|series| {
                let before = series.points.iter().rfind(|(x, _)| *x <= at);
                before.map_or_else(String::new, |&(_, y)| number(y))
            });
            table.push([number(at)].into_iter().chain(cells));
        }
        table
    }

    fn all_axes(&self, top: f64, width: f64) -> Vec<Axes> {
        let mut top = top;
        let x = self.x_scale();
        let all_axes = self.panels.iter().map(|panel| {
            let axes = Axes {
                left: LEFT_PX,
                top,
                width,
                height: HEIGHT_PX,
                x,
                y: Scale::new(0.0, panel.maximum() * 1.06),
            };
            top = axes.bottom() + 30.0;
            axes
        });
        all_axes.collect()
    }

    /// Returns the x scale. A time axis starts at zero. If all panels use markers, the axis shows a
    /// parameter instead, and covers only the parameter's range.
    fn x_scale(&self) -> Scale {
        let xs = || {
            let panels = self.panels.iter().flat_map(|panel| &panel.series);
            panels.flat_map(|series| series.points.iter().map(|point| point.0))
        };
        let events = self.events.iter().map(|event| event.at);
        let high = xs().chain(events).fold(0.0, f64::max);
        if self.panels.iter().any(|panel| panel.style != PanelStyle::LinesAndMarkers) {
            return Scale::new(0.0, high);
        }
        let low = xs().fold(f64::INFINITY, f64::min);
        let margin = 0.04 * (high - low);
        Scale::new(low - margin, high + margin)
    }

    fn legend_entries(&self) -> Vec<LegendEntry> {
        let series = self
            .panels
            .iter()
            .flat_map(|panel| panel.series.iter().map(|series| (panel.style, series)));
        let entries = series.enumerate().map(|(n, (style, series))| LegendEntry {
            label: series.name.clone(),
            style: match style {
                PanelStyle::StackedAreas => SeriesStyle::Area(n),
                PanelStyle::Lines | PanelStyle::LinesAndMarkers => SeriesStyle::Line(n),
                PanelStyle::Phases => SeriesStyle::of_phase(&series.name),
            },
        });
        entries.collect()
    }
}

impl Panel {
    /// Returns the highest value drawn, or 1 if there is none above zero.
    fn maximum(&self) -> f64 {
        let values =
            |series: &Series| -> Vec<f64> { series.points.iter().map(|&(_, y)| y).collect() };
        let maximum = match self.style {
            PanelStyle::StackedAreas => {
                let mut sums: Vec<f64> = Vec::new();
                for series in &self.series {
                    sums = add_elementwise(&sums, &values(series));
                }
                sums.into_iter().fold(0.0, f64::max)
            }
            PanelStyle::Lines | PanelStyle::LinesAndMarkers | PanelStyle::Phases => {
                let all = self.series.iter().flat_map(values);
                all.fold(0.0, f64::max)
            }
        };
        if maximum.is_finite() && maximum > 0.0 { maximum } else { 1.0 }
    }

    fn ticks(&self, axes: &Axes) -> Ticks {
        let mut points = self.series.iter().flat_map(|series| &series.points);
        if points.all(|&(_, y)| y.fract() == 0.0) { axes.y.ticks_whole(4) } else { axes.y.ticks(4) }
    }

    /// Draws the series. `first` is the chart-wide index of the first series, which sets its style.
    fn draw(&self, id: &str, axes: &Axes, first: usize) -> Markup {
        match self.style {
            PanelStyle::StackedAreas => self.areas(id, axes, first),
            PanelStyle::Phases => all(self.series.iter().map(|series| {
                let pixels = series.points.iter().map(|&(x, y)| axes.point_px(x, y));
                SeriesStyle::of_phase(&series.name).line(style::path(pixels))
            })),
            PanelStyle::Lines | PanelStyle::LinesAndMarkers => {
                all(self.series.iter().enumerate().map(|(n, series)| {
                    let pixels: Vec<_> =
                        series.points.iter().map(|&(x, y)| axes.point_px(x, y)).collect();
                    let line =
                        SeriesStyle::Line(first + n).line(style::path(pixels.iter().copied()));
                    let is_marked = self.style == PanelStyle::LinesAndMarkers;
                    let marked = pixels.into_iter().filter(|_| is_marked);
                    let marks = marked.map(|(x, y)| style::marker(first + n, x, y));
                    all([line].into_iter().chain(marks))
                }))
            }
        }
    }

    /// Draws each series as a layer on top of the sum of the previous series.
    fn areas(&self, id: &str, axes: &Axes, first_series: usize) -> Markup {
        let mut upper_edge: Vec<f64> = Vec::new();
        let areas = self.series.iter().enumerate().map(|(n, series)| {
            let values: Vec<f64> = series.points.iter().map(|&(_, y)| y).collect();
            let lower_edge = add_elementwise(&vec![0.0; values.len()], &upper_edge);
            upper_edge = add_elementwise(&upper_edge, &values);
            let outlines: String = nonzero_ranges(&values)
                .map(|steps| outline(axes, series, &lower_edge, &upper_edge, steps))
                .collect();
            if outlines.is_empty() {
                Markup::default()
            } else {
                style::hatched_area(id, first_series + n, outlines)
            }
        });
        all(areas)
    }
}

/// Returns the ranges of consecutive steps whose value is not zero; only these are outlined.
fn nonzero_ranges(values: &[f64]) -> impl Iterator<Item = Range<usize>> {
    // The last point marks the end of the last step, so there is one step fewer than points.
    let steps = values.len().saturating_sub(1);
    let ranges = values[..steps].chunk_by(|a, b| (*a == 0.0) == (*b == 0.0));
    let mut from = 0;
    let ranges = ranges.map(move |range| {
        let start = from;
        from += range.len();
        (start..from, range.iter().any(|value| *value != 0.0))
    });
    ranges.filter(|(_, is_nonzero)| *is_nonzero).map(|(range, _)| range)
}

/// Returns the closed SVG path around a range of steps in one stacked layer.
fn outline(
    axes: &Axes,
    series: &Series,
    lower_edge: &[f64],
    upper_edge: &[f64],
    steps: Range<usize>,
) -> String {
    let ends = steps.start..=steps.end;
    let points = &series.points[ends.clone()];
    let upper_corners = step_corners(points, &upper_edge[ends.clone()]);
    let lower_corners = step_corners(points, &lower_edge[ends]).into_iter().rev();
    let corners = upper_corners.into_iter().chain(lower_corners);
    style::path(corners.map(|(x, y)| axes.point_px(x, y))) + "Z"
}

/// Returns the corners of the step function with these heights at the positions of `points`.
fn step_corners(points: &[(f64, f64)], heights: &[f64]) -> Vec<(f64, f64)> {
    let steps = points.windows(2).zip(heights);
    let corners = steps.flat_map(|(pair, height)| [(pair[0].0, *height), (pair[1].0, *height)]);
    corners.collect()
}

/// Adds two series element by element; missing elements are zero.
fn add_elementwise(left: &[f64], right: &[f64]) -> Vec<f64> {
    let at = |values: &[f64], n: usize| values.get(n).copied().unwrap_or(0.0);
    let count = left.len().max(right.len());
    (0..count).map(|n| at(left, n) + at(right, n)).collect()
}

const LEFT_PX: f64 = 72.0;
const RIGHT_PX: f64 = 20.0;
const HEIGHT_PX: f64 = 180.0;

#[cfg(test)]
mod tests {
    use super::*;

    fn panels(style: PanelStyle) -> Panels {
        let series = |name: &str, values: [f64; 3]| Series {
            name: name.to_owned(),
            points: (0..3).map(f64::from).zip(values).collect(),
        };
        Panels {
            title: "Workers".to_owned(),
            panels: vec![Panel {
                y_title: "workers".to_owned(),
                style,
                series: vec![
                    series("a", [1.0, 2.0, 0.0]),
                    series("b", [3.0, 1.0, 0.0]),
                    series("none", [0.0; 3]),
                ],
            }],
            events: vec![EventMark {
                at: 1.0,
                label: "A".to_owned(),
                description: "it rains".to_owned(),
            }],
            ..Panels::default()
        }
    }

    #[test]
    fn layers_are_stacked_and_empty_layers_are_skipped() {
        let panels = panels(PanelStyle::StackedAreas);
        assert_eq!(panels.panels[0].maximum(), 4.0);
        let drawn = panels.draw("w").svg_file();
        // Expect two layers and three legend entries.
        assert_eq!(drawn.as_str().matches("class=\"area").count(), 5, "{}", drawn.as_str());
        assert_eq!(drawn.as_str().matches("class=\"event\"").count(), 1);
    }

    #[test]
    fn a_value_holds_until_the_next_point() {
        let series = &panels(PanelStyle::StackedAreas).panels[0].series[0];
        let corners = step_corners(&series.points, &[1.0, 2.0, 0.0]);
        assert_eq!(corners, [(0.0, 1.0), (1.0, 1.0), (1.0, 2.0), (2.0, 2.0)]);
    }

    #[test]
    fn a_layer_without_height_has_no_outline() {
        let ranges = |values: &[f64]| nonzero_ranges(values).collect::<Vec<_>>();
        // The last value only ends the series, so it belongs to no range.
        assert_eq!(ranges(&[0.0, 1.0, 2.0, 0.0, 3.0, 9.0]), [1..3, 4..5]);
        assert_eq!(ranges(&[1.0, 0.0, 2.0, 0.0]), [0..1, 2..3]);
        assert!(ranges(&[0.0, 5.0]).is_empty());
        assert!(ranges(&[]).is_empty());
    }

    #[test]
    fn every_style_can_be_drawn_without_points() {
        for style in [PanelStyle::StackedAreas, PanelStyle::Lines, PanelStyle::LinesAndMarkers] {
            let mut empty = panels(style);
            empty.panels[0].series.iter_mut().for_each(|series| series.points.clear());
            for panels in [empty, panels(style), Panels::default()] {
                let figure = panels.draw("p").html();
                let figure = figure.as_str();
                assert!(!figure.contains("NaN") && !figure.contains("inf"), "{figure}");
            }
        }
    }
}
