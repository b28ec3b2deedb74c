//! Finds the real batch system's executables. Muster can emulate Slurm commands such as `sbatch`
//! through symbolic links to itself, so a plain `PATH` lookup might find Muster instead.

use std::env;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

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
    let this_executable = env::current_exe()?;
    let is_real = |path: &PathBuf| {
        path.canonicalize()
            .is_ok_and(|program| program != this_executable && !program.ends_with("muster"))
    };
    let program = env::split_paths(&search_path).map(|dir| dir.join(name)).find(is_real);
    program.ok_or_else(|| Errno::NOENT.into())
}
