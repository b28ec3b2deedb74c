//! Prints the messages and the progress of a workflow.

use std::io::{self, IsTerminal as _, Write as _};

use muster_workflow::engine::Reporter;

/// Prints to standard error. Progress is shown only if that is a terminal.
#[derive(Debug)]
pub struct TerminalReporter {
    is_terminal: bool,
}

impl Default for TerminalReporter {
    fn default() -> TerminalReporter {
        TerminalReporter { is_terminal: io::stderr().is_terminal() }
    }
}

impl Reporter for TerminalReporter {
    fn message(&self, text: &str) {
        eprintln!("muster: {text}");
    }

    fn shows_progress(&self) -> bool {
        self.is_terminal
    }

    fn progress(&self, text: &str) {
        if self.is_terminal {
            eprint!("{CLEAR_LINE}muster: {text}");
        }
    }

    fn clear_progress(&self) {
        if self.is_terminal {
            eprint!("{CLEAR_LINE}");
        }
    }

    fn job_output(&self, stdout: &[u8], stderr: &[u8]) {
        // Ignore write errors, so that a closed pipe does not stop the workflow.
        io::stdout().write_all(stdout).ok();
        io::stderr().write_all(stderr).ok();
    }
}

const CLEAR_LINE: &str = "\r\x1b[K";
