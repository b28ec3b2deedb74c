//! Decides what a resume or a retry does with each row (guarantee U2).
//!
//! [`decide`] is a pure function of what is known about the rows. The rows of all steps are in one
//! list, and refer to each other by their indices there.

use std::fmt;
use std::ops::Range;

/// What is known about one row.
#[derive(Clone, Debug, Default)]
pub struct RowFacts {
    pub state: RowState,
    /// Whether the master has the last try, unfinished or with a result to download.
    pub is_pending: bool,
    /// Why the last try is not current, apart from deleted outputs.
    pub change: Option<Reason>,
    /// An output that has been deleted.
    pub deleted: Option<Box<str>>,
    /// Why Muster cannot tell what is right for this row.
    pub doubt: Option<Box<str>>,
    pub wish: Wish,
    /// The predecessors that only this row has.
    pub predecessors: Predecessors,
}

/// The state of a row's last try.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RowState {
    #[default]
    New,
    Unfinished,
    Succeeded,
    Failed,
    /// The try was cancelled, interrupted or lost.
    Stopped,
}

/// What the user has asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wish {
    /// Run the row unless it is current.
    #[default]
    Update,
    /// Run the row even if it is current or in doubt.
    Repeat,
    /// Run the row only if a predecessor runs, or a row that runs needs its deleted output.
    Follow,
    /// Never run the row, because it was dismissed or belongs to another step.
    Leave,
}

/// The rows that a row or a step waits for.
#[derive(Clone, Debug, Default)]
pub struct Predecessors {
    /// The rows that must succeed.
    pub required: Vec<usize>,
    /// The rows that only have to end.
    pub ended: Vec<usize>,
    /// Whether a task outside the list must succeed, and has not.
    pub has_unsuccessful: bool,
}

/// One step. Its predecessors come earlier in the list of rows.
#[derive(Clone, Debug, Default)]
pub struct StepFacts {
    pub rows: Range<usize>,
    /// The predecessors of all its rows.
    pub predecessors: Predecessors,
    /// Whether the rows get their predecessors' files only after a download, and so cannot be
    /// submitted together with them.
    pub needs_download: bool,
}

/// The options in which resumes and retries differ.
#[derive(Clone, Copy, Debug, Default)]
pub struct Policy {
    /// `--resume`: failures are reported instead of repeated.
    pub keeps_failures: bool,
    /// `--keep-outdated`: outdated successes are accepted, and doubts are settled.
    pub keeps_outdated: bool,
    /// Whether a deleted output is made again only if a row that runs needs it.
    pub keeps_deleted: bool,
}

/// What happens to a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Keep,
    /// Keep an outdated or doubtful success, and regard it as current from now on.
    Accept,
    /// Take over the task that the master has.
    Adopt,
    /// Run the row. An unfinished try is cancelled first.
    Run(Reason),
    Refuse(Box<str>),
}

/// Why a row runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    New,
    Selected,
    Failed,
    Stopped,
    Command,
    /// An unfinished try has options that cannot be updated.
    Options,
    Predecessor,
    Input(Box<str>),
    Deleted(Box<str>),
    Overwritten(Box<str>),
}

/// Returns the action for each of `rows`.
pub fn decide(steps: &[StepFacts], rows: &[RowFacts], policy: Policy) -> Vec<Action> {
    let mut decision = Decision {
        rows,
        policy,
        actions: vec![Action::Keep; rows.len()],
        is_needed: vec![!policy.keeps_deleted; rows.len()],
    };
    // A row that makes a deleted output again has followers of its own, which may need more.
    loop {
        steps.iter().for_each(|step| decision.decide_step(step));
        if !decision.mark_needed(steps) {
            return decision.actions;
        }
    }
}

struct Decision<'a> {
    rows: &'a [RowFacts],
    policy: Policy,
    actions: Vec<Action>,
    /// Whether each row's outputs must exist.
    is_needed: Vec<bool>,
}

/// What is going to happen to some predecessors.
#[derive(Clone, Copy)]
struct Outlook {
    has_run: bool,
    has_pending: bool,
    has_unsuccessful: bool,
}

impl Decision<'_> {
    fn decide_step(&mut self, step: &StepFacts) {
        let common = self.outlook(&step.predecessors);
        for index in step.rows.clone() {
            let row = &self.rows[index];
            debug_assert!(row.predecessors.required.iter().all(|other| *other < step.rows.start));
            let own = self.outlook(&row.predecessors);
            let action = self.decide_row(index, common.has_run || own.has_run);
            self.actions[index] = if !matches!(action, Action::Run(_)) {
                action
            } else if common.has_unsuccessful || own.has_unsuccessful {
                Action::Refuse("a predecessor has not succeeded, and does not run again".into())
            } else if step.needs_download && (common.has_pending || own.has_pending) {
                Action::Refuse(NEEDS_DOWNLOAD.into())
            } else {
                action
            };
        }
    }

    fn decide_row(&self, index: usize, has_new_predecessor: bool) -> Action {
        let row = &self.rows[index];
        let policy = self.policy;
        let keep = if row.is_pending { Action::Adopt } else { Action::Keep };
        let deleted = row.deleted.clone().filter(|_| self.is_needed[index]).map(Reason::Deleted);
        let reason = match (row.wish, row.state) {
            (Wish::Leave, _) => return Action::Keep,
            (Wish::Repeat, state) if state != RowState::Unfinished => {
                return Action::Run(Reason::Selected);
            }
            _ if has_new_predecessor => Some(Reason::Predecessor),
            (Wish::Follow, _) => deleted,
            (_, RowState::New) => Some(Reason::New),
            (_, RowState::Stopped) => Some(Reason::Stopped),
            (_, RowState::Failed) => (!policy.keeps_failures).then_some(Reason::Failed),
            (_, RowState::Unfinished) => row.change.clone(),
            (_, RowState::Succeeded) if policy.keeps_outdated => deleted,
            (_, RowState::Succeeded) => row.change.clone().or(deleted),
        };
        let is_success = row.state == RowState::Succeeded;
        let doubt = row.doubt.clone().filter(|_| !policy.keeps_outdated);
        match (reason, doubt) {
            // Running a success again settles the doubt about its files.
            (Some(_), Some(doubt)) if !is_success => Action::Refuse(doubt),
            (Some(reason), _) => Action::Run(reason),
            (None, _) if !is_success || row.wish == Wish::Follow => keep,
            (None, Some(doubt)) => Action::Refuse(doubt),
            (None, None) if row.change.is_some() || row.doubt.is_some() => Action::Accept,
            (None, None) => keep,
        }
    }

    fn outlook(&self, predecessors: &Predecessors) -> Outlook {
        let runs = |index: &usize| matches!(self.actions[*index], Action::Run(_));
        let is_refused = |index: &usize| matches!(self.actions[*index], Action::Refuse(_));
        let is_unsuccessful = |index: &usize| {
            let state = self.rows[*index].state;
            !runs(index) && !matches!(state, RowState::Succeeded | RowState::Unfinished)
        };
        let all = || predecessors.required.iter().chain(&predecessors.ended);
        Outlook {
            has_run: all().any(runs),
            has_pending: all().any(|index| runs(index) || self.rows[*index].is_pending),
            has_unsuccessful: predecessors.has_unsuccessful
                || predecessors.required.iter().any(|row| is_refused(row) || is_unsuccessful(row)),
        }
    }

    /// Marks the predecessors of the rows that run. Returns whether one of them lacks an output.
    fn mark_needed(&mut self, steps: &[StepFacts]) -> bool {
        let mut has_found = false;
        for step in steps {
            let running =
                step.rows.clone().filter(|index| matches!(self.actions[*index], Action::Run(_)));
            let own = running.clone().flat_map(|index| &self.rows[index].predecessors.required);
            let common = running.take(1).flat_map(|_| &step.predecessors.required);
            for &index in own.chain(common) {
                let was_needed = std::mem::replace(&mut self.is_needed[index], true);
                has_found |= !was_needed && self.rows[index].deleted.is_some();
            }
        }
        has_found
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::New => f.write_str("is new"),
            Reason::Selected => f.write_str("is selected"),
            Reason::Failed => f.write_str("has failed"),
            Reason::Stopped => f.write_str("was cancelled or interrupted"),
            Reason::Command => f.write_str("its command has changed"),
            Reason::Options => f.write_str("its options or variables have changed"),
            Reason::Predecessor => f.write_str("its predecessors have other results"),
            Reason::Input(path) => write!(f, "{path} has changed"),
            Reason::Deleted(path) => write!(f, "{path} is missing"),
            Reason::Overwritten(path) => write!(f, "another task has overwritten {path}"),
        }
    }
}

const NEEDS_DOWNLOAD: &str = "the files of an earlier step must arrive first; run `muster wait .`, and then `muster retry .`";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_output_is_made_again_only_for_a_row_that_runs() {
        // Rows 0 and 1 have lost their outputs. Row 2 waits for 0, and rows 3 and 4 for 1.
        let deleted = RowFacts { deleted: Some("out".into()), ..row(RowState::Succeeded, &[]) };
        let rows = [
            deleted.clone(),
            deleted,
            row(RowState::Succeeded, &[0]),
            row(RowState::Failed, &[1]),
            row(RowState::Succeeded, &[1]),
        ];
        let steps = [0..2, 2..5].map(|rows| StepFacts { rows, ..StepFacts::default() });

        let actions = decide(&steps, &rows, Policy { keeps_deleted: true, ..Policy::default() });

        let follows = Action::Run(Reason::Predecessor);
        let remade = Action::Run(Reason::Deleted("out".into()));
        assert_eq!(actions, [Action::Keep, remade, Action::Keep, follows.clone(), follows]);
    }

    fn row(state: RowState, required: &[usize]) -> RowFacts {
        let predecessors = Predecessors { required: required.to_vec(), ..Predecessors::default() };
        RowFacts { state, predecessors, ..RowFacts::default() }
    }
}
