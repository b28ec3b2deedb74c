//! Classifies the values of a table, converts decimal commas, and detects misleading values.

use super::layout::Layout;
use super::records::Record;
use super::{Cells, TableDoubt};

/// The kind of a value. A later kind is less likely to be the name of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ValueKind {
    /// Nothing, or a mark such as `NA`.
    Missing,
    Word,
    /// A word with digits, such as `S12`.
    Code,
    /// A word with a dot or a slash.
    Path,
    Number,
}

impl ValueKind {
    pub(super) fn of(text: &str) -> ValueKind {
        const MISSING: [&str; 7] = ["", "-", "na", "n/a", "nan", "null", "none"];
        if MISSING
            .iter()
            .any(|marker| marker.eq_ignore_ascii_case(text))
        {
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

/// Returns the lowest kind among a column's values, ignoring missing values.
pub(super) fn column_kind(rows: &[Record], at: usize) -> ValueKind {
    let kinds = rows.iter().map(|row| ValueKind::of(row.text(at)));
    let least = kinds.filter(|kind| *kind != ValueKind::Missing).min();
    least.unwrap_or(ValueKind::Missing)
}

/// Parses a number with a decimal point or a decimal comma.
fn parse_number(text: &str) -> Option<f64> {
    let is_plain = |character: char| character.is_ascii_digit() || "+-.,eE".contains(character);
    let is_plain = text.chars().all(is_plain) && !text.ends_with(',');
    is_plain.then(|| text.replacen(',', ".", 1).parse().ok())?
}

/// Whether a text is a whole number in groups of three digits, with one of `marks` between them.
fn has_thousands(text: &str, marks: &[char]) -> bool {
    let groups: Vec<&str> = text.trim_start_matches(['-', '+']).split(marks).collect();
    let is_digits = |group: &&str| group.bytes().all(|byte| byte.is_ascii_digit());
    matches!(&groups[..], [first, rest @ ..]
        if (1..=3).contains(&first.len())
            && !first.starts_with('0')
            && !rest.is_empty()
            && rest.iter().all(|group| group.len() == 3))
        && groups.iter().all(is_digits)
}

/// Returns a number such as `1.250,75` or `0,5` as `1250.75` or `0.5`; `None` for other texts.
fn with_decimal_point(text: &str) -> Option<String> {
    let (whole, _) = text.split_once(',').unwrap_or((text, ""));
    let plain = if has_thousands(whole, &THOUSANDS_MARKS) {
        whole.replace(THOUSANDS_MARKS, "") + &text[whole.len()..]
    } else {
        text.to_owned()
    };
    parse_number(&plain).map(|_| plain.replace(',', "."))
}

/// Writes the decimal commas of a table as points. Returns a doubt if they could be something else.
///
/// # Errors
/// Fails if a comma or point in a number could be a thousands separator.
pub(super) fn convert_decimal_commas(
    layout: &mut Layout,
    cells: Cells,
) -> Result<Option<TableDoubt>, TableDoubt> {
    const REMEDY: &str = "--decimal-comma converts such numbers, and --verbatim keeps them";
    let separator = layout.separator.text().to_owned();
    let is_declared = cells == Cells::DecimalComma;
    let is_certain = is_declared || separator == ";";
    if !is_certain && !["\t", "|"].contains(&separator.as_str()) {
        return Ok(None);
    }
    let mut doubt = None;
    for at in 0..layout.width {
        let values = || layout.rows.iter().map(|row| (row.line, row.text(at)));
        let is_decimal = |text: &str| text.contains(',') && with_decimal_point(text).is_some();
        let first = values().find(|(_, text)| is_decimal(text));
        // Beside a list such as `1,2,3`, the value `1,2` is a list too.
        let is_list = |text: &str| {
            text.contains(',')
                && !is_decimal(text)
                && text.split(',').all(|part| parse_number(part).is_some())
        };
        if !is_declared && (first.is_none() || values().any(|(_, text)| is_list(text))) {
            continue;
        }
        let may_have_thousands = |(_, text): &(u64, &str)| {
            let (whole, _) = text.split_once(',').unwrap_or((text, ""));
            has_thousands(whole, &THOUSANDS_MARKS) || !is_certain && has_thousands(text, &[','])
        };
        if let Some((line, text)) = values().find(may_have_thousands).filter(|_| !is_declared) {
            let cause = format!("a comma or point in {text:?} may separate thousands");
            return Err(TableDoubt::new(line, cause, REMEDY));
        }
        if let Some((line, text)) = first.filter(|_| !is_certain && doubt.is_none()) {
            let cause = format!("{text:?} is taken as {}", text.replace(',', "."));
            doubt = Some(TableDoubt::new(line, cause, REMEDY));
        }
        for field in layout
            .rows
            .iter_mut()
            .filter_map(|row| row.fields.get_mut(at))
        {
            field.text = with_decimal_point(&field.text).unwrap_or(std::mem::take(&mut field.text));
        }
    }
    Ok(doubt)
}

/// Finds a row that is probably not data: a section heading, a first row with units, or a last row
/// with totals.
pub(super) fn find_row_without_data(layout: &Layout) -> Option<TableDoubt> {
    const REMEDY: &str =
        "it runs as a task unless you remove it; --verbatim confirms that it is data";
    const TOTALS: [&str; 7] = [
        "total",
        "totals",
        "grand total",
        "sum",
        "summe",
        "gesamt",
        "suma",
    ];
    let numeric_columns = |rows: &[Record]| {
        let columns = (0..layout.width).filter(|at| column_kind(rows, *at) == ValueKind::Number);
        Vec::from_iter(columns.filter(|_| rows.len() > 1))
    };
    let is_heading = |row: &&Record| {
        let text = row.text(0);
        layout.width > 2 && row.filled_count() == 1 && text.starts_with('[') && text.ends_with(']')
    };
    if let Some(row) = layout.rows.iter().find(is_heading) {
        let cause = "this row seems to begin another section of the file";
        return Some(TableDoubt::new(row.line, cause, REMEDY));
    }
    let (first, below) = layout.rows.split_first()?;
    let numeric = numeric_columns(below);
    let is_unit = |at: usize| {
        let text = first.text(at);
        let is_marked = text == "-" || text.starts_with(['[', '(']);
        if numeric.contains(&at) {
            is_marked
                || ValueKind::of(text) != ValueKind::Number
                    && numeric.len() < layout.width
                    && ValueKind::of(text) != ValueKind::Missing
        } else {
            is_marked || text.is_empty() || text.to_lowercase().starts_with("unit")
        }
    };
    if !numeric.is_empty() && (0..layout.width).all(is_unit) {
        return Some(TableDoubt::new(
            first.line,
            "this row seems to have units",
            REMEDY,
        ));
    }
    let (last, above) = layout.rows.split_last()?;
    let is_label =
        |at| TOTALS.contains(&last.text(at).trim_end_matches(':').to_lowercase().as_str());
    let is_sum = |at: &usize| {
        let sum: f64 = above
            .iter()
            .filter_map(|row| parse_number(row.text(*at)))
            .sum();
        parse_number(last.text(*at)).is_some_and(|total| (sum - total).abs() <= 1e-3 * sum.abs())
    };
    let is_total = (0..layout.width).any(is_label) && numeric_columns(above).iter().any(is_sum);
    is_total.then(|| TableDoubt::new(last.line, "this row seems to have totals", REMEDY))
}

/// Finds the first value that a program would read differently than a person does. The value is not
/// changed.
pub(super) fn find_misleading_value(layout: &Layout) -> Option<TableDoubt> {
    let fault = |text: &str| {
        let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
        if has_thousands(whole, &[',']) && parse_number(decimals).is_some() {
            Some("has commas between thousands")
        } else if text.is_ascii() {
            None
        } else if text.contains(['‘', '’', '“', '”', '–', '—']) {
            Some("has the quotes or dashes of a word processor")
        } else if text.contains(['\u{a0}', '\u{202f}']) {
            Some("has a no-break space")
        } else {
            let is_wide =
                |character: char| ('０'..='９').contains(&character) || "．－".contains(character);
            text.chars().all(is_wide).then_some("has full-width digits")
        }
    };
    layout.rows.iter().find_map(|row| {
        let (text, fault) = row
            .fields
            .iter()
            .find_map(|field| Some((&field.text, fault(&field.text)?)))?;
        let cause = format!("{text:?} {fault}, and reaches the program as it is");
        Some(TableDoubt::new(
            row.line,
            cause,
            "add --verbatim if that is intended",
        ))
    })
}

/// The thousands separators that are used with a decimal comma.
const THOUSANDS_MARKS: [char; 4] = ['.', ' ', '\u{a0}', '\u{202f}'];
