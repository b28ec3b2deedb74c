//! Drains: time windows, set by a user, in which a host or site gets none of this master's tasks.

use muster_bookkeeping::{ChildRegistry, send_after};
use muster_proto::reason::NoteKind;
use muster_proto::wire::{DrainChange, Drains};
use muster_proto::{LinkId, Role, Time, WallStart};
use muster_sched::Scheduler;

use crate::journal::MasterJournal;
use crate::{DurableState, Effect, MasterEvent};

/// Applies a user's change to the drains, tells the foremen, and replies with the full list.
pub(crate) fn change_drains(
    journal: &mut MasterJournal,
    sched: &mut Scheduler,
    children: &ChildRegistry,
    wall: WallStart,
    link: LinkId,
    change: &Drains,
    out: &mut Vec<Effect>,
) {
    let mut windows = journal.state().drains.clone();
    change.apply_to(&mut windows);
    if windows != journal.state().drains {
        // Hold assignments until the change is sent. Otherwise a site could receive a task before
        // learning that the drain has ended, and refuse the task.
        journal.record_before_assignments(MasterEvent::Drained(windows), out);
        sched.set_drains(journal.state().master, &journal.state().drains, wall);
        for foreman_link in children.foreman_links() {
            out.push(send_after(journal.last(), foreman_link, all_drains(journal.state())));
        }
    }
    out.push(send_after(journal.last(), link, all_drains(journal.state())));
}

/// Sends the drains, if there are any, to a newly connected foreman. Does nothing for a worker.
pub(crate) fn send_drains(
    journal: &MasterJournal,
    children: &ChildRegistry,
    link: LinkId,
    out: &mut Vec<Effect>,
) {
    let child = children.child_at(link);
    let peer = child.and_then(|child| children.peer_of(child));
    if peer.is_some_and(|peer| peer.role == Role::Foreman) && !journal.state().drains.is_empty() {
        out.push(send_after(journal.last(), link, all_drains(journal.state())));
    }
}

/// Returns a status note for each host or site that is currently drained.
pub(crate) fn drain_notes(
    now: Time,
    state: &DurableState,
    wall: WallStart,
) -> impl Iterator<Item = NoteKind> {
    let windows = state.drains.iter();
    let active = windows.filter(move |window| {
        let ends = wall.time_of(window.ends_ms);
        wall.time_of(window.begins_ms) <= now && now < ends
    });
    active.map(|window| NoteKind::Drained { name: window.name.clone() })
}

/// Returns the frame that replaces all drains of this master at a foreman.
pub(crate) fn all_drains(state: &DurableState) -> Drains {
    Drains { master: state.master, change: DrainChange::All, windows: state.drains.clone() }
}
