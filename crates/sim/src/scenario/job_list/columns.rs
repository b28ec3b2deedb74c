//! Finds the columns of a job list by name, and tracks which columns are used and which are
//! ignored.

use csv::StringRecord;

use super::InvalidJobs;

/// The header of a table. Each entry is a column's name and its meaning, such as "cores". The
/// meaning is `None` while no parser uses the column.
pub(super) struct Header(Vec<(String, Option<&'static str>)>);

/// The position of a column, if the table has that column.
pub(super) type Column = Option<usize>;

impl Header {
    pub fn new(names: &StringRecord) -> Header {
        Header(names.iter().map(|name| (name.to_owned(), None)).collect())
    }

    /// Finds the first column with one of these names. `Run time` matches `run_time`.
    pub fn find(&self, names: &[&str]) -> Column {
        self.0.iter().position(|(heading, _)| {
            let heading = heading.replace([' ', '-'], "_");
            names.iter().any(|name| name.eq_ignore_ascii_case(&heading))
        })
    }

    /// Finds a column, and records what it is used for.
    pub fn take(&mut self, names: &[&str], meaning: &'static str) -> Column {
        let column = self.find(names)?;
        let (_, used_for) = &mut self.0[column];
        used_for.get_or_insert(meaning);
        Some(column)
    }

    /// Lists the used and the ignored columns, in one line each.
    pub fn describe(&self) -> Vec<String> {
        let (mut used, mut ignored) = (Vec::new(), Vec::new());
        for (name, meaning) in self.0.iter().filter(|(name, _)| !name.is_empty()) {
            match meaning {
                Some(meaning) => used.push(format!("{name} ({meaning})")),
                None => ignored.push(name.clone()),
            }
        }
        [("used", used), ("ignored", ignored)]
            .iter()
            .filter(|(_, names)| !names.is_empty())
            .map(|(kind, names)| format!("columns {kind}: {}", names.join(", ")))
            .collect()
    }
}

/// A row of a table.
pub(super) struct Row {
    /// The row number, counting the header as row 1.
    pub number: usize,
    pub cells: StringRecord,
}

impl Row {
    /// Returns a cell, which is empty if there is no such column.
    pub fn text(&self, column: Column) -> &str {
        column.and_then(|column| self.cells.get(column)).unwrap_or_default()
    }

    /// Parses a cell, unless it is empty. `expected` describes a valid value for the error message.
    pub fn value<T>(
        &self,
        column: Column,
        expected: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, InvalidJobs> {
        match self.text(column) {
            "" => Ok(None),
            cell => parse(cell).map(Some).ok_or_else(|| self.invalid(expected, cell)),
        }
    }

    pub fn invalid(&self, expected: &'static str, found: &str) -> InvalidJobs {
        InvalidJobs::InvalidRow { row: self.number, wanted: expected, found: found.to_owned() }
    }
}

/// Splits lines whose cells are not quoted. The column named `free_text` may contain the separator.
/// If a line has more cells than the header, the extra cells are therefore merged into that column.
pub(super) fn split_unquoted<'a>(
    text: &'a str,
    separator: &'a str,
    free_text: &str,
) -> impl Iterator<Item = StringRecord> + use<'a> {
    let names = Vec::from_iter(text.lines().next().unwrap_or_default().split(separator));
    let (width, free_text_column) = (names.len(), names.iter().position(|name| *name == free_text));
    text.lines().map(move |line| {
        let joined;
        let mut cells = Vec::from_iter(line.split(separator));
        if let (Some(first), surplus @ 1..) = (free_text_column, cells.len().saturating_sub(width))
        {
            joined = cells[first..=first + surplus].join(separator);
            cells.splice(first..=first + surplus, [joined.as_str()]);
        }
        cells.into_iter().map(str::trim).collect()
    })
}
