//! Reads and writes job lists as tables with a header and one row per job.

use csv::StringRecord;
use muster_proto::served_people::OWNER;

use super::cells::{parse_bytes, parse_instant, parse_span, time_origin};
use super::columns::{Header, split_unquoted};
use super::{
    InvalidJobs, JobKind, ListedTask, NamedFile, ParsedJob, ParsedJobs, TaskNames, category_name,
    job_log, sacct,
};
use crate::scenario::rows::{Column, InvalidRow, Row, csv_records, numbered};
use crate::scenario::values::{CORES_MAX, GPUS_MAX};

/// The accepted names of the run time column. Error messages suggest the first.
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
const SUBMIT: [&str; 7] =
    ["submit", "submitted", "submit_time", "at", "arrival", "arrival_time", "time"];
const CORES: [&str; 5] = ["cores", "cpus", "processors", "ncpus", "threads"];
const MEMORY: [&str; 3] = ["memory", "mem", "memory_bytes"];
const CATEGORY: [&str; 4] = ["category", "kind", "program", "name"];
const INPUT: [&str; 3] = ["input", "input_bytes", "own_input"];
const OUTPUT: [&str; 2] = ["output", "output_bytes"];

pub(super) const RUN_TIME_MEANING: &str = "run time, seconds or with a unit or [D-]HH:MM:SS";
pub(super) const INPUT_MEANING: &str = "input size, bytes or with a unit";
pub(super) const OUTPUT_MEANING: &str = "output size, bytes or with a unit";

/// The header that `write_table` writes.
const WRITTEN_HEADER: &str = "category,cores,memory,task_priority,submit,run_time,fails,id,after,\
    inputs,outputs,site_outputs,task_gpus,task_time_limit,task_submitter\n";
const PREFIX_ADVICE: &str = "to simulate GPUs, people or time limits, name their columns \
    task_gpus, task_submitter and task_time_limit";
/// Maximum length of a submitter's name.
const SUBMITTER_BYTES_MAX: usize = 64;
/// The cell value for an unknown run time.
const UNTIMED: &str = "?";

/// Writes jobs as a table. Names must have no spaces, commas or quotes.
pub fn write_table(jobs: &[ParsedJob]) -> String {
    let mut text = WRITTEN_HEADER.to_owned();
    let file = |file: &NamedFile| {
        file.bytes.map_or_else(|| file.name.clone(), |bytes| format!("{}={bytes}", file.name))
    };
    let files = |named_files: &[NamedFile]| Vec::from_iter(named_files.iter().map(file)).join(" ");
    for ParsedJob { kind, job, names } in jobs {
        let names = names.clone().unwrap_or_default();
        let cells = [
            category_name(&kind.category),
            kind.cores.to_string(),
            kind.memory_bytes.to_string(),
            kind.priority.to_string(),
            job.at.as_secs_f64().to_string(),
            if job.is_untimed {
                UNTIMED.to_owned()
            } else {
                job.run_time.as_secs_f64().to_string()
            },
            u8::from(job.fails).to_string(),
            names.id,
            names.after.join(" "),
            files(&names.inputs),
            files(&names.outputs),
            files(&names.site_outputs),
            kind.gpus.to_string(),
            kind.time_limit.map(|limit| limit.as_secs_f64().to_string()).unwrap_or_default(),
            kind.submitter.clone().unwrap_or_default(),
        ];
        text += &(cells.join(",") + "\n");
    }
    text
}

/// Parses one job per row. Delegates to the `sacct` or `--joblog` parser if the header matches that
/// format.
pub(super) fn read(text: &str, defaults: &JobKind) -> Result<ParsedJobs, InvalidJobs> {
    let records: Box<dyn Iterator<Item = StringRecord>> = if sacct::is_unquoted(text) {
        Box::new(split_unquoted(text, "|", &sacct::FREE_TEXT_COLUMNS))
    } else if job_log::is_unquoted(text) {
        Box::new(split_unquoted(text, "\t", &["Command"]))
    } else {
        Box::new(csv_records(text))
    };
    let mut rows = numbered(records);
    let names = rows.next().ok_or(InvalidJobs::Empty)?.cells;
    let mut header = Header::new(names.clone());
    // Skip the repeated headers of concatenated exports.
    let rows = rows.filter(|row| row.cells != names);
    let columns = Columns::of(&mut header);
    let mut parsed = if columns.run_time.is_none() && job_log::has_columns(&header) {
        job_log::read(&mut header, columns, rows, defaults)?
    } else if sacct::has_columns(&header, &columns) {
        sacct::read(&mut header, columns, rows, defaults)?
    } else {
        read_plain(&header, &columns, rows, defaults)?
    };
    // Do not describe the columns of a table that Muster generated from a workflow or a log,
    // because the user did not choose them.
    if !text.starts_with(WRITTEN_HEADER) {
        parsed.notes.splice(..0, header.describe());
    }
    Ok(parsed)
}

fn read_plain(
    header: &Header,
    columns: &Columns,
    rows: impl Iterator<Item = Row>,
    defaults: &JobKind,
) -> Result<ParsedJobs, InvalidJobs> {
    columns.run_time.ok_or(InvalidJobs::NoColumn { wanted: "run times", example: RUN_TIME[0] })?;
    // People and spreadsheets may end a row with separators that the header lacks.
    let rows = rows.map(|mut row| {
        if row.cells.iter().skip(header.names.len()).all(str::is_empty) {
            row.cells.truncate(header.names.len());
        }
        row
    });
    let mut undated = Vec::new();
    let mut dates = Vec::new();
    let mut parsed = ParsedJobs::of_rows(&header.names, rows, |parsed, row| {
        let entry = columns.job(row, defaults)?;
        if (defaults.cores > 1 && entry.kind.cores != defaults.cores)
            || (defaults.memory_bytes > 0 && entry.kind.memory_bytes != defaults.memory_bytes)
        {
            parsed.count_row("rows that override the `cores` or `memory` of the scenario");
        }
        if (1..1_000_000).contains(&entry.kind.memory_bytes) {
            parsed.count_row(
                "rows that request less than 1 MB of memory (a number without a unit is bytes)",
            );
        }
        match row.text(columns.submit) {
            "" => undated.push(parsed.jobs.len()),
            _ => dates.push(entry.job.at),
        }
        parsed.jobs.push(entry);
        Ok(())
    })?;
    if header.find(&["gpus", "user", "time_limit"]).is_some() {
        parsed.notes.push(PREFIX_ADVICE.to_owned());
    }
    // Rows without a submit time are submitted when the simulation starts. If the other rows have
    // absolute dates, the start is the earliest of those dates.
    let start = time_origin(dates.into_iter().min().unwrap_or_default());
    for position in undated {
        parsed.jobs[position].job.at = start;
    }
    Ok(parsed)
}

/// The columns of a table, by their meaning.
pub(super) struct Columns {
    pub id: Column,
    pub run_time: Column,
    pub cores: Column,
    pub memory: Column,
    pub category: Column,
    pub input: Column,
    pub output: Column,
    pub time_limit: Column,
    pub submitter: Column,
    submit: Column,
    priority: Column,
    fails: Column,
    gpus: Column,
    after: Column,
    /// The columns `inputs`, `outputs` and `site_outputs`. Each cell lists files as `NAME=SIZE`.
    files: [Column; 3],
}

impl Columns {
    fn of(header: &mut Header) -> Columns {
        Columns {
            id: header.take(&["id"], "identifier"),
            run_time: header.take(&RUN_TIME, RUN_TIME_MEANING),
            submit: header.take(&SUBMIT, "submission time, seconds or with a unit or a date"),
            cores: header.take(&CORES, "cores"),
            memory: header.take(&MEMORY, "memory, bytes or with a unit"),
            category: header.take(&CATEGORY, "category"),
            input: header.take(&INPUT, INPUT_MEANING),
            output: header.take(&OUTPUT, OUTPUT_MEANING),
            priority: header.take(&["task_priority"], "priority"),
            fails: header.take(&["fails"], "1 if the task fails"),
            // Require the `task_` prefix. Other systems export columns with names such as
            // `time_limit`, whose units are unknown.
            gpus: header.take(&["task_gpus"], "GPUs"),
            time_limit: header.take(&["task_time_limit"], "time limit, seconds or with a unit"),
            submitter: header.take(&["task_submitter"], "person"),
            after: header.take(&["after"], "predecessors"),
            files: ["inputs", "outputs", "site_outputs"]
                .map(|name| header.take(&[name], "NAME=SIZE, bytes or with a unit")),
        }
    }

    /// Parses the job in one row. `defaults` supplies the values for empty cells.
    pub fn job(&self, row: &Row, defaults: &JobKind) -> Result<ParsedJob, InvalidRow> {
        let is_untimed = row.text(self.run_time) == UNTIMED;
        let run_time =
            row.value(self.run_time, "a run time, in seconds or with a unit,", |text| {
                parse_span(if is_untimed { "0" } else { text })
            })?;
        if self.run_time.is_some() && run_time.is_none() {
            return Err(row.invalid("a run time", ""));
        }
        let at =
            row.value(self.submit, "a time or a date such as 2026-05-31T14:00:00", parse_instant)?;
        Ok(ParsedJob {
            kind: self.kind(row, defaults)?,
            job: ListedTask {
                id: row.text(self.id).to_owned(),
                at: at.unwrap_or_default(),
                run_time: run_time.unwrap_or_default(),
                input_bytes: row.value(self.input, EXPECTED_SIZE, parse_bytes)?,
                output_bytes: row.value(self.output, EXPECTED_SIZE, parse_bytes)?,
                is_untimed,
                fails: row.value(self.fails, "0 or 1", |text| text.parse::<u32>().ok())? > Some(0),
                ..ListedTask::default()
            },
            names: self.names(row)?,
        })
    }

    /// Parses the settings that many jobs can share, such as the category and the resources.
    fn kind(&self, row: &Row, defaults: &JobKind) -> Result<JobKind, InvalidRow> {
        let cores = row.value(self.cores, "a number of cores", parse_cores)?;
        let gpus = row.value(self.gpus, "a number of GPUs", parse_gpus)?;
        let memory = row.value(self.memory, EXPECTED_SIZE, parse_bytes)?;
        let time_limit =
            row.value(self.time_limit, "a time, in seconds or with a unit,", parse_span)?;
        let priority = row.value(self.priority, "a priority", |text| text.parse().ok())?;
        let submitter = row.value(self.submitter, "a name of at most 64 bytes", |name| {
            (name.len() <= SUBMITTER_BYTES_MAX).then(|| name.to_owned())
        })?;
        Ok(JobKind {
            category: match row.text(self.category) {
                "" => defaults.category.clone(),
                name => category_name(name),
            },
            cores: cores.unwrap_or(defaults.cores),
            gpus: gpus.unwrap_or(defaults.gpus),
            nodes: defaults.nodes,
            memory_bytes: memory.unwrap_or(defaults.memory_bytes),
            time_limit: time_limit.or(defaults.time_limit).filter(|limit| limit.0 > 0),
            priority: priority.unwrap_or(0),
            submitter: submitter
                .or_else(|| defaults.submitter.clone())
                .filter(|name| name != OWNER),
        })
    }

    fn has_dependency_columns(&self) -> bool {
        self.after.is_some() || self.files.iter().any(Option::is_some)
    }

    /// Parses the task IDs and file names that define a job's dependencies. Returns `None` if the
    /// table has no columns for them.
    fn names(&self, row: &Row) -> Result<Option<Box<TaskNames>>, InvalidRow> {
        if !self.has_dependency_columns() {
            return Ok(None);
        }
        let file = |token: &str| {
            let (name, size) =
                token.rsplit_once('=').map_or((token, None), |(name, size)| (name, Some(size)));
            let bytes =
                size.map(|size| parse_bytes(size).ok_or_else(|| row.invalid("NAME=SIZE", token)));
            Ok(NamedFile { name: name.to_owned(), bytes: bytes.transpose()? })
        };
        let [inputs, outputs, site_outputs] = self
            .files
            .map(|column| row.text(column).split_whitespace().map(file).collect::<Result<_, _>>());
        Ok(Some(Box::new(TaskNames {
            id: row.text(self.id).to_owned(),
            after: row.text(self.after).split_whitespace().map(str::to_owned).collect(),
            inputs: inputs?,
            outputs: outputs?,
            site_outputs: site_outputs?,
        })))
    }
}

pub(super) fn parse_cores(text: &str) -> Option<u32> {
    parse_count(text).filter(|cores| (1..=CORES_MAX).contains(cores))
}

pub(super) fn parse_gpus(text: &str) -> Option<u32> {
    parse_count(text).filter(|gpus| *gpus <= GPUS_MAX)
}

/// Parses `4`, and also `4.0`, which pandas writes if the column has an empty cell.
fn parse_count(text: &str) -> Option<u32> {
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

const EXPECTED_SIZE: &str = "a size, in bytes or with a unit,";
