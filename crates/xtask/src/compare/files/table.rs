//! The results table of the file transfer comparison.

use std::fmt::Write as _;

use super::super::ROUNDS;
use super::super::table::median;
use super::copies::cores;
use super::load::FileWorkload;
use super::{Contender, Entry};

/// Formats each system's median time, in seconds and relative to `cp`. The column `sent/site` is
/// the bytes that the master sent to a site, divided by the size of the site's inputs, so 1 is
/// ideal.
pub fn format_table(load: &FileWorkload, entries: &[Entry]) -> String {
    let mut text = format!(
        "\n{} tasks, {} MiB shared, {} KiB in and {} KiB out of each, {} sites of {} workers, medians of {ROUNDS}\n\n",
        load.tasks,
        load.shared_bytes >> 20,
        load.own_bytes >> 10,
        load.own_bytes >> 10,
        load.sites,
        load.workers_per_site
    );
    let _ = writeln!(text, "{:<22} {:>8} {:>7} {:>12}", "system", "seconds", "of cp", "sent/site");
    let cp = entries.iter().find(|entry| entry.contender == Contender::Cp);
    for entry in entries {
        let median_time = median_seconds(entry);
        let ratio_to_cp = cp.map_or_else(
            || "-".to_owned(),
            |cp| format!("{:.2}", median_time / median_seconds(cp)),
        );
        let sent: Vec<f64> = entry.rounds.iter().filter_map(|round| round.sent_ratio).collect();
        let sent = match sent.as_slice() {
            [] => "-".to_owned(),
            sent => format!("{:.4}", median(sent)),
        };
        let name = entry.contender.name();
        let failure_note = match (entry.failed, entry.rounds.len()) {
            (false, _) => String::new(),
            (true, rounds) => format!("  failed after {rounds}"),
        };
        let _ = writeln!(
            text,
            "{name:<22} {median_time:>8.2} {ratio_to_cp:>7} {sent:>12}{failure_note}"
        );
    }
    let _ = write!(
        text,
        "\ncp and fs::copy do what a hierarchy does, {} at once, and run the same tasks.\n\
         sent/site: bytes from the master to a site, of the shared file and the own inputs of its tasks; for Muster\n\
         those of UDP and to the site with the most, for others contents alone and over all sites.\n\
         All run as an ordinary user. Muster's processes of a site are on one host and take files from each other.\n",
        cores()
    );
    let makeflow_systems = [Contender::WorkQueue, Contender::WorkQueueForemen, Contender::TaskVine];
    if entries.iter().any(|entry| makeflow_systems.contains(&entry.contender)) {
        text.push_str(
            "Work Queue and TaskVine are driven by makeflow. Without foremen \
             contents make one step less to the workers,\nand one less back; what \
             TaskVine's workers send each other, across sites too, is not \
             counted.\n",
        );
    }
    text
}

fn median_seconds(entry: &Entry) -> f64 {
    let seconds: Vec<f64> = entry.rounds.iter().map(|round| round.seconds).collect();
    median(&seconds)
}

#[cfg(test)]
mod tests {
    use super::super::Measurement;
    use super::super::load::tests::small_workload;
    use super::*;

    #[test]
    fn table_shows_time_relative_to_cp_and_bytes_sent() {
        let rounds_of = |seconds: [f64; 3], sent: Option<f64>| {
            let measurement = |seconds| Measurement { seconds, sent_ratio: sent };
            seconds.into_iter().map(measurement).collect()
        };
        let entries = [
            Entry {
                contender: Contender::Cp,
                rounds: rounds_of([2.0, 9.0, 1.0], None),
                failed: false,
            },
            Entry {
                contender: Contender::Muster,
                rounds: rounds_of([2.5, 2.4, 2.6], Some(1.01)),
                failed: false,
            },
        ];
        let text = format_table(&small_workload("table"), &entries);
        let mut lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        assert!(lines.any(|line| line == ["cp", "2.00", "1.00", "-"]), "{text}");
        assert!(lines.any(|line| line == ["Muster", "2.50", "1.25", "1.0100"]), "{text}");
        assert!(!text.contains("makeflow"), "{text}");
    }
}
