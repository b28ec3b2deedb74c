//! `muster links`: creates symbolic links to `muster` under the names of other tools.

use std::env;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use clap::Args;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::FileError;

use crate::error::SystemError;
use crate::old_names;
use crate::output::print;

/// Create symbolic links named after the Makeflow, Work Queue, All-Pairs, Wavefront and SAND
/// commands, or the Slurm commands, so that existing scripts run on Muster
#[derive(Args, Debug)]
pub struct LinksArgs {
    /// Directory to create the links in; add it to your PATH
    directory: PathBuf,
    /// Create links for sbatch, squeue and the other Slurm commands instead; their jobs then run on
    /// Muster
    #[arg(long)]
    slurm: bool,
}

pub fn links(args: &LinksArgs) -> Result<ExitCode, CommandError> {
    let directory = &args.directory;
    fs::create_dir_all(directory).map_err(|source| FileError::new(directory, source))?;
    let program = env::current_exe().map_err(SystemError)?;
    let names: Vec<&str> = if args.slurm { muster_slurm::NAMES.into() } else { old_names::names() };
    for name in &names {
        let link = directory.join(name);
        match fs::read_link(&link) {
            Ok(old_target) if old_target == program => continue,
            // Replace a link to an earlier installation of Muster.
            Ok(old_target) if old_target.file_name() == program.file_name() => {
                fs::remove_file(&link).map_err(|source| FileError::new(&link, source))?;
            }
            Ok(_) | Err(_) if fs::symlink_metadata(&link).is_ok() => {
                let error = io::Error::other(
                    "the file exists and is not a link to muster; remove it, or choose another \
                     directory",
                );
                return Err(FileError::new(link, error).into());
            }
            Ok(_) | Err(_) => {}
        }
        symlink(&program, &link).map_err(|source| FileError::new(&link, source))?;
    }
    print(&format!("{}: {}\n", directory.display(), names.join(" ")))
}
