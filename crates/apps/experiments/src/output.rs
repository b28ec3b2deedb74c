//! Prints the results and warnings of experiments.

use std::io::{self, Write};

use muster_node::runtime::SystemError;
use muster_proto::os_text;

/// Writes to standard output. Ignores a broken pipe, for example when the output is piped to
/// `head`.
pub fn print(text: &str) -> Result<(), SystemError> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(SystemError(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub fn print_warnings(warnings: impl IntoIterator<Item = String>) {
    for warning in warnings {
        eprintln!(" warning: {}", os_text::printable(&warning));
    }
}
