//! Process-wide warnings (notes) about problems that a master's state machine cannot see: a catalog
//! without a quorum, SSH tunnels that are down, and peers of another release. The driver adds them
//! to every status reply.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;

use muster_host::runtime::housekeeping;
use muster_host::runtime::stalls::Disk;
use muster_proto::Span;
use muster_proto::reason::{NoteKind, OmittedItems};
use muster_proto::sync::Locked as _;
use muster_transport::identity::Credentials;

struct HostNotes {
    /// The names, such as project names, whose registration failed because the catalog has no
    /// quorum.
    without_quorum: BTreeSet<String>,
    find_tunnel_notes: Option<fn() -> Vec<NoteKind>>,
    tunnel_notes: Vec<NoteKind>,
}

/// Registers `find` as the function that reports broken tunnels. The master polls it.
pub fn watch_tunnels(find: fn() -> Vec<NoteKind>) {
    NOTES.locked().find_tunnel_notes = Some(find);
}

/// Returns a future that polls the tunnels until dropped, or `None` if `watch_tunnels` was never
/// called.
pub(crate) fn poll_tunnels(state_dir: &Path) -> Option<impl Future<Output = ()> + use<>> {
    let find = NOTES.locked().find_tunnel_notes?;
    Some(housekeeping::repeat(Disk::of(state_dir), move || {
        let notes = find();
        NOTES.locked().tunnel_notes = notes;
        TUNNEL_INTERVAL
    }))
}

/// Records whether the last registration of `name` failed because the catalog has no quorum.
pub(crate) fn set_quorum_lost(name: &str, is_lost: bool) {
    if is_lost {
        NOTES.locked().without_quorum.insert(name.to_owned());
    } else {
        NOTES.locked().without_quorum.remove(name);
    }
}

/// Returns the current notes for `project`'s master.
pub(crate) fn for_project(project: &str) -> Vec<NoteKind> {
    let notes = NOTES.locked();
    let quorum = notes.without_quorum.contains(project).then_some(NoteKind::QuorumLost);
    quorum.into_iter().chain(notes.tunnel_notes.iter().cloned()).collect()
}

/// Returns notes about the peers of another release that were refused.
pub(crate) fn refusal_notes(credentials: &Credentials) -> Vec<NoteKind> {
    let refused = credentials.refusals().list();
    let omitted =
        NoteKind::omitted(refused.len().saturating_sub(REFUSAL_NOTES_MAX), OmittedItems::LinkNotes);
    refused
        .into_iter()
        .take(REFUSAL_NOTES_MAX)
        .map(NoteKind::ReleaseMismatch)
        .chain(omitted)
        .collect()
}

static NOTES: Mutex<HostNotes> = Mutex::new(HostNotes {
    without_quorum: BTreeSet::new(),
    find_tunnel_notes: None,
    tunnel_notes: Vec::new(),
});

const TUNNEL_INTERVAL: Span = Span::secs(4);
/// The maximum number of refused peers that a status names.
const REFUSAL_NOTES_MAX: usize = 8;
