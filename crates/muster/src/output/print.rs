//! Writes results to standard output and errors to standard error.

use muster_host::output::write_stdout;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_report::escape::escape_control;
use muster_session::FileError;

/// Writes `text` to standard output, ignoring a broken pipe.
///
/// # Errors
/// Fails on any other write error.
pub fn print(text: &(impl AsRef<[u8]> + ?Sized)) -> Result<ExitCode, CommandError> {
    write_stdout(text).map_err(FileError::of_stdout)?;
    Ok(ExitCode::Success)
}

/// Prints the error that ends a command. Its text may come from a peer or a log, so it is escaped.
pub fn print_error(error: &dyn Diagnostic) {
    let lines: Vec<String> = error.to_string().lines().map(escape_control).collect();
    eprintln!("muster: {} [{}]", lines.join("\n"), error.code());
}

/// Syncs standard output and error if they are redirected to files. Once the master is told that
/// the results were delivered, these files may hold the only copy of the tasks' output, so they
/// must be on disk first.
///
/// # Errors
/// Fails if syncing fails, for example on a full disk.
pub fn sync_redirected_output(
    durability: muster_store::Durability,
) -> Result<(), muster_store::FileError> {
    for (name, stream) in
        [("standard output", rustix::stdio::stdout()), ("standard error", rustix::stdio::stderr())]
    {
        if let Ok(file) = stream.try_clone_to_owned().map(std::fs::File::from)
            && file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0)
        {
            muster_store::publish::flush(&file, durability)
                .map_err(|error| muster_store::FileError::new(name, error))?;
        }
    }
    Ok(())
}
