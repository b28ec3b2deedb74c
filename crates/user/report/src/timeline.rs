//! Exports attempts as a timeline in Chrome's trace format, which Perfetto can open.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::history::{Event, parse_event};

/// Collects the start and end time of each ended task.
#[derive(Debug, Default)]
pub struct Timeline {
    /// Task runs, keyed by site and worker.
    runs: BTreeMap<(String, String), Vec<Run>>,
}

#[derive(Debug)]
struct Run {
    begin_ms: u64,
    end_ms: u64,
    details: Value,
}

impl Timeline {
    /// Adds a line of an event log. Only `task_ended` events are used.
    pub fn add_line(&mut self, line: &str) {
        let Some(Event::TaskEnded(record)) = parse_event(line) else {
            return;
        };
        let Some(ended_ms) = record.attempt_end_ms() else {
            return;
        };
        let details = json!({
            "name": if record.category.is_empty() { "task" } else { &record.category },
            "args": {
                "task": record.task.0,
                "state": record.state,
                "attempts": record.attempts,
                "command": record.shown_command().join(" "),
            },
        });
        let runs = self.runs.entry((record.site, record.host)).or_default();
        runs.push(Run {
            begin_ms: ended_ms.saturating_sub(record.wall.0 / 1_000),
            end_ms: ended_ms,
            details,
        });
    }

    /// Returns the trace as JSON, with one process (`pid`) per worker and one row (`tid`) per slot.
    ///
    /// In the trace format, `ph` is the event type: `M` names a process, and `X` is a time span.
    /// The span's start `ts` and length `dur` are in microseconds.
    pub fn to_json(mut self) -> String {
        let first_ms = self.runs.values().flatten().map(|run| run.begin_ms).min();
        let first_ms = first_ms.unwrap_or(0);
        let mut events = Vec::new();
        for (process, ((site, host), runs)) in (1_u64..).zip(&mut self.runs) {
            let name = format!("{site}/{host}");
            events.push(
                json!({"ph": "M", "pid": process, "name": "process_name", "args": {"name": name}}),
            );
            runs.sort_by_key(|run| (run.begin_ms, run.end_ms));
            // Put each run in the first free row. `rows` holds the time at which each row becomes
            // free.
            let mut rows: Vec<u64> = Vec::new();
            for run in runs {
                let free_row = rows.iter().position(|busy_until| *busy_until <= run.begin_ms);
                let row = free_row.unwrap_or_else(|| {
                    rows.push(0);
                    rows.len() - 1
                });
                rows[row] = run.end_ms;
                let mut event = run.details.clone();
                event["ph"] = json!("X");
                event["pid"] = json!(process);
                event["tid"] = json!(row + 1);
                event["ts"] = json!((run.begin_ms - first_ms) * 1_000);
                event["dur"] = json!((run.end_ms - run.begin_ms) * 1_000);
                events.push(event);
            }
        }
        json!({"displayTimeUnit": "ms", "traceEvents": events}).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_result_is_drawn_at_the_time_the_task_ran() {
        let mut timeline = Timeline::default();
        for times in [r#""ended_ms":3000"#, r#""ended_ms":9000,"run_ended_ms":3000"#] {
            timeline.add_line(&format!(
                r#"{{"event":"task_ended","task":1,"state":"done",{times},"wall":2000000}}"#
            ));
        }
        let trace: Value = serde_json::from_str(&timeline.to_json()).expect("JSON");
        // Event 0 names the worker. Event 2 is the run that was reported at 9 s. It ended at 3 s
        // like the other run, so both start at 0.
        assert_eq!(trace["traceEvents"][2]["ts"], json!(0));
    }

    #[test]
    fn concurrent_runs_get_separate_rows() {
        let mut timeline = Timeline::default();
        // Each task runs for 2 s, so only tasks 1 and 2 overlap.
        for (task, ended_ms) in [(1, 3_000), (2, 3_500), (3, 6_000)] {
            timeline.add_line(&format!(
                r#"{{"event":"task_ended","task":{task},"state":"done","site":"a","host":"w","ended_ms":{ended_ms},"wall":2000000}}"#
            ));
        }
        timeline.add_line(r#"{"event":"tasks_submitted","first":1}"#);
        let trace: Value = serde_json::from_str(&timeline.to_json()).expect("JSON");
        let runs = trace["traceEvents"].as_array().expect("the trace has a list of events");
        let rows: Vec<&Value> = runs[1..].iter().map(|run| &run["tid"]).collect();
        assert_eq!(rows, [&json!(1), &json!(2), &json!(1)]);
        assert_eq!((&runs[1]["ts"], &runs[3]["ts"]), (&json!(0), &json!(3_000_000)));
    }
}
