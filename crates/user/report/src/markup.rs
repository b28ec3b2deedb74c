//! An HTML and SVG builder that escapes all text and attribute values.
//!
//! Names of elements and attributes are `&'static str`, so data cannot become markup.

use std::fmt::{Display, Write as _};

/// HTML or SVG with balanced elements and escaped text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Markup(String);

/// An opening tag to which attributes can still be added.
#[derive(Debug)]
#[must_use]
pub struct Tag {
    name: &'static str,
    opening: String,
}

/// Begins an element.
pub fn tag(name: &'static str) -> Tag {
    Tag { name, opening: format!("<{name}") }
}

/// Converts text to markup by escaping it.
pub fn text(content: impl Display) -> Markup {
    let mut escaped = String::new();
    escape(&content.to_string(), &mut escaped);
    Markup(escaped)
}

/// Concatenates markup fragments.
pub fn all(children: impl IntoIterator<Item = Markup>) -> Markup {
    children.into_iter().fold(Markup::default(), |mut joined, child| {
        joined.0.push_str(&child.0);
        joined
    })
}

/// Formats a coordinate, rounded to a tenth of a pixel.
pub fn px(value: f64) -> String {
    // Adding zero turns -0.0 into 0.0.
    format!("{}", (value * 10.0).round() / 10.0 + 0.0)
}

impl Tag {
    /// Adds an attribute.
    pub fn attr(mut self, name: &'static str, value: impl Display) -> Tag {
        let mut escaped = String::new();
        escape(&value.to_string(), &mut escaped);
        // Writing to a String cannot fail.
        let _ = write!(self.opening, " {name}=\"{escaped}\"");
        self
    }

    /// Adds a coordinate or length.
    pub fn coord(self, name: &'static str, value: f64) -> Tag {
        self.attr(name, px(value))
    }

    /// Closes the element without content.
    pub fn empty(self) -> Markup {
        Markup(self.opening + "/>\n")
    }

    /// Closes the element with escaped text as its content.
    pub fn text(self, content: impl Display) -> Markup {
        self.holding([text(content)])
    }

    /// Closes the element with `children` as content.
    pub fn holding(self, children: impl IntoIterator<Item = Markup>) -> Markup {
        let inside = all(children).0;
        Markup(format!("{}>{inside}</{}>\n", self.opening, self.name))
    }

    /// Closes a `style` element with CSS `rules` as content. The CSS is static and is not escaped.
    pub fn rules(self, rules: &'static str) -> Markup {
        Markup(format!("{}>{rules}</{}>\n", self.opening, self.name))
    }
}

impl Markup {
    /// Returns the markup as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Appends `content` to `output`, escaped. Control characters are invalid in markup and become
/// U+FFFD.
fn escape(content: &str, output: &mut String) {
    for character in content.chars() {
        match character {
            '&' => output.push_str("&amp;"),
            '<' => output.push_str("&lt;"),
            '>' => output.push_str("&gt;"),
            '"' => output.push_str("&quot;"),
            '\'' => output.push_str("&#39;"),
            '\n' | '\t' => output.push(character),
            character if character.is_control() => output.push('\u{fffd}'),
            character => output.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_attributes_are_escaped() {
        let hostile = "</td><script>alert('x' & \"y\")</script>\u{1b}[2J";
        let cell = tag("td").attr("title", hostile).text(hostile);
        let escaped = "&lt;/td&gt;&lt;script&gt;alert(&#39;x&#39; &amp; &quot;y&quot;)&lt;/script&gt;\u{fffd}[2J";
        assert_eq!(cell.as_str(), format!("<td title=\"{escaped}\">{escaped}</td>\n"));
    }

    #[test]
    fn elements_nest_and_close() {
        let list = tag("ul").holding((1..3).map(|n| tag("li").text(n)));
        assert_eq!(list.as_str(), "<ul><li>1</li>\n<li>2</li>\n</ul>\n");
    }

    #[test]
    fn coordinates_are_short() {
        assert_eq!([px(12.0), px(-0.01), px(1.0 / 3.0)], ["12", "0", "0.3"]);
    }
}
