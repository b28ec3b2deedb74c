//! An SVG drawing with a title and a description, which can be embedded in a page or saved as a
//! file.

use crate::markup::{Markup, px, tag, text};
use crate::table::Table;

/// A drawing with its title and description.
#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    /// Identifies the figure within its page.
    pub id: &'static str,
    pub title: String,
    /// A description of the figure, for the caption and for screen readers.
    pub description: String,
    /// Width in pixels. A page scales the figure to its own width.
    pub width: f64,
    /// Height in pixels.
    pub height: f64,
    /// The SVG elements, from back to front.
    pub elements: Vec<Markup>,
    /// The plotted data, as an accessible alternative to the drawing.
    pub values: Table,
}

impl Figure {
    /// Returns the figure for a page, with a caption below.
    pub fn html(&self) -> Markup {
        let caption = tag("figcaption").holding([
            tag("strong").text(&self.title),
            text(" "),
            text(&self.description),
        ]);
        // Wide drawings scroll on small screens, so make them focusable for keyboard users.
        let frame = tag("div");
        let frame = if self.width > SHRINK_WIDTH_MAX_PX {
            frame.attr("class", "drawing wide").attr("tabindex", 0)
        } else {
            frame.attr("class", "drawing")
        };
        let values =
            tag("details").holding([tag("summary").text("As a table"), self.values.html()]);
        tag("figure").holding([frame.holding([self.svg([])]), values, caption])
    }

    /// Returns the figure as the text of an SVG file.
    ///
    /// The file uses the light theme's colours as literal values, because SVG-to-PDF converters do
    /// not support CSS variables.
    pub fn svg_file(&self) -> String {
        let style = tag("style").rules(STYLESHEET);
        let background = tag("rect")
            .attr("width", "100%")
            .attr("height", "100%")
            .attr("fill", "#ffffff")
            .empty();
        self.svg([style, background]).as_str().to_owned()
    }

    /// Returns the SVG element, with `background` behind the figure's own elements.
    fn svg(&self, background: impl IntoIterator<Item = Markup>) -> Markup {
        let (title, description) = (format!("{}-title", self.id), format!("{}-says", self.id));
        let labels = [
            tag("title").attr("id", &title).text(&self.title),
            tag("desc").attr("id", &description).text(&self.description),
        ];
        let elements = labels.into_iter().chain(background);
        tag("svg")
            .attr("xmlns", "http://www.w3.org/2000/svg")
            .attr("viewBox", format!("0 0 {} {}", px(self.width), px(self.height)))
            .attr("role", "img")
            .attr("aria-labelledby", format!("{title} {description}"))
            .holding(elements.chain(self.elements.iter().cloned()))
    }
}

const STYLESHEET: &str = include_str!("figure.css");

/// Wider drawings scroll on small screens instead of shrinking.
const SHRINK_WIDTH_MAX_PX: f64 = 600.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn svg_file_is_self_contained() {
        let figure = Figure {
            id: "a",
            title: "<A>".to_owned(),
            description: "what & how".to_owned(),
            width: 10.0,
            height: 20.0,
            values: Table::default(),
            elements: vec![tag("text").holding([text("x < y")])],
        };
        let svg = figure.svg_file();
        assert!(svg.starts_with("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 10 20\""));
        assert!(svg.contains("&lt;A&gt;") && svg.contains("what &amp; how"), "{svg}");
        assert!(!svg.contains("var(") && !svg.contains("url(http"), "{svg}");
        assert!(figure.html().as_str().contains("<figcaption>"));
    }
}
