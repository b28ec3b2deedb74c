//! `muster data`: transfers files to sites before tasks need them.

use clap::{Args, Subcommand};
use muster_proto::diagnostic::{CommandError, ExitCode};

use crate::args::MasterAddressArgs;
use crate::args::values::parse_name;
use crate::output::print;
use crate::site_probe::probe_site;

/// Transfer files to sites before tasks need them
#[derive(Subcommand, Debug)]
pub enum DataCommand {
    Push(PushArgs),
}

/// Transfer files to the caches of sites before tasks need them
///
/// Each site needs a free worker, because the files are transferred as inputs of an empty task.
#[derive(Args, Debug)]
pub struct PushArgs {
    /// Local files, or SITE:NAME/PATH for files stored at a site
    #[arg(value_name = "FILE", required = true)]
    files: Vec<String>,
    /// Sites to transfer the files to
    #[arg(long, value_name = "SITE", required = true, value_delimiter = ',', value_parser = parse_name)]
    to: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

pub fn run(command: &DataCommand) -> Result<ExitCode, CommandError> {
    match command {
        DataCommand::Push(args) => push(args),
    }
}

fn push(args: &PushArgs) -> Result<ExitCode, CommandError> {
    let mut code = ExitCode::Success;
    for site in &args.to {
        let result = probe_site(site, &args.files, &args.master)?;
        let files = args.files.join(" ");
        match result {
            Ok(_) => drop(print(&format!("{files}: at {site}\n"))?),
            Err(error) => {
                eprintln!("muster: {files}: not at {site}: {error}");
                code = ExitCode::Failed;
            }
        }
    }
    Ok(code)
}
