//! Finds the rows that did not run on the present results of their predecessors.

use std::collections::{BTreeMap, HashMap};

use muster_proto::TaskId;
use muster_proto::task::{Dependency, DependencyKind};
use muster_proto::wire::KnownState;

use super::{Order, Standing, Study, Try};
use crate::dependency::{StepWait, TaskDependency};
use crate::records::run_record::RunStart;

/// A change of a predecessor's result: when it was submitted, and the index of its run.
type Change = (Order, usize);

impl Study {
    /// Sets [`Row::is_stale`](super::Row::is_stale).
    pub(super) fn find_stale(&mut self) {
        let has_predecessors =
            |start: &RunStart| !start.dependencies.is_empty() || !start.awaited_steps.is_empty();
        if !self.runs.iter().any(|run| has_predecessors(&run.start)) {
            return;
        }
        let changes = self.changes_by_task();
        let mut common_by_run = HashMap::new();
        for index in 0..self.rows.len() {
            let row = &self.rows[index];
            let one = row.current();
            let run = self.run_of(one);
            if one.is_unsuccessful() || one.is_on_done || !has_predecessors(&run.start) {
                continue;
            }
            let start = &run.start;
            let common =
                *common_by_run.entry(one.run).or_insert_with(|| self.last_common(start, &changes));
            let each =
                start.dependencies.iter().filter(|all| matches!(all, TaskDependency::Each(_)));
            let each = each.filter_map(|all| all.of_task(one.number?));
            let own = each.filter_map(|dependency| self.last_change(start, &dependency, &changes));
            let accepted_up_to =
                run.acceptance(row.identity, one.planned).map_or(0, |all| all.newest_run);
            let is_stale = own
                .chain(common)
                .any(|order| order > one.order && order.newest_run > accepted_up_to);
            self.rows[index].is_stale = is_stale;
        }
    }

    /// Returns what has happened to the row of each task that no longer gives the row's result.
    fn changes_by_task(&self) -> BTreeMap<TaskId, Change> {
        let mut changes = BTreeMap::new();
        let is_joined = self.is_run_in_project.contains(&true);
        for row in &self.rows {
            let latest = self.latest_of(row);
            let current = latest.current();
            let change = if latest.standing == Standing::Gone {
                let run = self.steps[latest.step].run;
                (Order::of_run(self.runs[run].number), run)
            } else if latest.is_dismissed() && current.state != KnownState::Done {
                continue;
            } else {
                (current.order, current.run)
            };
            let is_earlier = |one: &&Try| one.order < change.0;
            let tasks = row
                .tries
                .iter()
                .filter(is_earlier)
                .filter_map(|one| if is_joined { one.task } else { one.order.recorded_task() });
            changes.extend(tasks.map(|task| (task, change)));
        }
        changes
    }

    /// Returns the last change among the predecessors that all rows of a run share.
    fn last_common(&self, start: &RunStart, changes: &BTreeMap<TaskId, Change>) -> Option<Order> {
        let by_task = start.dependencies.iter().filter_map(|dependency| match dependency {
            TaskDependency::Common(common) => self.last_change(start, common, changes),
            TaskDependency::Each(_) => None,
        });
        // A named step may also have gained rows.
        let names = start
            .awaited_steps
            .iter()
            .filter(|(_, wait)| matches!(wait, StepWait::Succeeded | StepWait::Ended));
        let steps = names.filter_map(|(name, _)| self.step_named(name));
        let tries = steps.flat_map(|step| self.rows_of_step(step)).map(|row| row.current());
        let by_name = tries.filter(|one| !self.run_of(one).start.depends_on(start));
        by_task.chain(by_name.map(|one| one.order)).max()
    }

    fn last_change(
        &self,
        start: &RunStart,
        dependency: &Dependency,
        changes: &BTreeMap<TaskId, Change>,
    ) -> Option<Order> {
        // A retry does not undo a failure.
        if dependency.kind == DependencyKind::Failed {
            return None;
        }
        let changes = changes.range(dependency.first..=dependency.last).map(|(_, change)| change);
        // In a loop of rounds, the next round repeats a predecessor after this step.
        let changes = changes.filter(|(_, run)| !self.runs[*run].start.depends_on(start));
        changes.map(|(order, _)| *order).max()
    }
}
