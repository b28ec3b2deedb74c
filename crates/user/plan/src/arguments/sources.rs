//! Argument lists, and the combinations of them that become tasks.
//!
//! A `Column` is one list, such as the values after `:::`. A `Group`, also called a *source*, zips
//! columns together. `ArgumentSources` is the Cartesian product of the groups, and yields one `Row`
//! per task. For example, `::: a b ::: 1 2` yields `a 1`, `a 2`, `b 1` and `b 2`.

use std::collections::BTreeSet;
use std::io;

use muster_host::random_number;

use super::column_separator::ColumnSeparator;
use super::error::InvalidArguments;
use super::row_order::RowOrder;
use super::text_file;

/// One list of arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Column {
    /// An explicit list of values.
    Listed {
        /// The name by which placeholders refer to the column.
        name: Option<String>,
        values: Vec<String>,
    },
    /// `count` numbers from `first` in steps of `step`.
    Numbers { first: u64, step: u64, count: u64 },
    /// The values of several columns, one column after the other.
    Joined(Vec<Column>),
    /// One field of each entry of a list that `--colsep` has split. `None` where an entry has too
    /// few fields.
    Split {
        /// The name by which placeholders refer to the column.
        name: Option<String>,
        values: Vec<Option<String>>,
    },
    /// The first `period` values of a column, cycled to a length of `count`.
    Repeated { column: Box<Column>, period: u64, count: u64 },
}

/// Columns that are zipped together. The group ends with its shortest column.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Never empty.
    pub columns: Vec<Column>,
    /// Whether the columns come from a table file, such as CSV. A table is already split into
    /// columns, so `split_values` and `take_names` leave it alone.
    pub is_table: bool,
}

/// The Cartesian product of the groups. A *combination* takes one entry from each group, and the
/// last group varies fastest. By default, each combination is one task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArgumentSources {
    groups: Vec<Group>,
    /// The selections and reorderings, in the order in which they were applied.
    orders: Vec<RowOrder>,
    /// The number of combinations per task (`-N`), if greater than one.
    combinations_per_task: Option<u64>,
    /// Whether the placeholders of GNU parallel's `--plus` are filled.
    has_plus: bool,
    /// The names of extra values, such as formatted numbers, appended to each row. `{}` does not
    /// include them.
    derived_names: Vec<String>,
    /// Each task's values for `derived_names`, in order of task number.
    derived_rows: Vec<Vec<String>>,
}

/// The arguments of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The task's number, counted from 1.
    pub number: u64,
    /// The value from each column. Missing trailing values are omitted.
    pub values: Vec<String>,
    /// The values as the user typed them, if some were renamed for the sandbox. Otherwise empty.
    pub(super) typed_values: Vec<String>,
}

impl Column {
    fn len(&self) -> u64 {
        match self {
            Column::Listed { values, .. } => values.len() as u64,
            Column::Split { values, .. } => values.len() as u64,
            Column::Numbers { count, .. } | Column::Repeated { count, .. } => *count,
            Column::Joined(parts) => parts.iter().map(Column::len).sum(),
        }
    }

    pub(super) fn get(&self, index: u64) -> Option<String> {
        match self {
            Column::Listed { values, .. } => values.get(usize::try_from(index).ok()?).cloned(),
            Column::Split { values, .. } => values.get(usize::try_from(index).ok()?)?.clone(),
            Column::Repeated { column, period, .. } => column.get(index.checked_rem(*period)?),
            Column::Numbers { first, step, .. } => Some((first + step * index).to_string()),
            Column::Joined(parts) => {
                let mut remainder = index;
                for part in parts {
                    if remainder < part.len() {
                        return part.get(remainder);
                    }
                    remainder -= part.len();
                }
                None
            }
        }
    }

    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Column::Listed { name, .. } | Column::Split { name, .. } => name.as_deref(),
            Column::Repeated { column, .. } => column.name(),
            Column::Numbers { .. } | Column::Joined(_) => None,
        }
    }

    /// Parses a range such as `1-1000` or `0-100:5`, or several such as `1,5,9-12`.
    ///
    /// # Errors
    /// Fails if the text is not a range, or the range is empty.
    pub fn parse_array(text: &str) -> Result<Column, InvalidArguments> {
        let invalid = || InvalidArguments::NoArray(text.to_owned());
        if text.contains(',') {
            let parts =
                text.split(',').map(|part| Column::parse_array(part).map_err(|_| invalid()));
            let parts: Vec<Column> = parts.collect::<Result<_, _>>()?;
            let count = parts.iter().map(Column::len).try_fold(0, u64::checked_add);
            if count.ok_or(InvalidArguments::TooMany)? > LISTED_NUMBERS_MAX {
                return Ok(Column::Joined(parts));
            }
            let values =
                parts.iter().flat_map(|part| (0..part.len()).filter_map(|index| part.get(index)));
            return Ok(Column::unnamed(values.collect()));
        }
        let (range, step) = text.split_once(':').unwrap_or((text, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let number = |text: &str| text.parse::<u64>().map_err(|_| invalid());
        let first = number(first)?;
        let last = number(last)?;
        let step = number(step)?;
        // Reject `u64::MAX`, so that computing the count and the values cannot overflow.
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

    pub fn unnamed(values: Vec<String>) -> Column {
        Column::Listed { name: None, values }
    }
}

impl Group {
    pub fn of(columns: Vec<Column>) -> Group {
        let is_table = false;
        Group { columns, is_table }
    }

    /// Zips several groups into one, as `--link` does. Shorter groups are cycled until the longest
    /// ends.
    pub fn link(groups: Vec<Group>) -> Group {
        let lengths = || groups.iter().map(Group::len);
        let has_empty = lengths().any(|length| length == 0);
        let count = lengths().max().filter(|_| !has_empty).unwrap_or(0);
        let is_table = groups.iter().any(|group| group.is_table);
        let columns = groups.into_iter().flat_map(|group| {
            let period = group.len();
            group.columns.into_iter().map(move |column| Column::Repeated {
                column: Box::new(column),
                period,
                count,
            })
        });
        let columns = columns.collect();
        Group { columns, is_table }
    }

    fn len(&self) -> u64 {
        self.columns.iter().map(Column::len).min().unwrap_or(0)
    }

    /// Splits each list into several columns at `separator`.
    pub fn split_values(&mut self, separator: &ColumnSeparator) {
        for column in std::mem::take(&mut self.columns) {
            match column {
                Column::Listed { name: None, values } if !self.is_table => {
                    self.columns.extend(split_column(&values, &separator.for_entries(&values)));
                }
                other @ (Column::Listed { .. }
                | Column::Numbers { .. }
                | Column::Joined(_)
                | Column::Split { .. }
                | Column::Repeated { .. }) => self.columns.push(other),
            }
        }
    }

    /// Takes the first value of each list as its name.
    pub fn take_names(&mut self) {
        for column in self.columns.iter_mut().filter(|_| !self.is_table) {
            match column {
                Column::Listed { name, values } if !values.is_empty() => {
                    *name = Some(values.remove(0));
                }
                Column::Split { name, values } if !values.is_empty() => *name = values.remove(0),
                Column::Listed { .. }
                | Column::Split { .. }
                | Column::Numbers { .. }
                | Column::Joined(_)
                | Column::Repeated { .. } => {}
            }
        }
    }
}

fn split_column(entries: &[String], separator: &ColumnSeparator) -> Vec<Column> {
    let rows: Vec<Vec<&str>> = entries.iter().map(|entry| separator.split(entry)).collect();
    let width = rows.iter().map(Vec::len).max().unwrap_or(1);
    let column = |index: usize| Column::Split {
        name: None,
        values: Vec::from_iter(
            rows.iter().map(|row| row.get(index).map(|field| (*field).to_owned())),
        ),
    };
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
        Row::new(0, Vec::new())
    }

    /// Creates the row with this number, counted from 1.
    pub fn new(number: u64, values: Vec<String>) -> Row {
        let typed_values = Vec::new();
        Row { number, values, typed_values }
    }

    /// Returns a copy with the sandbox paths in `values`, remembering the original values.
    #[must_use]
    pub fn renamed(&self, values: Vec<String>) -> Row {
        let typed_values = (values != self.values).then(|| self.values.clone());
        Row { typed_values: typed_values.unwrap_or_default(), ..Row::new(self.number, values) }
    }
}

impl ArgumentSources {
    /// Combines groups.
    ///
    /// # Errors
    /// Fails if the number of combinations overflows.
    pub fn new(groups: Vec<Group>) -> Result<ArgumentSources, InvalidArguments> {
        groups
            .iter()
            .try_fold(1_u64, |product, group| product.checked_mul(group.len()))
            .ok_or(InvalidArguments::TooMany)?;
        Ok(ArgumentSources { groups, ..ArgumentSources::default() })
    }

    /// Gives each task `count` combinations, as `-N` does. The last task may get fewer.
    pub fn set_combinations_per_task(&mut self, count: u64) {
        self.combinations_per_task = Some(count).filter(|count| *count > 1);
    }

    /// Enables the extra placeholders of GNU parallel's `--plus`.
    pub fn enable_plus(&mut self) {
        self.has_plus = true;
    }

    /// Appends named values to each row, such as formatted numbers.
    pub fn derive(&mut self, names: Vec<String>, rows: Vec<Vec<String>>) {
        (self.derived_names, self.derived_rows) = (names, rows);
    }

    pub(super) fn has_several_combinations(&self) -> bool {
        self.combinations_per_task.is_some()
    }

    pub(super) fn has_plus(&self) -> bool {
        self.has_plus
    }

    /// Whether a source is a table, or has names for its columns.
    pub(super) fn has_table(&self) -> bool {
        self.groups.iter().any(|group| group.is_table)
            || self.columns().any(|column| column.name().is_some())
    }

    /// Lists the column names for an error message.
    pub(crate) fn describe_columns(&self) -> String {
        const NAMES_SHOWN_MAX: usize = 20;
        let names = self.columns().filter_map(Column::name).take(NAMES_SHOWN_MAX);
        let names: Vec<String> = names.map(|name| format!("{{{name}}}")).collect();
        let has_file = self.groups.iter().any(|group| group.is_table);
        let remedy = if has_file {
            ". If the table is misread, name its separator with --colsep and the line of its header with --header"
        } else {
            ""
        };
        if names.is_empty() {
            format!("no column has a name{remedy}")
        } else {
            format!("the names are {}{remedy}", names.join(" "))
        }
    }

    /// Returns whether there is no source. The command then runs once.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the number of tasks; one if there is no source.
    pub fn len(&self) -> u64 {
        self.orders.last().map_or_else(|| self.len_before_selection(), RowOrder::len)
    }

    /// Returns the number of tasks before any selection.
    pub fn len_before_selection(&self) -> u64 {
        (self.combinations()).div_ceil(self.combinations_per_task.unwrap_or(1))
    }

    fn combinations(&self) -> u64 {
        self.groups.iter().map(Group::len).product()
    }

    /// Keeps only the tasks at these positions. The tasks keep their numbers.
    pub fn select(&mut self, positions: Vec<u64>) {
        self.orders = vec![RowOrder::Listed(positions)];
    }

    /// Removes the tasks at the positions `skipped`. The positions that are also in `appended` are
    /// moved to the end instead. Tasks keep their numbers.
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
        let seed = random_number();
        self.orders.push(RowOrder::Shuffled { count: self.len(), seed });
    }

    /// Returns the position, counted from 0, of the task with this number.
    pub fn position_of(&self, number: u64) -> Option<u64> {
        let index = number.checked_sub(1).filter(|index| *index < self.len_before_selection())?;
        self.orders.iter().try_fold(index, |index, order| order.new_position(index))
    }

    pub fn column_count(&self) -> usize {
        self.columns().count()
    }

    /// Returns the number of arguments per task.
    pub fn width(&self) -> usize {
        self.column_count() * self.combinations_per_task.unwrap_or(1) as usize
    }

    /// Returns the arguments of the task at `position`, counted from 0; `None` past the end.
    pub fn row(&self, position: u64) -> Option<Row> {
        if position >= self.len() {
            return None;
        }
        let original_position = self
            .orders
            .iter()
            .try_rfold(position, |position, order| order.old_position(position))?;
        self.row_by_number(original_position + 1)
    }

    /// Returns the arguments of the task with this number, whether it is selected or not.
    pub fn row_by_number(&self, number: u64) -> Option<Row> {
        let index = number.checked_sub(1).filter(|index| *index < self.len_before_selection())?;
        let count = self.combinations_per_task.unwrap_or(1);
        let combinations =
            index * count..(index + 1).saturating_mul(count).min(self.combinations());
        let mut values = Vec::new();
        // A combination's index has one digit for each group. For example, with groups of 2 and 3
        // values, index 5 = 1 * 3 + 2 picks value 1 of the first group and value 2 of the second.
        // The last digit comes out first, so the row is built backwards.
        for mut remainder in combinations.rev() {
            for group in self.groups.iter().rev() {
                let entry = remainder % group.len();
                remainder /= group.len();
                // Pad a missing value with an empty string if a later column has a value, so that
                // the later values keep their indices.
                for column in group.columns.iter().rev() {
                    values.extend(column.get(entry).or((!values.is_empty()).then(String::new)));
                }
            }
        }
        values.reverse();
        values.extend(self.derived_rows.get(index as usize).into_iter().flatten().cloned());
        Some(Row::new(number, values))
    }

    /// Returns the name of the column at `index`, counted from 0, if it has one.
    pub fn name_of(&self, index: usize) -> Option<&str> {
        self.columns().nth(index).and_then(Column::name)
    }

    /// Returns the index of the column with this name. Tries the exact column names first, then
    /// `derived_names`, and then the column names without regard to case.
    pub(super) fn find(&self, name: &str) -> Option<usize> {
        let is_exact = |column: &Column| column.name() == Some(name);
        let matches_ignoring_case = |column: &Column| {
            let column_name = column.name().unwrap_or_default().to_lowercase();
            !name.trim().is_empty() && column_name == name.trim().to_lowercase()
        };
        let exact = self.columns().position(is_exact);
        let derived = || {
            Some(self.width() + self.derived_names.iter().position(|candidate| candidate == name)?)
        };
        let found = exact.filter(|_| !name.is_empty()).or_else(derived);
        found.or_else(|| self.columns().position(matches_ignoring_case))
    }

    /// Returns the column name of which `name` is most likely a misspelling.
    pub(super) fn closest_column_name(&self, name: &str) -> Option<&str> {
        let name = name.trim().to_lowercase();
        let names = self.columns().filter_map(Column::name);
        let close_matches = names.filter_map(|candidate| {
            let distance = strsim::osa_distance(&candidate.to_lowercase(), &name);
            // Allow at most two edits, and at most one edit for every three characters.
            (distance <= 2 && distance * 3 <= name.chars().count()).then_some((distance, candidate))
        });
        close_matches.min().map(|(_, candidate)| candidate)
    }

    fn columns(&self) -> impl Iterator<Item = &Column> {
        self.groups.iter().flat_map(|group| &group.columns)
    }
}

/// Splits a command line at `:::` and its variants into the command and its sources. `read` reads a
/// file; `-` is standard input.
///
/// # Errors
/// Fails if there is no command, a `:::+` follows no source, or a file cannot be read.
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
        match separator.mode {
            CombineMode::Product => groups.extend(columns.into_iter().map(Group::from)),
            CombineMode::Zip => groups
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
    let text =
        read(file).map_err(|source| InvalidArguments::File { file: file.to_owned(), source })?;
    Ok(parse_list(&text))
}

/// Maximum length at which an array such as `1,5,9-12` is stored as a list. The values of a longer
/// array are computed on demand.
const LISTED_NUMBERS_MAX: u64 = 1_000_000;

/// A word that begins a source, such as `:::`.
#[derive(Clone, Copy)]
struct Separator {
    text: &'static str,
    from: ArgumentOrigin,
    mode: CombineMode,
}

#[derive(Clone, Copy)]
enum ArgumentOrigin {
    Line,
    Files,
}

#[derive(Clone, Copy)]
enum CombineMode {
    Product,
    Zip,
}

impl Separator {
    const ALL: [Separator; 4] = [
        Separator { text: ":::", from: ArgumentOrigin::Line, mode: CombineMode::Product },
        Separator { text: ":::+", from: ArgumentOrigin::Line, mode: CombineMode::Zip },
        Separator { text: "::::", from: ArgumentOrigin::Files, mode: CombineMode::Product },
        Separator { text: "::::+", from: ArgumentOrigin::Files, mode: CombineMode::Zip },
    ];

    fn of(word: &str) -> Option<Separator> {
        Separator::ALL.into_iter().find(|separator| separator.text == word)
    }
}
