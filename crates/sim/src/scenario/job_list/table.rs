//! Reads a job list from a table with a header and one row per job.

use csv::StringRecord;
use muster_proto::served_people::OWNER;

use super::{
    FoundJob, InvalidJobs, JobKind, ListedTask, NamedFile, TaskNames, category_name, parse_span,
};
use crate::scenario::csv_reader;
use crate::scenario::parse::GPUS_MAX;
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

const GRAPH: [&str; 5] = ["id", "after", "inputs", "outputs", "site_outputs"];
/// Stands for a run time that is not known.
const UNTIMED: &str = "?";

/// Writes jobs as a table. Names must have no spaces, commas or quotes.
pub fn write_table(jobs: &[FoundJob]) -> String {
    let mut text = format!(
        "category,cores,memory,task_priority,submit,run_time,fails,{},task_gpus,task_time_limit,task_submitter\n",
        GRAPH.join(",")
    );
    let file = |it: &NamedFile| {
        it.bytes
            .map_or_else(|| it.name.clone(), |bytes| format!("{}={bytes}", it.name))
    };
    let files = |all: &[NamedFile]| Vec::from_iter(all.iter().map(file)).join(" ");
    for FoundJob { kind, job, names } in jobs {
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
            kind.time_limit
                .map(|limit| limit.as_secs_f64().to_string())
                .unwrap_or_default(),
            category_name(kind.submitter.as_deref().unwrap_or_default()),
        ];
        text += &(cells.join(",") + "\n");
    }
    text
}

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
    priority: Option<usize>,
    fails: Option<usize>,
    gpus: Option<usize>,
    time_limit: Option<usize>,
    submitter: Option<usize>,
    /// The positions of the [`GRAPH`] columns.
    graph: [Option<usize>; 5],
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
            priority: column(&["task_priority"]),
            fails: column(&["fails"]),
            // Exports of batch systems have columns without the prefix, which must stay ignored.
            gpus: column(&["task_gpus"]),
            time_limit: column(&["task_time_limit"]),
            submitter: column(&["task_submitter"]),
            graph: GRAPH.map(|name| column(&[name])),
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
        let is_untimed = self.cells.get(columns.run_time) == Some(UNTIMED);
        let run_time = self.value(Some(columns.run_time), run_time, |it| {
            parse_span(if is_untimed { "0" } else { it })
        })?;
        let cores = |text: &str| {
            text.parse()
                .ok()
                .filter(|cores| (1..=10_000).contains(cores))
        };
        let cores = self.value(columns.cores, "a number of cores", cores)?;
        let memory = self.value(columns.memory, size, parse_bytes)?;
        let category = columns.category.and_then(|column| self.cells.get(column));
        let category = category.filter(|name| !name.is_empty()).map(category_name);
        let gpus = |text: &str| text.parse().ok().filter(|gpus| *gpus <= GPUS_MAX);
        let time_limit = self.value(columns.time_limit, time, parse_span)?;
        let submitter = self.value(columns.submitter, "a name", |name| {
            Some(category_name(name))
        })?;
        Ok(FoundJob {
            kind: JobKind {
                gpus: self
                    .value(columns.gpus, "a number of GPUs", gpus)?
                    .unwrap_or(usual.gpus),
                time_limit: time_limit.or(usual.time_limit).filter(|limit| limit.0 > 0),
                submitter: submitter
                    .or_else(|| usual.submitter.clone())
                    .filter(|name| name != OWNER),
                priority: self
                    .value(columns.priority, "a priority", |it| it.parse().ok())?
                    .unwrap_or(0),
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
                is_untimed,
                fails: self.value(columns.fails, "0 or 1", |it| it.parse::<u32>().ok())? > Some(0),
                links: None,
            },
            names: self.names(columns)?,
        })
    }

    fn names(&self, columns: &Columns) -> Result<Option<Box<TaskNames>>, InvalidJobs> {
        if columns.graph[1..].iter().all(Option::is_none) {
            return Ok(None);
        }
        let [id, after, inputs, outputs, site_outputs] = columns
            .graph
            .map(|it| it.and_then(|it| self.cells.get(it)).unwrap_or_default());
        let file = |word: &str| {
            let (name, size) = word
                .rsplit_once('=')
                .map_or((word, None), |(name, size)| (name, Some(size)));
            let bytes =
                size.map(|it| parse_bytes(it).ok_or_else(|| self.invalid("NAME=SIZE", word)));
            Ok(NamedFile {
                name: name.to_owned(),
                bytes: bytes.transpose()?,
            })
        };
        let files = |cell: &str| cell.split_whitespace().map(file).collect::<Result<_, _>>();
        Ok(Some(Box::new(TaskNames {
            id: id.to_owned(),
            after: after.split_whitespace().map(str::to_owned).collect(),
            inputs: files(inputs)?,
            outputs: files(outputs)?,
            site_outputs: files(site_outputs)?,
        })))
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
