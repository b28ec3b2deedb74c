//! Reconstructs a master's past status from its event log.

use std::collections::{BTreeMap, VecDeque};

use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::PhaseCounts;
use muster_proto::wire::{ActivitySummary, LinkStatus, Load, PoolSummary, StatusReply};
use muster_proto::{Peer, Role, TaskId};

use crate::history::{Event, History};

/// The state of a project, built up by applying its events in order.
#[derive(Debug, Default)]
pub struct Replay {
    history: History,
    /// Roles and slots of workers and foremen.
    children: BTreeMap<ChildName, (Role, u32)>,
    /// The worker or foreman to which each unfinished task is currently assigned.
    leased: BTreeMap<TaskId, ChildName>,
    /// The most recently failed tasks, newest first.
    pub failed: VecDeque<TaskRecord>,
}

/// The site and name of a worker or foreman.
type ChildName = (String, String);

impl Replay {
    /// Adds the next event.
    pub fn add(&mut self, event: Event) {
        self.history.add(&event);
        match event {
            Event::TasksStarted { site, name, ids, .. } => {
                let child = (site, name);
                self.leased.extend(ids.into_iter().map(|task| (task, child.clone())));
            }
            Event::TaskEnded(record) => {
                self.leased.remove(&record.task);
                if record.state == TaskState::Failed {
                    self.failed.push_front(*record);
                    self.failed.truncate(FAILED_MAX);
                }
            }
            Event::AttemptRepeated { task, .. } => drop(self.leased.remove(&task)),
            Event::SlotsChanged { site, name, slots: 0, .. } => {
                self.children.remove(&(site, name));
            }
            Event::SlotsChanged { site, name, role, slots, .. } => {
                let role =
                    if role == Role::Foreman.as_str() { Role::Foreman } else { Role::Worker };
                self.children.insert((site, name), (role, slots));
            }
            Event::TasksSubmitted { .. }
            | Event::TasksRetried { .. }
            | Event::PoolChanged { .. }
            | Event::LoadSampled(_)
            | Event::AttemptsOverlapped { .. }
            | Event::OutputLost { .. }
            | Event::ProblemLasted { .. }
            | Event::ProblemEnded { .. }
            | Event::CoreTimeUsed { .. }
            | Event::Other => {}
        }
    }

    /// Returns the reconstructed status. Link traffic and latency are zero, as they are not logged.
    pub fn status(&self) -> StatusReply {
        let history = &self.history;
        let mut leased: BTreeMap<&ChildName, u32> = BTreeMap::new();
        for child in self.leased.values() {
            *leased.entry(child).or_default() += 1;
        }
        let links = self.children.iter().map(|(child, &(role, slots))| {
            let (site, name) = child.clone();
            LinkStatus {
                peer: Peer { role, site, name },
                is_below: true,
                slots,
                leased: leased.get(child).copied().unwrap_or(0),
                sent_bytes: 0,
                received_bytes: 0,
                rtt_us: 0,
            }
        });
        let pools = history.pools.pools.iter().map(|(label, size)| {
            let (site, name) = label.split_once('/').unwrap_or((label, ""));
            PoolSummary {
                site: site.to_owned(),
                name: name.to_owned(),
                size: *size,
                ..PoolSummary::default()
            }
        });
        let mut status = StatusReply {
            links: links.collect(),
            losses: history.repeated_attempts.clone().into_iter().collect(),
            ..StatusReply::default()
        };
        (status.failed, status.pools) = (history.failed, pools.collect());
        let tasks = &mut status.tasks;
        (tasks.submitted, tasks.accounted) = (history.submitted, history.ended());
        tasks.leased = self.leased.len() as u64;
        tasks.waiting = tasks.submitted.saturating_sub(tasks.accounted + tasks.leased);
        let open = tasks.waiting + tasks.leased;
        status.activity = history.load.samples().last().map(|sample| {
            let sampled = sample.phases;
            let load = Load {
                running: sampled.running,
                staging: sampled.staging,
                unreachable: sampled.unreachable,
                cores_milli: 0,
            };
            let phases = PhaseCounts {
                done: history.done,
                failed: history.failed,
                cancelled: history.cancelled,
                ..load.to_phases(open, sampled.waiting)
            };
            Box::new(ActivitySummary { phases, sites: Vec::new() })
        });
        status
    }
}

/// Maximum number of failed tasks to keep.
const FAILED_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_run_from_their_start_until_they_end_or_are_lost() {
        let log = crate::history::tests::sample_event_log();
        let mut lines: Vec<&str> = log.lines().collect();
        lines.insert(
            2,
            r#"{"event":"tasks_started","site":"a","name":"w1","ids":[1,2,10],"at_ms":1001000}"#,
        );
        let mut events = lines.into_iter().filter_map(crate::history::parse_event);
        let mut replay = Replay::default();
        // Apply the events in four batches, and take the (waiting, ended, leased) counts after
        // each.
        let counts = [3, 1, 9, 9].map(|event_count| {
            events.by_ref().take(event_count).for_each(|event| replay.add(event));
            let StatusReply { tasks, links, .. } = replay.status();
            (tasks.waiting, tasks.accounted, links.first().map(|link| link.leased))
        });
        assert_eq!(
            counts,
            [
                // The worker joins, ten tasks are submitted, and three start.
                (7, 0, Some(3)),
                // Task 1 ends.
                (7, 1, Some(2)),
                // Tasks 2 to 9 end, and task 10 is evicted.
                (1, 9, Some(0)),
                // Task 10 fails, and the worker leaves.
                (0, 10, None)
            ]
        );
        assert_eq!(replay.failed[0].task, TaskId(10));
    }
}
