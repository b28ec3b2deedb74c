//! Exchanges *sentences* (status notes and `muster explain` lines) with wire versions 1 to 9.
//!
//! Current peers send a sentence as a typed value, but these versions know only plain text. This
//! module reduces outgoing sentences to text, and classifies incoming text by fixed phrases.
//!
//! Old clients match the same phrases, so the messages in [`crate::text`] must keep them.
//! `tests/proto/reasons.rs` checks this.

use crate::logs::task_record::without_numbers;
use crate::reason::HasSentence;
use crate::wire::{Answer, Frame, StatusReply};

/// The phrase that ends a function-call task's state line when no connected worker accepts the
/// call.
pub const SERVER_REFUSED: &str =
    "or none can run its server, for example for lack of the right Python";

/// Reduces a frame's sentences to plain text for a version 9 peer. Returns `None` for other frames.
pub(crate) fn earlier_frame(frame: &Frame) -> Option<Frame> {
    if let Frame::StatusReply(status) = frame {
        let mut status = status.clone();
        downgrade_status(&mut status);
        Some(status.into())
    } else if let Frame::Pools(pools) = frame {
        let mut pools = pools.clone();
        strip_typed_values(&mut pools.notes);
        Some(pools.into())
    } else if let Frame::InspectReply(reply) = frame
        && matches!(reply.answer, Answer::Overview(_))
    {
        let mut reply = reply.clone();
        if let Answer::Overview(overview) = &mut reply.answer {
            downgrade_status(&mut overview.status);
            strip_typed_values(&mut overview.queues);
        }
        Some(reply.into())
    } else {
        None
    }
}

fn downgrade_status(status: &mut StatusReply) {
    // While a version 9 client waits for tasks, it prints the `pool_notes`. So copy every note that
    // explains the wait there, even a note that is not about pools, such as a full disk.
    let typed = status.obstacles().filter(|note| note.typed().is_some());
    let texts = Vec::from_iter(typed.map(|note| note.to_sent_text()));
    status.pool_notes.extend(texts);
    strip_typed_values(&mut status.notes);
}

fn strip_typed_values(list: &mut [impl HasSentence]) {
    for element in list {
        element.sentence_mut().reduce_to_text();
    }
}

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

/// Returns the person in the line that names a task's submitter.
pub fn submitter_in(line: &str) -> Option<&str> {
    line.strip_prefix("submitted by ")
}
