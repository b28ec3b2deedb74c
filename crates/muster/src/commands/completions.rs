//! `muster completions` and `muster man`: generate shell completions and manual pages.

mod markdown;

use std::fs;
use std::io;
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;

use crate::output::print;

/// Print a shell completion script
#[derive(Args, Debug)]
pub struct CompletionsArgs {
    /// Shell to generate completions for
    shell: Shell,
}

/// Write manual pages, one for each command
#[derive(Args, Debug)]
pub struct ManArgs {
    /// Directory for the pages; it is created if it is missing
    dir: PathBuf,
    /// Write Markdown files instead of man pages
    #[arg(long)]
    markdown: bool,
}

/// Prints the shell completion script for `command`.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> Result<ExitCode, CommandError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "muster", &mut script);
    print(&script)
}

/// Writes the manual pages of `command` and its subcommands.
pub fn man(args: &ManArgs, command: Command) -> Result<ExitCode, CommandError> {
    let to_file_error = |source: io::Error| FileError::new(&args.dir, source);
    fs::create_dir_all(&args.dir).map_err(to_file_error)?;
    if args.markdown {
        for (name, page) in markdown::pages(command) {
            fs::write(args.dir.join(name), page).map_err(to_file_error)?;
        }
    } else {
        clap_mangen::generate_to(command, &args.dir).map_err(to_file_error)?;
    }
    Ok(ExitCode::Success)
}
