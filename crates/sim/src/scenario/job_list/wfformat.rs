//! Parses workflows in WfFormat, the JSON format of the WfCommons project.
//!
//! Since version 1.5, the section `specification` holds the task graph, and `execution` holds the
//! measurements, such as run times. In version 1.4, each entry of `tasks` contains both.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{
    InvalidJobs, JobKind, ListedTask, NamedFile, ParsedJob, TaskNames, category_name,
    seconds_to_span,
};

#[derive(Deserialize)]
struct Document {
    workflow: Workflow,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Workflow {
    specification: Part,
    execution: Part,
    tasks: Vec<Task>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Part {
    tasks: Vec<Task>,
    files: Vec<File>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Task {
    id: String,
    name: String,
    category: Option<String>,
    parents: Vec<String>,
    input_files: Vec<String>,
    output_files: Vec<String>,
    files: Vec<File>,
    runtime_in_seconds: Option<f64>,
    #[serde(alias = "cores")]
    core_count: Option<f64>,
    memory_in_bytes: Option<f64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    #[serde(alias = "name")]
    id: String,
    size_in_bytes: u64,
    /// In version 1.4, whether the file is an `input` or an `output` of its task.
    #[serde(default)]
    link: String,
}

pub(super) fn is_json(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

pub(super) fn read(text: &str, defaults: &JobKind) -> Result<Vec<ParsedJob>, InvalidJobs> {
    let document = serde_json::from_str(text);
    let Document { workflow } =
        document.map_err(|error| InvalidJobs::Workflow(error.to_string()))?;
    let sizes = BTreeMap::from_iter(
        workflow.specification.files.iter().map(|file| (&file.id, file.size_in_bytes)),
    );
    let measurements = BTreeMap::from_iter(
        workflow.execution.tasks.iter().map(|measured| (&measured.id, measured)),
    );
    let job = |task: &Task, id: &String| {
        let measured = measurements.get(id).copied().unwrap_or(task);
        // Version 1.5 lists the ids of a task's files; version 1.4 describes the files inline.
        let files = |ids: &[String], link: &str| {
            let listed = ids.iter().map(|id| (id, sizes.get(id).copied()));
            let inline = task
                .files
                .iter()
                .filter(|file| file.link == link)
                .map(|file| (&file.id, Some(file.size_in_bytes)));
            listed
                .chain(inline)
                .map(|(name, bytes)| NamedFile { name: name.clone(), bytes })
                .collect()
        };
        let run_time = measured.runtime_in_seconds.and_then(seconds_to_span);
        ParsedJob {
            kind: JobKind {
                category: category_of(task).unwrap_or_else(|| defaults.category.clone()),
                cores: measured
                    .core_count
                    .map_or(defaults.cores, |cores| cores.ceil().clamp(1.0, 10_000.0) as u32),
                memory_bytes: measured
                    .memory_in_bytes
                    .map_or(defaults.memory_bytes, |bytes| bytes as u64),
                ..defaults.clone()
            },
            job: ListedTask {
                id: id.clone(),
                run_time: run_time.unwrap_or_default(),
                is_untimed: run_time.is_none(),
                ..ListedTask::default()
            },
            names: Some(Box::new(TaskNames {
                id: id.clone(),
                after: task.parents.clone(),
                inputs: files(&task.input_files, "input"),
                outputs: files(&task.output_files, "output"),
                site_outputs: Vec::new(),
            })),
        }
    };
    let v1_4_jobs = workflow.tasks.iter().map(|task| job(task, &task.name));
    Ok(workflow
        .specification
        .tasks
        .iter()
        .map(|task| job(task, &task.id))
        .chain(v1_4_jobs)
        .collect())
}

/// Returns a task's category, or else its name without a suffix such as `_ID000012`.
fn category_of(task: &Task) -> Option<String> {
    let stem = task.name.trim_end_matches(|c: char| c.is_ascii_digit());
    let stem = stem.trim_end_matches("ID").trim_end_matches(['_', '-']);
    Some(category_name(task.category.as_deref().unwrap_or(stem))).filter(|name| !name.is_empty())
}
