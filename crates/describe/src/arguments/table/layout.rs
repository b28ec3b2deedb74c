//! Detects a table's separator, its header, and any title rows above the header.
//!
//! The table is parsed with each candidate separator. The best candidate gives rows of equal width
//! and a header with a *used name*: a column name from the command's placeholders, such as `sample`
//! in `echo {sample}`.
//!
//! Without a used name, the first row is a header if its values are more name-like than the values
//! below them, such as `size` above numbers. From name-like to data-like, the kinds of values are
//! `Word` (`liver`), `Code` (`run12`), `Path` (`a.fq`) and `Number`.

use super::cells::{ValueKind, column_kind};
use super::records::{Record, Separator, read_records};
use super::{HeaderPlace, TableAmbiguity, TableOptions};

/// What a table is read for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// The rows fill a command with these placeholders, such as `sample` or the position `2`.
    Arguments(&'a [&'a str]),
    /// The simulator reads the table, and selects the columns itself.
    Measurements,
}

/// One interpretation of a table.
pub(super) struct Layout {
    pub separator: Separator,
    /// The title rows above the header, which are skipped.
    titles: Vec<Record>,
    pub header: Option<Record>,
    pub rows: Vec<Record>,
    pub width: usize,
    /// Whether the header has a name that the command uses.
    has_used_name: bool,
}

/// Returns the best layout and its ambiguities; `None` if the text has no row, or an unclosed
/// quote.
pub(super) fn find(
    text: &str,
    options: &TableOptions,
    purpose: Purpose<'_>,
) -> Option<(Layout, Vec<TableAmbiguity>)> {
    // Excel may write a first line such as `sep=;`, and a pasted table may have Markdown fences.
    let (text, sep_line_separator) = strip_sep_line_or_fences(text);
    let read = |separator| Layout::read(&text, separator, options.header, purpose);
    let option_separator = options.separator.clone().map(|colsep| match colsep.text() {
        " " | " +" | r"\s+" => Separator::Blanks,
        _ => Separator::Pattern(colsep),
    });
    let mut ambiguities = Vec::new();
    let mut layout = match option_separator.or(sep_line_separator) {
        Some(separator) => read(separator)?,
        None => {
            let separators = ['\t', ';', ',', '|'].into_iter();
            let separators =
                separators.filter(|separator| *separator == ',' || text.contains(*separator));
            let candidates = separators.filter_map(|separator| read(Separator::of(separator)));
            // A table without any separator is treated as comma-separated with one column.
            let candidates = candidates
                .filter(|layout| layout.width > 1 || layout.separator.text() == ",")
                .collect();
            choose(candidates, || read(Separator::Blanks), purpose, &mut ambiguities)?
        }
    };
    if options.header == HeaderPlace::Unknown {
        ambiguities.extend(layout.describe_titles());
        if !layout.has_used_name {
            let ambiguity = layout.decide_on_header();
            ambiguities.extend(ambiguity.filter(|_| matches!(purpose, Purpose::Arguments(_))));
        }
    }
    Some((layout, ambiguities))
}

/// Chooses among the layouts with single-character separators and the whitespace-separated layout.
fn choose(
    mut candidates: Vec<Layout>,
    read_with_whitespace: impl FnOnce() -> Option<Layout>,
    purpose: Purpose<'_>,
    ambiguities: &mut Vec<TableAmbiguity>,
) -> Option<Layout> {
    // The sort is stable, so ties go to the separator that was tried first.
    candidates.sort_by_key(|layout| std::cmp::Reverse(layout.rank()));
    let mut candidates = candidates.into_iter();
    let best = candidates.next()?;
    let mut runner_up = candidates.find(|layout| layout.width > 1 && layout.rank() == best.rank());
    // If the best layout fits poorly, try whitespace as the separator. That layout wins if the
    // command uses one of its names, or more than its first column. Otherwise it is the runner-up,
    // which causes a warning.
    if !best.has_used_name && (best.width == 1 || best.ragged_row().is_some()) {
        let blanks = read_with_whitespace().filter(|layout| {
            layout.has_used_name || layout.width > 1 && layout.ragged_row().is_none()
        });
        let is_needed = |blanks: &Layout| blanks.has_used_name || uses_second_column(purpose);
        match blanks {
            Some(blanks) if is_needed(&blanks) => return Some(blanks),
            blanks => runner_up = runner_up.or(blanks.filter(|layout| !layout.rows.is_empty())),
        }
    }
    // Do not warn about commas in a semicolon-separated table, where they are decimal marks.
    let is_decimal =
        |runner_up: &Layout| best.separator.text() == ";" && runner_up.separator.text() == ",";
    if let Some(runner_up) = runner_up.filter(|runner_up| !is_decimal(runner_up)) {
        let [used, other] =
            [&best, &runner_up].map(|layout| layout.separator.text().replace('\t', r"\t"));
        ambiguities.push(TableAmbiguity::new(
            best.first_line(),
            format!("both '{used}' and '{other}' could separate the fields, and '{used}' is used"),
            format!("choose with --colsep '{used}' or --colsep '{other}'"),
        ));
    }
    Some(best)
}

fn uses_second_column(purpose: Purpose<'_>) -> bool {
    let is_beyond_first =
        |name: &&str| name.parse::<i32>().is_ok_and(|position| !matches!(position, 0 | 1));
    match purpose {
        Purpose::Arguments(names) => names.iter().any(is_beyond_first),
        Purpose::Measurements => true,
    }
}

/// How well a layout fits a table. Ranks are compared field by field, and the highest wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LayoutRank {
    /// Whether a column has a name that the command uses.
    has_used_name: bool,
    /// Whether there are several columns, or a single named column with one value in each row.
    has_usable_columns: bool,
    is_rectangular: bool,
}

impl Layout {
    fn read(
        text: &str,
        separator: Separator,
        header_place: HeaderPlace,
        purpose: Purpose<'_>,
    ) -> Option<Layout> {
        let mut rows = read_records(text, &separator)?;
        let used_names = match purpose {
            Purpose::Arguments(names) => names,
            Purpose::Measurements => {
                rows.retain(|row| !row.is_comment());
                &[]
            }
        };
        let title_count = match header_place {
            HeaderPlace::First | HeaderPlace::Absent => 0,
            HeaderPlace::Line(line) => rows.partition_point(|row| row.line < line),
            HeaderPlace::Unknown => {
                find_named_header(&rows, used_names).unwrap_or_else(|| count_titles(&rows))
            }
        };
        let titles = rows.drain(..title_count).collect();
        let width = drop_empty_trailing_columns(&mut rows)?;
        let header = (header_place != HeaderPlace::Absent).then(|| rows.remove(0));
        Some(Layout {
            has_used_name: header.as_ref().is_some_and(|header| has_any_name(header, used_names)),
            separator,
            titles,
            header,
            rows,
            width,
        })
    }

    /// Returns the first row whose width differs from the table's.
    pub(super) fn ragged_row(&self) -> Option<&Record> {
        self.rows.iter().find(|row| row.fields.len() != self.width)
    }

    fn rank(&self) -> LayoutRank {
        let is_rectangular = self.ragged_row().is_none();
        // Rank several ragged columns above a single column, so that a ragged table is reported as
        // an error.
        let has_columns = self.width > 1;
        LayoutRank {
            has_used_name: self.has_used_name,
            has_usable_columns: has_columns || self.has_used_name && is_rectangular,
            is_rectangular,
        }
    }

    fn first_line(&self) -> u64 {
        self.header.iter().chain(&self.rows).next().map_or(1, |record| record.line)
    }

    fn describe_titles(&self) -> Option<TableAmbiguity> {
        let first = self.titles.first()?;
        let header = self.first_line();
        let title: String = first.text(0).chars().take(TITLE_CHARS_MAX).collect();
        Some(TableAmbiguity::new(
            first.line,
            format!("the title {title:?} is skipped, and the table begins on line {header}"),
            format!("add --header {header} if that is intended"),
        ))
    }

    /// Turns the header into a data row if its values have the same kinds as the rows below it.
    /// Returns a warning unless the decision is clear.
    fn decide_on_header(&mut self) -> Option<TableAmbiguity> {
        let first = self.header.as_ref()?;
        let line = first.line;
        let votes = HeaderVotes::count(first, &self.rows);
        let is_all_numbers =
            (first.fields.iter()).all(|field| ValueKind::of(&field.text) == ValueKind::Number);
        let matches_column =
            |index| ValueKind::of(first.text(index)) == column_kind(&self.rows, index);
        let matches_all_columns = (0..self.width).all(|index| {
            matches_column(index) && ValueKind::of(first.text(index)) > ValueKind::Word
        });
        let remedy = format!("choose with --header {line} or --header none");
        if votes.is_header() {
            return None;
        }
        if is_all_numbers || votes.for_header == 0 && votes.for_data > 0 {
            self.rows.splice(0..0, self.header.take());
            let cause = "this row looks like data, so it runs, and the table has no header";
            return (!is_all_numbers && !matches_all_columns)
                .then(|| TableAmbiguity::new(line, cause, remedy));
        }
        let cause = "this row is taken as the header and does not run, but it could be data";
        Some(TableAmbiguity::new(line, cause, remedy))
    }
}

/// Counts of the columns that suggest that a row is a header, or that it is data.
#[derive(Default)]
struct HeaderVotes {
    for_header: usize,
    for_data: usize,
    /// Whether the row has a number, or a substitute such as `NA`, above a numeric column.
    has_numeric_value: bool,
}

impl HeaderVotes {
    fn count(row: &Record, below: &[Record]) -> HeaderVotes {
        let mut votes = HeaderVotes::default();
        for index in 0..row.fields.len() {
            let cell_kind = ValueKind::of(row.text(index));
            let kind_below = column_kind(below, index);
            // Ignore an empty first cell, because the index column of an exported data frame has no
            // name.
            let is_index = index == 0 && row.text(index).is_empty();
            let is_number_substitute =
                ["auto", "inf", "all", "default", "off"].contains(&row.text(index));
            votes.has_numeric_value |= kind_below == ValueKind::Number
                && !is_index
                && (cell_kind == ValueKind::Missing || is_number_substitute);
            if cell_kind == ValueKind::Missing || kind_below <= ValueKind::Word {
                continue;
            }
            // A cell that is more name-like than the values below it suggests a header, like `size`
            // above numbers. A path above paths, or a number above numbers, suggests data.
            votes.for_header += usize::from(cell_kind < kind_below);
            votes.for_data += usize::from(cell_kind == kind_below && cell_kind > ValueKind::Code);
            votes.has_numeric_value |= cell_kind == ValueKind::Number;
        }
        votes
    }

    fn is_header(&self) -> bool {
        self.for_header > 0 && !self.has_numeric_value
    }
}

/// Returns the index of the first row with a name that the command uses, if only titles precede it.
fn find_named_header(rows: &[Record], used_names: &[&str]) -> Option<usize> {
    let mut first_rows = rows.iter().take(TITLES_MAX);
    let index = first_rows.position(|row| has_any_name(row, used_names))?;
    let is_title =
        |row: &Record| row.is_comment() || row.filled_count() < rows[index].filled_count();
    rows[..index].iter().all(is_title).then_some(index)
}

fn has_any_name(row: &Record, used_names: &[&str]) -> bool {
    // A small number such as `{2}` is always a position. A number beyond the row's width, such as
    // `{2020}`, can only be a name.
    let is_position =
        |name: &str| name.parse::<i64>().is_ok_and(|position| position <= row.fields.len() as i64);
    let names = used_names.iter().filter(|name| !name.trim().is_empty() && !is_position(name));
    let names: Vec<String> = names.map(|name| name.trim().to_lowercase()).collect();
    (row.fields.iter()).any(|field| names.contains(&field.text.to_lowercase()))
}

/// Counts the title rows at the top of the table.
///
/// Comments and sparse (at least half empty) rows are titles if a clear header follows them.
/// Otherwise a row is a title only if it is a comment and its width differs from the last row's.
fn count_titles(rows: &[Record]) -> usize {
    let width = rows.last().map_or(0, |row| row.fields.len());
    let is_title_comment = |row: &&Record| row.is_comment() && row.fields.len() != width;
    let comment_count = rows.iter().take_while(is_title_comment).count();
    let is_sparse = |row: &&Record| {
        row.is_comment() || row.filled_count() <= width / 2 && !row.text(0).is_empty()
    };
    let sparse_count = rows.iter().take(TITLES_MAX).take_while(is_sparse).count();
    match rows[sparse_count..].split_first() {
        Some((header, below)) if HeaderVotes::count(header, below).is_header() => sparse_count,
        Some(_) | None => comment_count,
    }
}

/// Removes trailing columns that are entirely empty. Returns the resulting width of the first row.
fn drop_empty_trailing_columns(rows: &mut [Record]) -> Option<usize> {
    let first_width = rows.first()?.fields.len();
    let used_width = |row: &Record| {
        let last = (row.fields.iter()).rposition(|field| field.is_quoted || !field.text.is_empty());
        last.map_or(0, |index| index + 1)
    };
    let width = rows.iter().map(used_width).max()?;
    if width < first_width {
        rows.iter_mut().for_each(|row| row.fields.truncate(width));
    }
    Some(width.min(first_width))
}

/// Strips a leading `sep=;` line or the fences of a code block. Returns the remaining text, and the
/// separator from the `sep=` line.
fn strip_sep_line_or_fences(text: &str) -> (String, Option<Separator>) {
    let (first, rest) = text.split_at(text.find(['\n', '\r']).unwrap_or(text.len()));
    let mark = first.trim_matches([' ', '"']).to_ascii_lowercase();
    let declared = mark.strip_prefix("sep=").map(|separator| Vec::from_iter(separator.chars()));
    match declared.as_deref() {
        Some([separator]) => (rest.to_owned(), Some(Separator::of(*separator))),
        _ if first.starts_with("```") => {
            let inside = rest.trim_end().strip_suffix("```");
            (inside.unwrap_or(rest).to_owned(), None)
        }
        _ => (text.to_owned(), None),
    }
}

/// Maximum number of rows searched for a header.
const TITLES_MAX: usize = 100;
const TITLE_CHARS_MAX: usize = 40;
