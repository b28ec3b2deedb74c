//! Classifies the values of a table, and finds the rows and values that are not ordinary data.

use unicode_normalization::is_nfc;

use super::Refusal;
use super::layout::Layout;
use super::records::Record;

/// What the first row of a table is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FirstRow {
    Header,
    Data,
    Doubtful,
}

/// The kind of a value. From `Word` to `Number`, the kinds look less and less like a column name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ValueKind {
    /// An empty cell, or a word that often stands in for a value, such as `NA` or `auto`.
    Marker,
    Word,
    /// A word with a dot or a slash.
    Path,
    Number,
}

impl ValueKind {
    fn of(text: &str) -> ValueKind {
        const MARKERS: &str = "- ? na n/a n.a. nan nd n.d. nil null none missing unknown tbd inf \
            infinity unlimited all auto default off no false baseline blank control ctrl untreated";
        if parse_number(text).is_some() {
            ValueKind::Number
        } else if text.is_empty() || MARKERS.split(' ').any(|word| word.eq_ignore_ascii_case(text))
        {
            ValueKind::Marker
        } else if text.contains(['.', '/']) {
            ValueKind::Path
        } else {
            ValueKind::Word
        }
    }

    /// Returns the most name-like kind in a column, ignoring markers.
    fn of_column(rows: &[Record], column: usize) -> ValueKind {
        let kinds = rows.iter().take(SAMPLED_ROWS_MAX).map(|row| ValueKind::of(row.cell(column)));
        kinds.filter(|kind| *kind != ValueKind::Marker).min().unwrap_or(ValueKind::Marker)
    }
}

/// Classifies the first of `rows`. A header has only names, and one of them is above numbers or
/// paths. Data has no such name, and has a value that is like the value below it.
pub(super) fn classify_first_row(rows: &[Record]) -> FirstRow {
    let Some((first, below)) = rows.split_first() else {
        return FirstRow::Doubtful;
    };
    let columns = || 0..first.cells.len();
    let kind = |column| ValueKind::of(first.cell(column));
    let is_like_next = |column| {
        let text = first.cell(column);
        let next = below.first().map_or("", |row| row.cell(column));
        let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        match kind(column) {
            ValueKind::Marker => false,
            ValueKind::Number => true,
            ValueKind::Path if text.rsplit('.').next() == next.rsplit('.').next() => true,
            // For example `run1` above `run2`.
            ValueKind::Path | ValueKind::Word => without_digits(text) == without_digits(next),
        }
    };
    let is_name = |column| {
        let text = first.cell(column).trim_start_matches(['#', '_', ' ']);
        text.starts_with(char::is_alphabetic) && kind(column) != ValueKind::Marker
    };
    // In a single column of paths, a word may be a file such as `README`.
    let is_above_values = |column| {
        let kind_below = ValueKind::of_column(below, column);
        kind(column) < kind_below && (kind_below == ValueKind::Number || first.cells.len() > 1)
    };
    if columns().any(|column| is_name(column) && is_above_values(column)) {
        // An empty column needs no name, and the index column of an exported data frame has none.
        let is_empty = |column| rows.iter().all(|row| row.cell(column).is_empty());
        let is_unnamed = |column| column == 0 && first.cell(0).is_empty() || is_empty(column);
        let is_clear =
            columns().all(|column| is_unnamed(column) || is_name(column) && !is_like_next(column));
        return if is_clear { FirstRow::Header } else { FirstRow::Doubtful };
    }
    // Rising numbers after a label may be names, as in `country,2019,2020`.
    let numbers = Vec::from_iter(first.cells.iter().filter_map(|cell| parse_number(cell)));
    let is_series = !is_like_next(0) && numbers.len() > 1 && numbers.is_sorted_by(|a, b| a < b);
    if columns().any(is_like_next) && !is_series { FirstRow::Data } else { FirstRow::Doubtful }
}

/// Parses a number with a decimal point or a decimal comma.
fn parse_number(text: &str) -> Option<f64> {
    let is_number_character =
        |character: char| character.is_ascii_digit() || "+-.,eE".contains(character);
    let is_plain = text.chars().all(is_number_character) && !text.ends_with(',');
    is_plain.then(|| text.replacen(',', ".", 1).parse().ok())?
}

/// Returns whether `text` is an integer with one of `marks` as its thousands separator.
fn has_thousands_separators(text: &str, marks: &[char]) -> bool {
    let groups: Vec<&str> = text.trim_start_matches(['-', '+']).split(marks).collect();
    let is_digits = |group: &&str| group.bytes().all(|byte| byte.is_ascii_digit());
    matches!(&groups[..], [first, rest @ ..]
        if (1..=3).contains(&first.len())
            && !first.starts_with('0')
            && !rest.is_empty()
            && rest.iter().all(|group| group.len() == 3))
        && groups.iter().all(is_digits)
}

/// Converts `1.250,75` to `1250.75` and `0,5` to `0.5`. Returns `None` if `text` is not a number.
fn with_decimal_point(text: &str) -> Option<String> {
    let (integer_part, _) = text.split_once(',').unwrap_or((text, ""));
    let plain = if has_thousands_separators(integer_part, &THOUSANDS_MARKS) {
        integer_part.replace(THOUSANDS_MARKS, "") + &text[integer_part.len()..]
    } else {
        text.to_owned()
    };
    parse_number(&plain).map(|_| plain.replace(',', "."))
}

fn has_decimal_comma(text: &str) -> bool {
    text.contains(',') && with_decimal_point(text).is_some()
}

pub(super) fn convert_decimal_commas(layout: &mut Layout) {
    for cell in layout.rows.iter_mut().flat_map(|row| &mut row.cells) {
        if let Some(number) = with_decimal_point(cell) {
            *cell = number;
        }
    }
}

/// Returns whether a table of measurements has decimal commas. Fails if a comma or a point may then
/// separate thousands. With semicolons between the cells, a comma is always a decimal mark.
pub(super) fn has_decimal_commas(layout: &Layout) -> Result<bool, Refusal> {
    let cells = || layout.rows.iter().flat_map(|row| row.cells.iter().map(|cell| (row.line, cell)));
    if layout.separator.text() == "," || !cells().any(|(_, cell)| has_decimal_comma(cell)) {
        return Ok(false);
    }
    let marks: &[char] = if layout.separator.text() == ";" { &['.'] } else { &['.', ','] };
    cells().find(|(_, cell)| has_thousands_separators(cell, marks)).map_or(
        Ok(true),
        |(line, cell)| {
            Err(Refusal::new(
                line,
                format!("a comma or point in {cell:?} may separate thousands"),
                "",
            ))
        },
    )
}

/// Finds a row that is probably not data: a repeated header, a section heading, a first row with
/// units, or a last row with totals.
pub(super) fn find_row_without_data(layout: &Layout) -> Option<Refusal> {
    let refuse = |row: &Record, cause: &str| {
        Some(Refusal::new(row.line, cause, "remove it, or add --verbatim if it is data"))
    };
    for row in &layout.rows {
        let text = row.cell(0);
        if layout.header.as_ref().is_some_and(|header| header.cells == row.cells) {
            return refuse(row, "this row repeats the header");
        }
        if text.starts_with('[')
            && text.ends_with(']')
            && layout.width > 2
            && row.filled_count() == 1
        {
            return refuse(row, "this row seems to begin another section of the file");
        }
    }
    let (first, below) = layout.rows.split_first()?;
    if layout.header.is_some() && has_units(first, below) {
        return refuse(first, "this row seems to have units");
    }
    let (last, above) = layout.rows.split_last()?;
    if has_totals(last, above) { refuse(last, "this row seems to have totals") } else { None }
}

/// Returns whether a row has units such as `kg` or `-` above numbers, and no data elsewhere.
fn has_units(row: &Record, below: &[Record]) -> bool {
    let mut has_unit = false;
    for (column, text) in row.cells.iter().enumerate().filter(|(_, text)| !text.is_empty()) {
        let is_numeric = ValueKind::of_column(below, column) == ValueKind::Number;
        let is_text = matches!(ValueKind::of(text), ValueKind::Word | ValueKind::Path);
        let is_label = text.to_lowercase().starts_with("unit");
        if !(text == "-" || text.starts_with(['[', '(']) || is_label || is_numeric && is_text) {
            return false;
        }
        has_unit |= is_numeric;
    }
    has_unit
}

/// Returns whether a row is labelled as a total, or has the sum of a column and no other label.
fn has_totals(row: &Record, above: &[Record]) -> bool {
    const LABELS: [&str; 6] = ["", "sum", "summe", "gesamt", "suma", "somme"];
    let label = |cell: &str| cell.trim_end_matches(':').to_lowercase();
    let is_total = |cell: &String| ["total", "totals", "grand total"].contains(&&*label(cell));
    // Accept a total that is within 0.1% of the sum of the values above it.
    let is_sum = |column: usize| {
        let sum: f64 = above.iter().filter_map(|row| parse_number(row.cell(column))).sum();
        parse_number(row.cell(column)).is_some_and(|total| (sum - total).abs() < 1e-3 * sum.abs())
    };
    let has_sum = || (0..row.cells.len()).any(is_sum);
    !above.is_empty()
        && (is_total(&row.cells[0]) && row.cells.iter().any(|cell| parse_number(cell).is_some())
            || (LABELS.contains(&&*label(row.cell(0))) || row.cells.iter().any(is_total))
                && has_sum())
}

/// Finds the first value of a column that a program would read differently than a person does, or a
/// second column with the same name.
pub(super) fn find_misleading(layout: &Layout, column: usize) -> Option<Refusal> {
    const KEEP: &str = "add --verbatim to pass it unchanged";
    if let Some(header) = &layout.header
        && let name = header.cell(column)
        && !name.is_empty()
        && header.cells.iter().filter(|other| *other == name).count() > 1
    {
        let cause = format!("two columns are called {name:?}");
        return Some(Refusal::new(
            header.line,
            cause,
            "rename one, or add --verbatim to use the first",
        ));
    }
    let values = || layout.rows.iter().map(|row| (row.line, row.cell(column)));
    // In a column with a list such as `1,2,3`, the value `1,2` is a list too.
    let has_list = values().any(|(_, text)| {
        text.matches(',').count() > 1
            && text.split(',').all(|part| parse_number(part).is_some())
            && !has_thousands_separators(text, &[','])
    });
    values().find_map(|(line, text)| {
        let (integer_part, decimals) = text.split_once('.').unwrap_or((text, "0"));
        let is_full_width = |c: char| ('０'..='９').contains(&c) || "．－".contains(c);
        let problem = if !has_list && has_decimal_comma(text) {
            let number = with_decimal_point(text)?;
            let cause = format!("{text:?} may have a decimal comma");
            let remedy = format!("add --decimal-comma to pass {number}, or {KEEP}");
            return Some(Refusal::new(line, cause, remedy));
        } else if !has_list
            && has_thousands_separators(integer_part, &[','])
            && parse_number(decimals).is_some()
        {
            "commas between thousands"
        } else if text.is_ascii() {
            return None;
        } else if text.contains(['‘', '’', '“', '”', '–', '—', '−']) {
            "the curly quotes or dashes of a word processor"
        } else if text.contains(['\u{a0}', '\u{202f}']) {
            "a no-break space"
        } else if text.chars().all(is_full_width) {
            "full-width digits"
        } else if !is_nfc(text) {
            "an accent that is stored as a separate character (it is not in Unicode's form NFC)"
        } else {
            return None;
        };
        Some(Refusal::new(line, format!("{text:?} has {problem}"), format!("retype it, or {KEEP}")))
    })
}

/// Maximum number of rows from which the kind of a column is determined.
const SAMPLED_ROWS_MAX: usize = 1_000;
/// The thousands separators that are used with a decimal comma.
const THOUSANDS_MARKS: [char; 4] = ['.', ' ', '\u{a0}', '\u{202f}'];
