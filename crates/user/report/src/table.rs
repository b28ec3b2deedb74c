//! Tables with a caption, for pages and terminals.

use std::collections::BTreeMap;
use std::iter;

use crate::csv;
use crate::markup::{Markup, all, tag};
use crate::text_table::{Align, align_columns};

/// A table of text cells. The first column holds the row headings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Table {
    pub caption: String,
    pub columns: Vec<String>,
    /// The rows, with a cell for each column.
    pub rows: Vec<Vec<String>>,
    /// Link targets for the HTML output, keyed by row and column.
    pub links: BTreeMap<(usize, usize), String>,
}

impl Table {
    pub fn new<S: Into<String>>(
        caption: impl Into<String>,
        columns: impl IntoIterator<Item = S>,
    ) -> Table {
        Table {
            caption: caption.into(),
            columns: columns.into_iter().map(Into::into).collect(),
            ..Table::default()
        }
    }

    /// Adds a row.
    pub fn push<S: Into<String>>(&mut self, cells: impl IntoIterator<Item = S>) {
        self.rows.push(cells.into_iter().map(Into::into).collect());
    }

    /// Turns a cell into a link in the HTML output.
    pub fn link(&mut self, row: usize, column: usize, address: String) {
        self.links.insert((row, column), address);
    }

    /// Classifies a column by its contents.
    fn kind(&self, column: usize) -> ColumnKind {
        let cells = || self.rows.iter().filter_map(|row| row.get(column));
        // A number starts with a digit after any sign. Empty cells and dashes also count.
        let is_number = |cell: &String| {
            let first_char = cell.trim_start_matches(['-', '\u{2212}', '<', '+']).chars().next();
            first_char.is_none_or(|character| character.is_ascii_digit() || character == '\u{2013}')
        };
        if cells().any(|cell| cell.chars().count() > PROSE_CHARS_MIN) {
            ColumnKind::Prose
        } else if cells().all(is_number) {
            ColumnKind::Numbers
        } else {
            ColumnKind::Names
        }
    }

    /// Renders the table as HTML.
    pub fn html(&self) -> Markup {
        let kinds = (0..self.columns.len()).map(|column| self.kind(column));
        let classes: Vec<Option<&str>> = kinds.map(ColumnKind::class).collect();
        let head = tag("tr").holding(self.columns.iter().zip(&classes).map(|(name, class)| {
            let cell = tag("th").attr("scope", "col");
            match class {
                Some(_) => cell.attr("class", "text").text(name),
                None => cell.text(name),
            }
        }));
        let rows = self.rows.iter().enumerate().map(|(row, cells)| {
            let cells = cells.iter().enumerate().map(|(column, cell)| {
                let element = match (column, classes.get(column).copied().flatten()) {
                    (0, _) => tag("th").attr("scope", "row"),
                    (_, Some(class)) => tag("td").attr("class", class),
                    (_, None) => tag("td"),
                };
                match self.links.get(&(row, column)) {
                    Some(address) => element.holding([tag("a").attr("href", address).text(cell)]),
                    None => element.text(cell),
                }
            });
            tag("tr").holding(cells)
        });
        let table = tag("table").holding([
            tag("caption").text(&self.caption),
            tag("thead").holding([head]),
            tag("tbody").holding([all(rows)]),
        ]);
        // Wide tables scroll on small screens, so make them focusable for keyboard users.
        tag("div").attr("class", "table").attr("tabindex", "0").holding([table])
    }

    /// Returns the table as CSV, escaping text that a spreadsheet would treat as a formula.
    pub fn csv(&self) -> String {
        let rows = [&self.columns].into_iter().chain(&self.rows);
        csv::file(rows.map(|row| row.iter().cloned().map(csv::text_cell).collect()))
    }

    /// Returns the table for a terminal, indented below its caption.
    pub fn plain(&self) -> String {
        let lines = self.align(|kind| kind == ColumnKind::Prose);
        let indented = lines.lines().map(|line| format!("  {line}\n"));
        format!("{}\n{}", self.caption, indented.collect::<String>())
    }

    /// Renders the table for a terminal, without its caption. Text is aligned left, numbers right.
    pub fn plain_without_caption(&self) -> String {
        self.align(|kind| kind != ColumnKind::Numbers)
    }

    fn align(&self, is_left: fn(ColumnKind) -> bool) -> String {
        let alignment: Vec<Align> =
            (0..self.columns.len())
                .map(|column| {
                    if column == 0 || is_left(self.kind(column)) {
                        Align::Left
                    } else {
                        Align::Right
                    }
                })
                .collect();
        let rows: Vec<&Vec<String>> = iter::once(&self.columns).chain(&self.rows).collect();
        align_columns(&rows, &alignment)
    }
}

/// The kind of content in a column, which determines its alignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnKind {
    /// Aligned right.
    Numbers,
    Names,
    /// Sentences or command lines, which may wrap.
    Prose,
}

impl ColumnKind {
    fn class(self) -> Option<&'static str> {
        match self {
            ColumnKind::Numbers => None,
            ColumnKind::Names => Some("text"),
            ColumnKind::Prose => Some("words"),
        }
    }
}

/// A cell with more characters than this is prose, not a number with a unit.
const PROSE_CHARS_MIN: usize = 24;

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let mut table = Table::new("Energies", ["T", "mean"]);
        table.push(["0.55", "-84.0"]);
        table.push(["<0.9>", "-2.1"]);
        table
    }

    #[test]
    fn columns_line_up_in_a_terminal() {
        let expected = "Energies\n  T       mean\n  0.55   -84.0\n  <0.9>   -2.1\n";
        assert_eq!(table().plain(), expected);
    }

    #[test]
    fn a_page_has_caption_and_scopes_and_escapes_cells() {
        let html = table().html();
        let html = html.as_str();
        assert!(html.contains("<caption>Energies</caption>"), "{html}");
        assert!(html.contains("<th scope=\"col\">mean</th>"), "{html}");
        assert!(html.contains("<th scope=\"row\">&lt;0.9&gt;</th>"), "{html}");
    }
}
