//! A table with a heading, a row for each job.

use csv::StringRecord;

use super::{FoundJob, InvalidJobs, JobKind, ListedTask, category_name, parse_span};
use crate::scenario::csv_reader;
use crate::scenario::quantity::Bytes;

/// The names of a column; the first is suggested.
const RUN_TIME: [&str; 9] = [
    "run_time",
    "run",
    "runtime",
    "wall",
    "walltime",
    "wall_time",
    "seconds",
    "elapsed",
    "duration",
];
const SUBMIT: [&str; 7] = [
    "submit",
    "submitted",
    "submit_time",
    "at",
    "arrival",
    "arrival_time",
    "time",
];
const CORES: [&str; 5] = ["cores", "cpus", "processors", "ncpus", "threads"];
const MEMORY: [&str; 3] = ["memory", "mem", "memory_bytes"];
const CATEGORY: [&str; 4] = ["category", "kind", "program", "name"];
const INPUT: [&str; 3] = ["input", "input_bytes", "own_input"];
const OUTPUT: [&str; 2] = ["output", "output_bytes"];

/// Reads a job from each row. Numbers are seconds and bytes, unless they have a unit.
pub(super) fn read(text: &str, usual: &JobKind) -> Result<Vec<FoundJob>, InvalidJobs> {
    let mut reader = csv_reader(text);
    let mut rows = (1..).zip(reader.records().flatten());
    let (_, heading) = rows.next().ok_or(InvalidJobs::Empty)?;
    let columns = Columns::of(&heading)?;
    let rows = rows.filter(|(_, cells)| cells.iter().any(|cell| !cell.is_empty()));
    rows.map(|(row, cells)| Row { row, cells }.job(&columns, usual))
        .collect()
}

/// The columns of a table, by what they have.
struct Columns {
    run_time: usize,
    submit: Option<usize>,
    cores: Option<usize>,
    memory: Option<usize>,
    category: Option<usize>,
    input: Option<usize>,
    output: Option<usize>,
}

impl Columns {
    fn of(heading: &StringRecord) -> Result<Columns, InvalidJobs> {
        let column = |names: &[&str]| {
            let is_name = |heading: &str| {
                let heading = heading.to_lowercase().replace([' ', '-'], "_");
                names.contains(&heading.as_str())
            };
            heading.iter().position(is_name)
        };
        Ok(Columns {
            run_time: column(&RUN_TIME).ok_or(InvalidJobs::NoColumn {
                wanted: "run times",
                example: RUN_TIME[0],
            })?,
            submit: column(&SUBMIT),
            cores: column(&CORES),
            memory: column(&MEMORY),
            category: column(&CATEGORY),
            input: column(&INPUT),
            output: column(&OUTPUT),
        })
    }
}

/// A row, with its number.
struct Row {
    row: usize,
    cells: StringRecord,
}

impl Row {
    fn job(&self, columns: &Columns, usual: &JobKind) -> Result<FoundJob, InvalidJobs> {
        let (time, size) = (
            "a time, in seconds or with a unit,",
            "a size, in bytes or with a unit,",
        );
        let run_time = "a run time, in seconds or with a unit,";
        let run_time = self.value(Some(columns.run_time), run_time, parse_span)?;
        let cores = |text: &str| {
            text.parse()
                .ok()
                .filter(|cores| (1..=10_000).contains(cores))
        };
        let cores = self.value(columns.cores, "a number of cores", cores)?;
        let memory = self.value(columns.memory, size, parse_bytes)?;
        let category = columns.category.and_then(|column| self.cells.get(column));
        let category = category.filter(|name| !name.is_empty()).map(category_name);
        Ok(FoundJob {
            kind: JobKind {
                category: category.unwrap_or_else(|| usual.category.clone()),
                cores: cores.unwrap_or(usual.cores),
                memory_bytes: memory.unwrap_or(usual.memory_bytes),
            },
            job: ListedTask {
                at: self
                    .value(columns.submit, time, parse_span)?
                    .unwrap_or_default(),
                run_time: run_time.ok_or_else(|| self.invalid("a run time", ""))?,
                input_bytes: self.value(columns.input, size, parse_bytes)?.unwrap_or(0),
                output_bytes: self.value(columns.output, size, parse_bytes)?.unwrap_or(0),
            },
        })
    }

    /// Parses a cell; none if it is empty or there is no such column.
    fn value<T>(
        &self,
        column: Option<usize>,
        wanted: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, InvalidJobs> {
        let cell = column.and_then(|column| self.cells.get(column));
        let cell = cell.filter(|cell| !cell.is_empty());
        cell.map(|cell| parse(cell).ok_or_else(|| self.invalid(wanted, cell)))
            .transpose()
    }

    fn invalid(&self, wanted: &'static str, found: &str) -> InvalidJobs {
        InvalidJobs::InvalidRow {
            row: self.row,
            wanted,
            found: found.to_owned(),
        }
    }
}

fn parse_bytes(text: &str) -> Option<u64> {
    match text.parse::<f64>() {
        Ok(bytes) => (0.0..=Bytes::MAX).contains(&bytes).then_some(bytes as u64),
        Err(_) => text.parse().ok().map(|Bytes(bytes)| bytes),
    }
}
