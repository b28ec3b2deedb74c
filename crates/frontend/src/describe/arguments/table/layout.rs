//! Chooses the separator of a table, its titles and its header.
//!
//! The table is parsed with each candidate separator. The best candidate gives rows of equal width
//! and a row with the column names that the command uses. If the command uses no names, the types
//! of the values show whether the first row is a header.

use super::cells::{ValueKind, column_kind};
use super::records::{Record, Separator, read_records};
use super::{HeaderPlace, TableDoubt, TableOptions};

/// The use of a table.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// The rows fill a command whose placeholders have these names and positions.
    Arguments(&'a [&'a str]),
    /// The simulator reads the table, and selects the columns itself.
    Measurements,
}

/// One interpretation of a table.
pub(super) struct Layout {
    pub separator: Separator,
    /// The rows above the table.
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
) -> Option<(Layout, Vec<TableDoubt>)> {
    let (text, marked) = strip_frame(text);
    let read = |separator| Layout::read(&text, separator, options.header, purpose);
    let given = options.separator.clone().map(|given| match given.text() {
        " " | " +" | r"\s+" => Separator::Blanks,
        _ => Separator::Given(given),
    });
    let mut doubts = Vec::new();
    let mut layout = match given.or(marked) {
        Some(separator) => read(separator)?,
        None => {
            let present = ['\t', ';', ',', '|'].into_iter();
            let present =
                present.filter(|separator| *separator == ',' || text.contains(*separator));
            let readings = present.filter_map(|separator| read(Separator::of(separator)));
            // A table without any separator is treated as comma-separated with one column.
            let readings = readings
                .filter(|layout| layout.width > 1 || layout.separator.text() == ",")
                .collect();
            choose(readings, || read(Separator::Blanks), purpose, &mut doubts)?
        }
    };
    if options.header == HeaderPlace::Unknown {
        doubts.extend(layout.describe_titles());
        if !layout.has_used_name {
            let doubt = layout.decide_on_header();
            doubts.extend(doubt.filter(|_| matches!(purpose, Purpose::Arguments(_))));
        }
    }
    Some((layout, doubts))
}

/// Chooses among the layouts with single-character separators and the whitespace-separated layout.
fn choose(
    mut readings: Vec<Layout>,
    read_blanks: impl FnOnce() -> Option<Layout>,
    purpose: Purpose<'_>,
    doubts: &mut Vec<TableDoubt>,
) -> Option<Layout> {
    // The sort is stable, so the order of the separators decides among equals.
    readings.sort_by_key(|layout| std::cmp::Reverse(layout.rank()));
    let mut readings = readings.into_iter();
    let best = readings.next()?;
    let mut rival = readings.find(|layout| layout.width > 1 && layout.rank() == best.rank());
    if !best.has_used_name && (best.width == 1 || best.ragged_row().is_some()) {
        let blanks = read_blanks()
            .filter(|layout| layout.has_used_name || layout.rank() == (false, true, true));
        let is_needed = |blanks: &Layout| blanks.has_used_name || uses_second_column(purpose);
        match blanks {
            Some(blanks) if is_needed(&blanks) => return Some(blanks),
            blanks => rival = rival.or(blanks.filter(|layout| !layout.rows.is_empty())),
        }
    }
    // A decimal comma in each row is not a competing separator.
    let is_decimal = |rival: &Layout| best.separator.text() == ";" && rival.separator.text() == ",";
    if let Some(rival) = rival.filter(|rival| !is_decimal(rival)) {
        let [used, other] =
            [&best, &rival].map(|layout| layout.separator.text().replace('\t', r"\t"));
        doubts.push(TableDoubt::new(
            best.first_line(),
            format!("both '{used}' and '{other}' could separate the fields, and '{used}' is used"),
            format!("choose with --colsep '{used}' or --colsep '{other}'"),
        ));
    }
    Some(best)
}

fn uses_second_column(purpose: Purpose<'_>) -> bool {
    let is_later = |name: &&str| {
        name.parse::<i32>()
            .is_ok_and(|position| !matches!(position, 0 | 1))
    };
    match purpose {
        Purpose::Arguments(names) => names.iter().any(is_later),
        Purpose::Measurements => true,
    }
}

impl Layout {
    fn read(
        text: &str,
        separator: Separator,
        place: HeaderPlace,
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
        let title_count = match place {
            HeaderPlace::First | HeaderPlace::Absent => 0,
            HeaderPlace::Line(line) => rows.partition_point(|row| row.line < line),
            HeaderPlace::Unknown => {
                find_named_header(&rows, used_names).unwrap_or_else(|| count_titles(&rows))
            }
        };
        let titles = rows.drain(..title_count).collect();
        let width = drop_empty_end(&mut rows)?;
        let header = (place != HeaderPlace::Absent).then(|| rows.remove(0));
        Some(Layout {
            has_used_name: header
                .as_ref()
                .is_some_and(|header| has_any_name(header, used_names)),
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

    fn rank(&self) -> (bool, bool, bool) {
        let is_rectangular = self.ragged_row().is_none();
        // A ragged table must be reported as an error, not read as a single column.
        let has_columns = self.width > 1;
        (
            self.has_used_name,
            has_columns || self.has_used_name && is_rectangular,
            is_rectangular,
        )
    }

    fn first_line(&self) -> u64 {
        self.header
            .iter()
            .chain(&self.rows)
            .next()
            .map_or(1, |record| record.line)
    }

    fn describe_titles(&self) -> Option<TableDoubt> {
        let (first, header) = (self.titles.first()?, self.first_line());
        let title: String = first.text(0).chars().take(TITLE_CHARS_MAX).collect();
        Some(TableDoubt::new(
            first.line,
            format!("the title {title:?} is skipped, and the table begins on line {header}"),
            format!("add --header {header} if that is intended"),
        ))
    }

    /// Treats the first row as data if its values have the same types as the rows below it.
    fn decide_on_header(&mut self) -> Option<TableDoubt> {
        let first = self.header.as_ref()?;
        let (line, votes) = (first.line, Votes::count(first, &self.rows));
        let is_all_numbers =
            (first.fields.iter()).all(|field| ValueKind::of(&field.text) == ValueKind::Number);
        let is_like = |at| ValueKind::of(first.text(at)) == column_kind(&self.rows, at);
        let is_like_all = (0..self.width)
            .all(|at| is_like(at) && ValueKind::of(first.text(at)) > ValueKind::Word);
        let remedy = format!("choose with --header {line} or --header none");
        if votes.is_header() {
            return None;
        }
        if is_all_numbers || votes.for_header == 0 && votes.for_data > 0 {
            self.rows.splice(0..0, self.header.take());
            let cause = "this row looks like data, so it runs, and the table has no header";
            return (!is_all_numbers && !is_like_all).then(|| TableDoubt::new(line, cause, remedy));
        }
        let cause = "this row is taken as the header and does not run, but it could be data";
        Some(TableDoubt::new(line, cause, remedy))
    }
}

/// The columns that suggest that a row is a header, and the columns that suggest that it is not.
#[derive(Default)]
struct Votes {
    for_header: usize,
    for_data: usize,
    /// Whether the row has a number, or a substitute such as `NA`, above a numeric column.
    has_value: bool,
}

impl Votes {
    fn count(row: &Record, below: &[Record]) -> Votes {
        let mut votes = Votes::default();
        for at in 0..row.fields.len() {
            let (own, column) = (ValueKind::of(row.text(at)), column_kind(below, at));
            // The index of a data frame has no name.
            let is_index = at == 0 && row.text(at).is_empty();
            let is_setting = ["auto", "inf", "all", "default", "off"].contains(&row.text(at));
            votes.has_value |= column == ValueKind::Number
                && !is_index
                && (own == ValueKind::Missing || is_setting);
            if own == ValueKind::Missing || column <= ValueKind::Word {
                continue;
            }
            votes.for_header += usize::from(own < column);
            votes.for_data += usize::from(own == column && own > ValueKind::Code);
            votes.has_value |= own == ValueKind::Number;
        }
        votes
    }

    fn is_header(&self) -> bool {
        self.for_header > 0 && !self.has_value
    }
}

/// Returns the index of the first row with a name that the command uses, if only titles precede it.
fn find_named_header(rows: &[Record], used_names: &[&str]) -> Option<usize> {
    let mut first_rows = rows.iter().take(TITLES_MAX);
    let at = first_rows.position(|row| has_any_name(row, used_names))?;
    let is_title = |row: &Record| row.is_comment() || row.filled_count() < rows[at].filled_count();
    rows[..at].iter().all(is_title).then_some(at)
}

fn has_any_name(row: &Record, used_names: &[&str]) -> bool {
    // `{2}` is a position, whatever the first row holds. `{2020}` can only be a name.
    let is_position = |name: &str| {
        name.parse::<i64>()
            .is_ok_and(|position| position <= row.fields.len() as i64)
    };
    let names = used_names
        .iter()
        .filter(|name| !name.trim().is_empty() && !is_position(name));
    let names: Vec<String> = names.map(|name| name.trim().to_lowercase()).collect();
    (row.fields.iter()).any(|field| names.contains(&field.text.to_lowercase()))
}

/// Counts the first rows that can be neither header nor data: comments of another width than the
/// table, and single texts above an evident header.
fn count_titles(rows: &[Record]) -> usize {
    let width = rows.last().map_or(0, |row| row.fields.len());
    let is_comment = |row: &&Record| row.is_comment() && row.fields.len() != width;
    let comments = rows.iter().take_while(is_comment).count();
    let is_sparse = |row: &&Record| {
        row.is_comment() || row.filled_count() <= width / 2 && !row.text(0).is_empty()
    };
    let sparse = rows.iter().take(TITLES_MAX).take_while(is_sparse).count();
    match rows[sparse..].split_first() {
        Some((header, below)) if Votes::count(header, below).is_header() => sparse,
        Some(_) | None => comments,
    }
}

/// Removes the last columns if they have neither name nor value. Returns the width of the first row.
fn drop_empty_end(rows: &mut [Record]) -> Option<usize> {
    let first_width = rows.first()?.fields.len();
    let used_width = |row: &Record| {
        let last = (row.fields.iter()).rposition(|field| field.is_quoted || !field.text.is_empty());
        last.map_or(0, |at| at + 1)
    };
    let width = rows.iter().map(used_width).max()?;
    if width < first_width {
        rows.iter_mut().for_each(|row| row.fields.truncate(width));
    }
    Some(width.min(first_width))
}

/// Strips a leading `sep=;` line or the fences of a code block. Also returns the separator that
/// `sep=` names.
fn strip_frame(text: &str) -> (String, Option<Separator>) {
    let (first, rest) = text.split_at(text.find(['\n', '\r']).unwrap_or(text.len()));
    let mark = first.trim_matches([' ', '"']).to_ascii_lowercase();
    let named = mark
        .strip_prefix("sep=")
        .map(|separator| Vec::from_iter(separator.chars()));
    match named.as_deref() {
        Some([separator]) => (rest.to_owned(), Some(Separator::of(*separator))),
        _ if first.starts_with("```") => {
            let inside = rest.trim_end().strip_suffix("```");
            (inside.unwrap_or(rest).to_owned(), None)
        }
        _ => (text.to_owned(), None),
    }
}

/// The most rows that are searched for a header.
const TITLES_MAX: usize = 100;
const TITLE_CHARS_MAX: usize = 40;
