//! The transactions log of a Work Queue master: a line for each change of a task, with the time in
//! microseconds.

use std::collections::BTreeMap;

use muster_proto::Span;
use serde_json::Value;

use super::{FoundJob, JobKind, ListedTask, category_name};

/// Whether a text has this format.
pub(super) fn is_log(text: &str) -> bool {
    let mut lines = text.lines().filter(|line| !line.starts_with('#'));
    let first = lines.next().unwrap_or_default();
    let mut words = first.split_ascii_whitespace();
    let is_number = |word: Option<&str>| word.is_some_and(|word| word.parse::<u64>().is_ok());
    is_number(words.next())
        && is_number(words.next())
        && matches!(
            words.next(),
            Some("MANAGER" | "MASTER" | "TASK" | "WORKER" | "CATEGORY" | "TRANSFER")
        )
}

/// What is known of a task so far.
#[derive(Debug, Default)]
struct Progress {
    submitted: Option<u64>,
    category: String,
    started: Option<u64>,
    ended: Option<u64>,
    cores: Option<u32>,
    memory_bytes: Option<u64>,
    files: [u64; 2],
    is_done: bool,
}

/// Reads the tasks that were done, each with its last run.
pub(super) fn read(text: &str, usual: &JobKind) -> Vec<FoundJob> {
    let mut tasks: BTreeMap<u64, Progress> = BTreeMap::new();
    for line in text.lines() {
        let mut words = line.splitn(7, ' ');
        let time = words.next().and_then(|word| word.parse().ok());
        let (Some(time), Some("TASK")) = (time, words.nth(1)) else {
            continue;
        };
        let (Some(Ok(task)), Some(state)) = (words.next().map(str::parse), words.next()) else {
            continue;
        };
        let rest = line.split_once(state).map_or("", |(_, rest)| rest.trim());
        tasks.entry(task).or_default().advance(time, state, rest);
    }
    let jobs = tasks.into_iter().filter(|(_, task)| task.is_done);
    jobs.filter_map(|(number, task)| task.job(number, usual))
        .collect()
}

impl Progress {
    fn advance(&mut self, time: u64, state: &str, rest: &str) {
        match state {
            "WAITING" => {
                self.submitted.get_or_insert(time);
                let category = rest.split_ascii_whitespace().next().unwrap_or_default();
                self.category = category_name(category);
                self.read_resources(rest);
            }
            "RUNNING" => {
                (self.started, self.ended) = (Some(time), None);
                self.read_resources(rest);
            }
            "WAITING_RETRIEVAL" => self.ended = Some(time),
            "RETRIEVED" | "DONE" => {
                self.is_done = true;
                self.ended.get_or_insert(time);
                self.read_files(rest);
            }
            _ => {}
        }
    }

    fn read_resources(&mut self, rest: &str) {
        for resources in objects(rest) {
            let cores = amount(&resources, "cores").filter(|cores| *cores > 0.0);
            self.cores = cores.map(|cores| cores.ceil() as u32).or(self.cores);
            let memory = amount(&resources, "memory").filter(|memory| *memory > 0.0);
            self.memory_bytes = memory.map(megabytes).or(self.memory_bytes);
        }
    }

    fn read_files(&mut self, rest: &str) {
        for measured in objects(rest) {
            for (bytes, key) in self
                .files
                .iter_mut()
                .zip(["wq_input_size", "wq_output_size"])
            {
                *bytes = amount(&measured, key).map_or(*bytes, megabytes);
            }
        }
    }

    fn job(self, number: u64, usual: &JobKind) -> Option<FoundJob> {
        let (submitted, started) = (self.submitted?, self.started?);
        let [input_bytes, output_bytes] = self.files.map(|bytes| (bytes > 0).then_some(bytes));
        Some(FoundJob {
            kind: JobKind {
                priority: 0,
                category: self.category,
                cores: self.cores.unwrap_or(usual.cores),
                memory_bytes: self.memory_bytes.unwrap_or(usual.memory_bytes),
                ..usual.clone()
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

/// The JSON objects at the end of a line.
fn objects(rest: &str) -> impl Iterator<Item = Value> {
    let json = rest.find('{').map_or("", |at| &rest[at..]);
    let values = serde_json::Deserializer::from_str(json).into_iter::<Value>();
    values.map_while(Result::ok)
}

/// Returns an amount, which is a number or a list of a number and its unit.
fn amount(object: &Value, key: &str) -> Option<f64> {
    let value = object.get(key)?;
    value.as_f64().or_else(|| value.get(0)?.as_f64())
}

fn megabytes(amount: f64) -> u64 {
    (amount * 1e6) as u64
}
