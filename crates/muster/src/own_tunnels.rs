//! Adds the problems of this host's ssh tunnels to a master's status.

use muster_proto::wire::StatusReply;

/// Adds a note for each problem with the user's ssh tunnels. A master on another host cannot detect
/// these problems itself.
pub fn with_own_tunnels(mut status: StatusReply) -> StatusReply {
    for note in muster_deploy::tunnel::notes().into_iter().map(Into::into) {
        // A master on this host has the same note, but may have read it a few seconds ago.
        match status.notes.iter_mut().find(|other| other.is_like(&note)) {
            Some(other) => *other = note,
            None => status.notes.push(note),
        }
    }
    status
}
