//! Asks for confirmation before an action that affects other people.

use std::io::{self, IsTerminal as _};

/// Asks a yes-or-no question. Returns `None` if standard input is not a terminal.
pub fn confirm(question: &str) -> Option<bool> {
    if !io::stdin().is_terminal() {
        return None;
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    Some(
        io::stdin().read_line(&mut answer).is_ok()
            && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"),
    )
}
