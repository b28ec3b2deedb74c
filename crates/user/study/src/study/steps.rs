//! Groups the rows of a study into steps, and finds the rows that are forgotten.
//!
//! A row belongs to the last run that lists it. Runs with the same name are definitions of one step,
//! and so are a run and its retries. The last definition replaces the others.

use std::collections::HashMap;

use muster_proto::wire::KnownState;

use super::{Row, Standing, Study};

/// One recorded command, with its repetitions.
#[derive(Debug)]
pub struct Step {
    /// The index of the run that defines the step now.
    pub run: usize,
    /// The indices of that run's rows, in the order of its arguments.
    pub rows: Vec<usize>,
}

#[derive(PartialEq, Eq, Hash)]
enum StepKey<'a> {
    Name(&'a str),
    FirstRun(u64),
}

impl Study {
    /// Returns the step with this name.
    pub fn step_named(&self, name: &str) -> Option<usize> {
        self.steps.iter().position(|step| self.runs[step.run].start.step.as_deref() == Some(name))
    }

    /// Returns the step of the run with this number, which must be in the study.
    pub fn step_of_run(&self, number: u64) -> usize {
        self.step_by_run[self.runs.partition_point(|run| run.number < number)]
    }

    /// Returns `step NAME`, or `run NUMBER` for a step without a name.
    pub fn describe_step(&self, step: usize) -> String {
        let run = &self.runs[self.steps[step].run];
        let by_number = || format!("run {}", run.start.first_run.unwrap_or(run.number));
        run.start.step.as_ref().map_or_else(by_number, |name| format!("step {name}"))
    }

    /// Returns the rows of a step that are neither forgotten nor dismissed, without `--on-done`.
    pub fn rows_of_step(&self, step: usize) -> impl Iterator<Item = &Row> {
        let rows = self.steps[step].rows.iter().map(|index| &self.rows[*index]);
        rows.filter(|row| row.is_wanted() && !row.last().is_on_done)
    }

    pub(super) fn find_steps(&mut self) {
        let mut step_by_key = HashMap::new();
        // For each row: the last run that lists it, and its position there.
        let mut homes = Vec::from_iter(self.rows.iter().map(|row| {
            let tries = row.tries.iter().map(|one| (one.run, one.number.unwrap_or(u64::MAX)));
            tries.max_by_key(|(run, _)| *run).unwrap_or_default()
        }));
        for (index, run) in self.runs.iter().enumerate() {
            let key = match &run.start.step {
                Some(name) => StepKey::Name(name),
                None => StepKey::FirstRun(run.start.first_run.unwrap_or(run.number)),
            };
            let step = *step_by_key.entry(key).or_insert(self.steps.len());
            if step == self.steps.len() {
                self.steps.push(Step { run: index, rows: Vec::new() });
            }
            self.steps[step].run = index;
            self.step_by_run.push(step);
            for (identity, position) in run.inherited.iter().zip(1..) {
                if let Some(&row) = self.row_by_identity.get(identity)
                    && homes[row].0 <= index
                {
                    homes[row] = (index, position);
                }
            }
        }
        for (index, row) in self.rows.iter_mut().enumerate() {
            let (run, _) = homes[index];
            row.step = self.step_by_run[run];
            row.is_in_project |= self.runs[run].start.step.is_some();
            if self.steps[row.step].run == run {
                self.steps[row.step].rows.push(index);
            } else {
                row.standing = Standing::Gone;
            }
        }
        self.steps.iter_mut().for_each(|step| step.rows.sort_by_key(|row| homes[*row].1));
    }

    /// Marks the rows that have lost all their declared files to later rows.
    pub(super) fn find_owners(&mut self) {
        if self.runs.len() < 2 {
            return;
        }
        let rows = self.rows.iter().enumerate();
        let mut claims = Vec::from_iter(
            rows.flat_map(|(index, row)| self.owned_files(row).map(move |file| (file, index))),
        );
        claims.sort_unstable_by_key(|(file, row)| (*file, self.rows[*row].last().order, *row));
        claims.dedup();
        // For each row: the number of files that it has lost, and the last row that took one.
        let mut losses = HashMap::<usize, (usize, usize)>::new();
        for claims in claims.chunk_by(|one, next| one.0 == next.0) {
            for (position, (_, row)) in claims.iter().enumerate() {
                let mut later = claims[position + 1..].iter().rev().take(COMPARED_CLAIMS_MAX);
                if let Some((_, owner)) = later.find(|(_, later)| self.takes_over(*later, *row)) {
                    let (count, last) = losses.entry(*row).or_insert((0, *owner));
                    *count += 1;
                    *last = *owner;
                }
            }
        }
        let mut losses = Vec::from_iter(losses);
        losses.sort_unstable_by_key(|(row, _)| self.rows[*row].last().order);
        for (row, (count, owner)) in losses {
            if count >= self.owned_files(&self.rows[row]).count() {
                self.rows[row].standing = Standing::ReplacedBy(owner);
                self.rows[owner].is_in_project |= self.rows[row].is_in_project;
            }
        }
    }

    /// Returns the digests of the files that a row declares by name.
    pub fn owned_files(&self, row: &Row) -> impl Iterator<Item = u64> + use<'_> {
        let last = row.last_planned().and_then(|one| Some((self.run_of(one), one.planned?)));
        last.into_iter().flat_map(|(run, offset)| run.owned_files(offset))
    }

    /// Returns whether a file that both rows declare passes to the row that was submitted later.
    fn takes_over(&self, later: usize, earlier: usize) -> bool {
        let later = &self.rows[later];
        let earlier = &self.rows[earlier];
        let is_withdrawn = later.is_dismissed() && earlier.current().state == KnownState::Done;
        later.last().order > earlier.last().order
            && later.standing != Standing::Gone
            && (later.step != earlier.step || earlier.standing == Standing::Gone)
            && !is_withdrawn
            && !self.waits_for(later, earlier)
            && !self.waits_for(earlier, later)
    }

    /// Returns whether `row` is in a later step of the same pipeline as `other`.
    pub fn waits_for(&self, row: &Row, other: &Row) -> bool {
        let start = &self.run_of(row.last()).start;
        start.depends_on(&self.run_of(other.last()).start)
            || other
                .tries
                .iter()
                .filter_map(|one| one.task)
                .any(|task| start.names_predecessor(task))
    }
}

/// How many later rows with the same file are compared with one row. This bounds a quadratic search
/// among the rows of a step that share a log.
const COMPARED_CLAIMS_MAX: usize = 64;
