//! Sends an ensemble to a running master, with what later commands need to know of it. `submit`
//! sends all its rows, and `retry` some of them again.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use muster_frontend::describe::arguments::PlaceholderText;
use muster_frontend::describe::ensemble::{Ensemble, EnsembleSpec, TaskDependency};
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::records::last_submit::LastSubmit;
use muster_frontend::records::remembered_submits::{
    RememberedSubmit, RememberedSubmits, SubmitContext,
};
use muster_frontend::records::signer::{Signer, random_key};
use muster_frontend::records::submitted_tasks::{
    OutputPatterns, RunPart, SubmitDescription, SubmitRecorder, add_to_run,
};
use muster_frontend::submit::submit_ensemble::{
    SUBMITTED_PARTS_MAX, SubmitOptions, SubmittedPart, submit_ensemble,
};
use muster_frontend::submit::task_rows::TaskRows;
use muster_frontend::{Client, FileError, to_ranges};
use muster_proto::diagnostic::CommandError;
use muster_proto::task::InPlace;
use muster_proto::task_set::describe_tasks;
use muster_proto::{TaskId, os_text};
use muster_report::escape::escape_control;
use tokio::sync::{mpsc, watch};

use crate::args::{AfterArgs, MasterAddressArgs, ReceiveArgs, TaskArgs, TaskHosts};
use crate::error::SystemError;
use crate::output::print_warnings;

/// Submit tasks to a running master and print their ids
#[derive(Args, Debug)]
pub struct SubmitArgs {
    #[command(flatten)]
    pub tasks: TaskArgs,
    #[command(flatten)]
    pub after: AfterArgs,
    #[command(flatten)]
    pub master: MasterAddressArgs,
    /// Submit one more task, which runs this command at a worker when the others have ended,
    /// whatever their outcome
    #[arg(long, value_name = "COMMAND")]
    pub on_done: Option<String>,
    /// Wait for the tasks to end, as muster wait does
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub receive: ReceiveArgs,
}

impl SubmitArgs {
    /// Returns the ensemble that the options describe. Its filled text is the directory of outputs.
    pub fn spec(&self, in_place: Option<InPlace>) -> EnsembleSpec {
        let output_dir = os_text::encode(self.receive.output_dir().as_os_str().as_encoded_bytes());
        EnsembleSpec {
            filled_texts: vec![output_dir.into_owned()],
            ..self.tasks.spec(TaskHosts::Others, in_place)
        }
    }

    /// Returns the variables and predecessors that the options mean now, at the master `name`.
    ///
    /// # Errors
    /// A selection of predecessors is wrong, or the master cannot be reached.
    pub fn context(
        &self,
        spec: &EnsembleSpec,
        master: &MasterAddressArgs,
        name: &str,
    ) -> Result<SubmitContext, CommandError> {
        let mut predecessors = self.after.dependencies(master, name)?;
        predecessors
            .retain(|it| !matches!(it, TaskDependency::Common(it) if it.output().is_some()));
        Ok(SubmitContext {
            environment: spec.settings.environment.clone(),
            predecessors,
        })
    }
}

/// One submit, with what later commands need to know of it.
pub struct Submission {
    /// The name of the master.
    name: String,
    /// The directory of outputs, if one was given.
    output_dir: Option<PlaceholderText>,
    description: SubmitDescription,
    /// The arguments of `muster submit`.
    arguments: Vec<String>,
    /// The digest of its rows, if they come from a file.
    table: Option<u64>,
    context: SubmitContext,
}

/// What a master has accepted of a submit.
pub struct SentRows {
    /// The tasks.
    pub rows: TaskRows,
    /// The number of rows whose inputs cannot be read, or the error that has ended the submit.
    pub unreadable: Result<usize, CommandError>,
}

impl Submission {
    /// Describes the submit of an ensemble to the master `name`.
    ///
    /// # Errors
    /// Several tasks would write the same output.
    pub fn new(
        args: &SubmitArgs,
        spec: &EnsembleSpec,
        ensemble: &Ensemble,
        name: &str,
        context: SubmitContext,
        arguments: Vec<String>,
    ) -> Result<Submission, CommandError> {
        let output_dir = ensemble.parse_placeholders(&spec.filled_texts[0]);
        ensemble.check_outputs(&output_dir)?;
        Ok(Submission {
            name: name.to_owned(),
            output_dir: args.receive.output_dir.is_some().then_some(output_dir),
            description: describe(spec, ensemble),
            arguments,
            table: args.tasks.has_table().then(|| table_digest(ensemble)),
            context,
        })
    }

    /// Submits the ensemble as a part of the recorded `run`. Its rows repeat the tasks `again`, if
    /// there are any.
    ///
    /// # Errors
    /// The state directory cannot be written.
    pub async fn send(
        &self,
        client: &Client,
        mut ensemble: Ensemble,
        run: Option<RunPart>,
        again: &[TaskId],
    ) -> Result<SentRows, CommandError> {
        let (options, has_note) = self.begin(client, &mut ensemble, again)?;
        let ensemble = Arc::new(ensemble);
        let mut recorder = SubmitRecorder::begin(client, &self.name, client.master_id())?;
        recorder.describe(self.description.clone());
        // An earlier release keeps no output directories.
        let dirs = self.output_dir.as_ref().filter(|_| !client.keeps_submits());
        if dirs.is_some() {
            recorder.hold_results();
        }
        let mut rows = TaskRows::default();
        let record = |part: SubmittedPart| -> Result<(), CommandError> {
            let (ranges, numbered) = (part.ranges.clone(), part.numbered(&ensemble));
            rows.add(part);
            let dir = |task| -> Option<PathBuf> {
                Some(local_path(&ensemble.fill(dirs?, rows.row(task)?)))
            };
            run.map_or(Ok(()), |run| add_to_run(client, run, numbered))?;
            Ok(ranges
                .into_iter()
                .try_for_each(|range| recorder.add(client, range, dir))?)
        };
        let unreadable = submit_rows(client, &ensemble, options, record).await;
        print_warnings(ensemble.take_warnings());
        let last = rows.ranges().last().map(|(_, last)| client.identify(*last));
        if let Some(last) = last.filter(|_| !has_note) {
            let submits = RememberedSubmits::of_master(&self.name);
            let (arguments, context) = (self.arguments.clone(), self.context.clone());
            let added = submits.add(arguments, context, &rows, last, |at| {
                ensemble.number_of(at) - 1
            });
            if let Err(error) = added.and_then(|()| submits.add_retried(again)) {
                tracing::warn!(%error, "muster retry will not be able to submit these tasks again");
            }
        }
        Ok(SentRows { rows, unreadable })
    }

    /// Gives the tasks their submit and their output directory, if the master keeps these. Returns
    /// also whether it keeps the arguments.
    fn begin(
        &self,
        client: &Client,
        ensemble: &mut Ensemble,
        again: &[TaskId],
    ) -> Result<(SubmitOptions, bool), CommandError> {
        if !client.keeps_submits() {
            return Ok((SubmitOptions::default(), false));
        }
        let signer = Signer::open()?;
        if let Some(dir) = &self.output_dir {
            let base = env::current_dir().map_err(|source| FileError::new(".", source))?;
            ensemble.keep_output_dir(dir, base, signer.clone());
        }
        if ensemble.submit_key().is_some() {
            return Ok((SubmitOptions::default(), true));
        }
        let key = random_key().map_err(SystemError)?;
        ensemble.join_submit(key);
        if again.is_empty() {
            LastSubmit::write_key(client, &self.name, key)?;
        }
        let begins = RememberedSubmit::note(&signer, &self.arguments, &self.context, self.table);
        let has_note = begins.is_some();
        Ok((
            SubmitOptions {
                begins,
                ..SubmitOptions::default()
            },
            has_note,
        ))
    }
}

/// Returns what a later `wait` needs to know of the tasks.
fn describe(spec: &EnsembleSpec, ensemble: &Ensemble) -> SubmitDescription {
    let directory = env::current_dir().ok();
    let directory =
        directory.map(|it| os_text::encode(it.as_os_str().as_encoded_bytes()).into_owned());
    SubmitDescription {
        is_foreign_retry: false,
        category: ensemble.category().to_owned(),
        patterns: OutputPatterns::of_spec(spec),
        prefers_bash: ensemble.prefers_bash(),
        files: directory.zip(ensemble.declared_files(RECORDED_FILES_MAX)),
    }
}

/// Returns a digest of the values of all rows.
pub fn table_digest(ensemble: &Ensemble) -> u64 {
    let (values, mut hasher) = (ensemble.parse_placeholders("{}"), blake3::Hasher::new());
    for row in 0..ensemble.task_count() {
        hasher
            .update(ensemble.fill(&values, row).as_bytes())
            .update(&[0]);
    }
    let mut digest = [0; 8];
    hasher.finalize_xof().fill(&mut digest);
    u64::from_le_bytes(digest)
}

/// Submits an ensemble, and passes its parts to `record` as the master accepts them. Returns the
/// number of rows whose inputs cannot be read.
async fn submit_rows(
    client: &Client,
    ensemble: &Arc<Ensemble>,
    options: SubmitOptions,
    mut record: impl FnMut(SubmittedPart) -> Result<(), CommandError>,
) -> Result<usize, CommandError> {
    let (sender, mut fed) = mpsc::channel::<SubmittedPart>(SUBMITTED_PARTS_MAX);
    // An interrupt does not set it, but ends the command at once.
    let stop = watch::Sender::new(false);
    let (mut unreadable, mut recorded) = (0, Ok(()));
    let record = async {
        while let Some(part) = fed.recv().await {
            unreadable += part.unreadable.len();
            let mut by_error = BTreeMap::<&str, Vec<TaskId>>::new();
            for (row, error) in &part.unreadable {
                let number = TaskId(ensemble.number_of(*row));
                by_error.entry(error).or_default().push(number);
            }
            for (error, tasks) in by_error {
                let tasks = describe_tasks(&to_ranges(tasks));
                eprintln!(" {tasks}: not submitted: {}", escape_control(error));
            }
            if let Err(error) = record(part) {
                recorded = Err(error);
                stop.send_replace(true);
            }
        }
    };
    let submitted = submit_ensemble(client, ensemble, options, stop.subscribe(), sender);
    tokio::join!(submitted, record).0?;
    recorded?;
    Ok(unreadable)
}

/// Inputs and outputs of one submit that are recorded, so that `wait` can name unsent files.
const RECORDED_FILES_MAX: usize = 4_000;
