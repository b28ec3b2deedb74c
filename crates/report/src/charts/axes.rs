//! The plot area of a chart, with its two scales.

use super::scale::{Scale, Ticks};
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
    pub fn at(&self, x: f64, y: f64) -> (f64, f64) {
        (self.x_at(x), self.y_at(y))
    }

    /// Converts an x value to pixels.
    pub fn x_at(&self, x: f64) -> f64 {
        self.left + self.width * self.x.share(x)
    }

    /// Converts a y value to pixels.
    pub fn y_at(&self, y: f64) -> f64 {
        self.top + self.height * (1.0 - self.y.share(y))
    }

    /// Returns the bottom edge.
    pub fn bottom(&self) -> f64 {
        self.top + self.height
    }

    /// Returns the right edge.
    pub fn right(&self) -> f64 {
        self.left + self.width
    }

    /// Draws the left axis: grid lines, numbers and a title.
    pub fn left_axis(&self, ticks: &Ticks, title: &str) -> Markup {
        let marks = ticks.at.iter().map(|number| {
            let y = self.y_at(*number);
            let line = tag("line")
                .with("class", "grid")
                .at("x1", self.left)
                .at("x2", self.right());
            let label = tag("text").with("class", "tick").with("text-anchor", "end");
            all([
                line.at("y1", y).at("y2", y).empty(),
                label
                    .at("x", self.left - 8.0)
                    .at("y", y + 4.5)
                    .text(ticks.label(*number)),
            ])
        });
        all(marks.chain([self.left_title(title)]))
    }

    /// Draws the title of the left axis, rotated by 90 degrees and outside the plot area.
    pub fn left_title(&self, title: &str) -> Markup {
        let (x, y) = (AXIS_TITLE_X_PX, self.top + self.height / 2.0);
        let title_text = tag("text")
            .with("class", "axis")
            .with("text-anchor", "middle")
            .at("x", x)
            .at("y", y);
        title_text
            .with("transform", format!("rotate(-90 {} {})", px(x), px(y)))
            .text(title)
    }

    /// Draws the bottom axis: line, ticks, numbers and a title.
    pub fn bottom_axis(&self, ticks: &Ticks, title: &str) -> Markup {
        let bottom = self.bottom();
        let marks = ticks.at.iter().map(|number| {
            let x = self.x_at(*number);
            let mark = tag("line").with("class", "base").at("x1", x).at("x2", x);
            let label = tag("text")
                .with("class", "tick")
                .with("text-anchor", "middle");
            all([
                mark.at("y1", bottom).at("y2", bottom + 5.0).empty(),
                label
                    .at("x", x)
                    .at("y", bottom + 20.0)
                    .text(ticks.label(*number)),
            ])
        });
        let title_text = tag("text")
            .with("class", "axis")
            .with("text-anchor", "middle");
        let title_text = title_text
            .at("x", self.left + self.width / 2.0)
            .at("y", bottom + 42.0)
            .text(title);
        all(marks.chain([self.baseline(), title_text]))
    }

    /// Draws the line along the bottom.
    pub fn baseline(&self) -> Markup {
        let line = tag("line")
            .with("class", "base")
            .at("x1", self.left)
            .at("x2", self.right());
        line.at("y1", self.bottom()).at("y2", self.bottom()).empty()
    }
}

/// Distance of left axis titles from the figure's edge.
const AXIS_TITLE_X_PX: f64 = 14.0;
