//! The `muster` executable, which contains all daemons and user commands.
//!
//! This file lists the commands and dispatches to them. Each command has a file in `commands`.
//! Shared option groups are in `args`, and terminal output is in `output`. Data goes to standard
//! output, and messages for people go to standard error.
//!
//! # Terms
//!
//! - An *embedded* federation or daemon is a temporary one that a command starts for its own use,
//!   and exits with that command. A *local* run starts its own master.
//! - A *kept* task keeps its earlier result when a run is resumed, instead of running again.
//! - *Manager* is Work Queue's term for a master.
//! - In `muster sand`, a *read* is a short DNA sequence, and a *k-mer* is a sequence of k bases.
//!   Two reads are a *candidate* pair if they share a k-mer.

mod allocation;
mod args;
mod commands;
mod custom_dirs;
mod error;
mod examples;
mod help;
mod host_capacity;
mod key_choice;
mod known_projects;
mod log_repeats;
mod logging;
mod old_names;
mod output;
mod own_tunnels;
mod receive;
mod replanner;
mod site_probe;
mod task_list;
mod unknown_option;
mod worker_dir;

use std::{env, process};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use muster_deploy::remote_site;
use muster_experiments::bench;
use muster_node::runtime;
use muster_proto::diagnostic::{CommandError, ExitCode};

use commands::{
    allpairs, cancel, catalog, completions, data, demo, drain, events, exec, explain, foreman,
    join, journal, key, links, local_cluster, logs, makeflow, master, net, pool, projects, report,
    retry, run, sand, service, shell, sim, site, sites, status, submit, top, update, usage, wait,
    wavefront, web, work_queue, worker, workers,
};
use logging::LogFormat;

/// Run a program for many inputs, on this computer or on several clusters
#[derive(Parser, Debug)]
#[command(name = "muster", version, max_term_width = 100)]
struct Muster {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    Run(Box<run::RunArgs>),
    Exec(Box<exec::ExecArgs>),
    Demo(demo::DemoArgs),
    Submit(Box<submit::SubmitArgs>),
    Wait(wait::WaitArgs),
    Status(status::StatusArgs),
    Report(report::ReportArgs),
    Timeline(report::TimelineArgs),
    Events(events::EventsArgs),
    Web(web::WebArgs),
    Usage(usage::UsageArgs),
    Top(top::TopArgs),
    Workers(workers::WorkersArgs),
    Update(Box<update::UpdateArgs>),
    Cancel(cancel::CancelArgs),
    Explain(explain::ExplainArgs),
    Logs(logs::LogsArgs),
    Runs(commands::runs::RunsArgs),
    Disk(commands::disk::DiskArgs),
    Retry(retry::RetryArgs),
    Shell(shell::ShellArgs),
    Drain(drain::DrainArgs),
    Undrain(drain::UndrainArgs),
    Up(Box<commands::up::UpArgs>),
    Down(commands::down::DownArgs),
    Master(master::MasterArgs),
    Foreman(foreman::ForemanArgs),
    Worker(Box<worker::WorkerArgs>),
    #[command(subcommand)]
    Catalog(catalog::Catalog),
    #[command(subcommand)]
    Service(service::Service),
    #[command(subcommand)]
    Pool(Box<pool::PoolCommand>),
    Makeflow(Box<makeflow::MakeflowArgs>),
    #[command(name = "allpairs")]
    AllPairs(Box<allpairs::AllPairsArgs>),
    Wavefront(Box<wavefront::WavefrontArgs>),
    #[command(subcommand)]
    Sand(Box<sand::SandCommand>),
    Links(links::LinksArgs),
    Projects(projects::ProjectsArgs),
    #[command(subcommand)]
    Data(data::DataCommand),
    #[command(subcommand)]
    Key(key::KeyCommand),
    Join(join::JoinArgs),
    #[command(subcommand)]
    Net(net::NetCommand),
    Sites(sites::SitesArgs),
    #[command(subcommand)]
    Site(site::SiteCommand),
    #[command(subcommand)]
    Bench(bench::Bench),
    #[command(subcommand)]
    Sim(sim::Sim),
    #[command(subcommand)]
    Journal(journal::JournalArgs),
    #[command(name = "__local-cluster", hide = true)]
    LocalCluster(local_cluster::LocalClusterArgs),
    #[command(name = "__node-worker", hide = true)]
    NodeWorker(commands::node_worker::NodeWorkerArgs),
    #[command(name = "__site", hide = true, subcommand)]
    SiteHelper(remote_site::HelperCommand),
    #[command(name = "work_queue_worker", hide = true)]
    WorkQueueWorker(Box<work_queue::WorkQueueWorkerArgs>),
    #[command(name = "work_queue_status", hide = true)]
    WorkQueueStatus(work_queue::WorkQueueStatusArgs),
    #[command(name = "work_queue_factory", hide = true)]
    WorkQueueFactory(Box<work_queue::WorkQueueFactoryArgs>),
    #[command(name = "makeflow_analyze", hide = true)]
    MakeflowAnalyze(makeflow::AnalyzeArgs),
    #[command(name = "makeflow_viz", hide = true)]
    MakeflowViz(makeflow::VizArgs),
    Completions(completions::CompletionsArgs),
    Man(completions::ManArgs),
    /// Print the version
    Version,
}

impl Command {
    fn run(&self) -> Result<ExitCode, CommandError> {
        match self {
            Command::Run(args) => run::run(args),
            // Exit directly, because `ExitCode` cannot represent an arbitrary program's status.
            Command::Exec(args) => std::process::exit(exec::exec(args).into()),
            Command::Demo(args) => demo::demo(args),
            Command::Submit(args) => submit::submit(args),
            Command::Wait(args) => wait::wait(args),
            Command::Status(args) => status::status(args, args::parse_recorded::<run::RunArgs>),
            Command::Report(args) => report::report(args),
            Command::Timeline(args) => report::timeline(args),
            Command::Events(args) => events::events(args),
            Command::Web(args) => web::web(args),
            Command::Usage(args) => usage::usage(args),
            Command::Top(args) => top::top(args),
            Command::Workers(args) => workers::workers(args),
            Command::Update(args) => update::update(args),
            Command::Cancel(args) => cancel::cancel(args),
            Command::Explain(args) => explain::explain(args),
            Command::Logs(args) => logs::logs(args),
            Command::Disk(args) => commands::disk::disk(args),
            Command::Runs(args) => commands::runs::runs(args),
            Command::Retry(args) => retry::retry(args, args::parse_recorded::<run::RunArgs>),
            // Exit directly, as for `exec`.
            Command::Shell(args) => shell::shell(args).map(|code| std::process::exit(code)),
            Command::Drain(args) => drain::drain(args),
            Command::Undrain(args) => drain::undrain(args),
            Command::Up(args) => commands::up::up(args),
            Command::Down(args) => commands::down::down(args),
            Command::Master(args) => master::master(args),
            Command::Foreman(args) => foreman::foreman(args).map(|()| ExitCode::Success),
            Command::Worker(args) => worker::worker(args).map(|()| ExitCode::Success),
            Command::Catalog(command) => catalog::run(command),
            Command::Pool(command) => pool::run(command),
            Command::Service(command) => command.run(command_line()),
            Command::Makeflow(args) => makeflow::makeflow(args),
            Command::AllPairs(args) => allpairs::allpairs(args),
            Command::Wavefront(args) => wavefront::wavefront(args),
            Command::Sand(command) => sand::run(command),
            Command::MakeflowAnalyze(args) => makeflow::analyze(args),
            Command::MakeflowViz(args) => makeflow::viz(args),
            Command::Links(args) => links::links(args),
            Command::Projects(args) => projects::projects(args),
            Command::Data(command) => data::run(command),
            Command::Key(command) => key::run(command),
            Command::Join(args) => join::join(args),
            Command::Net(command) => net::run(command),
            Command::Sites(args) => sites::sites(args),
            Command::Site(command) => site::run(command),
            Command::Bench(command) => commands::bench::run(command),
            Command::Sim(command) => sim::run(command),
            Command::Journal(command) => journal::run(command),
            Command::LocalCluster(args) => {
                local_cluster::local_cluster(args).map(|()| ExitCode::Success)
            }
            Command::NodeWorker(args) => commands::node_worker::node_worker(args),
            Command::SiteHelper(command) => command.run(),
            Command::WorkQueueWorker(args) => work_queue::worker(args),
            Command::WorkQueueStatus(args) => work_queue::status(args),
            Command::WorkQueueFactory(args) => work_queue::factory(args),
            Command::Completions(args) => completions::completions(args, command_line()),
            Command::Man(args) => completions::man(args, command_line()),
            Command::Version => output::print(concat!("muster ", env!("CARGO_PKG_VERSION"), "\n")),
        }
    }

    fn log_format(&self) -> LogFormat {
        let daemon = match self {
            Command::Master(args) => Some(&args.daemon),
            Command::Foreman(args) => Some(&args.daemon),
            Command::Worker(args) => Some(&args.daemon),
            Command::Catalog(command) => command.daemon(),
            Command::Run(_)
            | Command::Exec(_)
            | Command::Demo(_)
            | Command::Submit(_)
            | Command::Wait(_)
            | Command::Status(_)
            | Command::Report(_)
            | Command::Timeline(_)
            | Command::Events(_)
            | Command::Web(_)
            | Command::Usage(_)
            | Command::Top(_)
            | Command::Workers(_)
            | Command::Update(_)
            | Command::Cancel(_)
            | Command::Explain(_)
            | Command::Logs(_)
            | Command::Runs(_)
            | Command::Disk(_)
            | Command::Retry(_)
            | Command::Shell(_)
            | Command::Drain(_)
            | Command::Undrain(_)
            | Command::Up(_)
            | Command::Down(_)
            | Command::Makeflow(_)
            | Command::AllPairs(_)
            | Command::Wavefront(_)
            | Command::Sand(_)
            | Command::MakeflowAnalyze(_)
            | Command::MakeflowViz(_)
            | Command::Links(_)
            | Command::Projects(_)
            | Command::Data(_)
            | Command::Key(_)
            | Command::Join(_)
            | Command::Net(_)
            | Command::Sites(_)
            | Command::Site(_)
            | Command::Service(_)
            | Command::Pool(_)
            | Command::Bench(_)
            | Command::Sim(_)
            | Command::Journal(_)
            | Command::LocalCluster(_)
            | Command::NodeWorker(_)
            | Command::SiteHelper(_)
            | Command::WorkQueueWorker(_)
            | Command::WorkQueueStatus(_)
            | Command::WorkQueueFactory(_)
            | Command::Completions(_)
            | Command::Man(_)
            | Command::Version => None,
        };
        match daemon {
            None => LogFormat::Command,
            Some(args) if args.log_json => LogFormat::DaemonJson,
            Some(_) => LogFormat::Daemon,
        }
    }
}

/// Builds the clap parser, including the grouped help and the examples.
fn command_line() -> clap::Command {
    help::group_commands(examples::add_examples(Muster::command()))
}

/// Parses the arguments of this process.
fn parse_arguments() -> Result<Muster, clap::Error> {
    let arguments = old_names::arguments(env::args_os().collect());
    let command = help::shorten(command_line(), &arguments);
    let matches = command.try_get_matches_from(arguments)?;
    key_choice::select(&matches);
    Muster::from_arg_matches(&matches)
}

fn main() -> process::ExitCode {
    // A worker runs this executable as its fork server, which must start before any thread does.
    if env::args_os().nth(1).is_some_and(|argument| argument == worker::FORK_SERVER) {
        muster_executor::run_fork_server();
    }
    // Act as a Slurm command, such as `sbatch`, if invoked as one.
    if let Some(code) = muster_slurm::run(env::args_os().collect()) {
        return code.into();
    }
    let muster = parse_arguments().unwrap_or_else(|mut error| {
        if error.kind() == ErrorKind::UnknownArgument {
            // Drop clap's tip to add `--`, which would make the option part of the task's command.
            error.remove(ContextKind::Suggested);
            let option = error.get(ContextKind::InvalidArg).map(ToString::to_string);
            let command = env::args_os().nth(1).unwrap_or_default();
            let advise = |option| unknown_option::advice(&command.to_string_lossy(), option);
            if let Some(advice) = option.as_deref().and_then(advise) {
                error.remove(ContextKind::SuggestedArg);
                let advice = ContextValue::StyledStrs(vec![advice.into()]);
                error.insert(ContextKind::Suggested, advice);
            }
        }
        // Ignore a write error, because there is nowhere else to report it.
        error.print().ok();
        let is_exec = env::args_os().nth(1).is_some_and(|argument| argument == "exec");
        process::exit(if is_exec && error.use_stderr() {
            exec::OWN_FAILURE.into()
        } else {
            error.exit_code()
        })
    });
    // Limit the allocator's arenas, except in simulations, which allocate on all cores.
    if !matches!(muster.command, Command::Sim(_)) {
        // A master gets more arenas, so that the thread that compacts its journal need not share
        // one. That thread's temporary copy of the state would fragment a shared arena.
        let is_master = matches!(muster.command, Command::Master(_));
        muster_host::memory::limit_arenas(if is_master { 32 } else { 8 });
    }
    logging::init(muster.command.log_format());
    muster_deploy::notice::set_listener(output::print_notice);
    let result = muster.command.run();
    muster_host::runtime::log_queue::flush();
    let exit = result.unwrap_or_else(|error| {
        output::print_error(&*error);
        error.exit_code()
    });
    process::ExitCode::from(exit as u8)
}
