//! Tables for terminals.

use std::fmt::{self, Display};

use unicode_width::UnicodeWidthStr as _;

use crate::escape::escape_control;

/// A borderless table whose columns are as wide as their contents.
#[derive(Clone, Debug)]
pub struct TextTable<const N: usize> {
    alignment: [Align; N],
    rows: Vec<[String; N]>,
}

/// Column alignment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Align {
    Left,
    Right,
}

impl<const N: usize> TextTable<N> {
    pub fn new(alignment: [Align; N]) -> TextTable<N> {
        let rows = Vec::new();
        TextTable { alignment, rows }
    }

    /// Adds a header or data row. Control characters are escaped.
    pub fn row(&mut self, cells: [&dyn Display; N]) {
        let cells = cells.map(|cell| escape_control(&cell.to_string()));
        self.rows.push(cells);
    }
}

impl<const N: usize> Display for TextTable<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&align_columns(&self.rows, &self.alignment))
    }
}

/// Returns a line for each row. Columns are two spaces apart.
pub fn align_columns<R: AsRef<[String]>>(rows: &[R], alignment: &[Align]) -> String {
    let mut widths = vec![0; alignment.len()];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row.as_ref()) {
            *width = cell.width().max(*width);
        }
    }
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for ((cell, width), align) in row.as_ref().iter().zip(&widths).zip(alignment) {
            let padding = " ".repeat(width - cell.width());
            match align {
                Align::Left => line.extend([cell, &padding, "  "]),
                Align::Right => line.extend([&padding, cell.as_str(), "  "]),
            }
        }
        text.extend([line.trim_end(), "\n"]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::Align::{Left, Right};
    use super::*;

    #[test]
    fn columns_are_sized_by_display_width() {
        let mut table = TextTable::new([Left, Right, Left]);
        table.row([&"site", &"cores", &"foremen"]);
        table.row([&"日本", &7, &""]);
        table.row([&"a\u{7}-long-name", &123_456, &"f g"]);
        let expected = "\
site               cores  foremen
日本                   7
a\\u{7}-long-name  123456  f g
";
        assert_eq!(table.to_string(), expected);
    }
}
