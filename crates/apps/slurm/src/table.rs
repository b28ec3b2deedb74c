//! Prints tables in Slurm's formats. The columns are selected either by a pattern such as `%.10i
//! %j` or by a field list such as `JobID,State%20`.

use anyhow::{Context as _, Result};
use clap::Args;
use muster_host::output::write_stdout;
use muster_proto::os_text::printable;

/// A column that a format can select, for rows of type `R`.
pub struct Field<R> {
    /// The field's letter in `%` patterns.
    letter: Option<char>,
    name: &'static str,
    heading: &'static str,
    /// The default width in field lists. A negative width means left alignment.
    width: i16,
    value: fn(&R) -> String,
}

/// Defines a field with a `%` letter, as `squeue` and `sinfo` use.
pub const fn lettered<R>(
    letter: char,
    name: &'static str,
    heading: &'static str,
    value: fn(&R) -> String,
) -> Field<R> {
    Field { letter: Some(letter), name, heading, width: 0, value }
}

/// Defines a field that is selected only by name, as `sacct`, `sacctmgr` and `sshare` use.
pub const fn named<R>(name: &'static str, width: i16, value: fn(&R) -> String) -> Field<R> {
    Field { letter: None, name, heading: name, width, value }
}

/// A parsed format: the columns, their widths, and the text between them.
pub struct TableFormat<'a, R> {
    prefix: String,
    columns: Vec<Column<'a, R>>,
}

struct Column<'a, R> {
    field: &'a Field<R>,
    /// Negative for left alignment, positive for right alignment, or 0 to fit the value.
    width: i16,
    suffix: String,
}

#[derive(Args, Debug)]
pub struct ListStyle {
    /// Print no heading
    #[arg(short = 'n', long)]
    noheader: bool,
    /// End each field with the delimiter
    #[arg(short = 'p', long)]
    parsable: bool,
    /// Separate fields by the delimiter
    #[arg(short = 'P', long)]
    parsable2: bool,
    /// The delimiter
    #[arg(long, default_value = "|")]
    delimiter: String,
}

impl<'a, R> TableFormat<'a, R> {
    /// Parses the value of `squeue --format`, for example `%.10i %j`.
    pub fn of_pattern(pattern: &str, fields: &'a [Field<R>]) -> Result<Self> {
        let mut parts = pattern.split('%');
        let prefix = parts.next().unwrap_or_default().to_owned();
        let columns = parts.map(|part| {
            let (width, rest) = split_width(part);
            let mut letters = rest.chars();
            let letter = letters.next().filter(|_| rest != "all");
            let field = fields
                .iter()
                .find(|field| letter.is_some() && field.letter == letter)
                .with_context(|| {
                    format!("Invalid format specification: Muster does not support %{part}")
                })?;
            Ok(Column { field, width, suffix: letters.collect() })
        });
        Ok(TableFormat { prefix, columns: columns.collect::<Result<_>>()? })
    }

    /// Parses the value of `squeue --Format`, for example `JobID:.10,State:|`.
    pub fn of_names(list: &str, fields: &'a [Field<R>]) -> Result<Self> {
        let columns = list.split(',').map(|item| {
            let (name, rest) = item.split_once(':').unwrap_or((item, "20"));
            let (width, suffix) = split_width(rest);
            Ok(Column { field: find_field(name, fields)?, width, suffix: suffix.to_owned() })
        });
        Ok(TableFormat { prefix: String::new(), columns: columns.collect::<Result<_>>()? })
    }

    /// Parses the value of `sacct --format`, for example `JobID,State%20`.
    pub fn of_list(list: &str, fields: &'a [Field<R>]) -> Result<Self> {
        let columns = list.split([',', ' ']).filter(|item| !item.is_empty()).map(|item| {
            let (name, width) = item.split_once('%').unwrap_or((item, ""));
            let field = find_field(name, fields)?;
            Ok(Column {
                field,
                width: width.parse().unwrap_or(field.width),
                suffix: " ".to_owned(),
            })
        });
        Ok(TableFormat { prefix: String::new(), columns: columns.collect::<Result<_>>()? })
    }

    pub fn heading(&self) -> String {
        self.line(|column| column.field.heading.to_owned())
    }

    pub fn row(&self, row: &R) -> String {
        self.line(|column| column.value(row))
    }

    /// Formats a table in the style of `sacct`.
    pub fn list(&self, rows: &[R], style: &ListStyle) -> String {
        let mut text = String::new();
        if style.parsable || style.parsable2 {
            let heading = (!style.noheader).then(|| {
                self.columns.iter().map(|column| column.field.heading.to_owned()).collect()
            });
            let rows = rows
                .iter()
                .map(|row| self.columns.iter().map(|column| column.value(row)).collect::<Vec<_>>());
            let end = if style.parsable2 { "" } else { &style.delimiter };
            return heading
                .into_iter()
                .chain(rows)
                .map(|cells| cells.join(&style.delimiter) + end + "\n")
                .collect();
        }
        if !style.noheader {
            text = self.heading() + &self.line(|column| "-".repeat(column.char_width()));
        }
        for row in rows {
            text += &self.line(|column| match (column.value(row), column.char_width()) {
                (value, max_width @ 1..) if value.chars().count() > max_width => {
                    value.chars().take(max_width - 1).chain(['+']).collect()
                }
                (value, _) => value,
            });
        }
        text
    }

    fn line(&self, cell: impl Fn(&Column<'_, R>) -> String) -> String {
        let mut line = self.prefix.clone();
        for column in &self.columns {
            let text = cell(column);
            let width = column.char_width();
            line += &match column.width {
                0 => text,
                ..0 => format!("{text:<width$.width$}"),
                1.. => format!("{text:>width$.width$}"),
            };
            line += &column.suffix;
        }
        line + "\n"
    }
}

impl<R> Column<'_, R> {
    fn char_width(&self) -> usize {
        self.width.unsigned_abs().into()
    }

    fn value(&self, row: &R) -> String {
        printable(&(self.field.value)(row))
    }
}

/// Prints to standard output, ignoring a broken pipe. Returns exit code 0.
pub fn print(text: &str) -> Result<u8> {
    write_stdout(text)?;
    Ok(0)
}

/// Finds a field by its name, or else by a prefix of its name.
fn find_field<'a, R>(name: &str, fields: &'a [Field<R>]) -> Result<&'a Field<R>> {
    let lowercase_name = name.to_lowercase();
    let exact = fields.iter().find(|field| field.name.to_lowercase() == lowercase_name);
    let matching = exact.or_else(|| {
        fields.iter().find(|field| field.name.to_lowercase().starts_with(&lowercase_name))
    });
    matching.with_context(|| format!("Invalid field requested: Muster does not support \"{name}\""))
}

/// Splits off a width: `.8` aligns right, `8` left.
fn split_width(text: &str) -> (i16, &str) {
    let digits = text.trim_start_matches(['.', '-']);
    let rest = digits.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let width: i16 = digits[..digits.len() - rest.len()].parse().unwrap_or(0);
    (if text.starts_with('.') { width } else { -width }, rest)
}
