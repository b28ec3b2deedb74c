//! Marks events with letters above a chart, and renders the key that explains the letters.

use super::axes::Axes;
use super::style;
use crate::markup::{Markup, all, tag, text};

/// An event marked on the x axis.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventMark {
    /// The x value.
    pub at: f64,
    /// One or two letters.
    pub label: String,
    /// What happened and when.
    pub description: String,
}

/// Returns the height of the letters above axes of this `width`.
pub fn height(marks: &[EventMark], width: f64) -> f64 {
    if marks.is_empty() { 0.0 } else { LETTER_GAP_PX * (row_count(marks, width) + 1) as f64 }
}

/// Draws a letter above `axes` for each event, with a line down to `bottom`. Letters that do not
/// fit into one row alternate between several.
///
/// Events beyond [`LETTERS_MAX`] have no letter.
pub fn draw(marks: &[EventMark], axes: &Axes, bottom: f64) -> Markup {
    let rows = row_count(marks, axes.width);
    let marks = &marks[..marks.len().min(LETTERS_MAX)];
    let event_xs: Vec<f64> = marks.iter().map(|mark| axes.x_px(mark.at)).collect();
    let label_xs = style::spread_labels(&event_xs, LETTER_GAP_PX / rows as f64, axes.right());
    let mut lines = Vec::new();
    let mut letters = Vec::new();
    for (n, mark) in marks.iter().enumerate() {
        let x = event_xs[n];
        let label_x = label_xs[n];
        let y = axes.top - 36.0 - LETTER_GAP_PX * (n % rows) as f64;
        let line = style::path([(label_x, y + 10.0), (x, axes.top - 6.0), (x, bottom)]);
        lines.push(tag("path").attr("class", "event").attr("d", line).empty());
        let circle = tag("circle").attr("class", "letter").coord("cx", label_x);
        letters.push(circle.coord("cy", y).coord("r", 11.0).empty());
        let letter = tag("text").attr("class", "letter").coord("x", label_x);
        letters.push(letter.coord("y", y + 4.5).text(truncate_label(&mark.label)));
    }
    all(lines.into_iter().chain(letters))
}

fn row_count(marks: &[EventMark], width: f64) -> usize {
    let letters = marks.len().clamp(1, LETTERS_MAX);
    (letters as f64 * LETTER_GAP_PX / width).ceil() as usize
}

/// Lists the events with their letters, for a page.
pub fn list_events(marks: &[EventMark]) -> Markup {
    let items = marks.iter().map(|mark| {
        tag("li").holding([
            tag("b").text(truncate_label(&mark.label)),
            text(format!(" {}", mark.description)),
        ])
    });
    tag("ol").attr("class", "key").holding(items)
}

/// Returns the label of event `n`: A to Z, then 27 and so on.
pub fn letter(n: usize) -> String {
    let letter = u8::try_from(n).ok().filter(|n| *n < 26);
    letter.map_or_else(|| (n + 1).to_string(), |n| char::from(b'A' + n).to_string())
}

/// Truncates a label so that it fits in its circle.
fn truncate_label(label: &str) -> String {
    label.chars().take(2).collect()
}

const LETTER_GAP_PX: f64 = 26.0;

/// Maximum number of letters, chosen to fit into one row above a wide plot.
const LETTERS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::charts::scale::Scale;

    #[test]
    fn a_hundred_events_stay_within_the_axes_and_all_are_listed() {
        let marks: Vec<EventMark> = (0..100)
            .map(|n| EventMark {
                at: f64::from(n),
                label: letter(n as usize),
                description: "<b>".to_owned(),
            })
            .collect();
        let axes = Axes {
            left: 0.0,
            top: 60.0,
            width: 840.0,
            height: 100.0,
            x: Scale::new(0.0, 100.0),
            y: Scale::new(0.0, 1.0),
        };
        let letters = draw(&marks, &axes, 160.0);
        assert_eq!(letters.as_str().matches("<circle").count(), LETTERS_MAX);
        let list = list_events(&marks);
        assert_eq!(list.as_str().matches("&lt;b&gt;").count(), 100);
        assert!(list.as_str().contains("<b>Z</b>\n") && list.as_str().contains("<b>27</b>\n"));
    }

    #[test]
    fn labels_after_z_are_numbers() {
        assert_eq!([letter(0), letter(25), letter(26)], ["A", "Z", "27"]);
    }
}
