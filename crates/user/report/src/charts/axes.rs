//! The plot area of a chart, with its two scales.

use super::scale::{Scale, Ticks};
use super::shorten;
use crate::markup::{Markup, all, px, tag};

/// A rectangular plot area with an x scale and a y scale.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Axes {
    /// The left edge, in pixels.
    pub left: f64,
    /// The top edge, in pixels.
    pub top: f64,
    /// The width in pixels.
    pub width: f64,
    /// The height in pixels.
    pub height: f64,
    pub x: Scale,
    /// The vertical scale, with the low end at the bottom.
    pub y: Scale,
}

impl Axes {
    /// Converts a data point to pixels.
    pub fn point_px(&self, x: f64, y: f64) -> (f64, f64) {
        (self.x_px(x), self.y_px(y))
    }

    /// Converts an x value to pixels.
    pub fn x_px(&self, x: f64) -> f64 {
        self.left + self.width * self.x.fraction_of(x)
    }

    /// Converts a y value to pixels.
    pub fn y_px(&self, y: f64) -> f64 {
        self.top + self.height * (1.0 - self.y.fraction_of(y))
    }

    /// Returns the bottom edge.
    pub fn bottom(&self) -> f64 {
        self.top + self.height
    }

    /// Returns the right edge.
    pub fn right(&self) -> f64 {
        self.left + self.width
    }

    /// Returns about how many ticks the bottom axis has space for.
    pub fn x_tick_count(&self) -> u32 {
        ((self.width / 70.0) as u32).clamp(2, 8)
    }

    /// Draws the left axis: grid lines, numbers and a title.
    pub fn left_axis(&self, ticks: &Ticks, title: &str) -> Markup {
        let marks = ticks.positions.iter().map(|number| {
            let y = self.y_px(*number);
            let line =
                tag("line").attr("class", "grid").coord("x1", self.left).coord("x2", self.right());
            let label = tag("text").attr("class", "tick").attr("text-anchor", "end");
            all([
                line.coord("y1", y).coord("y2", y).empty(),
                label.coord("x", self.left - 8.0).coord("y", y + 4.5).text(ticks.label(*number)),
            ])
        });
        all(marks.chain([self.left_title(title)]))
    }

    /// Draws the title of the left axis, rotated by 90 degrees and outside the plot area.
    pub fn left_title(&self, title: &str) -> Markup {
        let x = AXIS_TITLE_X_PX;
        let y = self.top + self.height / 2.0;
        let title_text = tag("text")
            .attr("class", "axis")
            .attr("text-anchor", "middle")
            .coord("x", x)
            .coord("y", y);
        title_text.attr("transform", format!("rotate(-90 {} {})", px(x), px(y))).text(title)
    }

    /// Draws the bottom axis: line, ticks, numbers and a title.
    pub fn bottom_axis(&self, ticks: &Ticks, title: &str) -> Markup {
        let bottom = self.bottom();
        let marks = ticks.positions.iter().map(|number| {
            let x = self.x_px(*number);
            let mark = tag("line").attr("class", "base").coord("x1", x).coord("x2", x);
            let label = tag("text").attr("class", "tick").attr("text-anchor", "middle");
            all([
                mark.coord("y1", bottom).coord("y2", bottom + 5.0).empty(),
                label.coord("x", x).coord("y", bottom + 20.0).text(ticks.label(*number)),
            ])
        });
        let title_text = tag("text").attr("class", "axis").attr("text-anchor", "middle");
        let title_text = title_text
            .coord("x", self.left + self.width / 2.0)
            .coord("y", bottom + 42.0)
            .text(shorten(title, self.width + 2.0 * self.left.min(24.0)));
        all(marks.chain([self.baseline(), title_text]))
    }

    /// Draws the line along the bottom.
    pub fn baseline(&self) -> Markup {
        let line =
            tag("line").attr("class", "base").coord("x1", self.left).coord("x2", self.right());
        line.coord("y1", self.bottom()).coord("y2", self.bottom()).empty()
    }
}

/// Distance of left axis titles from the figure's edge.
const AXIS_TITLE_X_PX: f64 = 14.0;
