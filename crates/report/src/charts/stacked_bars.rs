//! A chart of horizontal bars, each made of segments.

use super::axes::Axes;
use super::figure::Figure;
use super::scale::Scale;
use super::style::{self, LegendEntry, SeriesStyle};
use crate::amounts::number;
use crate::markup::{Markup, all, tag};
use crate::table::Table;

/// Stacked horizontal bars on one scale.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackedBarChart {
    pub title: String,
    /// A description of the chart in a sentence or two.
    pub description: String,
    pub x_title: String,
    /// The names of the segments, from left to right. The legend is omitted if there is only one.
    pub segments: Vec<String>,
    /// The bars, ordered from top to bottom.
    pub rows: Vec<StackedBar>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackedBar {
    /// The label to the left of the bar.
    pub name: String,
    /// The length of each segment.
    pub lengths: Vec<f64>,
    /// The text at the end of the bar.
    pub note: String,
}

impl StackedBarChart {
    pub fn draw(&self, id: &'static str) -> Figure {
        let entries: Vec<LegendEntry> = self
            .segments
            .iter()
            .enumerate()
            .map(|(n, text)| LegendEntry { label: text.clone(), style: SeriesStyle::Area(n) })
            .collect();
        let left = self.left_margin();
        let (legend, legend_height) = match entries.len() {
            0 | 1 => (Markup::default(), 0.0),
            _ => style::legend(id, &entries, left, 4.0, FIGURE_WIDTH_PX - left),
        };
        let axes = self.axes(left, legend_height + 12.0);
        let rows = self.rows.iter().enumerate().map(|(n, row)| {
            let center_y = axes.top + ROW_PX * (n as f64 + 0.5);
            draw(id, &axes, row, center_y)
        });
        let elements = vec![
            style::hatch_patterns(id, self.segments.len()),
            legend,
            grid_lines(&axes),
            all(rows),
            axes.bottom_axis(&axes.x.ticks(5), &self.x_title),
        ];
        Figure {
            id,
            title: self.title.clone(),
            values: self.values(),
            description: self.description.clone(),
            width: FIGURE_WIDTH_PX,
            height: axes.bottom() + 54.0,
            elements,
        }
    }

    fn values(&self) -> Table {
        let mut table = Table::new(&self.title, [&self.x_title].into_iter().chain(&self.segments));
        for row in &self.rows {
            table.push(
                [row.name.clone()].into_iter().chain(row.lengths.iter().copied().map(number)),
            );
        }
        table
    }

    fn max_label_width(&self, label_of: fn(&StackedBar) -> &str) -> f64 {
        let lengths = self.rows.iter().map(|row| truncate_label(label_of(row)).chars().count());
        lengths.max().unwrap_or(0) as f64 * style::CHARACTER_WIDTH_PX
    }

    /// Returns the x position at which the bars start, leaving space for the longest label.
    fn left_margin(&self) -> f64 {
        (self.max_label_width(|row| &row.name) + 20.0).max(LEFT_MIN_PX)
    }

    fn axes(&self, left: f64, top: f64) -> Axes {
        let right_margin = self.max_label_width(|row| &row.note) * BOLD_FACTOR + 16.0;
        let sums = self.rows.iter().map(|row| row.lengths.iter().sum::<f64>());
        let longest_bar = sums.filter(|sum| sum.is_finite()).fold(0.0, f64::max);
        let count = self.rows.len().max(1) as f64;
        Axes {
            left,
            top,
            width: FIGURE_WIDTH_PX - left - right_margin.max(RIGHT_MIN_PX),
            height: ROW_PX * count,
            x: Scale::new(0.0, longest_bar),
            y: Scale::new(0.0, count),
        }
    }
}

fn grid_lines(axes: &Axes) -> Markup {
    all(axes.x.ticks(5).positions.into_iter().map(|number| {
        let x = axes.x_px(number);
        let line = tag("line").attr("class", "grid").coord("x1", x).coord("x2", x);
        line.coord("y1", axes.top).coord("y2", axes.bottom()).empty()
    }))
}

/// Draws one bar with its name and its note.
fn draw(id: &str, axes: &Axes, row: &StackedBar, center_y: f64) -> Markup {
    let name = tag("text").attr("class", "tick").attr("text-anchor", "end");
    let name = name.coord("x", axes.left - 10.0).coord("y", center_y + 4.5);
    let mut elements = vec![name.text(truncate_label(&row.name))];
    let (top, bottom) = (center_y - 0.32 * ROW_PX, center_y + 0.32 * ROW_PX);
    let mut segment_start = 0.0;
    for (n, length) in row.lengths.iter().enumerate() {
        if length.is_finite() && *length > 0.0 {
            let (left, right) = (axes.x_px(segment_start), axes.x_px(segment_start + length));
            let corners = [(left, top), (right, top), (right, bottom), (left, bottom)];
            elements.push(style::hatched_area(id, n, style::path(corners) + "Z"));
            segment_start += length;
        }
    }
    let note = tag("text").attr("class", "direct");
    let note = note.coord("x", axes.x_px(segment_start) + 10.0).coord("y", center_y + 4.5);
    elements.push(note.text(truncate_label(&row.note)));
    all(elements)
}

/// Truncates a label to `LABEL_CHARS_MAX` characters.
fn truncate_label(text: &str) -> String {
    if text.chars().count() <= LABEL_CHARS_MAX {
        return text.to_owned();
    }
    let start: String = text.chars().take(LABEL_CHARS_MAX - 1).collect();
    start + "\u{2026}"
}

/// Width of bold text relative to regular text.
const BOLD_FACTOR: f64 = 1.15;

const FIGURE_WIDTH_PX: f64 = 1020.0;
const LEFT_MIN_PX: f64 = 72.0;
const RIGHT_MIN_PX: f64 = 28.0;
const ROW_PX: f64 = 34.0;
const LABEL_CHARS_MAX: usize = 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_follow_each_other_and_long_names_are_cut() {
        let chart = StackedBarChart {
            segments: vec!["down".to_owned(), "up".to_owned()],
            rows: vec![StackedBar {
                name: "x".repeat(500),
                lengths: vec![30.0, 10.0],
                note: "40 & more".to_owned(),
            }],
            ..StackedBarChart::default()
        };
        let figure = chart.draw("s").html();
        let figure = figure.as_str();
        assert_eq!(
            figure.matches("class=\"area").count(),
            4,
            "expected 2 segments and 2 legend entries: {figure}"
        );
        assert!(figure.contains("40 &amp; more") && figure.contains("xxx\u{2026}</text>"));
    }

    #[test]
    fn empty_and_nan_bars_render() {
        let with_nan = StackedBarChart {
            rows: vec![StackedBar { lengths: vec![f64::NAN, 0.0], ..StackedBar::default() }],
            ..StackedBarChart::default()
        };
        for chart in [StackedBarChart::default(), with_nan] {
            let figure = chart.draw("s").html();
            assert!(!figure.as_str().contains("NaN"), "{}", figure.as_str());
        }
    }
}
