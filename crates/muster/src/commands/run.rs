//! `muster run`: runs one task per argument, and waits for the results.
//!
//! By default, it starts an embedded federation. With `--on` or `--master`, it uses a running
//! master instead.

mod all_nodes;
mod backend;

mod job_log;
mod own_federation;
mod result_files;
mod summary;
mod supervisor;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_host::clock::Clock;
use muster_host::output::print_warnings;
use muster_plan::ensemble::EnsembleSpec;
use muster_plan::in_place::{DirectoryMarker, MarkerLifetime};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::os_text::local_path;
use muster_proto::task::InPlace;
use muster_proto::{Span, TaskId};
use muster_session::receive::overlaps::report_overlaps;
use muster_session::run::left_results::note_job_log;
use muster_session::run::{ResumeNotes, Run, RunPlan, RunPolicy};
use muster_session::scratch::{Cleanup, Scratch, command_scratch};
use muster_session::{Client, FileError, MasterUse};
use muster_study::dirs;
use muster_study::records::run_record::RunStart;

use crate::args::failure_limit::{
    AtFailureLimit, FailureLimit, HaltCondition, parse_failure_limit, parse_halt,
};
use crate::args::values::{os_text_parser, parse_span};
use crate::args::{
    AfterArgs, CatalogAddressArgs, EventSource, LAST_RUN, MasterAddressArgs, NoMarker,
    PlanningArgs, RecordedCommand, TaskArgs, TaskHosts, read_history, refuse_late_option,
    refuse_unread_input,
};
use crate::output::{
    PrintStyle, ProgressPrinter, RunPrinter, StreamFormat, Streams, hint_at_expanded_input,
    print_note, report_kept, report_nothing_to_run, run_on_done, write_page,
};
use crate::runtime::{Interrupt, runtime};

use job_log::{JobLog, JobLogPath};
use result_files::ResultFiles;

use supervisor::{Completion, RunOutput, Supervisor};

/// Run a program for many inputs. Put options first, then -- and the command, then ::: and the
/// arguments
#[derive(Args, Debug)]
pub struct RunArgs {
    #[command(flatten)]
    tasks: TaskArgs,
    /// Directory for outputs; may contain placeholders
    #[arg(long, value_name = "DIR", default_value = ".", value_parser = os_text_parser(), help_heading = "Files")]
    output_dir: String,
    /// Print task output in argument order instead of completion order
    #[arg(short, long)]
    keep_order: bool,
    /// Stop when more than this number or percentage of tasks has failed
    #[arg(long, value_name = "N|P%", value_parser = parse_failure_limit)]
    max_fails: Option<FailureLimit>,
    /// Log each finished task to this file, in GNU parallel's job log format
    #[arg(long, value_name = "FILE")]
    joblog: Option<PathBuf>,
    #[command(flatten)]
    planning: PlanningArgs,
    /// Stop after this many failures, for example now,fail=1 or now,fail=10%. Use soon,fail=1 to
    /// let running tasks finish
    #[arg(long, value_name = "WHEN", value_parser = parse_halt, conflicts_with = "max_fails")]
    halt: Option<HaltCondition>,
    /// The same as --time-limit
    #[arg(long, hide = true, value_parser = parse_span, conflicts_with = "time_limit")]
    timeout: Option<Span>,
    /// Prefix each output line with the task's arguments
    #[arg(long)]
    tag: bool,
    /// Print one line of JSON per task instead of the task's output
    #[arg(long, conflicts_with = "tag")]
    json: bool,
    /// Save each task's standard output and error in this directory, using GNU parallel's layout
    #[arg(long, value_name = "DIR", value_parser = os_text_parser(), help_heading = "Files")]
    results: Option<String>,
    /// Run this command when the tasks have ended; $MUSTER_EXIT is 0 if all succeeded
    #[arg(long, value_name = "COMMAND")]
    on_done: Option<String>,
    /// Write an HTML report to this file: workers and tasks over time, run times and failures
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Run the tasks in random order
    #[arg(long)]
    shuf: bool,
    /// No effect, because progress is always shown and output is always grouped by task
    #[arg(long = "bar", aliases = ["eta", "progress", "group", "line-buffer", "lb"], hide = true)]
    _shows_progress: bool,
    /// Number of sites to start on this computer for a local run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    sites: u32,
    /// Number of workers to start for a local run [default: as many as fit on this host]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1000), conflicts_with = "jobs")]
    workers: Option<u32>,
    /// Inside a Slurm, PBS or Grid Engine job, start a worker on each node of the job
    #[arg(long, conflicts_with_all = ["sites", "workers", "on", "master"])]
    all_nodes: bool,
    /// Pin each task of a local or --all-nodes run to its own CPUs
    #[arg(long, conflicts_with_all = ["on", "master"])]
    pin: bool,
    /// Submit to this running project instead of starting temporary workers on this computer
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
    /// Show no progress and no summary
    #[arg(short, long)]
    quiet: bool,
    /// Keep the logs and journals of a local run, and print their directory
    #[arg(long)]
    keep: bool,
}

/// Plans the tasks and runs them. When resuming an earlier run, it skips the kept tasks.
pub fn run(args: &RunArgs) -> Result<ExitCode, CommandError> {
    let (_marker, mut spec) = args.to_spec()?;
    let planning = &args.planning;
    let master = args.running_master();
    refuse_late_option::<RunArgs>(&spec.command)?;
    let named_steps = planning.prepare(&mut spec)?;
    let job_log = args.job_log()?;
    let mut plan = args.to_plan(
        &spec,
        RunStart {
            master: args.on.clone().or(args.master.clone()).unwrap_or_default(),
            ..RunStart::now()
        },
    )?;
    refuse_unread_input()?;
    if planning.dry_run && !spec.is_resumed {
        return planning.print_tasks(plan, &spec, &master);
    }
    if plan.ensemble.task_count() == 0 && spec.options.step.is_none() {
        if !args.quiet {
            eprintln!(" no arguments, so nothing to do");
        }
        return Ok(ExitCode::Success);
    }
    args.after.add_to(&mut plan, named_steps, &master)?;
    let logged = spec.is_resumed.then(|| job_log.read(&plan.ensemble, planning.resume_changed));
    let (mut plan, kept_tasks) =
        planning.complete(plan, &master, logged.transpose()?, args.quiet)?;
    if planning.dry_run {
        report_kept(&kept_tasks, ExitCode::Success);
        return planning.print_tasks(plan, &spec, &master);
    }
    if plan.ensemble.task_count() == 0 {
        plan.record_without_tasks()?;
        // The resume skips every task. Record the skipped tasks anyway, so that a later `--after
        // here` (the latest tasks from this directory) finds them.
        if let Some(mut skipped) = plan.skipped_tasks_as_submit() {
            master.with_client(async |client| {
                // `write` needs the master's ID and task numbering, which this request fetches.
                client.numbering().await?;
                skipped.write(&client.known_numbering())
            })?;
        }
        if !args.quiet {
            report_nothing_to_run(&kept_tasks);
        }
        return Ok(report_kept(&kept_tasks, ExitCode::Success));
    }
    let hint = hint_at_expanded_input(&spec, &plan.ensemble);
    let exit = args.run_plan(plan, &kept_tasks);
    print_warnings(hint.filter(|_| matches!(exit, Ok(ExitCode::Failed))));
    exit
}

/// Starts or connects to the federation, submits the tasks, and waits for them.
async fn execute(
    args: &RunArgs,
    mut plan: RunPlan,
    job_log: &JobLogPath,
    kept_tasks: &ResumeNotes,
) -> Result<ExitCode, CommandError> {
    let clock = Clock::start();
    let mut interrupt = Interrupt::listen()?;
    let log = job_log.open(&plan.start)?;
    plan.find_undelivered_results(muster_node::task_runner::read_left_results);
    args.limit_failures(&mut plan);
    let scratch =
        command_scratch(args.cleanup()).inspect(|scratch| note_job_log(scratch, &job_log.path))?;
    let backend = tokio::select! {
        backend = args.start_backend(&mut plan, &scratch) => backend?,
        () = interrupt.received() => return Ok(ExitCode::Interrupted),
    };
    let (client, master_use) = backend.client();
    let places = args.result_places(plan.ensemble_mut(), &backend, &scratch);
    let policy = RunPolicy {
        master_use,
        // Submit tasks gradually, as results arrive.
        is_windowed: true,
        ..RunPolicy::default()
    };
    let mut supervisor = Supervisor {
        client,
        master_use,
        run: Run::begin(client, policy, places, scratch.path().join("streams")).await?,
        output: args.output(&plan, client, &scratch, clock, log),
        halt: args.halt_condition(),
        explains_waiting: !args.quiet,
    };
    let start = plan.start.clone();
    let completion = tokio::select! {
        completion = supervisor.supervise(plan, &mut interrupt) => completion,
        error = backend.failure() => Err(error),
    };
    let (run, printer) = supervisor.into_parts();
    let events = args.save_event_log(client, master_use, &scratch).await;
    if args.keep {
        eprintln!(" logs and journals: {}", scratch.path().display());
    }
    printer.summarize(&run.report(), args.quiet);
    let mut exit = completion.as_ref().ok().map(|completion| {
        summary::print_summary(args, *completion, &printer);
        report_kept(kept_tasks, completion.exit_code(&printer))
    });
    // Report overlaps: two attempts at one `--in-place` task wrote to the directory at once.
    if let Some(code @ (ExitCode::Success | ExitCode::Failed)) = exit
        && start.is_in_place
    {
        exit = Some(
            report_overlaps(client, code, |task| run.received().contains(task), print_note).await,
        );
    }
    let run_number = run.number();
    let mut record_result = run.finish(exit).await;
    if matches!(completion, Ok(Completion::Interrupted)) && !args.quiet {
        record_result =
            record_result.and_then(|()| summary::print_continuation(args, run_number, &start));
    }
    tokio::select! {
        () = backend.stop(&completion) => {}
        // Exit at once on Ctrl-C. The child processes are killed when this process exits.
        () = interrupt.received() => return Ok(ExitCode::Interrupted),
    }
    completion.and(record_result)?;
    args.write_report(events.as_deref())?;
    Ok(exit.unwrap_or(ExitCode::Failed))
}

impl RecordedCommand for RunArgs {
    fn to_spec(&self) -> Result<(Option<DirectoryMarker>, EnsembleSpec), CommandError> {
        let (marker, in_place) = self.mark_directory()?.unzip();
        let hosts = if self.is_embedded() { TaskHosts::Own } else { TaskHosts::Others };
        let mut spec = self.tasks.spec(hosts, in_place);
        spec.settings.policy.wall_max = self.timeout.or(spec.settings.policy.wall_max);
        // An allocation is the multi-node batch job in which `--all-nodes` runs.
        if self.allocation().is_some() {
            self.adapt_to_nodes(&mut spec.settings);
        }
        // These directories may contain placeholders, which are filled in for each task.
        spec.result_paths =
            Vec::from_iter([&self.output_dir].into_iter().chain(&self.results).cloned());
        spec.own_files.extend(self.joblog.iter().chain(&self.report).cloned());
        spec.own_files.extend(self.results.iter().map(local_path));
        self.check_nodes(&spec.command)?;
        Ok((marker, spec))
    }

    fn to_plan(&self, spec: &EnsembleSpec, mut start: RunStart) -> Result<RunPlan, CommandError> {
        start.set_job_log(&self.job_log()?.path);
        let mut plan = RunPlan::new(spec, start)?;
        // The report is Muster's own file, so a resume must not list it as changed.
        plan.start
            .own_files
            .extend(self.report.as_ref().map(|path| plan.start.recorded_path(path)));
        print_warnings(plan.ensemble.take_warnings());
        plan.ensemble.check_outputs_writable(&plan.output_dir)?;
        Ok(plan)
    }

    fn limit_failures(&self, plan: &mut RunPlan) {
        if let Some(halt) = self.halt_condition().filter(|_| !self.is_embedded()) {
            halt.add_to(plan);
        }
    }

    fn is_run(&self) -> bool {
        true
    }

    fn execute(&self, plan: RunPlan) -> Result<ExitCode, CommandError> {
        self.run_plan(plan, &ResumeNotes::default())
    }
}

impl RunArgs {
    fn run_plan(
        &self,
        mut plan: RunPlan,
        kept_tasks: &ResumeNotes,
    ) -> Result<ExitCode, CommandError> {
        if self.shuf {
            plan.ensemble_mut().shuffle();
        }
        let runtime = runtime()?;
        let exit = runtime.block_on(execute(self, plan, &self.job_log()?, kept_tasks));
        // Shut down without waiting for a thread that may still be hashing a file.
        runtime.shutdown_background();
        exit.inspect(|exit| run_on_done(self.on_done.as_deref(), *exit))
    }

    fn job_log(&self) -> Result<JobLogPath, FileError> {
        JobLogPath::new(self.joblog.as_deref(), &self.tasks.command)
    }

    /// Creates the marker by which workers recognise this directory, if the tasks run in it.
    fn mark_directory(&self) -> Result<Option<(DirectoryMarker, InPlace)>, NoMarker> {
        if !self.is_embedded() {
            // Tasks can run after this command exits, so the marker stays.
            return self.tasks.mark_directory(MarkerLifetime::Queue);
        }
        let needs_sandbox = self.output_dir != "." || self.sites > 1;
        if !self.tasks.runs_locally_in_place(needs_sandbox) {
            return Ok(None);
        }
        let marker = match self.allocation() {
            Some(_) => DirectoryMarker::create(MarkerLifetime::Command),
            None => DirectoryMarker::create_for_this_host(MarkerLifetime::Command),
        };
        marker.map(Some).map_err(NoMarker)
    }

    fn cleanup(&self) -> Cleanup {
        if self.keep { Cleanup::Keep } else { Cleanup::Remove }
    }

    fn halt_condition(&self) -> Option<HaltCondition> {
        self.max_fails.map(HaltCondition::now).or(self.halt)
    }

    fn is_embedded(&self) -> bool {
        self.on.is_none() && self.master.is_none()
    }

    /// Saves an embedded master's event log for `muster report last`, and returns the copy's path.
    async fn save_event_log(
        &self,
        client: &Client,
        master_use: MasterUse,
        scratch: &Scratch,
    ) -> Option<PathBuf> {
        if master_use == MasterUse::Shared {
            return None;
        }
        // This request flushes the log, because the master replies only after writing all earlier
        // events.
        client.list_tasks(TaskId(1), TaskId(1)).await.ok()?;
        let events = scratch.path().join("federation/master/events.jsonl");
        let saved_path = dirs::state().ok()?.join(LAST_RUN);
        fs::copy(events, &saved_path).ok()?;
        Some(saved_path)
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

    fn lets_running_tasks_end(&self) -> bool {
        let halt = self.halt_condition();
        halt.is_some_and(|halt| halt.running_tasks == AtFailureLimit::Kept)
    }

    fn output(
        &self,
        plan: &RunPlan,
        client: &Client,
        scratch: &Scratch,
        clock: Clock,
        job_log: Option<JobLog>,
    ) -> RunOutput {
        let format = match (self.json, &self.results, self.tag) {
            (true, _, _) => StreamFormat::Json,
            (false, Some(_), _) => StreamFormat::Hidden,
            (false, None, true) => StreamFormat::Tagged,
            (false, None, false) => StreamFormat::Plain,
        };
        let mut printer = RunPrinter::new(PrintStyle::Run, format, client.durability());
        printer.expect(plan);
        if self.keep_order {
            printer.streams = Streams::in_order(scratch.path());
        }
        if !self.quiet {
            printer.progress = ProgressPrinter::detect(clock);
        }
        let result_files =
            self.results.as_deref().map(|path| ResultFiles::new(path, &plan.ensemble));
        RunOutput { printer, job_log, result_files, durability: client.durability() }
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
}
