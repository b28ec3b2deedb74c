//! `muster exec`: runs one command on a worker as if it ran locally, forwarding its standard
//! streams and exit code.

mod streams;

use std::path::PathBuf;

use clap::Args;
use muster_embedded::embedded::{EmbeddedFederation, FederationPlan};
use muster_host::output::print_warnings;
use muster_plan::ensemble::EnsembleSpec;
use muster_plan::in_place::{DirectoryMarker, MarkerLifetime};
use muster_plan::task_options::values::{GpuAmount, parse_gpus};
use muster_plan::task_options::{
    InheritedVariables, TaskOptions, exported_variables, select_variables,
};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::outcome::{Failure, Outcome, OutcomeKind};
use muster_proto::task::{Policy, Template};
use muster_proto::{Resources, Span};
use muster_report::outcome::describe_outcome;
use muster_session::FileError;
use muster_session::places::ResultPlaces;
use muster_session::run::{Arrival, Run, RunPlan, RunPolicy};
use muster_session::scratch::{Cleanup, Scratch, command_scratch};
use muster_session::{Client, ClientError, MasterUse};
use muster_study::records::run_record::RunStart;

use crate::args::values::{os_text_parser, parse_cores, parse_memory, parse_span};
use crate::args::{CatalogAddressArgs, MasterAddressArgs, NoMarker, RECONNECT_TIMEOUT};
use crate::host_capacity::HostCapacity;
use crate::output::{PrintStyle, RunPrinter, StreamFormat, print_error};
use crate::runtime::{Interrupt, runtime};

use streams::StreamPaths;

/// Run one command on a worker as if it ran locally: it uses your directory, standard input and
/// standard output, and you get its exit status
#[derive(Args, Debug)]
pub struct ExecArgs {
    /// Command to run
    #[arg(
        trailing_var_arg = true,
        required = true,
        value_name = "COMMAND",
        value_parser = os_text_parser()
    )]
    command: Vec<String>,
    /// Run the command in a separate directory that contains the files named in the command and in
    /// --input
    #[arg(long)]
    sandbox: bool,
    /// Input file or directory, optionally under another name
    #[arg(long = "input", value_name = "PATH[=NAME]", value_parser = os_text_parser(), requires = "sandbox")]
    inputs: Vec<String>,
    /// Download this output file or directory; * ? [] are wildcards
    #[arg(long = "output", value_name = "NAME", value_parser = os_text_parser(), requires = "sandbox")]
    outputs: Vec<String>,
    /// CPU cores that the command needs
    #[arg(long, default_value = "1", value_parser = parse_cores)]
    cores: u32,
    /// GPUs that the command needs; a fraction such as 0.25 shares a GPU
    #[arg(long, default_value = "0", value_parser = parse_gpus)]
    gpus: GpuAmount,
    /// Memory that the command needs
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memory: Option<u64>,
    /// Stop the command after this time and exit with status 124, like `timeout`
    #[arg(long, value_name = "TIME", value_parser = parse_span)]
    time_limit: Option<Span>,
    /// Set an environment variable. Without =VALUE, copy the variables that match the name or
    /// pattern from your environment
    #[arg(long = "env", value_name = "NAME[=VALUE]", value_parser = os_text_parser())]
    environment: Vec<String>,
    /// Submit to this running project instead of starting temporary workers on this computer
    #[arg(long, value_name = "PROJECT")]
    on: Option<String>,
    /// Use the running master at this address
    #[arg(long, value_name = "ADDR:PORT", conflicts_with = "on")]
    master: Option<String>,
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    /// Directory of the federation's keys
    #[arg(long, value_name = "DIR", env = "MUSTER_KEYS")]
    keys: Option<PathBuf>,
}

/// The exit code when Muster itself fails, as in `timeout`, `env` and `nohup`.
pub const OWN_FAILURE: u8 = 125;

/// Runs the command and returns its exit code.
pub fn exec(args: &ExecArgs) -> u8 {
    args.run().unwrap_or_else(|error| {
        print_error(&*error);
        OWN_FAILURE
    })
}

impl ExecArgs {
    fn run(&self) -> Result<u8, CommandError> {
        let scratch = command_scratch(Cleanup::Remove)?;
        // Without `--sandbox`, the task runs in the current directory. A marker on disk lets a
        // worker check that it sees the same file system.
        let marker = if self.sandbox {
            None
        } else if self.is_remote() {
            Some(DirectoryMarker::create(MarkerLifetime::Command).map_err(NoMarker)?)
        } else {
            Some(DirectoryMarker::create_for_this_host(MarkerLifetime::Command).map_err(NoMarker)?)
        };
        let (_marker, in_place) = marker.unzip();
        let runtime = runtime()?;
        let code = runtime.block_on(async {
            let streams = if self.is_remote() {
                // The marker is a directory that the worker can read, so standard input is saved
                // there.
                let shared_marker = in_place.as_ref().map(|place| place.marker.clone());
                StreamPaths::spool(scratch.path(), shared_marker)?
            } else {
                StreamPaths::of_this_process(scratch.path())?
            };
            let exported = self.is_remote().then(exported_variables).unwrap_or_default();
            let mut spec = EnsembleSpec {
                command: self.command.clone(),
                is_verbatim: true,
                options: TaskOptions {
                    sandbox: self.sandbox,
                    input: self.inputs.clone(),
                    output: self.outputs.clone(),
                    ..TaskOptions::default()
                },
                settings: Template {
                    resources: Resources {
                        cores_milli: self.cores,
                        gpus: self.gpus.devices,
                        memory_bytes: self.memory.unwrap_or(0),
                        ..Resources::default()
                    },
                    policy: Policy { wall_max: self.time_limit, ..Policy::default() },
                    environment: select_variables(&self.environment, InheritedVariables::None),
                    exported,
                    gpu_share_milli: self.gpus.share_milli,
                    streams: streams.paths.clone(),
                    in_place,
                    ..Template::default()
                },
                ..EnsembleSpec::default()
            };
            spec.options.input.extend(streams.input.clone());
            let code = self.run_on_master(&spec, &scratch).await?;
            streams.finish().await.map_err(FileError::of_stdout)?;
            Ok(code)
        });
        // Do not wait for the thread that may be blocked reading the terminal.
        runtime.shutdown_background();
        code
    }

    fn is_remote(&self) -> bool {
        self.on.is_some() || self.master.is_some()
    }

    async fn run_on_master(
        &self,
        spec: &EnsembleSpec,
        scratch: &Scratch,
    ) -> Result<u8, CommandError> {
        let run_plan = RunPlan::new(spec, RunStart::now())?;
        print_warnings(run_plan.ensemble.take_warnings());
        let mut interrupt = Interrupt::listen()?;
        if self.is_remote() {
            let master = MasterAddressArgs {
                project: self.on.clone(),
                master: self.master.clone(),
                catalog: self.catalog.clone(),
                keys: self.keys.clone(),
                includes_runs: false,
            };
            let client = master.connect(RECONNECT_TIMEOUT).await?;
            let code =
                run_task(&client, MasterUse::Shared, run_plan, scratch, &mut interrupt).await;
            client.close().await;
            return code;
        }
        // No project was named, so start a temporary master with no foremen and one task slot.
        let federation_plan =
            HostCapacity::of_this_host().plan(run_plan.ensemble.resources(), 0, Some(1))?;
        let federation = EmbeddedFederation::start(FederationPlan {
            has_event_log: false,
            dir: scratch.path().join("federation"),
            ..federation_plan
        })
        .await?;
        let code =
            run_task(federation.client(), MasterUse::Exclusive, run_plan, scratch, &mut interrupt)
                .await;
        federation.kill().await;
        code
    }
}

/// Runs the only task of a plan, and returns the exit code of its program.
async fn run_task(
    client: &Client,
    master_use: MasterUse,
    plan: RunPlan,
    scratch: &Scratch,
    interrupt: &mut Interrupt,
) -> Result<u8, CommandError> {
    let policy = RunPolicy { master_use, is_recorded: false, ..RunPolicy::default() };
    let mut run = Run::begin(
        client,
        policy,
        ResultPlaces::begin(".".as_ref()),
        scratch.path().join("streams"),
    )
    .await?;
    let mut printer = RunPrinter::new(PrintStyle::Exec, StreamFormat::Plain, client.durability());
    printer.expect(&plan);
    run.submit(plan, &mut printer).await?;
    run.complete_submit(&mut printer).await?;
    let mut is_interrupted = false;
    let mut final_outcome = None;
    while !run.is_complete() {
        tokio::select! {
            arrival = run.next() => {
                if let Ok(Arrival::Ended(arrived)) = &arrival {
                    final_outcome = arrived.outcomes.first().cloned();
                }
                run.handle(arrival?, &mut printer).await?;
            }
            () = interrupt.received() => {
                if std::mem::replace(&mut is_interrupted, true) {
                    return Ok(INTERRUPTED);
                }
                client.begin_stop(run.open_tasks()).await?;
            }
        }
    }
    printer.summarize(&run.report(), false);
    Ok(match (final_outcome, run.collected_elsewhere.pop_first()) {
        (_, Some((task, _))) => return Err(ClientError::ResultTaken { task }.into()),
        (None, None) => OWN_FAILURE,
        (Some(outcome), None) if outcome.is_done() => {
            // The program succeeded, but exit with 1 if delivering its results failed.
            u8::from(printer.exit_code() != ExitCode::Success)
        }
        (Some(outcome), None) if is_interrupted && outcome.is_cancelled() => INTERRUPTED,
        (Some(outcome), None) => exit_code(&outcome),
    })
}

/// Returns the exit code of a task's program. If the program did not produce one, prints the reason
/// and returns a conventional code.
fn exit_code(outcome: &Outcome) -> u8 {
    let failure = match &outcome.kind {
        OutcomeKind::Ran { ran, .. } => match &ran.result {
            Ok(()) => return 0,
            Err(failure) => Some(failure),
        },
        OutcomeKind::GivenUp(failure) => Some(failure),
        OutcomeKind::Cancelled => None,
    };
    let code = match failure {
        Some(Failure::Exit(code)) => return *code as u8,
        Some(Failure::Signal(signal)) => return (128 + signal) as u8,
        // 124 is the convention of `timeout`; 126 and 127 are the shell's.
        Some(Failure::TimeLimit) => 124,
        Some(Failure::NotExecutable | Failure::NoInterpreter(_)) => 126,
        Some(Failure::NotFound) => 127,
        _ => OWN_FAILURE,
    };
    eprintln!("muster: the command {}", describe_outcome(outcome));
    code
}

/// The exit code after an interrupt.
const INTERRUPTED: u8 = 130;
