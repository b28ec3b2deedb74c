//! Finds the real batch system's executables. Muster can emulate Slurm commands such as `sbatch`
//! through symbolic links to itself, so a plain `PATH` lookup might find Muster instead.

use std::env;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// The Slurm commands that Muster emulates when it is invoked under their names.
pub const SLURM_COMMANDS: [&str; 9] =
    ["sbatch", "squeue", "scancel", "sacct", "srun", "sinfo", "scontrol", "sacctmgr", "sshare"];

/// Returns the executable for a batch system command. For Slurm commands, links to Muster in the
/// search path are skipped.
///
/// # Errors
/// Fails if the search path has no such program other than links to Muster.
pub fn real_program(name: &str, search_path: Option<&str>) -> io::Result<PathBuf> {
    if !SLURM_COMMANDS.contains(&name) {
        return Ok(name.into());
    }
    let search_path =
        search_path.map(OsString::from).or_else(|| env::var_os("PATH")).unwrap_or_default();
    let programs = which::which_in_global(name, Some(search_path));
    let program = programs.into_iter().flatten().find(|path| !is_link_to_muster(path));
    program.ok_or_else(|| Errno::NOENT.into())
}

/// Returns a search path that finds Slurm's own commands. A directory with Muster's links is
/// removed, or moves to the end if it also has other programs.
pub fn without_slurm_links(search_path: &str) -> String {
    let has_links = |dir: &&str| {
        SLURM_COMMANDS.iter().any(|name| is_link_to_muster(&Path::new(dir).join(name)))
    };
    let has_other_files = |dir: &&str| {
        let mut entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.any(|entry| SLURM_COMMANDS.iter().all(|name| entry.file_name() != *name))
    };
    let (with_links, mut dirs): (Vec<_>, Vec<_>) = search_path.split(':').partition(has_links);
    dirs.extend(with_links.into_iter().filter(has_other_files));
    dirs.join(":")
}

fn is_link_to_muster(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|program| {
        program.ends_with("muster") || env::current_exe().is_ok_and(|own| own == program)
    })
}
