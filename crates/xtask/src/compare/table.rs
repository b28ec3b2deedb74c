//! Formats the results of the task throughput benchmark.

use std::fmt::Write as _;

use super::{Entry, System, Workload};

/// Formats each system's median rate, in tasks per second and relative to the baseline, a bare
/// spawn loop.
pub fn format_table(workload: &Workload, entries: &[Entry]) -> String {
    let mut text = String::new();
    let rounds = super::ROUNDS;
    let heading = format!(
        "{} tasks, {} workers on this machine, medians of {rounds}",
        workload.tasks, workload.workers
    );
    let _ = writeln!(
        text,
        "\n{heading}\n\n{:<26} {:<12} {:>10} {:>8}",
        "system", "task", "tasks/s", "of bare"
    );
    for entry in entries {
        let task = entry.program.file_name().unwrap_or_default().to_string_lossy();
        let rate = median(&entry.rates);
        let bare = entries
            .iter()
            .find(|other| other.system == System::Bare && other.program == entry.program);
        let ratio_to_bare = bare
            .map_or_else(|| "-".to_owned(), |bare| format!("{:.3}", rate / median(&bare.rates)));
        let _ = writeln!(
            text,
            "{:<26} {task:<12} {rate:>10.0} {ratio_to_bare:>8}",
            entry.system.name()
        );
    }
    if entries.iter().any(|entry| entry.system == System::WorkQueue) {
        text.push_str(
            "\nWork Queue is driven by makeflow, whose rules each start a shell \
             and bring back one empty file;\nits clock starts when its worker has \
             connected, and makeflow may have queued tasks by then.\n",
        );
    }
    text
}

/// Returns the median, or 0 for an empty slice.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn entry(system: System, program: &str, rates: &[f64]) -> Entry {
        Entry { system, program: PathBuf::from(program), rates: rates.to_vec() }
    }

    #[test]
    fn rates_are_shown_relative_to_baseline_with_same_program() {
        let workload =
            Workload { tasks: 10, workers: 2, scratch: PathBuf::new(), muster: PathBuf::new() };
        let entries = [
            entry(System::Bare, "/bin/true", &[1000.0, 900.0, 5000.0]),
            entry(System::MusterRun, "/bin/true", &[800.0, 700.0, 850.0]),
            entry(System::MusterRun, "/x/null", &[2000.0, 2000.0, 2000.0]),
        ];
        let text = format_table(&workload, &entries);
        let lines: Vec<Vec<&str>> =
            text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(lines.contains(&vec!["muster", "run", "true", "800", "0.800"]), "{text}");
        assert!(lines.contains(&vec!["muster", "run", "null", "2000", "-"]), "{text}");
    }
}
