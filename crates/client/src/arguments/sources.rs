//! Sources of arguments, and the combinations that become tasks.

use std::collections::BTreeSet;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::io;

use super::row_order::RowOrder;
use super::{table, text_file};

/// One list of arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Column {
    /// Values as given.
    Listed {
        /// The name by which placeholders refer to it.
        name: Option<String>,
        /// The arguments.
        values: Vec<String>,
    },
    /// `count` numbers from `first` in steps of `step`.
    Numbers {
        /// The first value.
        first: u64,
        /// The step.
        step: u64,
        /// The number of values.
        count: u64,
    },
    /// The values of several columns, one column after the other.
    Joined(Vec<Column>),
}

/// Columns that advance together, as long as the shortest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// At least one.
    pub columns: Vec<Column>,
    /// The number of arguments that the last row lacks.
    pub missing: usize,
}

/// Groups of columns. There is a task for every combination of one row of each group; the last group varies fastest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArgumentSources {
    groups: Vec<Group>,
    /// The changes of selection and order, oldest first.
    orders: Vec<RowOrder>,
}

/// The arguments of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Counted from 1.
    pub number: u64,
    /// One value of each column.
    pub values: Vec<String>,
}

/// The reason why arguments are invalid or cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InvalidArguments {
    /// There is no command before the first `:::`.
    #[error(
        "there is no command: write it after --, as in: muster run -- convert {{}} {{.}}.png ::: *.jpg"
    )]
    NoCommand,
    /// `:::+` or `::::+` is not after anything.
    #[error("{0} links its arguments to those of a ::: before it, and there is none")]
    Unlinked(&'static str),
    /// A file of arguments cannot be read.
    #[error("cannot read arguments from {file}: {source}")]
    File {
        /// The file.
        file: String,
        /// The system's error.
        source: io::Error,
    },
    /// A table has no header, or a quote in it is never closed.
    #[error("{file} is no table: its first line names the columns, and every quote is closed")]
    NoTable {
        /// The file.
        file: String,
    },
    /// A row of a table is not as wide as its header.
    #[error("row {row} of {file} has {found} fields; its header has {wanted}")]
    Ragged {
        /// The file.
        file: String,
        /// The row; the header is row 1.
        row: usize,
        /// The number of fields that it has.
        found: usize,
        /// The wanted number of fields.
        wanted: usize,
    },
    /// Braces nearly name a column of a table.
    #[error("{{{text}}} is no column; there is {{{column}}}")]
    Misspelt {
        /// The text between the braces.
        text: String,
        /// The column.
        column: String,
    },
    /// The name of a file has `{%}`.
    #[error(
        "{0}: {{%}} is known only when a task runs, so it stands in the command and --env; {{#}} is the task's number"
    )]
    SlotOfFile(String),
    /// Standard input is a file, and the command takes no arguments.
    #[error(
        "standard input is a file: take arguments from its lines with :::: -, or write < /dev/null"
    )]
    UnusedInput,
    /// A row or a value of a table may mean several things.
    #[error("{file}, line {line}: {what}")]
    UnclearTable {
        /// The file.
        file: String,
        /// The line, counted from 1.
        line: u64,
        /// The error and a remedy.
        what: String,
    },
    /// A text is no range of numbers.
    #[error("{0:?} is no array: write FIRST-LAST or FIRST-LAST:STEP, such as 1-1000")]
    NoArray(String),
    /// There are more combinations than can be counted.
    #[error("that is more tasks than can be counted")]
    TooMany,
}

impl Column {
    fn len(&self) -> u64 {
        match self {
            Column::Listed { values, .. } => values.len() as u64,
            Column::Numbers { count, .. } => *count,
            Column::Joined(parts) => parts.iter().map(Column::len).sum(),
        }
    }

    pub(super) fn get(&self, at: u64) -> Option<String> {
        match self {
            Column::Listed { values, .. } => values.get(usize::try_from(at).ok()?).cloned(),
            Column::Numbers { first, step, .. } => Some((first + step * at).to_string()),
            Column::Joined(parts) => {
                let mut left = at;
                for part in parts {
                    if left < part.len() {
                        return part.get(left);
                    }
                    left -= part.len();
                }
                None
            }
        }
    }

    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Column::Listed { name, .. } => name.as_deref(),
            Column::Numbers { .. } | Column::Joined(_) => None,
        }
    }

    /// Parses a range such as `1-1000` or `0-100:5`, or several such as `1,5,9-12`.
    ///
    /// # Errors
    /// The text is no range, or the range is empty.
    pub fn parse_array(text: &str) -> Result<Column, InvalidArguments> {
        let invalid = || InvalidArguments::NoArray(text.to_owned());
        if text.contains(',') {
            let parts = text
                .split(',')
                .map(|part| Column::parse_array(part).map_err(|_| invalid()));
            let parts: Vec<Column> = parts.collect::<Result<_, _>>()?;
            let count = parts.iter().map(Column::len).try_fold(0, u64::checked_add);
            if count.ok_or(InvalidArguments::TooMany)? > LISTED_NUMBERS_MAX {
                return Ok(Column::Joined(parts));
            }
            let values = parts
                .iter()
                .flat_map(|part| (0..part.len()).filter_map(|at| part.get(at)));
            return Ok(Column::unnamed(values.collect()));
        }
        let (range, step) = text.split_once(':').unwrap_or((text, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let number = |text: &str| text.parse::<u64>().map_err(|_| invalid());
        let (first, last, step) = (number(first)?, number(last)?, number(step)?);
        // The last number is computed from the first when it is wanted; it must not wrap.
        if first > last || step == 0 || last == u64::MAX {
            return Err(invalid());
        }
        let count = (last - first) / step + 1;
        Ok(Column::Numbers { first, step, count })
    }

    /// Parses a list with an argument on each line.
    pub fn parse_lines(text: &str) -> Column {
        Column::unnamed(text_file::lines(text))
    }

    /// Parses a list whose arguments end with NUL, as `find -print0` writes it.
    pub fn parse_nul_ended(text: &str) -> Column {
        let text = text.strip_suffix('\0').unwrap_or(text);
        let values = text.split('\0').filter(|_| !text.is_empty());
        Column::unnamed(values.map(str::to_owned).collect())
    }

    /// A column without a name.
    pub fn unnamed(values: Vec<String>) -> Column {
        Column::Listed { name: None, values }
    }
}

impl Group {
    /// Makes a group of columns.
    pub fn of(columns: Vec<Column>) -> Group {
        Group {
            columns,
            missing: 0,
        }
    }

    /// Parses a CSV table, whose first line names the columns.
    ///
    /// # Errors
    /// `text` is no table, or a row is not as wide as the first.
    pub fn parse_table(file: &str, text: &str) -> Result<Group, InvalidArguments> {
        table::parse(file, text)
    }

    pub(super) fn len(&self) -> u64 {
        self.columns.iter().map(Column::len).min().unwrap_or(0)
    }

    /// Makes several columns of each listed one: its values are divided at `separator`.
    pub fn split_values(&mut self, separator: &str) {
        let columns = std::mem::take(&mut self.columns).into_iter();
        self.columns = columns
            .flat_map(|column| match column {
                Column::Listed { name: None, values } => split_column(&values, separator),
                column @ (Column::Listed { .. } | Column::Numbers { .. } | Column::Joined(_)) => {
                    vec![column]
                }
            })
            .collect();
    }

    /// Takes the first value of each listed column as its name.
    pub fn take_names(&mut self) {
        for column in &mut self.columns {
            if let Column::Listed { name, values } = column
                && name.is_none()
                && !values.is_empty()
            {
                *name = Some(values.remove(0));
            }
        }
    }

    /// Makes `count` columns of a single listed one, whose values they take in turn. The last task may get fewer.
    pub fn take_several(&mut self, count: usize) {
        let [Column::Listed { name: None, values }] = &self.columns[..] else {
            return;
        };
        let rows: Vec<&[String]> = values.chunks(count.max(1)).collect();
        let value = |row: &&[String], at: usize| row.get(at).cloned().unwrap_or_default();
        let column = |at| Column::unnamed(rows.iter().map(|row| value(row, at)).collect());
        let columns = (0..count.max(1)).map(column).collect();
        self.missing = rows.last().map_or(0, |row| count - row.len());
        self.columns = columns;
    }
}

fn split_column(values: &[String], separator: &str) -> Vec<Column> {
    let rows: Vec<Vec<&str>> = values
        .iter()
        .map(|value| value.split(separator).collect())
        .collect();
    let width = rows.iter().map(Vec::len).max().unwrap_or(1);
    let value = |row: &Vec<&str>, at: usize| row.get(at).copied().unwrap_or_default().to_owned();
    let column = |at| Column::unnamed(rows.iter().map(|row| value(row, at)).collect());
    (0..width).map(column).collect()
}

impl From<Column> for Group {
    fn from(column: Column) -> Group {
        Group::of(vec![column])
    }
}

impl Row {
    /// A row without arguments.
    pub fn empty() -> Row {
        Row {
            number: 0,
            values: Vec::new(),
        }
    }
}

impl ArgumentSources {
    /// Combines groups.
    ///
    /// # Errors
    /// There are more combinations than can be counted.
    pub fn new(groups: Vec<Group>) -> Result<ArgumentSources, InvalidArguments> {
        groups
            .iter()
            .try_fold(1_u64, |product, group| product.checked_mul(group.len()))
            .ok_or(InvalidArguments::TooMany)?;
        Ok(ArgumentSources {
            groups,
            orders: Vec::new(),
        })
    }

    /// Returns whether there is no source. The command then runs once.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the number of tasks; one if there is no source.
    pub fn len(&self) -> u64 {
        self.orders
            .last()
            .map_or_else(|| self.combinations(), RowOrder::len)
    }

    fn combinations(&self) -> u64 {
        self.groups.iter().map(Group::len).product()
    }

    /// Keeps only the tasks at these places. They keep their numbers.
    pub fn select(&mut self, rows: Vec<u64>) {
        self.orders = vec![RowOrder::Listed(rows)];
    }

    /// Leaves out the tasks at the places `skipped`, and appends those of them that are in
    /// `appended`. They keep their numbers.
    pub fn skip(&mut self, skipped: BTreeSet<u64>, appended: Vec<u64>) {
        self.orders.push(RowOrder::Skipping {
            kept: self.len() - skipped.len() as u64,
            skipped: skipped.into_iter().collect(),
            appended,
        });
    }

    /// Puts the tasks in random order. They keep their numbers.
    pub fn shuffle(&mut self) {
        // The standard library seeds this state from the system's random number generator.
        let seed = RandomState::new().hash_one(0);
        self.orders.push(RowOrder::Shuffled {
            count: self.len(),
            seed,
        });
    }

    /// Returns the place, counted from 0, of the task with this number.
    pub fn place_of(&self, number: u64) -> Option<u64> {
        let at = number
            .checked_sub(1)
            .filter(|at| *at < self.combinations())?;
        self.orders
            .iter()
            .try_fold(at, |at, order| order.place_after(at))
    }

    /// Returns the number of arguments of a task.
    pub fn width(&self) -> usize {
        self.columns().count()
    }

    /// Returns the arguments of the task at `at`, counted from 0; `None` past the end.
    pub fn row(&self, at: u64) -> Option<Row> {
        if at >= self.len() {
            return None;
        }
        let at = self
            .orders
            .iter()
            .try_rfold(at, |at, order| order.place_before(at))?;
        let mut left = at;
        let mut values = Vec::with_capacity(self.width());
        for group in self.groups.iter().rev() {
            let row = left % group.len();
            left /= group.len();
            for column in group.columns.iter().rev() {
                values.push(column.get(row)?);
            }
        }
        values.reverse();
        if let [group] = &self.groups[..]
            && at + 1 == group.len()
        {
            values.truncate(values.len() - group.missing);
        }
        Some(Row {
            number: at + 1,
            values,
        })
    }

    /// Returns the name of the column at `at`, counted from 0, if it has one.
    pub fn name_of(&self, at: usize) -> Option<&str> {
        self.columns().nth(at).and_then(Column::name)
    }

    /// Returns the index of the column with this name.
    pub(super) fn find(&self, name: &str) -> Option<usize> {
        let is_exact = |column: &Column| column.name() == Some(name);
        let is_same = |column: &Column| {
            let called = column.name().unwrap_or_default().to_lowercase();
            !name.trim().is_empty() && called == name.trim().to_lowercase()
        };
        let exact = self.columns().position(is_exact);
        exact.or_else(|| self.columns().position(is_same))
    }

    /// Returns the name of a column that differs from `name` by a typing error.
    pub(super) fn nearest(&self, name: &str) -> Option<&str> {
        let name = name.trim().to_lowercase();
        let names = self.columns().filter_map(Column::name);
        let near = names.filter_map(|known| {
            let distance = strsim::osa_distance(&known.to_lowercase(), &name);
            (distance <= 2 && distance * 3 <= name.chars().count()).then_some((distance, known))
        });
        near.min().map(|(_, known)| known)
    }

    fn columns(&self) -> impl Iterator<Item = &Column> {
        self.groups.iter().flat_map(|group| &group.columns)
    }
}

/// Splits a command line at `:::` and its variants into the command and its sources. `read` reads a file; `-` is
/// standard input.
///
/// # Errors
/// There is no command, a `:::+` follows no source, or a file cannot be read.
pub fn split_command_line(
    line: &[String],
    read: &mut dyn FnMut(&str) -> io::Result<String>,
    parse_list: &dyn Fn(&str) -> Column,
) -> Result<(Vec<String>, Vec<Group>), InvalidArguments> {
    let end = line.iter().position(|word| Separator::of(word).is_some());
    let (command, mut rest) = line.split_at(end.unwrap_or(line.len()));
    if command.is_empty() {
        return Err(InvalidArguments::NoCommand);
    }
    let mut groups: Vec<Group> = Vec::new();
    while let Some((first, after)) = rest.split_first() {
        let Some(separator) = Separator::of(first) else {
            break;
        };
        let end = after.iter().position(|word| Separator::of(word).is_some());
        let (values, next) = after.split_at(end.unwrap_or(after.len()));
        rest = next;
        let columns = match separator.from {
            ArgumentOrigin::Line => vec![Column::unnamed(values.to_vec())],
            ArgumentOrigin::Files => values
                .iter()
                .map(|file| read_list(file, read, parse_list))
                .collect::<Result<_, _>>()?,
        };
        match separator.combination {
            Combination::Product => groups.extend(columns.into_iter().map(Group::from)),
            Combination::Zip => groups
                .last_mut()
                .ok_or(InvalidArguments::Unlinked(separator.text))?
                .columns
                .extend(columns),
        }
    }
    Ok((command.to_vec(), groups))
}

/// Reads a file with a list of arguments.
fn read_list(
    file: &str,
    read: &mut dyn FnMut(&str) -> io::Result<String>,
    parse_list: &dyn Fn(&str) -> Column,
) -> Result<Column, InvalidArguments> {
    let text = read(file).map_err(|source| InvalidArguments::File {
        file: file.to_owned(),
        source,
    })?;
    Ok(parse_list(&text))
}

/// Numbers of an array that is given in parts and is held as a list. More are computed on demand.
const LISTED_NUMBERS_MAX: u64 = 1_000_000;

/// A word that begins a source, such as `:::`.
#[derive(Clone, Copy)]
struct Separator {
    text: &'static str,
    from: ArgumentOrigin,
    combination: Combination,
}

#[derive(Clone, Copy)]
enum ArgumentOrigin {
    Line,
    Files,
}

#[derive(Clone, Copy)]
enum Combination {
    Product,
    Zip,
}

impl Separator {
    const ALL: [Separator; 4] = [
        Separator {
            text: ":::",
            from: ArgumentOrigin::Line,
            combination: Combination::Product,
        },
        Separator {
            text: ":::+",
            from: ArgumentOrigin::Line,
            combination: Combination::Zip,
        },
        Separator {
            text: "::::",
            from: ArgumentOrigin::Files,
            combination: Combination::Product,
        },
        Separator {
            text: "::::+",
            from: ArgumentOrigin::Files,
            combination: Combination::Zip,
        },
    ];

    fn of(word: &str) -> Option<Separator> {
        Separator::ALL
            .into_iter()
            .find(|separator| separator.text == word)
    }
}
