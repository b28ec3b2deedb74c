//! An SVG drawing with a title and a description, which can be embedded in a page or saved as a
//! file.
//!
//! A figure is drawn twice, wide and narrow, because the text of a wide drawing would be unreadable
//! on a phone. The page's style sheet shows the drawing that suits the available width.

use crate::markup::{Markup, px, tag, text};
use crate::table::Table;

/// Two drawings of the same data, with their title and description.
#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    pub title: String,
    /// A description of the figure, for the caption and for screen readers.
    pub description: String,
    /// The plotted data, as an accessible alternative to the drawing.
    pub values: Table,
    wide: (Canvas, Drawing),
    narrow: (Canvas, Drawing),
}

/// The space that a drawing must fit into.
#[derive(Clone, Debug, PartialEq)]
pub struct Canvas {
    /// Identifies the drawing within its page.
    pub id: String,
    /// Width in pixels. A page scales the drawing to its own width.
    pub width: f64,
}

/// The contents of a canvas.
#[derive(Clone, Debug, PartialEq)]
pub struct Drawing {
    /// Height in pixels.
    pub height: f64,
    /// The SVG elements, from back to front.
    pub elements: Vec<Markup>,
}

impl Canvas {
    pub fn is_narrow(&self) -> bool {
        self.width < WIDE_PX
    }
}

impl Figure {
    /// Calls `draw` for a wide and a narrow canvas. `id` identifies the figure within its page.
    pub fn new(
        id: &str,
        title: &str,
        description: &str,
        values: Table,
        draw: impl Fn(&Canvas) -> Drawing,
    ) -> Figure {
        let drawn = |id: String, width: f64| {
            let canvas = Canvas { id, width };
            let drawing = draw(&canvas);
            (canvas, drawing)
        };
        Figure {
            title: title.to_owned(),
            description: description.to_owned(),
            values,
            wide: drawn(id.to_owned(), WIDE_PX),
            narrow: drawn(format!("{id}-narrow"), NARROW_PX),
        }
    }

    /// Returns the figure for a page, with a caption below.
    pub fn html(&self) -> Markup {
        let caption = tag("figcaption").holding([
            tag("strong").text(&self.title),
            text(" "),
            text(&self.description),
        ]);
        let values =
            tag("details").holding([tag("summary").text("As a table"), self.values.html()]);
        tag("figure").holding([
            tag("div").attr("class", "wide").holding([self.svg(&self.wide, [])]),
            tag("div").attr("class", "narrow").holding([self.svg(&self.narrow, [])]),
            values,
            caption,
        ])
    }

    /// Returns the wide drawing as the text of an SVG file.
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
        self.svg(&self.wide, [style, background]).as_str().to_owned()
    }

    /// Returns the SVG element, with `background` behind the drawing's own elements.
    fn svg(
        &self,
        (canvas, drawing): &(Canvas, Drawing),
        background: impl IntoIterator<Item = Markup>,
    ) -> Markup {
        let title = format!("{}-title", canvas.id);
        let description = format!("{}-says", canvas.id);
        let labels = [
            tag("title").attr("id", &title).text(&self.title),
            tag("desc").attr("id", &description).text(&self.description),
        ];
        let elements = labels.into_iter().chain(background);
        tag("svg")
            .attr("xmlns", "http://www.w3.org/2000/svg")
            .attr("viewBox", format!("0 0 {} {}", px(canvas.width), px(drawing.height)))
            .attr("role", "img")
            .attr("aria-labelledby", format!("{title} {description}"))
            .holding(elements.chain(drawing.elements.iter().cloned()))
    }
}

const STYLESHEET: &str = include_str!("figure.css");

const WIDE_PX: f64 = 1020.0;
/// A phone shows 358 pixels, which makes the text 11 pixels high.
const NARROW_PX: f64 = 420.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn svg_file_is_self_contained() {
        let draw = |_: &Canvas| Drawing { height: 20.0, elements: vec![tag("text").text("x < y")] };
        let figure = Figure::new("a", "<A>", "what & how", Table::default(), draw);
        let svg = figure.svg_file();
        assert!(
            svg.starts_with("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 1020 20\"")
        );
        assert!(svg.contains("&lt;A&gt;") && svg.contains("what &amp; how"), "{svg}");
        assert!(!svg.contains("var(") && !svg.contains("url(http"), "{svg}");
        assert!(figure.html().as_str().contains("<figcaption>"));
    }
}
