//! The problems that a master's process finds outside its state machine: a catalog without a quorum,
//! and ssh tunnels that are down. The driver adds them to each status, so that every view has them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use muster_proto::Span;
use muster_proto::reason::NoteKind;
use muster_transport::runtime::housekeeping;
use muster_transport::runtime::stalls::Disk;

struct HostNotes {
    /// The names that this process cannot register for lack of a quorum.
    without_quorum: BTreeSet<String>,
    find_tunnel_notes: Option<fn() -> Vec<NoteKind>>,
    tunnel_notes: Vec<NoteKind>,
}

/// Makes the master of this process poll `find` for tunnels that are down.
pub fn watch_tunnels(find: fn() -> Vec<NoteKind>) {
    shared().find_tunnel_notes = Some(find);
}

/// Polls the tunnels until the future is dropped.
pub(crate) fn poll_tunnels(state_dir: &Path) -> Option<impl Future<Output = ()> + use<>> {
    let find = shared().find_tunnel_notes?;
    Some(housekeeping::repeat(Disk::of(state_dir), move || {
        let found = find();
        shared().tunnel_notes = found;
        TUNNEL_INTERVAL
    }))
}

/// Notes whether the last registration of `name` has failed for lack of a quorum.
pub(crate) fn set_quorum_lost(name: &str, is_lost: bool) {
    if is_lost {
        shared().without_quorum.insert(name.to_owned());
    } else {
        shared().without_quorum.remove(name);
    }
}

/// Returns the notes for the master of a project.
pub(crate) fn of(project: &str) -> Vec<NoteKind> {
    let notes = shared();
    let quorum = notes
        .without_quorum
        .contains(project)
        .then_some(NoteKind::QuorumLost);
    quorum
        .into_iter()
        .chain(notes.tunnel_notes.iter().cloned())
        .collect()
}

fn shared() -> MutexGuard<'static, HostNotes> {
    static NOTES: Mutex<HostNotes> = Mutex::new(HostNotes {
        without_quorum: BTreeSet::new(),
        find_tunnel_notes: None,
        tunnel_notes: Vec::new(),
    });
    NOTES.lock().unwrap_or_else(PoisonError::into_inner)
}

const TUNNEL_INTERVAL: Span = Span::secs(4);
