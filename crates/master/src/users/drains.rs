//! Drains: users keep the master's tasks away from hosts and sites for a time.

use muster_proto::reason::NoteKind;
use muster_proto::wire::{DrainChange, Drains};
use muster_proto::{LinkId, Role, Time, WallStart};
use muster_sched::{ChildRegistry, Scheduler, send_after};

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
        // A site would refuse a task that overtakes the end of its drain.
        journal.record_before_assignments(MasterEvent::Drained(windows), out);
        sched.set_drains(journal.state().master, &journal.state().drains, wall);
        for link in children.foreman_links() {
            out.push(send_after(
                journal.last(),
                link,
                all_drains(journal.state()),
            ));
        }
    }
    out.push(send_after(
        journal.last(),
        link,
        all_drains(journal.state()),
    ));
}

/// Tells a child that has connected of the drains, if it is a foreman and there are any.
pub(crate) fn tell_drains(
    journal: &MasterJournal,
    children: &ChildRegistry,
    link: LinkId,
    out: &mut Vec<Effect>,
) {
    let child = children.child_at(link);
    let peer = child.and_then(|child| children.peer_of(child));
    if peer.is_some_and(|peer| peer.role == Role::Foreman) && !journal.state().drains.is_empty() {
        out.push(send_after(
            journal.last(),
            link,
            all_drains(journal.state()),
        ));
    }
}

/// Names the hosts and sites that get no tasks now.
pub(crate) fn drain_notes(
    now: Time,
    state: &DurableState,
    wall: WallStart,
) -> impl Iterator<Item = NoteKind> {
    let windows = state.drains.iter();
    let present = windows.filter(move |window| {
        let ends = wall.time_of(window.ends_ms);
        wall.time_of(window.begins_ms) <= now && now < ends
    });
    present.map(|window| NoteKind::Drained {
        name: window.name.clone(),
    })
}

/// Returns the frame that replaces all drains of this master at a foreman.
pub(crate) fn all_drains(state: &DurableState) -> Drains {
    Drains {
        master: state.master,
        change: DrainChange::All,
        windows: state.drains.clone(),
    }
}
