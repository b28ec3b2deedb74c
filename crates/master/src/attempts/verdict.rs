//! Decides whether a reported result is accepted. Each task must get exactly one outcome, computed
//! from the accepted outputs of its predecessors. See M2 and M10 in `docs/reference/guarantees.md`.
//!
//! Reports can arrive late, twice, or from children that were considered lost. The module `results`
//! collects the facts and acts on the verdict. The decision itself is a pure function.

use muster_proto::task::FileRef;

/// What the master knows when a child reports the result of an attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResultFacts {
    pub end: ResultKind,
    /// Whether the task still depends on a predecessor that has no outcome. The task can have run
    /// anyway, because a site may run a whole chain of tasks before the master accepts any result.
    pub is_dependent: bool,
    /// Whether the attempt was based on the accepted results of its predecessors.
    pub has_valid_basis: bool,
    /// `None` if the attempt is the task's current lease at the reporting child.
    pub late: Option<LateFacts>,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultKind {
    Success,
    /// A failure or an interruption.
    Failure,
    /// The attempt could not get an output that an earlier task left at a site. The file exists
    /// elsewhere or can be recomputed.
    LacksSiteOutput(FileRef),
    /// The attempt lacked a file that a new attempt may not need: an output that has since been
    /// recomputed, or a checkpoint from before a restore.
    LacksOutdatedInput,
    /// The attempt lacked any other input.
    LacksInput,
}

/// Extra facts about a late result, one whose attempt is not the task's current lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LateFacts {
    /// Whether the attempt is plausible: the task is unfinished, the master may have created the
    /// attempt, and the task's inputs have not changed since.
    pub may_exist: bool,
    /// Whether another child holds an attempt at the task.
    pub is_held_elsewhere: bool,
    /// Whether the late attempt has saved more progress than the task's checkpoint and current
    /// attempt have.
    pub has_later_checkpoint: bool,
    pub rival: Rival,
}

/// What a late result competes with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rival {
    /// The task has had no attempt since the master started.
    Nothing,
    /// An earlier report of the same result, whose files are arriving.
    SameResult,
    /// The task is queued or leased again, or the files of an interrupted attempt with less
    /// progress than the late result are arriving.
    UnfinishedWork,
    /// Another result, whose files are arriving.
    OtherResult,
}

/// What the master does with a result. The child gets an acknowledgement in every case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The result is accepted under the current lease.
    Accept,
    /// The result is accepted, and replaces any other attempt at the task.
    AcceptLate,
    /// The result has no effect on the task.
    Ignore,
    /// The attempt used predecessor results that were not accepted. The task waits for its
    /// predecessors again.
    Discard,
    /// The task runs again when this file is available.
    AwaitOutput(FileRef),
    /// The task runs again with its current inputs.
    Restage,
}

/// Returns the verdict on a result.
pub(crate) fn judge(facts: ResultFacts) -> Verdict {
    let lacks_input = !matches!(facts.end, ResultKind::Success | ResultKind::Failure);
    // Do not blame a task for a missing input while its predecessors have no outcomes. The site may
    // have lost the predecessors' outputs before the master received them.
    if !facts.has_valid_basis || facts.is_dependent && lacks_input {
        return Verdict::Discard;
    }
    let Some(late) = facts.late else {
        return match facts.end {
            ResultKind::LacksSiteOutput(file) => Verdict::AwaitOutput(file),
            ResultKind::LacksOutdatedInput => Verdict::Restage,
            ResultKind::Success | ResultKind::Failure | ResultKind::LacksInput => Verdict::Accept,
        };
    };
    // A task that still waits for predecessors is leased only to the site that runs them. If that
    // is now another site, the predecessors' current attempts are there too, so ignore this result.
    if !late.may_exist || facts.is_dependent && late.is_held_elsewhere {
        return Verdict::Ignore;
    }
    let is_accepted = match late.rival {
        Rival::SameResult => true,
        // Do not fail the task for a missing input. The file may be at a site, and a new attempt
        // can wait for it.
        Rival::Nothing => !lacks_input || late.has_later_checkpoint,
        // Ignore a failure, because another attempt may still succeed.
        Rival::UnfinishedWork => facts.end == ResultKind::Success || late.has_later_checkpoint,
        Rival::OtherResult => false,
    };
    if is_accepted { Verdict::AcceptLate } else { Verdict::Ignore }
}

#[cfg(test)]
mod tests {
    use super::ResultKind::{Failure, LacksInput, LacksOutdatedInput, LacksSiteOutput, Success};
    use super::Rival::{Nothing, OtherResult, SameResult, UnfinishedWork};
    use super::Verdict::{Accept, AcceptLate, AwaitOutput, Discard, Ignore, Restage};
    use super::*;

    const FILE: FileRef = FileRef { digest: muster_proto::Digest([7; 32]), bytes: 1 };
    const CURRENT: ResultFacts =
        ResultFacts { end: Success, is_dependent: false, has_valid_basis: true, late: None };
    const LATE: LateFacts = LateFacts {
        may_exist: true,
        is_held_elsewhere: false,
        has_later_checkpoint: false,
        rival: UnfinishedWork,
    };

    #[test]
    fn current_result_is_accepted_unless_its_inputs_were_wrong() {
        for (end, awaits_predecessor, used_accepted_inputs, expected) in [
            (Success, false, true, Accept),
            (Failure, true, true, Accept),
            (LacksInput, false, true, Accept),
            (LacksSiteOutput(FILE), false, true, AwaitOutput(FILE)),
            (LacksOutdatedInput, false, true, Restage),
            (LacksInput, true, true, Discard),
            (Success, false, false, Discard),
        ] {
            let facts = ResultFacts {
                end,
                is_dependent: awaits_predecessor,
                has_valid_basis: used_accepted_inputs,
                late: None,
            };
            assert_eq!(judge(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn late_result_is_accepted_if_it_is_ahead_of_its_rival() {
        for (end, has_later_checkpoint, rival, expected) in [
            (Failure, false, Nothing, AcceptLate),
            (LacksInput, false, Nothing, Ignore),
            (Failure, false, SameResult, AcceptLate),
            (Success, false, UnfinishedWork, AcceptLate),
            (Failure, true, UnfinishedWork, AcceptLate),
            (Failure, false, UnfinishedWork, Ignore),
            (Success, false, OtherResult, Ignore),
        ] {
            let late = Some(LateFacts { has_later_checkpoint, rival, ..LATE });
            let facts = ResultFacts { end, late, ..CURRENT };
            assert_eq!(judge(facts), expected, "{facts:?}");
        }
    }

    #[test]
    fn late_success_is_ignored_if_unknown_or_dependent_and_held_elsewhere() {
        for (is_plausible, awaits_predecessor, is_held_elsewhere, expected) in [
            (false, false, false, Ignore),
            (true, true, true, Ignore),
            (true, true, false, AcceptLate),
            (true, false, true, AcceptLate),
        ] {
            let late = Some(LateFacts { may_exist: is_plausible, is_held_elsewhere, ..LATE });
            let facts = ResultFacts { is_dependent: awaits_predecessor, late, ..CURRENT };
            assert_eq!(judge(facts), expected, "{facts:?}");
        }
    }
}
