//! Parses the transaction log of Work Queue, another master-worker system. The log has one line per
//! task state change: `TIME PID TASK ID STATE DETAILS`, with `TIME` in microseconds.

use std::collections::BTreeMap;

use muster_proto::Span;
use serde_json::Value;

use super::{JobKind, ListedTask, ParsedJob, ParsedJobs, category_name};

/// Returns whether `text` looks like a transaction log.
pub(super) fn is_log(text: &str) -> bool {
    let mut lines = text.lines().filter(|line| !line.starts_with('#'));
    let first = lines.next().unwrap_or_default();
    let mut fields = first.split_ascii_whitespace();
    let is_number = |field: Option<&str>| field.is_some_and(|field| field.parse::<u64>().is_ok());
    is_number(fields.next())
        && is_number(fields.next())
        && matches!(
            fields.next(),
            Some("MANAGER" | "MASTER" | "TASK" | "WORKER" | "CATEGORY" | "TRANSFER")
        )
}

/// The state of one task, accumulated from its log lines.
#[derive(Debug, Default)]
struct LoggedTask {
    submitted: Option<u64>,
    category: String,
    started: Option<u64>,
    ended: Option<u64>,
    cores: Option<u32>,
    memory_bytes: Option<u64>,
    /// The input size and the output size in bytes, or 0 if unknown.
    file_bytes: [u64; 2],
    is_done: bool,
}

/// Returns the finished tasks, each with the run time of its last attempt.
pub(super) fn read(text: &str, defaults: &JobKind) -> ParsedJobs {
    let mut tasks: BTreeMap<u64, LoggedTask> = BTreeMap::new();
    for line in text.lines() {
        let mut fields = line.splitn(7, ' ');
        let time = fields.next().and_then(|field| field.parse().ok());
        let (Some(time), Some("TASK")) = (time, fields.nth(1)) else {
            continue;
        };
        let (Some(Ok(task)), Some(state)) = (fields.next().map(str::parse), fields.next()) else {
            continue;
        };
        let details = line.split_once(state).map_or("", |(_, details)| details.trim());
        tasks.entry(task).or_default().apply_state_change(time, state, details);
    }
    let mut parsed = ParsedJobs::default();
    for (number, task) in tasks {
        if !task.is_done {
            parsed.count_row("tasks skipped because they were still waiting or running");
        } else if let Some(job) = task.job(number, defaults) {
            parsed.jobs.push(job);
        } else {
            parsed.count_row("tasks skipped because the log lacks their submission or start");
        }
    }
    parsed
}

impl LoggedTask {
    fn apply_state_change(&mut self, time: u64, state: &str, details: &str) {
        match state {
            "WAITING" => {
                self.submitted.get_or_insert(time);
                let category = details.split_ascii_whitespace().next().unwrap_or_default();
                self.category = category_name(category);
                self.read_resources(details);
            }
            "RUNNING" => {
                (self.started, self.ended) = (Some(time), None);
                self.read_resources(details);
            }
            "WAITING_RETRIEVAL" => self.ended = Some(time),
            "RETRIEVED" | "DONE" => {
                self.is_done = true;
                self.ended.get_or_insert(time);
                self.read_file_sizes(details);
            }
            _ => {}
        }
    }

    fn read_resources(&mut self, details: &str) {
        for resources in json_objects(details) {
            let cores = amount(&resources, "cores").filter(|cores| *cores > 0.0);
            self.cores = cores.map(|cores| cores.ceil() as u32).or(self.cores);
            let memory = amount(&resources, "memory").filter(|memory| *memory > 0.0);
            self.memory_bytes = memory.map(megabytes_to_bytes).or(self.memory_bytes);
        }
    }

    fn read_file_sizes(&mut self, details: &str) {
        for measured in json_objects(details) {
            for (bytes, key) in self.file_bytes.iter_mut().zip(["wq_input_size", "wq_output_size"])
            {
                *bytes = amount(&measured, key).map_or(*bytes, megabytes_to_bytes);
            }
        }
    }

    fn job(self, number: u64, defaults: &JobKind) -> Option<ParsedJob> {
        let submitted = self.submitted?;
        let started = self.started?;
        let [input_bytes, output_bytes] = self.file_bytes.map(|bytes| (bytes > 0).then_some(bytes));
        Some(ParsedJob {
            kind: JobKind {
                priority: 0,
                category: self.category,
                cores: self.cores.unwrap_or(defaults.cores),
                memory_bytes: self.memory_bytes.unwrap_or(defaults.memory_bytes),
                ..defaults.clone()
            },
            job: ListedTask {
                id: number.to_string(),
                at: Span(submitted),
                run_time: Span(self.ended?.saturating_sub(started).max(1)),
                input_bytes,
                output_bytes,
                ..ListedTask::default()
            },
            names: None,
        })
    }
}

/// Parses the JSON objects at the end of a line.
fn json_objects(details: &str) -> impl Iterator<Item = Value> {
    let json = details.find('{').map_or("", |at| &details[at..]);
    let values = serde_json::Deserializer::from_str(json).into_iter::<Value>();
    values.map_while(Result::ok)
}

/// Returns the value of `key`, which is either a number or a `[number, unit]` pair.
fn amount(object: &Value, key: &str) -> Option<f64> {
    let value = object.get(key)?;
    value.as_f64().or_else(|| value.get(0)?.as_f64())
}

fn megabytes_to_bytes(amount: f64) -> u64 {
    (amount * 1e6) as u64
}
