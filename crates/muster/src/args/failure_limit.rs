//! Parses `--max-fails` and `--halt`, which stop a run when too many tasks have failed.

pub use muster_plan::task_options::failure_limit::{FailureLimit, parse_failure_limit};
use muster_session::run::RunPlan;

/// The value of `--halt`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HaltCondition {
    pub limit: FailureLimit,
    pub running_tasks: AtFailureLimit,
}

impl HaltCondition {
    /// Creates the condition of `--halt now` and `--max-fails`, which stops running tasks too.
    pub fn now(limit: FailureLimit) -> HaltCondition {
        HaltCondition { limit, running_tasks: AtFailureLimit::Stopped }
    }

    /// Makes the master enforce this condition, so that it still applies after the command exits.
    pub fn add_to(self, plan: &mut RunPlan) {
        let keeps_running = self.running_tasks == AtFailureLimit::Kept;
        let limit = self.limit.for_master(plan.ensemble.task_count(), keeps_running);
        plan.ensemble_mut().limit_failures(limit);
    }
}

/// What happens to running tasks when the failure limit is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtFailureLimit {
    /// Running tasks are told to exit.
    Stopped,
    /// Running tasks are allowed to finish.
    Kept,
}

/// Parses GNU parallel's halt condition: `now,fail=1` or `soon,fail=10%`.
///
/// # Errors
/// Returns a usage message if `text` has neither form.
pub fn parse_halt(text: &str) -> Result<HaltCondition, String> {
    let syntax_error = || {
        "expected now,fail=N or now,fail=P%, which tells running tasks to exit, or soon,fail=N, \
         which lets them finish"
            .to_owned()
    };
    let (running_tasks, condition) = match text.split_once(',') {
        Some(("now", condition)) => (AtFailureLimit::Stopped, condition),
        Some(("soon", condition)) => (AtFailureLimit::Kept, condition),
        Some(_) | None => return Err(syntax_error()),
    };
    let limit = match condition.strip_prefix("fail=").map(parse_failure_limit) {
        // Subtract one, because `fail=N` halts at the Nth failure, so it tolerates N - 1.
        Some(Ok(FailureLimit::Count(count @ 1..))) => FailureLimit::Count(count - 1),
        Some(Ok(limit @ FailureLimit::Percent(_))) => limit,
        Some(_) | None => return Err(syntax_error()),
    };
    Ok(HaltCondition { limit, running_tasks })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_limit_is_a_count_or_a_percentage() {
        assert_eq!(parse_failure_limit("0"), Ok(FailureLimit::Count(0)));
        assert_eq!(parse_failure_limit("5%").map(|fails| fails.of(412)), Ok(20));
        for (text, running_tasks) in
            [("now,fail=1", AtFailureLimit::Stopped), ("soon,fail=1", AtFailureLimit::Kept)]
        {
            let limit = FailureLimit::Count(0);
            let expected = HaltCondition { limit, running_tasks };
            assert_eq!(parse_halt(text), Ok(expected));
        }
        assert!(parse_halt("soon,done=1").is_err() && parse_halt("now,fail=0").is_err());
        for invalid in ["", "-1", "%", "101%", "x%", "NaN%"] {
            assert!(parse_failure_limit(invalid).is_err(), "{invalid:?}");
        }
    }
}
