//! Classifies a sentence that arrived as plain text, by fixed phrases.
//!
//! A sentence has no typed value if a foreman has relayed it as text, or if the value is too large.
//! The messages in [`crate::text`] must keep these phrases, which `tests/proto/reasons.rs` checks.

use crate::logs::task_record::without_numbers;

/// The phrase that ends a function-call task's state line when no connected worker accepts the
/// call.
pub const SERVER_REFUSED: &str =
    "or none can run its server, for example for lack of the right Python";

/// Returns the site that a note begins with.
pub fn site_of_note(note: &str) -> Option<&str> {
    let (site, _) = note.trim_start_matches("no answer from ").split_once('/')?;
    crate::peer::is_name(site).then_some(site)
}

/// Returns whether a note reports a project's fair share at a site.
pub fn is_share(note: &str) -> bool {
    note.contains(" of what is used here, and is due ")
}

/// Whether a note says that a link is connected but unresponsive.
pub fn is_silent_link(note: &str) -> bool {
    note.contains(": no answer for ")
}

/// Whether a note says that this pool starts no workers.
pub fn is_about_pool(note: &str, site: &str, pool: &str) -> bool {
    note.contains(&format!("pool {pool} at {site} "))
}

/// Whether two notes differ only in their numbers.
pub fn are_alike(note: &str, other: &str) -> bool {
    if is_share(note) {
        // Compare the project names exactly, because two names may differ only in a digit.
        note.split(" uses ").next() == other.split(" uses ").next()
    } else {
        without_numbers(note) == without_numbers(other)
    }
}

/// Returns whether a task's state line mentions waiting.
pub fn says_waiting(line: &str) -> bool {
    line.contains("wait")
}

/// Returns whether a task's state line says that no worker accepts the function call.
pub fn is_refused_call(line: &str) -> bool {
    line.ends_with(SERVER_REFUSED)
}

/// Returns the cause in a line about a lost attempt.
pub fn loss_in(line: &str) -> Option<&str> {
    Some(line.split_once(" lost: ")?.1)
}
