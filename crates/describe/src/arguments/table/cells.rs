//! Classifies the values of a table, converts decimal commas, and detects misleading values.

use super::layout::Layout;
use super::records::Record;
use super::{Cells, TableAmbiguity};

/// The kind of a cell value. From `Word` to `Number`, the kinds look less and less like a column
/// name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValueKind {
    /// An empty cell, or a marker such as `NA`.
    Missing,
    Word,
    /// A word with digits, such as `run12`.
    Code,
    /// A word with a dot or a slash.
    Path,
    Number,
}

impl ValueKind {
    pub(super) fn of(text: &str) -> ValueKind {
        const MISSING: [&str; 7] = ["", "-", "na", "n/a", "nan", "null", "none"];
        if MISSING.iter().any(|marker| marker.eq_ignore_ascii_case(text)) {
            ValueKind::Missing
        } else if parse_number(text).is_some() {
            ValueKind::Number
        } else if text.contains(['.', '/']) {
            ValueKind::Path
        } else if text.contains(|character: char| character.is_ascii_digit()) {
            ValueKind::Code
        } else {
            ValueKind::Word
        }
    }
}

/// Returns the kind of a column: the most name-like kind of its values, ignoring missing values.
/// For example, a column with both words and numbers has the kind `Word`.
pub(super) fn column_kind(rows: &[Record], column: usize) -> ValueKind {
    let kinds = rows.iter().map(|row| ValueKind::of(row.text(column)));
    let lowest_kind = kinds.filter(|kind| *kind != ValueKind::Missing).min();
    lowest_kind.unwrap_or(ValueKind::Missing)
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

/// Replaces decimal commas with points. Unless the user asked for this with `--decimal-comma`, the
/// table's separator decides:
///
/// - With `;`, the commas are converted.
/// - With a tab or `|`, they are converted with a warning, because they might not be decimal marks.
/// - With any other separator, the table is left alone.
///
/// # Errors
/// Fails if a comma or point in a number could be a thousands separator.
pub(super) fn convert_decimal_commas(
    layout: &mut Layout,
    cells: Cells,
) -> Result<Option<TableAmbiguity>, TableAmbiguity> {
    const REMEDY: &str = "--decimal-comma converts such numbers, and --verbatim keeps them";
    let separator = layout.separator.text().to_owned();
    let is_requested = cells == Cells::DecimalComma;
    // Whether a comma in a number is certain to be a decimal mark.
    let is_certain = is_requested || separator == ";";
    if !is_certain && !["\t", "|"].contains(&separator.as_str()) {
        return Ok(None);
    }
    let mut ambiguity = None;
    for column in 0..layout.width {
        let values = || layout.rows.iter().map(|row| (row.line, row.text(column)));
        let has_decimal_comma =
            |text: &str| text.contains(',') && with_decimal_point(text).is_some();
        let first_decimal = values().find(|(_, text)| has_decimal_comma(text));
        // Leave a column alone if it contains a list such as `1,2,3`, because then `1,2` is a list
        // too.
        let is_list = |text: &str| {
            text.contains(',')
                && !has_decimal_comma(text)
                && text.split(',').all(|part| parse_number(part).is_some())
        };
        if !is_requested && (first_decimal.is_none() || values().any(|(_, text)| is_list(text))) {
            continue;
        }
        let may_have_thousands = |(_, text): &(u64, &str)| {
            let (integer_part, _) = text.split_once(',').unwrap_or((text, ""));
            has_thousands_separators(integer_part, &THOUSANDS_MARKS)
                || !is_certain && has_thousands_separators(text, &[','])
        };
        if let Some((line, text)) = values().find(may_have_thousands).filter(|_| !is_requested) {
            let cause = format!("a comma or point in {text:?} may separate thousands");
            return Err(TableAmbiguity::new(line, cause, REMEDY));
        }
        if let Some((line, text)) = first_decimal.filter(|_| !is_certain && ambiguity.is_none()) {
            let cause = format!("{text:?} is taken as {}", text.replace(',', "."));
            ambiguity = Some(TableAmbiguity::new(line, cause, REMEDY));
        }
        for field in layout.rows.iter_mut().filter_map(|row| row.fields.get_mut(column)) {
            field.text = with_decimal_point(&field.text).unwrap_or(std::mem::take(&mut field.text));
        }
    }
    Ok(ambiguity)
}

/// Finds a row that is probably not data: a section heading, a first row with units, or a last row
/// with totals.
pub(super) fn find_row_without_data(layout: &Layout) -> Option<TableAmbiguity> {
    const REMEDY: &str =
        "it runs as a task unless you remove it; --verbatim confirms that it is data";
    const TOTALS: [&str; 7] = ["total", "totals", "grand total", "sum", "summe", "gesamt", "suma"];
    let numeric_columns = |rows: &[Record]| {
        let columns =
            (0..layout.width).filter(|column| column_kind(rows, *column) == ValueKind::Number);
        Vec::from_iter(columns.filter(|_| rows.len() > 1))
    };
    let is_heading = |row: &&Record| {
        let text = row.text(0);
        layout.width > 2 && row.filled_count() == 1 && text.starts_with('[') && text.ends_with(']')
    };
    if let Some(row) = layout.rows.iter().find(is_heading) {
        let cause = "this row seems to begin another section of the file";
        return Some(TableAmbiguity::new(row.line, cause, REMEDY));
    }
    let (first, rows_below) = layout.rows.split_first()?;
    let numeric = numeric_columns(rows_below);
    // The first row is a row of units if each of its cells is one of these:
    // - `-`, or bracketed text such as `[kg]` or `(kg)`;
    // - in a numeric column, plain text such as `kg`, provided that not all columns are numeric;
    // - in any other column, an empty cell or a label such as `Units`.
    let fits_unit_row = |column: usize| {
        let text = first.text(column);
        let is_dash_or_bracketed = text == "-" || text.starts_with(['[', '(']);
        if numeric.contains(&column) {
            is_dash_or_bracketed
                || ValueKind::of(text) != ValueKind::Number
                    && numeric.len() < layout.width
                    && ValueKind::of(text) != ValueKind::Missing
        } else {
            is_dash_or_bracketed || text.is_empty() || text.to_lowercase().starts_with("unit")
        }
    };
    if !numeric.is_empty() && (0..layout.width).all(fits_unit_row) {
        return Some(TableAmbiguity::new(first.line, "this row seems to have units", REMEDY));
    }
    let (last, rows_above) = layout.rows.split_last()?;
    let is_total_label =
        |column| TOTALS.contains(&last.text(column).trim_end_matches(':').to_lowercase().as_str());
    // Accept a total that is within 0.1% of the sum of the values above it.
    let is_sum = |column: &usize| {
        let sum: f64 = rows_above.iter().filter_map(|row| parse_number(row.text(*column))).sum();
        parse_number(last.text(*column))
            .is_some_and(|total| (sum - total).abs() <= 1e-3 * sum.abs())
    };
    let is_total =
        (0..layout.width).any(is_total_label) && numeric_columns(rows_above).iter().any(is_sum);
    is_total.then(|| TableAmbiguity::new(last.line, "this row seems to have totals", REMEDY))
}

/// Finds the first value that a program would read differently than a person does. The value is not
/// changed.
pub(super) fn find_misleading_value(layout: &Layout) -> Option<TableAmbiguity> {
    let problem = |text: &str| {
        let (integer_part, decimals) = text.split_once('.').unwrap_or((text, ""));
        if has_thousands_separators(integer_part, &[',']) && parse_number(decimals).is_some() {
            Some("has commas between thousands")
        } else if text.is_ascii() {
            None
        } else if text.contains(['‘', '’', '“', '”', '–', '—']) {
            Some("has the quotes or dashes of a word processor")
        } else if text.contains(['\u{a0}', '\u{202f}']) {
            Some("has a no-break space")
        } else {
            let is_full_width =
                |character: char| ('０'..='９').contains(&character) || "．－".contains(character);
            text.chars().all(is_full_width).then_some("has full-width digits")
        }
    };
    layout.rows.iter().find_map(|row| {
        let (text, problem) =
            row.fields.iter().find_map(|field| Some((&field.text, problem(&field.text)?)))?;
        let cause = format!("{text:?} {problem}, and reaches the program as it is");
        Some(TableAmbiguity::new(row.line, cause, "add --verbatim if that is intended"))
    })
}

/// The thousands separators that are used with a decimal comma.
const THOUSANDS_MARKS: [char; 4] = ['.', ' ', '\u{a0}', '\u{202f}'];
