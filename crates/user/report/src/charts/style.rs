//! The hatch pattern, dash pattern, marker and colour of each series, and the legend that explains
//! them.

use super::Canvas;
use crate::markup::{Markup, Tag, all, px, tag};

/// Number of colours in the style sheet. Additional series reuse them with different dash patterns.
const COLORS: usize = 6;

/// Returns the CSS class with the colour of series `n`.
pub fn color_class(n: usize) -> String {
    format!("s{}", n % COLORS)
}

/// Returns the `stroke-dasharray` of series `n`.
fn dash_pattern(n: usize) -> &'static str {
    ["none", "9 4", "2 3", "11 3 2 3", "5 2"][n % 5]
}

/// Defines the hatch patterns of a figure with `count` series.
pub fn hatch_patterns(figure_id: &str, count: usize) -> Markup {
    let patterns = (0..count).map(|n| {
        let angle = [45, -45, 0, 90][n % 4];
        let background =
            tag("rect").attr("class", "ground").coord("width", 7.0).coord("height", 7.0);
        let line = tag("path").attr("class", "hatch").attr("d", "M0 0V7");
        tag("pattern")
            .attr("id", format!("{figure_id}-hatch-{n}"))
            .attr("class", color_class(n))
            .attr("width", 7)
            .attr("height", 7)
            .attr("patternUnits", "userSpaceOnUse")
            .attr("patternTransform", format!("rotate({angle})"))
            .holding([background.empty(), line.empty()])
    });
    tag("defs").holding(patterns)
}

/// Draws the marker of series `n` at a point. The shapes cycle through circle, square, triangle and
/// diamond.
pub fn marker(n: usize, x: f64, y: f64) -> Markup {
    let shape = n % 4;
    let r = MARKER_RADIUS_PX;
    let corners = match shape {
        0 => {
            let circle = tag("circle").coord("cx", x).coord("cy", y).coord("r", r);
            return circle.attr("class", format!("mark {}", color_class(n))).empty();
        }
        1 => vec![(x - r, y - r), (x + r, y - r), (x + r, y + r), (x - r, y + r)],
        2 => vec![(x, y - 1.3 * r), (x + 1.3 * r, y + r), (x - 1.3 * r, y + r)],
        _ => vec![(x, y - 1.4 * r), (x + 1.4 * r, y), (x, y + 1.4 * r), (x - 1.4 * r, y)],
    };
    let path = path(corners) + "Z";
    tag("path").attr("class", format!("mark {}", color_class(n))).attr("d", path).empty()
}

/// Returns the SVG path through `points`.
pub fn path(points: impl IntoIterator<Item = (f64, f64)>) -> String {
    let mut path = String::new();
    for (x, y) in points {
        path.push(if path.is_empty() { 'M' } else { 'L' });
        path.push_str(&format!("{} {}", px(x), px(y)));
    }
    path
}

/// Moves label positions apart so that labels do not overlap.
///
/// `preferred` must be sorted. Adjacent labels are placed at least `gap` apart, and no position
/// exceeds `position_max` if space allows.
pub fn spread_labels(preferred: &[f64], gap: f64, position_max: f64) -> Vec<f64> {
    let mut positions: Vec<f64> = Vec::with_capacity(preferred.len());
    for position in preferred {
        let first_free = positions.last().map_or(f64::NEG_INFINITY, |before| before + gap);
        positions.push(position.max(first_free));
    }
    let mut bound = position_max;
    for position in positions.iter_mut().rev() {
        *position = position.min(bound);
        bound = *position - gap;
    }
    positions
}

/// Shortens `text` with an ellipsis, so that it is at most `width` pixels wide.
pub fn shorten(text: &str, width: f64) -> String {
    let chars_max = (width / CHARACTER_WIDTH_PX) as usize;
    if text.chars().count() <= chars_max {
        return text.to_owned();
    }
    text.chars().take(chars_max.saturating_sub(1)).chain(['\u{2026}']).collect()
}

/// Returns the approximate width of `text` in pixels.
pub fn text_width(text: &str) -> f64 {
    text.chars().count() as f64 * CHARACTER_WIDTH_PX
}

/// Draws a legend at the top of `canvas`, and returns it with its height. On a wide canvas, it
/// begins at `left`.
pub fn legend(canvas: &Canvas, entries: &[LegendEntry], left: f64) -> (Markup, f64) {
    let left = if canvas.is_narrow() { 4.0 } else { left };
    let top = 4.0;
    let mut elements = Vec::new();
    let mut x = left;
    let mut y = top + LEGEND_ROW_PX / 2.0;
    for entry in entries {
        let text = shorten(&entry.label, canvas.width - left - SAMPLE_WIDTH_PX - 8.0);
        let entry_width = SAMPLE_WIDTH_PX + 8.0 + text_width(&text);
        if x > left && x + entry_width > canvas.width {
            x = left;
            y += LEGEND_ROW_PX;
        }
        elements.push(entry.style.draw_legend_sample(&canvas.id, x, y));
        let label = tag("text").coord("x", x + SAMPLE_WIDTH_PX + 8.0).coord("y", y + 4.5);
        elements.push(label.text(text));
        x += entry_width + 22.0;
    }
    (all(elements), y + LEGEND_ROW_PX / 2.0 - top)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LegendEntry {
    pub label: String,
    pub style: SeriesStyle,
}

/// How a series is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeriesStyle {
    /// The hatched area of series `n`.
    Area(usize),
    /// The dashed line of series `n`.
    Line(usize),
    /// The dashed line of series `n`, emphasized.
    StrongLine(usize),
    /// The thin line shared by all series that are not emphasized.
    FaintLine,
    /// A line with the colour of this CSS class, and the dashes of series `n`.
    ColoredLine(&'static str, usize),
}

impl SeriesStyle {
    /// Returns the line style for `done` or `failed` tasks. Any other name means unfinished tasks.
    pub fn of_phase(name: &str) -> SeriesStyle {
        match name {
            "done" => SeriesStyle::ColoredLine("done", 0),
            "failed" => SeriesStyle::ColoredLine("failed", 2),
            _ => SeriesStyle::ColoredLine("open", 1),
        }
    }

    /// Draws a line of this style along `path`.
    pub fn line(self, path: String) -> Markup {
        let line = match self {
            SeriesStyle::Area(n) | SeriesStyle::Line(n) => {
                dashed(format!("line {}", color_class(n)), n)
            }
            SeriesStyle::StrongLine(n) => dashed(format!("line strong {}", color_class(n)), n),
            SeriesStyle::ColoredLine(class, n) => dashed(format!("line {class}"), n),
            SeriesStyle::FaintLine => tag("path").attr("class", "line faint"),
        };
        line.attr("d", path).empty()
    }

    fn draw_legend_sample(self, figure_id: &str, x: f64, y: f64) -> Markup {
        match self {
            SeriesStyle::Area(n) => {
                let corners = [
                    (x, y - 7.0),
                    (x + SAMPLE_WIDTH_PX, y - 7.0),
                    (x + SAMPLE_WIDTH_PX, y + 7.0),
                    (x, y + 7.0),
                ];
                hatched_area(figure_id, n, path(corners) + "Z")
            }
            SeriesStyle::Line(_)
            | SeriesStyle::StrongLine(_)
            | SeriesStyle::FaintLine
            | SeriesStyle::ColoredLine(..) => self.line(path([(x, y), (x + SAMPLE_WIDTH_PX, y)])),
        }
    }
}

/// Draws an area with the hatch of series `n`; `figure_id` is the id whose patterns it uses.
pub fn hatched_area(figure_id: &str, n: usize, outline: String) -> Markup {
    let area = tag("path").attr("class", format!("area {}", color_class(n)));
    area.attr("fill", format!("url(#{figure_id}-hatch-{n})")).attr("d", outline).empty()
}

fn dashed(class: String, n: usize) -> Tag {
    tag("path").attr("class", class).attr("stroke-dasharray", dash_pattern(n))
}

/// Width of the sample in a legend entry.
const SAMPLE_WIDTH_PX: f64 = 26.0;

/// Mean width of a character in the figures' 13 pixel font, rounded up so that labels do not overlap.
const CHARACTER_WIDTH_PX: f64 = 7.3;

const LEGEND_ROW_PX: f64 = 22.0;

const MARKER_RADIUS_PX: f64 = 4.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_move_apart_and_stay_inside() {
        assert_eq!(spread_labels(&[0.0, 1.0, 50.0], 10.0, 100.0), [0.0, 10.0, 50.0]);
        assert_eq!(spread_labels(&[90.0, 95.0, 99.0], 10.0, 100.0), [80.0, 90.0, 100.0]);
        assert_eq!(spread_labels(&[], 10.0, 100.0), [0.0; 0]);
    }

    #[test]
    fn neighbours_differ_without_colour() {
        for n in 0..COLORS {
            assert_ne!(dash_pattern(n), dash_pattern(n + 1));
            let shape = |series| {
                format!("{:?}", marker(series, 0.0, 0.0)).replace(&color_class(series), "")
            };
            assert_ne!(shape(n), shape(n + 1));
        }
    }
}
