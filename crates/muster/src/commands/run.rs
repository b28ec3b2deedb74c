//! `muster run`: runs an ensemble on an embedded federation, or at a running master.

mod all_nodes;
mod backend;
mod dry_run;
mod execution;
mod failure_limit;
mod job_log;
mod own_federation;
mod plan;
mod progress;
mod result_files;
mod resume;
mod site_files;
mod spilled_streams;
mod streams;
mod window;

use crate::args::ReceiveArgs;
use crate::submission::SubmitArgs;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use clap::Args;
use muster_frontend::describe::arguments::PlaceholderText;
use muster_frontend::describe::ensemble::{
    Ensemble, EnsembleSpec, InputFiles, TaskIdentities, TaskVersions,
};
use muster_frontend::describe::in_place::MarkerLifetime;
use muster_frontend::describe::sandbox_path::local_path;
use muster_frontend::local::scratch::{Cleanup, Scratch, command_scratch};
use muster_frontend::receive::download::KeptResults;
use muster_frontend::receive::notes::{RunNotes, Syntax};
use muster_frontend::receive::result_places::ResultNotes;
use muster_frontend::records::dirs;
use muster_frontend::records::failed_outputs::warn_of_failed_outputs;
use muster_frontend::records::left_results::{LeftResults, note_job_log};
use muster_frontend::submit::task_rows::TaskRows;
use muster_frontend::{Client, MasterUse};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::task::InPlace;
use muster_proto::{Span, TaskId};
use muster_transport::clock::Clock;

use crate::args::values::{os_text_parser, parse_span};
use crate::args::{
    AfterArgs, BadSelector, CatalogAddressArgs, MasterAddressArgs, TaskArgs, TaskHosts,
};
use crate::args::{EventSource, LAST_RUN, read_history};
use crate::output::write_page;
use crate::output::{
    UnmatchedPatterns, UnreadPipe, describe_notes, describe_unplaced, hint_at_expanded_input,
    print_warnings, run_on_done, warn_of_variables,
};
use crate::recorder::{EndRecorder, Recorder, describe_start};
use crate::runtime::{Interrupt, runtime};

use crate::output::Tally;
use dry_run::dry_run;
use execution::{Completion, Execution, StreamFormat, WaitingHint};
use failure_limit::{AtFailureLimit, FailureLimit, HaltCondition, parse_failure_limit, parse_halt};
use job_log::{JobLog, JobLogPath};
use muster_frontend::OutcomeWatch;
use muster_frontend::records::earlier_runs::EarlierRuns;
use muster_frontend::records::recorded_tasks::RecordedTasks;
use muster_frontend::records::run_record::RunStart;
use muster_frontend::records::signer::Signer;
use muster_proto::earlier_work::Resumed;
use plan::{KeptTasks, RunPlan};
use progress::ProgressPrinter;
use result_files::ResultFiles;
use resume::Resumption;
use site_files::with_data_finder;
use std::env;
use streams::Streams;
use window::Window;

/// Run a program for many inputs: options, then -- and the command, then ::: and its arguments
#[derive(Args, Debug)]
pub struct RunArgs {
    #[command(flatten)]
    tasks: TaskArgs,
    /// Directory for outputs; may contain placeholders
    #[arg(long, value_name = "DIR", default_value = ".", value_parser = os_text_parser(), help_heading = "Files")]
    output_dir: String,
    /// Print what tasks write in the order of the arguments, not as tasks end
    #[arg(short, long)]
    keep_order: bool,
    /// Stop when more than this number or percentage of tasks has failed
    #[arg(long, value_name = "N|P%", value_parser = parse_failure_limit)]
    max_fails: Option<FailureLimit>,
    /// Write a line for each ended task to this file, in the columns of GNU parallel
    #[arg(long, value_name = "FILE")]
    joblog: Option<PathBuf>,
    /// Run only tasks that have not succeeded
    #[arg(long)]
    resume_failed: bool,
    /// Run only tasks that have not ended
    #[arg(long)]
    resume: bool,
    /// Like --resume-failed, and run tasks again whose inputs have changed or whose outputs are gone
    #[arg(long)]
    resume_changed: bool,
    /// Stop when so many tasks have failed: now,fail=1, now,fail=10%, or soon,fail=1, which lets running tasks end
    #[arg(long, value_name = "WHEN", value_parser = parse_halt, conflicts_with = "max_fails")]
    halt: Option<HaltCondition>,
    /// The same as --time-limit
    #[arg(long, hide = true, value_parser = parse_span, conflicts_with = "time_limit")]
    timeout: Option<Span>,
    /// Print the arguments of a task before each line that it writes
    #[arg(long)]
    tag: bool,
    /// Print a line of JSON for each task instead of what it writes
    #[arg(long, conflicts_with = "tag")]
    json: bool,
    /// Write what tasks print to files of this directory, in the places that GNU parallel uses
    #[arg(long, value_name = "DIR", value_parser = os_text_parser(), help_heading = "Files")]
    results: Option<String>,
    /// Run this command when the tasks have ended; $MUSTER_EXIT is 0 if all succeeded
    #[arg(long, value_name = "COMMAND")]
    on_done: Option<String>,
    /// Write a page about the run to this file: workers and tasks over time, run times, failures
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Run the tasks in random order
    #[arg(long)]
    shuf: bool,
    /// Progress is shown in any case, and what tasks write stands together
    #[arg(long = "bar", aliases = ["eta", "progress", "group", "line-buffer", "lb"], hide = true)]
    _shows_progress: bool,
    /// Sites of the embedded federation
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    sites: u32,
    /// Workers of the embedded federation [default: as many as fit on this host]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000), conflicts_with = "jobs")]
    workers: Option<u32>,
    /// In a batch job of Slurm, PBS or Grid Engine: run a worker on each of its nodes
    #[arg(long, conflicts_with_all = ["sites", "workers", "on", "master"])]
    all_nodes: bool,
    /// Use the running master of this project instead of an embedded federation
    #[arg(long, value_name = "PROJECT", conflicts_with_all = ["sites", "workers"])]
    on: Option<String>,
    /// Use the running master at this address
    #[arg(long, value_name = "ADDR:PORT", conflicts_with_all = ["sites", "workers", "on"])]
    master: Option<String>,
    #[command(flatten)]
    after: AfterArgs,
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    /// Directory of the federation's keys
    #[arg(long, value_name = "DIR", env = "MUSTER_KEYS")]
    keys: Option<PathBuf>,
    /// Print the command lines without running them
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: also print the files that are sent and returned
    #[arg(long, requires = "dry_run")]
    files: bool,
    /// Show no progress and no summary
    #[arg(short, long)]
    quiet: bool,
    /// Keep the logs and journals of the embedded federation, and print their directory
    #[arg(long)]
    keep: bool,
}

/// Runs the ensemble.
pub fn run(args: &RunArgs) -> Result<ExitCode, CommandError> {
    let in_place = args.tasks.mark_directory(MarkerLifetime::Command)?;
    let (_marker, in_place) = in_place.unzip();
    let spec = args.spec(in_place)?;
    args.check_nodes(&spec.command)?;
    let mut ensemble = Ensemble::new(&spec)?;
    print_warnings(ensemble.take_warnings());
    print_warnings(warn_of_variables(&spec, &ensemble).filter(|_| !args.is_embedded()));
    let mut pipe = UnreadPipe::default();
    pipe.check();
    let output_dir = ensemble.parse_placeholders(&args.output_dir);
    ensemble.check_outputs(&output_dir)?;
    ensemble.check_places(&output_dir)?;
    if ensemble.task_count() == 0 && !args.dry_run {
        if !args.quiet {
            eprintln!(" no arguments, so nothing to do");
        }
        return Ok(ExitCode::Success);
    }
    if args.dry_run && args.resumed() == Resumed::Nothing {
        return args.print_tasks(&ensemble, &spec, &output_dir);
    }
    let job_log = JobLogPath::new(args.joblog.as_deref(), &spec.command)?;
    let start = describe_start(Some(&job_log.path));
    let plan = args.plan(&spec, &mut ensemble, &output_dir, &start, &job_log)?;
    let (kept, takes_up) = (plan.kept, plan.takes_up);
    if args.dry_run {
        kept.report(ExitCode::Success);
        return args.print_tasks(&ensemble, &spec, &output_dir);
    }
    if ensemble.task_count() == 0 {
        if !args.quiet && kept.are_done() {
            eprintln!(" all tasks are done");
        }
        return Ok(kept.report(ExitCode::Success));
    }
    args.find_earlier_files(&mut ensemble)?;
    print_warnings(warn_of_failed_outputs(&start, &ensemble));
    let recorder = args.begin_record(start, &ensemble, &output_dir, plan)?;
    let job_log = job_log.open(args.resumed())?;
    let recorder = Arc::new(Mutex::new(recorder));
    if args.shuf {
        ensemble.shuffle();
    }
    let runtime = runtime()?;
    let patterns = UnmatchedPatterns::of_spec(&spec);
    let hint = hint_at_expanded_input(&spec, &ensemble);
    let exit = runtime.block_on(execute(
        args, ensemble, job_log, &recorder, takes_up, patterns,
    ));
    print_warnings(hint.filter(|_| matches!(exit, Ok(ExitCode::Failed))));
    pipe.check();
    // Does not wait for a file that is still being hashed.
    runtime.shutdown_background();
    let exit = kept.report(exit?);
    execution::lock(&recorder).end(exit)?;
    // The next command may resume this run.
    drop(recorder);
    run_on_done(args.on_done.as_deref(), exit);
    Ok(exit)
}

async fn execute(
    args: &RunArgs,
    mut ensemble: Ensemble,
    job_log: JobLog,
    recorder: &Arc<Mutex<Recorder>>,
    takes_up: bool,
    patterns: UnmatchedPatterns,
) -> Result<ExitCode, CommandError> {
    let clock = Clock::start();
    let mut interrupt = Interrupt::listen()?;
    let left = (takes_up && args.is_embedded()).then(|| LeftResults::find(job_log.path()));
    let scratch = command_scratch(args.cleanup()).inspect(|it| note_job_log(it, job_log.path()))?;
    let backend = tokio::select! {
        backend = args.start_backend(&mut ensemble, &scratch) => backend?,
        () = interrupt.received() => return Ok(ExitCode::Interrupted),
    };
    let (client, master_use) = backend.client();
    let (mut ensemble, resumption) = tokio::select! {
        begun = args.begin_submit(client, &job_log, takes_up, ensemble) => begun?,
        () = interrupt.received() => return Ok(ExitCode::Interrupted),
    };
    let left = (left.unwrap_or_default()).match_tasks(&mut ensemble, &args.output_dir);
    let (total, halt) = (ensemble.task_count(), args.halt_condition());
    let (run, start) = execution::lock(recorder).describe();
    let mut execution = Execution {
        client,
        master_use,
        result_files: (args.results.as_deref()).map(|place| ResultFiles::new(place, &ensemble)),
        output_dir: ensemble.parse_placeholders(&args.output_dir),
        places: Arc::new(args.result_places(&mut ensemble, &backend, &scratch)),
        window: Window::new(&ensemble),
        notes: RunNotes::new(Syntax::CommandLine, ensemble.related_files()),
        ensemble: Arc::new(ensemble),
        scratch: scratch.path().join("streams"),
        halt,
        failures_max: halt.map(|halt| halt.limit.of(total)),
        job_log,
        recorder: Arc::clone(recorder),
        run,
        start,
        ends: EndRecorder::new(),
        resume_file: resumption.file,
        watch: OutcomeWatch::new(client, master_use),
        format: args.format(),
        patterns,
        streams: args.streams(&scratch),
        progress: args.progress(clock),
        tally: Tally::new(total),
        rows: TaskRows::default(),
        taken: Vec::new(),
        kept: KeptResults::default(),
        waiting_hint: args.waiting_hint(),
        connected_at: None,
    };
    execution.take_up(resumption.taken_up)?;
    let delivered = execution.deliver_left(left).await;
    let end = tokio::select! {
        end = async { delivered?; execution.run(&mut interrupt).await } => end,
        error = backend.failure() => Err(error),
    };
    execution.find_losses().await;
    let mut kept = std::mem::take(&mut execution.kept);
    kept.keep(client, &execution.places).await?;
    let events = args.keep_events(client, master_use, &scratch).await;
    execution.patterns.warn();
    let (result_notes, elapsed) = (execution.places.notes(), execution.progress.elapsed());
    let (tally, notes) = (execution.tally, execution.notes);
    tokio::select! {
        () = backend.stop(&end) => {}
        // The children die with this process.
        () = interrupt.received() => return Ok(ExitCode::Interrupted),
    }
    args.name_kept_files(&scratch, &kept);
    let end = end?;
    args.write_report(events.as_deref())?;
    print_summary(args, end, &tally, &notes, &result_notes, elapsed);
    Ok(exit_code(end, &tally, &kept))
}

fn print_summary(
    args: &RunArgs,
    end: Completion,
    tally: &Tally,
    notes: &RunNotes,
    result_notes: &ResultNotes,
    elapsed: Span,
) {
    let _written = io::stderr()
        .lock()
        .write_all(tally.reports.describe().as_bytes());
    print_warnings(notes.warnings());
    if args.quiet {
        return;
    }
    notes.summary().iter().for_each(|note| eprintln!(" {note}"));
    eprint!("{}", describe_notes(result_notes));
    let is_unexplained = !args.tasks.in_place && !notes.names_unsent_file();
    if let Some(missing) = tally.missing().filter(|_| is_unexplained) {
        eprintln!("{}", missing.advice());
    }
    if tally.failed > 0 && args.tasks.keep_failed.is_some() {
        eprintln!(" `muster shell TASK` opens the directory of a failed task");
    }
    let (ended, total) = (tally.ok + tally.failed, tally.total);
    let stopped = match end {
        Completion::Complete => String::new(),
        Completion::FailureLimit => {
            format!(" stopped by --max-fails after {ended} of {total};")
        }
        Completion::Interrupted => format!(" interrupted after {ended} of {total};"),
        Completion::OutputClosed => {
            format!(" stopped after {ended} of {total}, because standard output was closed;")
        }
    };
    eprintln!("{stopped}{}", tally.summary(elapsed));
}

fn exit_code(end: Completion, tally: &Tally, kept: &KeptResults) -> ExitCode {
    match end {
        Completion::Interrupted => ExitCode::Interrupted,
        Completion::FailureLimit => ExitCode::FailureLimit,
        Completion::OutputClosed => ExitCode::OutputClosed,
        Completion::Complete if tally.failed > 0 => ExitCode::Failed,
        Completion::Complete if tally.cancelled > 0 => ExitCode::Cancelled,
        Completion::Complete if !kept.is_empty() => ExitCode::Failed,
        Completion::Complete => ExitCode::Success,
    }
}

impl From<RunArgs> for SubmitArgs {
    /// Returns a submit whose tasks have the same commands and files.
    fn from(run: RunArgs) -> SubmitArgs {
        SubmitArgs {
            master: run.running_master(),
            receive: ReceiveArgs {
                output_dir: Some(local_path(&run.output_dir)),
                timeout: None,
                json: false,
            },
            tasks: run.tasks,
            after: run.after,
            on_done: None,
            wait: false,
        }
    }
}

impl RunArgs {
    fn spec(&self, in_place: Option<InPlace>) -> Result<EnsembleSpec, CommandError> {
        let hosts = if self.on.is_some() || self.master.is_some() {
            TaskHosts::Others
        } else {
            TaskHosts::Own
        };
        let mut spec = self.tasks.spec(hosts, in_place);
        spec.settings.policy.wall_max = self.timeout.or(spec.settings.policy.wall_max);
        if self.allocation().is_some() {
            self.adapt_to_nodes(&mut spec.settings);
        }
        spec.filled_texts =
            Vec::from_iter([&self.output_dir].into_iter().chain(&self.results).cloned());
        Ok(spec)
    }

    fn name_kept_files(&self, scratch: &Scratch, kept: &KeptResults) {
        if self.keep {
            eprintln!(" logs and journals: {}", scratch.path().display());
        }
        eprint!("{}", describe_unplaced(kept));
    }

    fn cleanup(&self) -> Cleanup {
        if self.keep {
            Cleanup::Keep
        } else {
            Cleanup::Remove
        }
    }

    fn halt_condition(&self) -> Option<HaltCondition> {
        let max_fails = self.max_fails.map(|limit| HaltCondition {
            limit,
            running_tasks: AtFailureLimit::Stopped,
        });
        max_fails.or(self.halt)
    }

    /// Prints the tasks of a dry run. It asks the master only for inputs that lie at sites.
    fn print_tasks(
        &self,
        ensemble: &Ensemble,
        spec: &EnsembleSpec,
        output_dir: &PlaceholderText,
    ) -> Result<ExitCode, CommandError> {
        let files = self.files.then_some((spec, output_dir));
        if self.is_embedded() || !ensemble.has_site_inputs(0) {
            return dry_run(ensemble, InputFiles::default(), files);
        }
        with_data_finder(&self.running_master(), |finder| {
            dry_run(
                ensemble,
                InputFiles::default().with_site_data(finder),
                files,
            )
        })?
    }

    /// Removes from the ensemble the tasks whose earlier outcomes count.
    fn plan(
        &self,
        spec: &EnsembleSpec,
        ensemble: &mut Ensemble,
        output_dir: &PlaceholderText,
        start: &RunStart,
        job_log: &JobLogPath,
    ) -> Result<RunPlan, CommandError> {
        let mut plan = RunPlan {
            identities: TaskIdentities::new(spec, ensemble),
            versions: TaskVersions::default(),
            last_start: None,
            takes_up: false,
            kept: KeptTasks::default(),
            lost_at_sites: BTreeSet::new(),
        };
        if self.resumed() == Resumed::Nothing {
            return Ok(plan);
        }
        let earlier = EarlierRuns::read(&dirs::state()?, &start.directory)?;
        if !self.is_embedded() && earlier.task_count() > 0 && ensemble.has_site_inputs(0) {
            let unknown =
                with_data_finder(&self.running_master(), |it| ensemble.find_site_inputs(it))?;
            // Otherwise the tasks would fail to start, and lose their earlier successes.
            if let Some(error) = unknown.filter(|_| self.resume_changed) {
                return Err(error.into());
            }
        }
        if !self.is_embedded() && ensemble.has_destinations() {
            plan.check_stored_outputs(&self.running_master(), ensemble, &earlier, self.resumed())?;
        }
        plan.leave_out_kept(ensemble, output_dir, &earlier, job_log, self.resumed())?;
        // Results that embedded workers have left are recognised by their commands alone.
        let options = |start: &RunStart| {
            let words = start
                .words
                .iter()
                .filter(|word| !word.starts_with("--resume"));
            Vec::from_iter(words.take_while(|word| !word.starts_with(":::")).cloned())
        };
        let last = earlier.last_with(&start.job_log).unwrap_or(start);
        plan.last_start = Some(last.file_time);
        plan.takes_up = match (self.is_embedded(), self.resume_changed) {
            (true, is_strict) => !is_strict && options(last) == options(start),
            // A master knows the digests of the files that went along.
            (false, true) if self.tasks.in_place => {
                !plan.versions.has_changed(ensemble, last.file_time)
            }
            (false, _) => true,
        };
        Ok(plan)
    }

    fn is_embedded(&self) -> bool {
        self.on.is_none() && self.master.is_none()
    }

    /// Keeps the events of an embedded master for `muster report last`. Returns their file.
    async fn keep_events(
        &self,
        client: &Client,
        master_use: MasterUse,
        scratch: &Scratch,
    ) -> Option<PathBuf> {
        if master_use == MasterUse::Shared {
            return None;
        }
        // Answered when all events before are written.
        client.list_tasks(TaskId(1), TaskId(1)).await.ok()?;
        let events = scratch.path().join("federation/master/events.jsonl");
        let kept = dirs::state().ok()?.join(LAST_RUN);
        fs::copy(events, &kept).ok()?;
        Some(kept)
    }

    fn write_report(&self, events: Option<&Path>) -> Result<(), CommandError> {
        let Some(path) = &self.report else {
            return Ok(());
        };
        let (name, history) = match events {
            Some(events) => ("last run".to_owned(), read_history(events)?),
            None => EventSource::of(self.running_master()).history()?,
        };
        Ok(write_page(path, &name, &history)?)
    }

    fn waiting_hint(&self) -> WaitingHint {
        if self.quiet {
            WaitingHint::Done
        } else {
            WaitingHint::WhenSlow
        }
    }

    fn lets_running_tasks_end(&self) -> bool {
        let halt = self.halt_condition();
        halt.is_some_and(|halt| halt.running_tasks == AtFailureLimit::Kept)
    }

    /// Begins or resumes the run's submit, if it is at a running master.
    async fn begin_submit(
        &self,
        client: &Client,
        job_log: &JobLog,
        takes_up: bool,
        mut ensemble: Ensemble,
    ) -> Result<(Ensemble, Resumption), CommandError> {
        let Some(name) = self.on.as_ref().or(self.master.as_ref()) else {
            return Ok((ensemble, Resumption::default()));
        };
        // For a `wait` or `retry` after this command.
        if self.output_dir != "."
            && let (Ok(signer), Ok(base)) = (Signer::open(), env::current_dir())
        {
            ensemble.keep_output_dir(&ensemble.parse_placeholders(&self.output_dir), base, signer);
        }
        resume::begin(client, name, job_log, self.resumed(), takes_up, ensemble).await
    }

    fn streams(&self, scratch: &Scratch) -> Streams {
        if self.keep_order {
            Streams::in_order(scratch.path())
        } else {
            Streams::as_ended()
        }
    }

    fn progress(&self, clock: Clock) -> ProgressPrinter {
        if self.quiet {
            ProgressPrinter::silent(clock)
        } else {
            ProgressPrinter::detect(clock)
        }
    }

    fn format(&self) -> StreamFormat {
        match (self.json, self.tag) {
            (true, _) => StreamFormat::Json,
            (false, true) => StreamFormat::Tagged,
            (false, false) => StreamFormat::Plain,
        }
    }

    fn resumed(&self) -> Resumed {
        match (self.resume_failed, self.resume) {
            _ if self.resume_changed => Resumed::Unchanged,
            (true, _) => Resumed::Succeeded,
            (false, true) => Resumed::Ended,
            (false, false) => Resumed::Nothing,
        }
    }

    fn running_master(&self) -> MasterAddressArgs {
        MasterAddressArgs {
            project: self.on.clone(),
            master: self.master.clone(),
            catalog: self.catalog.clone(),
            keys: self.keys.clone(),
            includes_runs: false,
        }
    }

    /// Makes the tasks wait for their predecessors, and finds the files that these or unsuccessful
    /// earlier tasks leave for them.
    fn find_earlier_files(&self, ensemble: &mut Ensemble) -> Result<(), CommandError> {
        ensemble.find_saved_files()?;
        if self.after.is_empty() {
            return Ok(());
        }
        if self.is_embedded() {
            return Err(BadSelector::NoMaster.into());
        }
        let master = self.running_master();
        ensemble.wait_for(self.after.dependencies(&master, &master.name()?)?)?;
        master.with_client(async |client| {
            let mut records = RecordedTasks::open(client.numbering().await?.master)?;
            ensemble.find_passed_files(client, &mut records)
        })
    }

    /// Begins the record, in which the tasks of the ensemble are open.
    fn begin_record(
        &self,
        mut start: RunStart,
        ensemble: &Ensemble,
        output_dir: &PlaceholderText,
        plan: RunPlan,
    ) -> Result<Recorder, CommandError> {
        let is_large = ensemble.task_count() > Recorder::LISTED_TASKS_MAX;
        start.replaces_earlier = is_large && self.resumed() == Resumed::Nothing;
        start.has_stream_files = self.results.is_some();
        let mut recorder = Recorder::begin(start, ensemble, plan.identities)?;
        recorder.earlier_start = plan.last_start;
        if self.is_embedded() {
            recorder.list_open(ensemble)?;
        } else {
            recorder.list_planned(ensemble, output_dir)?;
        }
        Ok(recorder)
    }
}
