//! Finds the later steps that a retry of a study leaves without some results of earlier steps.

use std::collections::BTreeSet;

use muster_proto::task::DependencyKind;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;

use super::{Row, Study};
use crate::dependency::TaskDependency;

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
        let (mut follows_retried, mut misses_new_rows) = (BTreeSet::new(), BTreeSet::new());
        for (index, run) in self.runs.iter().enumerate() {
            let (start, ended) = (&run.start, || Some(DependencyKind::Ended));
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
}
