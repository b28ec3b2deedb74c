//! Finds results that may be wrong although their tasks succeed, because of the order in which
//! tasks ran.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use muster_proto::task::DependencyKind;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_store::FileError;

use super::{Replacement, Row, Study, Try};
use crate::dependency::TaskDependency;
use crate::records::recorded_run::EntryReader;

impl Study {
    /// Returns the tasks whose rows miss results if all unsuccessful rows are retried now:
    ///
    /// - a successful `--after-end` or `--on-done` step, which does not run again;
    /// - an unsuccessful `--after-end` step in a sandbox, whose files are uploaded at once;
    /// - an unsuccessful merge, if an earlier step has got further rows that have yet to arrive.
    pub fn stale_steps(&self) -> TaskSet {
        let retried =
            Vec::from_iter(self.wanted_rows().filter(|row| row.task_to_retry().is_some()));
        let retried_runs = BTreeSet::from_iter(retried.iter().map(|row| row.last().run));
        let pending = self.wanted_rows().filter(|row| row.current().is_pending);
        let runs_with_new_rows = BTreeSet::from_iter(pending.map(|row| row.tries[0].run));
        let mut follows_retried = BTreeSet::new();
        let mut misses_new_rows = BTreeSet::new();
        for (index, run) in self.runs.iter().enumerate() {
            let start = &run.start;
            let ended = || Some(DependencyKind::Ended);
            if !start.dependencies.iter().any(|one| matches!(one, TaskDependency::Common(_))) {
                continue;
            }
            if retried.iter().any(|row| row.is_awaited_by(start, ended())) {
                follows_retried.insert(index);
            }
            let mut later_runs = runs_with_new_rows.range(index + 1..);
            if later_runs.any(|later| start.depends_on(&self.runs[*later].start)) {
                misses_new_rows.insert(index);
            }
        }
        let stale = self.wanted_rows().map(Row::current).filter(|one| {
            let follows_retried = follows_retried.contains(&one.run);
            if one.is_on_done {
                one.state == KnownState::Done && retried_runs.contains(&one.run)
            } else if one.is_unsuccessful() {
                follows_retried && !self.run_of(one).start.is_in_place
                    || misses_new_rows.contains(&one.run)
            } else {
                one.state == KnownState::Done && follows_retried
            }
        });
        TaskSet::of(stale.filter_map(|one| one.task))
    }

    /// Returns the successful steps that started before a later try of a predecessor had succeeded.
    pub fn find_outdated_steps(&self) -> Result<TaskSet, FileError> {
        // For each task that no longer counts: its run, and the successful try that counts instead.
        let mut repeated = BTreeMap::new();
        for row in &self.rows {
            let current = self.latest_of(row).current();
            let earlier = row.tries.iter().filter(|one| one.task != current.task);
            let earlier = earlier.filter(|_| current.state == KnownState::Done);
            repeated.extend(earlier.filter_map(|one| Some((one.task?, (one.run, current)))));
        }
        let mut reader = EntryReader::default();
        let mut outdated = TaskSet::default();
        let steps = self.wanted_rows().map(Row::current);
        // Most steps of a run share their predecessors, so search each range only once.
        let mut newest_by_range = HashMap::new();
        for step in steps.filter(|one| one.state == KnownState::Done && !repeated.is_empty()) {
            let dependencies = self.run_of(step).start.dependencies.iter();
            let dependencies = dependencies.filter_map(|all| all.of_task(step.number?));
            let mut predecessors = Vec::from_iter(dependencies.filter_map(|one| {
                *newest_by_range.entry((one.first, one.last)).or_insert_with(|| {
                    let tries = repeated.range(one.first..=one.last).map(|(_, (_, new))| *new);
                    tries.max_by_key(|new| new.task)
                })
            }));
            if step.is_on_done {
                let own =
                    repeated.values().filter(|(run, new)| *run == step.run && !new.is_on_done);
                predecessors.extend(own.map(|(_, new)| *new).max_by_key(|new| new.task));
            }
            for predecessor in predecessors.into_iter().filter(|new| new.task > step.task) {
                if self.started_before_end(step, predecessor, &mut reader)? {
                    outdated.extend(step.task.map(|task| (task, task)));
                }
            }
        }
        Ok(outdated)
    }

    /// Returns the successful tasks that started while a task that they replace still ran in place.
    pub fn find_overlapped_corrections(&self) -> Result<TaskSet, FileError> {
        let mut reader = EntryReader::default();
        let mut overlapped = TaskSet::default();
        for row in self.rows.iter().filter(|row| matches!(row.replacement, Replacement::By(_))) {
            let old = row.current();
            let new = self.latest_of(row).current();
            if self.run_of(old).start.is_in_place
                && new.state == KnownState::Done
                && self.started_before_end(new, old, &mut reader)?
            {
                overlapped.extend(new.task.map(|task| (task, task)));
            }
        }
        Ok(overlapped)
    }

    /// Returns whether the records show that `one` started before `other` had stopped running.
    fn started_before_end(
        &self,
        one: &Try,
        other: &Try,
        reader: &mut EntryReader,
    ) -> Result<bool, FileError> {
        let Some((offset, other_offset)) = one.end.zip(other.end) else {
            return Ok(false);
        };
        let end = reader.end(self.run_of(one), offset)?;
        let other_end = reader.end(self.run_of(other), other_offset)?;
        let has_run = !other_end.worker.is_empty();
        Ok(has_run && end.ended_ms.saturating_sub(end.wall_ms) < other_end.ended_ms)
    }
}
