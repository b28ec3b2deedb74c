//! Runs workflows written for Makeflow.
//!
//! Rules run as local processes in the user's directory, or on workers. Progress is logged next to
//! the workflow file in Makeflow's format, so that a later run can resume.

mod adoption;
mod clean;
mod ends;
mod engine;
mod failures;
mod file_log;
mod host_files;
mod job;
mod local_load;
mod nested_command;
mod nesting;
mod nesting_check;
mod outputs;
mod project;
mod resume;
mod shared_directory;
mod site_files;
mod source;
mod starts;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use crate::makeflow::up_to_date::RuleStatus;
use crate::makeflow::{
    BATCH_OPTIONS, Collection, Graph, GraphError, Makeflow, RuleContext, Schedule, StorageError,
};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::os_text::local_path;
use muster_proto::text::escape::escape_control;

use crate::engine::jobs::{LocalJobs, send_interrupts};
use crate::engine::{Place, Reporter};

pub use clean::{CleanWhat, Cleaned, clean};
use engine::Engine;
use failures::Failures;
use host_files::HostFiles;
use local_load::LocalLoad;
use nesting::Nesting;
use shared_directory::SharedDirectory;
use site_files::SiteFiles;
pub use source::{Language, read_workflow};

/// The options of a run.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is an option of the command")]
pub struct MakeflowOptions {
    pub file: PathBuf,
    pub language: Language,
    /// The progress log, which is shared with earlier runs.
    pub log: PathBuf,
    /// Where rules run.
    pub place: Place,
    /// The number of times that a failed rule is tried again.
    pub retries: u16,
    /// The garbage collection policy for files that no rule needs any more.
    pub collection: Collection,
    /// The maximum total size of the workflow's files at any time, in bytes.
    pub storage_limit: Option<u64>,
    /// Whether each local rule runs in a sandbox.
    pub sandbox: bool,
    /// Commands that wrap each rule's command, innermost first.
    pub wrappers: Vec<String>,
    /// Files that the wrappers need at workers; `%%` is the rule's number.
    pub wrapper_inputs: Vec<String>,
    /// Files that the wrappers create.
    pub wrapper_outputs: Vec<String>,
    /// Whether workers run rules directly in the current directory instead of in a sandbox.
    pub in_place: bool,
    /// Whether Muster was invoked under the original tool's name, `makeflow`, and therefore uses
    /// Makeflow's defaults.
    pub has_original_name: bool,
    /// Whether an empty output fails its rule.
    pub refuses_empty_outputs: bool,
    /// The total number of cores that local rules may use.
    pub local_cores: u64,
    /// The memory that local rules may use together, in megabytes.
    pub local_memory: u64,
}

/// A workflow that cannot run.
#[derive(Debug, thiserror::Error)]
pub enum MakeflowError {
    /// The workflow file is invalid.
    #[error("{file}: {message}")]
    Invalid {
        file: String,
        /// What is wrong, and where.
        message: String,
    },
    /// Missing source files, each with the first output of a rule that needs it.
    #[error("{}", describe_missing(.0))]
    Missing(Vec<(String, String)>),
    /// Another run has locked the log.
    #[error("the workflow is already running: another process has locked its log {0}")]
    Running(String),
    /// The workflow cannot run within the storage limit.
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

fn describe_missing(files: &[(String, String)]) -> String {
    let listed = files.iter().take(MISSING_SHOWN_MAX);
    let listed = listed.map(|(file, rule)| {
        format!("{file} does not exist and is not made by any rule; the rule for {rule} needs it")
    });
    let mut lines: Vec<String> = listed.collect();
    if files.len() > MISSING_SHOWN_MAX {
        lines.push(format!("and {} more", files.len() - MISSING_SHOWN_MAX));
    }
    lines.join("\n")
}

/// Runs the rules that are not up to date.
///
/// # Errors
/// Fails if the workflow is invalid, a source file is missing, or the master cannot be reached.
pub fn run(options: &MakeflowOptions, reporter: &dyn Reporter) -> Result<ExitCode, CommandError> {
    let (mut makeflow, graph) = read_workflow(&options.file, &options.language, &options.log)?;
    // Rules must also rerun when their context outside the workflow file changes. The context
    // consists of the wrappers and, in a nested workflow, the parent's rule that started this run.
    makeflow.context = RuleContext {
        texts: Vec::from_iter(options.wrappers.iter().cloned().chain(Nesting::parent_context())),
        files: options.wrapper_inputs.clone(),
    };
    for warning in &makeflow.warnings {
        reporter.message(&format!("warning: {}", escape_control(warning)));
    }
    check_inputs(&makeflow, &graph)?;
    let nesting = Nesting::of_this_process(&options.file, &options.log, &makeflow);
    if nesting_check::is_too_deep(&makeflow, nesting.depth()) {
        return Err(nesting.too_deep_error().into());
    }
    let mut site_files = SiteFiles::default();
    loop {
        if let Some(exit) =
            run_pass(options, &makeflow, &graph, nesting.clone(), &mut site_files, reporter)?
        {
            return Ok(exit);
        }
        site_files = site_files.for_next_pass();
    }
}

/// Makes one pass over the workflow, running the rules that are not logged as complete. Returns
/// `None` if another pass is needed because a completed rule must run again, for example to
/// recreate an output that was kept at a site and then lost.
fn run_pass(
    options: &MakeflowOptions,
    makeflow: &Makeflow,
    graph: &Graph,
    nesting: Nesting,
    site_files: &mut SiteFiles,
    reporter: &dyn Reporter,
) -> Result<Option<ExitCode>, CommandError> {
    let (mut log, outputs, statuses) = resume::open_log(&options.log, makeflow, graph, &nesting)?;
    site_files.tasks_with_site_files = log.take_site_tasks();
    let complete = Vec::from_iter(statuses.iter().map(|status| *status == RuleStatus::UpToDate));
    let collection = options.storage_limit.map_or(options.collection, |_| Collection::AtCount(1));
    let mut schedule = Schedule::new(makeflow, graph, &complete, collection);
    if let Some(limit) = options.storage_limit {
        let result = schedule.limit_storage(makeflow, graph, limit);
        result.map_err(MakeflowError::Storage)?;
    }
    let (events, event_receiver) = mpsc::channel();
    send_interrupts(events.clone())?;
    // If the workflow is recursive (one of its own rules started this run), run one rule at a time.
    // Otherwise the number of processes would multiply at each level.
    let slots = if nesting.is_recursive() { 1 } else { options.place.max_local };
    let local = LocalJobs::new(slots, &events)?;
    let [waiting, ..] = schedule.counts();
    let master_queue = match waiting {
        0 => None,
        _ => options.place.open_master_queue(&events, reporter)?,
    };
    let engine = Engine {
        options,
        makeflow,
        graph,
        nesting,
        schedule,
        log,
        outputs,
        statuses,
        files: HostFiles::new(makeflow, &options.log),
        load: LocalLoad::new(options.local_cores, options.local_memory),
        shared_directory: SharedDirectory::open(options, master_queue.is_some(), reporter),
        has_batch_options: makeflow.rules.iter().any(|rule| rule.variable(BATCH_OPTIONS).is_some()),
        nested_uses: nested_command::count_nested(makeflow),
        local_jobs: local,
        master_queue,
        events: event_receiver,
        failure_counts: vec![0; makeflow.rules.len()],
        failures: Failures::default(),
        remote_job_count: 0,
        is_submitted_to_project: vec![false; makeflow.rules.len()],
        running: BTreeMap::new(),
        mkdir_retried: BTreeSet::new(),
        task_keys: BTreeMap::new(),
        site_files,
        reporter,
    };
    engine.run()
}

/// Fails if an input is neither present nor produced by a rule.
fn check_inputs(makeflow: &Makeflow, graph: &Graph) -> Result<(), MakeflowError> {
    let mut is_checked = vec![false; makeflow.files.len()];
    let mut missing = Vec::new();
    for rule in &makeflow.rules {
        for input in &rule.inputs {
            let was_checked = &mut is_checked[input.file as usize];
            if *was_checked || graph.producer_of(makeflow, input.file).is_some() {
                continue;
            }
            *was_checked = true;
            let name = makeflow.name(input);
            if !local_path(name).exists() {
                let first_output =
                    rule.outputs.first().map_or("(no output)", |output| makeflow.name(output));
                missing.push((name.to_owned(), first_output.to_owned()));
            }
        }
    }
    if missing.is_empty() { Ok(()) } else { Err(MakeflowError::Missing(missing)) }
}

/// Builds the dependency graph of a workflow.
fn build_graph(file: &Path, makeflow: &Makeflow) -> Result<Graph, MakeflowError> {
    Graph::of(makeflow).map_err(|error: GraphError| invalid(file, &error))
}

fn invalid(file: &Path, message: &impl ToString) -> MakeflowError {
    MakeflowError::Invalid { file: file.display().to_string(), message: message.to_string() }
}

/// Returns the default path of the log of the workflow in `path`.
pub fn default_log(path: &Path) -> PathBuf {
    path.with_added_extension("makeflowlog")
}

/// The maximum number of missing files listed in an error.
const MISSING_SHOWN_MAX: usize = 10;
