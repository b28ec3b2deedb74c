//! A chart of horizontal bars, each made of sections.

use super::axes::Axes;
use super::figure::{Canvas, Drawing, Figure};
use super::scale::{Scale, Ticks};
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
    /// The names of the sections, from left to right. The legend is omitted if there is only one.
    pub sections: Vec<String>,
    /// The bars, ordered from top to bottom.
    pub rows: Vec<StackedBar>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct StackedBar {
    /// The label to the left of the bar.
    pub name: String,
    /// The length of each section.
    pub lengths: Vec<f64>,
    /// The text at the end of the bar.
    pub note: String,
}

impl StackedBarChart {
    pub fn draw(&self, id: &'static str) -> Figure {
        Figure::new(id, &self.title, &self.description, self.values(), |canvas| {
            self.draw_on(canvas)
        })
    }

    fn draw_on(&self, canvas: &Canvas) -> Drawing {
        let entries: Vec<LegendEntry> = self
            .sections
            .iter()
            .enumerate()
            .map(|(n, text)| LegendEntry { label: text.clone(), style: SeriesStyle::Area(n) })
            .collect();
        let mut axes = self.axes(canvas);
        let (legend, legend_height) = match entries.len() {
            0 | 1 => (Markup::default(), 0.0),
            _ => style::legend(canvas, &entries, axes.left),
        };
        axes.top += legend_height;
        let ticks = axes.x.ticks(axes.x_tick_count().min(5));
        let row_height = axes.height / self.rows.len().max(1) as f64;
        let rows = self.rows.iter().zip(1..).map(|(row, n)| {
            let center_y = axes.top + row_height * f64::from(n) - ROW_PX / 2.0;
            all([draw_bar(canvas, &axes, row, center_y), draw_labels(canvas, &axes, row, center_y)])
        });
        let elements = vec![
            style::hatch_patterns(&canvas.id, self.sections.len()),
            legend,
            grid_lines(&axes, &ticks),
            all(rows),
            axes.bottom_axis(&ticks, &self.x_title),
        ];
        Drawing { height: axes.bottom() + 54.0, elements }
    }

    fn values(&self) -> Table {
        let mut table = Table::new(&self.title, [&self.x_title].into_iter().chain(&self.sections));
        for row in &self.rows {
            table.push(
                [row.name.clone()].into_iter().chain(row.lengths.iter().copied().map(number)),
            );
        }
        table
    }

    /// Returns the plot area. A wide canvas has margins for the names and notes. A narrow canvas
    /// has them above each bar.
    fn axes(&self, canvas: &Canvas) -> Axes {
        let label_width = |label_of: fn(&StackedBar) -> &str| {
            let widths = self.rows.iter().map(|row| style::text_width(label_of(row)));
            widths.fold(0.0, f64::max).min(LABEL_WIDTH_MAX_PX)
        };
        let (left, right, row_height) = if canvas.is_narrow() {
            (NARROW_LEFT_PX, RIGHT_MIN_PX, ROW_PX + LABEL_LINE_PX)
        } else {
            let left = label_width(|row| &row.name) + 20.0;
            let right = label_width(|row| &row.note) * BOLD_FACTOR + 16.0;
            (left.max(LEFT_MIN_PX), right.max(RIGHT_MIN_PX), ROW_PX)
        };
        let sums = self.rows.iter().map(|row| row.drawn_lengths().sum());
        let count = self.rows.len().max(1) as f64;
        Axes {
            left,
            top: 12.0,
            width: canvas.width - left - right,
            height: row_height * count,
            x: Scale::new(0.0, sums.fold(0.0, f64::max)),
            y: Scale::new(0.0, count),
        }
    }
}

impl StackedBar {
    /// Returns the length of each section, with zero for an invalid length.
    fn drawn_lengths(&self) -> impl Iterator<Item = f64> {
        self.lengths.iter().map(|length| if length.is_finite() { length.max(0.0) } else { 0.0 })
    }
}

fn grid_lines(axes: &Axes, ticks: &Ticks) -> Markup {
    all(ticks.positions.iter().map(|number| {
        let x = axes.x_px(*number);
        let line = tag("line").attr("class", "grid").coord("x1", x).coord("x2", x);
        line.coord("y1", axes.top).coord("y2", axes.bottom()).empty()
    }))
}

fn draw_bar(canvas: &Canvas, axes: &Axes, row: &StackedBar, center_y: f64) -> Markup {
    let top = center_y - 0.32 * ROW_PX;
    let bottom = center_y + 0.32 * ROW_PX;
    let mut section_start = 0.0;
    let sections = row.drawn_lengths().enumerate().filter(|(_, length)| *length > 0.0);
    all(sections.map(|(n, length)| {
        let left = axes.x_px(section_start);
        let right = axes.x_px(section_start + length);
        section_start += length;
        let corners = [(left, top), (right, top), (right, bottom), (left, bottom)];
        style::hatched_area(&canvas.id, n, style::path(corners) + "Z")
    }))
}

/// Draws the name and the note of a bar.
fn draw_labels(canvas: &Canvas, axes: &Axes, row: &StackedBar, center_y: f64) -> Markup {
    let label = |class: &str, anchor: &str, x: f64, y: f64, text: String| {
        let label = tag("text").attr("class", class).attr("text-anchor", anchor);
        label.coord("x", x).coord("y", y + 4.5).text(text)
    };
    let note = style::shorten(&row.note, LABEL_WIDTH_MAX_PX);
    if canvas.is_narrow() {
        let y = center_y - ROW_PX / 2.0 - 5.0;
        let name_width = axes.width - style::text_width(&note) * BOLD_FACTOR - 8.0;
        let name = style::shorten(&row.name, name_width);
        all([
            label("tick", "start", axes.left + 4.0, y, name),
            label("direct", "end", axes.right(), y, note),
        ])
    } else {
        let name = style::shorten(&row.name, LABEL_WIDTH_MAX_PX);
        let bar_end = axes.x_px(row.drawn_lengths().sum());
        all([
            label("tick", "end", axes.left - 10.0, center_y, name),
            label("direct", "start", bar_end + 10.0, center_y, note),
        ])
    }
}

/// Width of bold text relative to regular text.
const BOLD_FACTOR: f64 = 1.15;

const LEFT_MIN_PX: f64 = 72.0;
const NARROW_LEFT_PX: f64 = 14.0;
const RIGHT_MIN_PX: f64 = 28.0;
const ROW_PX: f64 = 34.0;
/// The height of the line with the name and note above a bar on a narrow canvas.
const LABEL_LINE_PX: f64 = 16.0;
const LABEL_WIDTH_MAX_PX: f64 = 296.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_follow_each_other_and_long_names_are_cut() {
        let chart = StackedBarChart {
            sections: vec!["down".to_owned(), "up".to_owned()],
            rows: vec![StackedBar {
                name: "x".repeat(500),
                lengths: vec![30.0, 10.0],
                note: "40 & more".to_owned(),
            }],
            ..StackedBarChart::default()
        };
        let figure = chart.draw("s").svg_file();
        assert_eq!(
            figure.matches("class=\"area").count(),
            4,
            "expected 2 sections and 2 legend entries: {figure}"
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
