//! Divides waiting tasks among those who can start workers for them, so that no two start workers for the same task.

use std::collections::BTreeMap;

use muster_proto::LinkId;
use muster_proto::limits::{POOL_NOTES_MAX, SHAPES_MAX};
use muster_proto::wire::{PoolNote, WaitingTasks};

/// The number of workers that the pools behind each link can still start, and what they cannot run.
#[derive(Debug, Default)]
pub struct DemandShares {
    rooms: BTreeMap<LinkId, u32>,
    notes: BTreeMap<LinkId, Vec<PoolNote>>,
}

impl DemandShares {
    /// Notes how many workers the pools behind a link can still start.
    pub fn set_room(&mut self, link: LinkId, workers: u32) {
        self.rooms.insert(link, workers);
    }

    /// Replaces the notes of the pools behind a link.
    pub fn set_notes(&mut self, link: LinkId, notes: Vec<PoolNote>) {
        if notes.is_empty() {
            self.notes.remove(&link);
        } else {
            self.notes.insert(link, notes);
        }
    }

    /// Returns the notes about all tasks, and those about tasks that no pool with room can run.
    pub fn notes(&self) -> Vec<PoolNote> {
        let is_final = |note: &&PoolNote| {
            note.tasks
                .iter()
                .all(|tasks| self.rooms_for(tasks).all(|(_, room)| room == 0))
        };
        self.notes
            .values()
            .flatten()
            .filter(is_final)
            .take(POOL_NOTES_MAX)
            .cloned()
            .collect()
    }

    /// Returns whether the pools behind a link have room, and name no obstacle.
    pub fn is_ready(&self, link: LinkId) -> bool {
        self.rooms.get(&link).is_some_and(|room| *room > 0) && !self.notes.contains_key(&link)
    }

    /// Removes a lost link. Returns whether it had pools.
    pub fn disconnect(&mut self, link: LinkId) -> bool {
        self.notes.remove(&link);
        self.rooms.remove(&link).is_some()
    }

    /// Returns the number of workers that all can still start.
    pub fn total(&self) -> u32 {
        let sum: u64 = self.rooms.values().map(|room| u64::from(*room)).sum();
        u32::try_from(sum).unwrap_or(u32::MAX)
    }

    /// Returns the part of `waiting` that is for the pools behind a link, in proportion to the
    /// workers that they can start. The parts of the links whose pools can run a task make up its
    /// count. Other links get the whole count, so that they go on saying why they cannot.
    ///
    /// Tasks that need features or counted resources are in each part: pools of earlier releases do
    /// not say that they lack these. So are tasks that exclude hosts or sites.
    pub fn share(&self, link: LinkId, waiting: &[WaitingTasks]) -> Vec<WaitingTasks> {
        let own = self.rooms.get(&link).copied().map_or(0, u128::from);
        let part = |tasks: &WaitingTasks| {
            let is_special = !tasks.features.is_empty()
                || !tasks.counted.is_empty()
                || !tasks.excluded.is_empty();
            if own > 0 && (is_special || self.refuses(link, tasks)) {
                return tasks.count;
            }
            let rooms = || {
                self.rooms_for(tasks)
                    .map(|(other, room)| (other, u128::from(room)))
            };
            let total = rooms().map(|(_, room)| room).sum::<u128>().max(1);
            let before: u128 = rooms()
                .filter(|(other, _)| *other < link)
                .map(|(_, room)| room)
                .sum();
            let up_to = |room: u128| u128::from(tasks.count) * room / total;
            // It is at most `count`.
            (up_to(before + own) - up_to(before)) as u64
        };
        let tasks = waiting.iter().map(|tasks| WaitingTasks {
            count: part(tasks),
            ..tasks.clone()
        });
        tasks
            .filter(|tasks| tasks.count > 0)
            .take(SHAPES_MAX)
            .collect()
    }

    /// Returns the rooms of the links whose pools have not refused these tasks.
    fn rooms_for(&self, tasks: &WaitingTasks) -> impl Iterator<Item = (LinkId, u32)> {
        self.rooms
            .iter()
            .map(|(link, room)| (*link, *room))
            .filter(|(link, _)| !self.refuses(*link, tasks))
    }

    fn refuses(&self, link: LinkId, tasks: &WaitingTasks) -> bool {
        let mut notes = self.notes.get(&link).into_iter().flatten();
        notes.any(|note| note.tasks.is_some() && note.concerns(tasks))
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::{Resources, Span};

    use super::*;

    fn counts(shares: &DemandShares, link: u32, count: u64) -> u64 {
        let waiting = WaitingTasks {
            resources: Resources::cores(1),
            span: Span::ZERO,
            count,
            ..WaitingTasks::default()
        };
        let share = shares.share(LinkId(link), &[waiting]);
        share.iter().map(|tasks| tasks.count).sum()
    }

    #[test]
    fn m14_a_task_with_a_feature_is_shown_to_all_pools_that_have_room() {
        let mut shares = DemandShares::default();
        for (link, room) in [(1, 1), (2, 50), (3, 0)] {
            shares.set_room(LinkId(link), room);
        }
        let waiting = [WaitingTasks {
            resources: Resources::cores(1),
            span: Span::ZERO,
            count: 1,
            features: "licence".to_owned(),
            ..WaitingTasks::default()
        }];
        assert_eq!(
            [1, 2, 3].map(|link| shares.share(LinkId(link), &waiting).len()),
            [1, 1, 0]
        );
    }

    #[test]
    fn b1_tasks_that_one_site_cannot_run_go_to_the_others() {
        let mut shares = DemandShares::default();
        shares.set_room(LinkId(1), 1);
        shares.set_room(LinkId(2), 50);
        assert_eq!(counts(&shares, 1, 1), 0);
        let tasks = WaitingTasks {
            resources: Resources::cores(1),
            ..WaitingTasks::default()
        };
        let note = PoolNote::new(
            Some(&tasks),
            muster_proto::reason::NoteKind::SubmitterExcluded {
                foreman: "head".to_owned(),
            },
        );

        shares.set_notes(LinkId(2), vec![note.clone()]);

        assert_eq!((counts(&shares, 1, 1), shares.notes()), (1, Vec::new()));
        shares.disconnect(LinkId(1));
        assert_eq!(shares.notes(), [note]);
    }

    #[test]
    fn each_waiting_task_is_in_one_share() {
        let mut shares = DemandShares::default();
        for (link, room) in [(1, 50), (2, 3), (3, 0), (4, 7)] {
            shares.set_room(LinkId(link), room);
        }
        for count in [0, 1, 2, 59, 60, 1_000_001] {
            let parts = (1..=5).map(|link| counts(&shares, link, count));
            assert_eq!(parts.sum::<u64>(), count);
        }
        assert_eq!(counts(&shares, 3, 1_000), 0);
        assert!(shares.disconnect(LinkId(1)) && !shares.disconnect(LinkId(1)));
        assert_eq!((shares.total(), counts(&shares, 4, 100)), (10, 70));
    }
}
