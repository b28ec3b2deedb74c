//! `muster data`: brings files to sites before tasks need them.

use clap::{Args, Subcommand};
use muster_proto::diagnostic::{CommandError, ExitCode};

use crate::args::MasterAddressArgs;
use crate::args::values::parse_name;
use crate::output::print;
use crate::site_probe::probe_site;

/// Bring files to sites before tasks need them
#[derive(Subcommand, Debug)]
pub enum DataCommand {
    Push(PushArgs),
}

/// Bring files to sites, whose foremen keep them in their caches
///
/// A task that does nothing takes the files along, so each site needs a free worker.
#[derive(Args, Debug)]
pub struct PushArgs {
    /// Files of yours, or SITE:NAME/PATH for those that lie at a site
    #[arg(value_name = "FILE", required = true)]
    files: Vec<String>,
    /// Where to bring them
    #[arg(long, value_name = "SITE", required = true, value_delimiter = ',', value_parser = parse_name)]
    to: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Runs a subcommand.
pub fn run(command: &DataCommand) -> Result<ExitCode, CommandError> {
    match command {
        DataCommand::Push(args) => push(args),
    }
}

fn push(args: &PushArgs) -> Result<ExitCode, CommandError> {
    let mut code = ExitCode::Success;
    for site in &args.to {
        let arrived = probe_site(site, &args.files, &args.master)?;
        let files = args.files.join(" ");
        match arrived {
            Ok(_) => drop(print(&format!("{files}: at {site}\n"))?),
            Err(why) => {
                eprintln!("muster: {files}: not at {site}: {why}");
                code = ExitCode::Failed;
            }
        }
    }
    Ok(code)
}
