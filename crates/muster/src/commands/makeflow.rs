//! `muster makeflow`: runs workflows written for Makeflow.
//!
//! Rules run by processes of this host in the user's directory, or at workers. What was done is in the log beside the workflow, in the
//! format of the original, so the same command goes on after an interruption.

mod adoption;
mod analyze;
mod clean;
mod engine;
mod file_log;
mod job;
mod nesting;
mod nesting_check;
mod options;
mod project;
mod source;
mod viz;

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use muster_client::FileError;
use muster_client::sandbox_path::local_path;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_workflow::makeflow::{Collection, Graph, GraphError, Makeflow, Schedule, StorageError};

use crate::jobs::{LocalJobs, send_interrupts};

pub use analyze::{AnalyzeArgs, analyze};
pub use options::{LanguageArgs, MakeflowArgs, expand_arguments};
pub use viz::{VizArgs, viz};

use engine::Engine;
use file_log::FileLog;
use nesting::Nesting;
pub use source::read_workflow;

/// A workflow that cannot run.
#[derive(Debug, thiserror::Error)]
pub enum MakeflowError {
    /// The text is wrong.
    #[error("{file}: {message}")]
    Invalid {
        /// The file.
        file: String,
        /// What is wrong, and where.
        message: String,
    },
    /// Files are missing.
    #[error("{}", missing_text(.0))]
    Missing(Vec<(String, String)>),
    /// The storage does not suffice.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Diagnostic for MakeflowError {
    fn code(&self) -> &'static str {
        "MU0510"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

fn missing_text(files: &[(String, String)]) -> String {
    let shown = files.iter().take(MISSING_SHOWN_MAX);
    let shown = shown.map(|(file, rule)| {
        format!("{file} does not exist and is not made by any rule; {rule} needs it")
    });
    let mut lines: Vec<String> = shown.collect();
    if files.len() > MISSING_SHOWN_MAX {
        lines.push(format!("and {} more", files.len() - MISSING_SHOWN_MAX));
    }
    lines.join("\n")
}

/// Runs or cleans a workflow.
pub fn makeflow(args: &MakeflowArgs) -> Result<ExitCode, CommandError> {
    args.check_supported()?;
    if let Some(directory) = &args.change_directory {
        std::env::set_current_dir(directory).map_err(|source| FileError::new(directory, source))?;
    }
    let file = args.file()?;
    let (makeflow, graph) = read_workflow(&file, &args.language)?;
    let log_path = args.log.clone();
    let log_path = log_path.unwrap_or_else(|| with_suffix(&file, ".makeflowlog"));
    if let Some(what) = args.clean {
        return clean::clean(&makeflow, &graph, &log_path, what);
    }
    check_inputs(&makeflow, &graph)?;
    let nesting = Nesting::of_this_process(&file, &log_path, &makeflow);
    if nesting_check::is_too_deep(&makeflow, nesting.depth()) {
        return Err(nesting.refusal().into());
    }
    let log = FileLog::open(&log_path, &makeflow, &graph, &nesting)?;
    let mut schedule = Schedule::new(&makeflow, &graph, log.complete(), args.collection());
    if let Some(limit) = args.storage_limit() {
        let limited = schedule.limit_storage(&makeflow, &graph, limit);
        limited.map_err(MakeflowError::Storage)?;
    }
    let (events, received) = mpsc::channel();
    send_interrupts(events.clone())?;
    let slots = if nesting.is_repeated() {
        1
    } else {
        args.place.max_local()
    };
    let local = LocalJobs::new(slots, &events)?;
    let [waiting, ..] = schedule.counts();
    let manager = match waiting {
        0 => None,
        _ => args.place.open_manager(&events)?,
    };
    let engine = Engine {
        args,
        makeflow: &makeflow,
        graph: &graph,
        nesting,
        schedule,
        log,
        local,
        manager,
        received,
        tries: vec![0; makeflow.rules.len()],
        failures: Vec::new(),
        at_workers: 0,
        is_at_project: vec![false; makeflow.rules.len()],
        task_keys: BTreeMap::new(),
        is_terminal: std::io::stderr().is_terminal(),
    };
    engine.run()
}

/// Refuses a workflow whose source files are not there.
fn check_inputs(makeflow: &Makeflow, graph: &Graph) -> Result<(), MakeflowError> {
    let mut is_there = vec![false; makeflow.files.len()];
    let mut missing = Vec::new();
    for rule in &makeflow.rules {
        for input in &rule.inputs {
            let known = &mut is_there[input.file as usize];
            if *known || graph.maker_of(makeflow, input.file).is_some() {
                continue;
            }
            *known = true;
            let name = makeflow.name(input);
            if !local_path(name).exists() {
                let made = rule
                    .outputs
                    .first()
                    .map_or("a rule", |output| makeflow.name(output));
                missing.push((name.to_owned(), made.to_owned()));
            }
        }
    }
    match missing.is_empty() {
        true => Ok(()),
        false => Err(MakeflowError::Missing(missing)),
    }
}

/// Reads the rules of a workflow and their order.
fn graph_of(file: &Path, makeflow: &Makeflow) -> Result<Graph, MakeflowError> {
    Graph::of(makeflow).map_err(|error: GraphError| invalid(file, &error))
}

fn invalid(file: &Path, message: &impl ToString) -> MakeflowError {
    MakeflowError::Invalid {
        file: file.display().to_string(),
        message: message.to_string(),
    }
}

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

impl MakeflowArgs {
    fn collection(&self) -> Collection {
        match self.gc.as_deref() {
            None | Some("none") => Collection::None,
            Some(_) => Collection::AtCount(self.gc_count.unwrap_or(1).max(1)),
        }
    }
}

/// Missing files that are named.
const MISSING_SHOWN_MAX: usize = 10;
