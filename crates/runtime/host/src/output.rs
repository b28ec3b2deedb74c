//! Writes to the standard streams of a command.

use std::io::{self, Write as _};

use muster_proto::os_text::printable;

/// Writes to standard output. A broken pipe is no error, because `head` closes its input early.
pub fn write_stdout(bytes: impl AsRef<[u8]>) -> io::Result<()> {
    match io::stdout().write_all(bytes.as_ref()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Prints warnings to standard error.
pub fn print_warnings(warnings: impl IntoIterator<Item = String>) {
    for warning in warnings {
        eprintln!(" warning: {}", printable(&warning));
    }
}
