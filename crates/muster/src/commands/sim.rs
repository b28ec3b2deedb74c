//! `muster sim`: simulates federations, using the production schedulers.
//!
//! These commands are thin wrappers around `muster_sim` (the simulator) and `muster_experiments::reports`
//! (the reports).

mod chaos;
mod compare;
#[cfg(test)]
mod fixture;

mod from;
mod huge_pages;
mod keys;
mod list;
mod makeflow;
mod replay;
mod report_files;
mod run;
mod show;
mod validate;

use clap::Subcommand;
use muster_proto::diagnostic::{CommandError, ExitCode};

/// Simulate masters, foremen and workers to predict how long a project takes and how much work is
/// lost
#[derive(Subcommand, Debug)]
pub enum Sim {
    Run(run::RunArgs),
    Compare(compare::CompareArgs),
    List(list::ListArgs),
    Show(show::ShowArgs),
    Keys(keys::KeysArgs),
    Validate(validate::ValidateArgs),
    From(from::FromArgs),
    Replay(replay::ReplayArgs),
    Makeflow(makeflow::MakeflowArgs),
    Chaos(chaos::ChaosArgs),
}

pub fn run(command: &Sim) -> Result<ExitCode, CommandError> {
    match command {
        Sim::Run(args) => {
            huge_pages::enable();
            run::run(args)
        }
        Sim::Compare(args) => {
            huge_pages::enable();
            compare::run(args)
        }
        Sim::List(args) => list::list(args),
        Sim::Show(args) => show::show(args),
        Sim::Keys(args) => keys::keys(args),
        Sim::Validate(args) => validate::run(args),
        Sim::From(args) => from::run(args),
        Sim::Replay(args) => replay::run(args),
        Sim::Makeflow(args) => makeflow::forecast(args),
        Sim::Chaos(args) => chaos::run(args),
    }
}
