//! Turns the problems that last into events, so that people can be notified of them.

use std::collections::BTreeMap;

use muster_proto::logs::event::{Event, LoggedProblem};

/// The problems of the latest statuses, by kind and site.
#[derive(Debug, Default)]
pub(super) struct ProblemTracker(BTreeMap<(String, Option<String>), Tracked>);

#[derive(Debug)]
struct Tracked {
    problem: LoggedProblem,
    seen_count: u32,
    /// The number of statuses in a row without the problem.
    missed_count: u32,
    is_logged: bool,
}

impl ProblemTracker {
    /// Takes note of a logged event, so that a restarted master neither repeats the beginning of a
    /// problem nor forgets its end.
    pub fn replay(&mut self, event: Event) {
        if let Event::ProblemLasted { problem, .. } = event {
            let tracked = Tracked { problem, seen_count: 0, missed_count: 0, is_logged: true };
            self.0.insert(key_of(&tracked.problem), tracked);
        } else if let Event::ProblemEnded { problem, .. } = event {
            self.0.remove(&key_of(&problem));
        }
    }

    /// Compares the problems of a status with the earlier ones, and returns the events to log.
    pub fn update(&mut self, now_ms: u64, problems: &[LoggedProblem]) -> Vec<Event> {
        self.0.values_mut().for_each(|tracked| tracked.missed_count += 1);
        for problem in problems {
            let new = || Tracked {
                problem: LoggedProblem { since_ms: now_ms, ..problem.clone() },
                seen_count: 0,
                missed_count: 0,
                is_logged: false,
            };
            let tracked = self.0.entry(key_of(problem)).or_insert_with(new);
            tracked.problem.text.clone_from(&problem.text);
            tracked.seen_count += 1;
            tracked.missed_count = 0;
        }
        let mut events = Vec::new();
        let at_ms = Some(now_ms);
        self.0.retain(|_, tracked| {
            let problem = || tracked.problem.clone();
            if tracked.missed_count >= MISSED_MAX {
                events.extend(
                    tracked.is_logged.then(|| Event::ProblemEnded { problem: problem(), at_ms }),
                );
                return false;
            }
            let has_lasted = now_ms >= tracked.problem.since_ms + LASTING_MS
                && tracked.seen_count >= SEEN_MIN
                && tracked.missed_count == 0;
            if has_lasted && !tracked.is_logged {
                events.push(Event::ProblemLasted { problem: problem(), at_ms });
                tracked.is_logged = true;
            }
            true
        });
        events
    }
}

fn key_of(problem: &LoggedProblem) -> (String, Option<String>) {
    (problem.kind.clone(), problem.site.clone())
}

const LASTING_MS: u64 = 600_000;
/// A problem that was seen only before and after a laptop's sleep has not lasted.
const SEEN_MIN: u32 = 3;
/// A problem ends once this many statuses lack it. A single status may lack a slow site's answer.
const MISSED_MAX: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_problem_is_logged_once_and_so_is_its_end() {
        let problem =
            |kind: &str| LoggedProblem { kind: kind.to_owned(), ..LoggedProblem::default() };
        let mut tracker = ProblemTracker::default();
        let mut log = Vec::new();
        for minute in 0..40 {
            // The long problem is missing from one status, and the master restarts during it.
            let long = (minute < 30 && minute != 5).then(|| problem("long"));
            let problems =
                Vec::from_iter(long.into_iter().chain((minute < 9).then(|| problem("short"))));
            if minute == 20 {
                tracker = ProblemTracker::default();
                log.iter().cloned().for_each(|event| tracker.replay(event));
            }
            log.extend(tracker.update(minute * 60_000, &problems));
        }

        let lasted = Some(600_000);
        let ended = Some(31 * 60_000);
        let expected = [
            Event::ProblemLasted { problem: problem("long"), at_ms: lasted },
            Event::ProblemEnded { problem: problem("long"), at_ms: ended },
        ];
        assert_eq!(format!("{log:?}"), format!("{expected:?}"));
    }
}
