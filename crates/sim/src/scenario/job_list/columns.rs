//! Finds the columns of a job list by name, and tracks which columns are used and which are
//! ignored.

use csv::StringRecord;

use crate::scenario::rows::Column;

/// The header of a table.
pub(super) struct Header {
    pub names: StringRecord,
    /// The meaning of each column, such as "cores". It is `None` while no parser uses the column.
    meanings: Vec<Option<&'static str>>,
}

impl Header {
    pub fn new(names: StringRecord) -> Header {
        Header { meanings: vec![None; names.len()], names }
    }

    /// Finds the first column with one of these names. `Run time` matches `run_time`.
    pub fn find(&self, names: &[&str]) -> Column {
        self.names.iter().position(|heading| {
            let heading = heading.replace([' ', '-'], "_");
            names.iter().any(|name| name.eq_ignore_ascii_case(&heading))
        })
    }

    /// Finds a column, and records what it is used for.
    pub fn take(&mut self, names: &[&str], meaning: &'static str) -> Column {
        let column = self.find(names)?;
        self.meanings[column].get_or_insert(meaning);
        Some(column)
    }

    /// Lists the used and the ignored columns, in one line each.
    pub fn describe(&self) -> Vec<String> {
        let mut used = Vec::new();
        let mut ignored = Vec::new();
        for (name, meaning) in
            self.names.iter().zip(&self.meanings).filter(|(name, _)| !name.is_empty())
        {
            match meaning {
                Some(meaning) => used.push(format!("{name} ({meaning})")),
                None => ignored.push(name.to_owned()),
            }
        }
        [("used", used), ("ignored", ignored)]
            .iter()
            .filter(|(_, names)| !names.is_empty())
            .map(|(kind, names)| format!("columns {kind}: {}", names.join(", ")))
            .collect()
    }
}

/// Splits lines whose cells are not quoted. The columns named in `free_text` may contain the
/// separator. If the table has exactly one such column, the surplus cells of a line are merged into
/// that column. Otherwise the line keeps them, because it is unknown where they belong.
pub(super) fn split_unquoted<'a>(
    text: &'a str,
    separator: &'a str,
    free_text: &[&str],
) -> impl Iterator<Item = StringRecord> + use<'a> {
    let names = Vec::from_iter(text.lines().next().unwrap_or_default().split(separator));
    let width = names.len();
    let free_text_columns = Vec::from_iter((0..width).filter(|at| free_text.contains(&names[*at])));
    let free_text_column =
        free_text_columns.first().copied().filter(|_| free_text_columns.len() == 1);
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
