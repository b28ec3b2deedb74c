//! Checks the simulator's accuracy, by comparing a real and a simulated run of the same workload.

use std::collections::BTreeMap;

use muster_sim::run::RunReport;
use muster_sim::validation::{HostParameters, MASTER, mean_completion_times_s};
use serde::Serialize;

use muster_report::amounts;
use muster_report::table::Table;

/// The key figures of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct RunSummary {
    /// Seconds from the submit to the last outcome.
    pub makespan_s: f64,
    /// Tasks submitted.
    pub tasks: u64,
    /// Attempts leased to foremen.
    pub attempts: u64,
    /// Tasks that succeeded.
    pub results: u64,
    pub failed: u64,
    /// Attempts that were lost.
    pub losses: u64,
    /// Traffic between the master and each foreman, by site.
    pub links: Vec<LinkTraffic>,
    /// Mean seconds from the first submit to a task's outcome, by category. Empty if not measured.
    pub mean_ends_s: BTreeMap<String, f64>,
}

/// Traffic between the master and a foreman. A real run counts the payload of all datagrams,
/// including QUIC overhead. A simulated run counts messages and files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LinkTraffic {
    /// The foreman's site.
    pub site: String,
    /// Bytes from the master to the foreman.
    pub down_bytes: u64,
    /// Bytes from the foreman to the master.
    pub up_bytes: u64,
}

impl RunSummary {
    /// Summarizes a simulated run.
    pub fn of_simulation(report: &RunReport) -> RunSummary {
        let links = report.links.iter();
        let links = links.filter(|link| link.upper == MASTER);
        RunSummary {
            makespan_s: report.makespan_s,
            mean_ends_s: mean_completion_times_s(
                report.tasks.iter().map(|task| (&*task.category, task.submitted_s..task.ended_s)),
            ),
            tasks: report.submitted,
            attempts: report.assigned,
            results: report.received,
            failed: report.failed,
            losses: report.losses.values().sum(),
            links: links
                .map(|link| LinkTraffic {
                    site: link.lower.clone(),
                    down_bytes: link.bytes_down + link.files_down,
                    up_bytes: link.bytes_up + link.files_up,
                })
                .collect(),
        }
    }
}

/// Returns the measured parameters of the host as a table.
pub fn host_table(host: &HostParameters) -> Table {
    let mut table = Table::new("measured on this machine", ["", "value"]);
    let times = [
        ("fsync", host.fsync_us),
        ("a message, one way", host.latency_us),
        ("starting and ending a task", host.start_us),
        ("starting and ending a script", host.script_us),
        ("a killed worker is back after", host.back_us),
    ];
    for (name, us) in times {
        table.push([name.to_owned(), amounts::seconds(us as f64 / 1e6)]);
    }
    let rate = amounts::bytes(host.bytes_per_s as f64) + "/s";
    table.push(["a transfer".to_owned(), rate]);
    table
}

/// The real and the simulated run of one workload.
#[derive(Clone, Debug)]
pub struct ValidationResult {
    pub workload: String,
    pub description: String,
    pub real: RunSummary,
    pub simulated: RunSummary,
    /// Wall-clock seconds that the simulation took.
    pub simulating_s: f64,
    /// Whether the workload keeps a CPU at or near saturation, in which case a larger error is
    /// tolerated.
    pub is_saturated: bool,
}

impl ValidationResult {
    /// Returns the simulated makespan divided by the real one.
    pub fn ratio(&self) -> f64 {
        self.simulated.makespan_s / self.real.makespan_s
    }

    /// Returns whether the simulated makespan is within [`Self::error_max`] of the real one.
    pub fn is_within_tolerance(&self) -> bool {
        (self.ratio() - 1.0).abs() <= self.error_max()
    }

    /// Returns the tolerated relative error of the simulated makespan.
    pub fn error_max(&self) -> f64 {
        if self.is_saturated { 0.25 } else { 0.10 }
    }

    /// Renders both runs as a table, followed by whether the makespan is within tolerance.
    pub fn text(&self) -> String {
        let caption = format!("{}: {}", self.workload, self.description);
        let mut table = Table::new(caption, ["", "real", "simulated", "simulated / real"]);
        let real = &self.real;
        let simulated = &self.simulated;
        let mut row =
            |name: &str, format_value: &dyn Fn(f64) -> String, real: f64, simulated: f64| {
                let ratio = amounts::ratio(simulated, real);
                table.push([name.to_owned(), format_value(real), format_value(simulated), ratio]);
            };
        let time = |seconds: f64| format!("{seconds:.2} s");
        row("makespan", &time, real.makespan_s, simulated.makespan_s);
        for ((category, real), simulated) in
            real.mean_ends_s.iter().zip(simulated.mean_ends_s.values())
        {
            row(&format!("mean end of {category}"), &time, *real, *simulated);
        }
        let count = |count: f64| format!("{count:.0}");
        for (name, count_of) in COUNTS {
            row(name, &count, count_of(real) as f64, count_of(simulated) as f64);
        }
        for (real, simulated) in real.links.iter().zip(&simulated.links) {
            let down = format!("bytes to {}", real.site);
            let up = format!("bytes from {}", real.site);
            let bytes = amounts::bytes;
            row(&down, &bytes, real.down_bytes as f64, simulated.down_bytes as f64);
            row(&up, &bytes, real.up_bytes as f64, simulated.up_bytes as f64);
        }
        table.plain() + &self.verdict_line()
    }

    fn verdict_line(&self) -> String {
        let error_percent = (self.ratio() - 1.0) * 100.0;
        let tolerance_percent = self.error_max() * 100.0;
        let check = if self.is_within_tolerance() { "within" } else { "beyond" };
        format!(
            "  the simulated makespan is off by {error_percent:+.1} %, {check} {tolerance_percent:.0} %; simulating took {:.2} s\n",
            self.simulating_s
        )
    }
}

type CountGetter = fn(&RunSummary) -> u64;

const COUNTS: [(&str, CountGetter); 5] = [
    ("tasks", |side| side.tasks),
    ("attempts", |side| side.attempts),
    ("results", |side| side.results),
    ("failed", |side| side.failed),
    ("losses", |side| side.losses),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn result(simulated_s: f64) -> ValidationResult {
        let run = |makespan_s| RunSummary {
            mean_ends_s: BTreeMap::new(),
            makespan_s,
            tasks: 10,
            attempts: 12,
            results: 10,
            failed: 0,
            losses: 2,
            links: vec![LinkTraffic {
                site: "site-a".to_owned(),
                down_bytes: 2_000_000,
                up_bytes: 5_000,
            }],
        };
        ValidationResult {
            workload: "churn".to_owned(),
            description: "ten tasks".to_owned(),
            real: run(10.0),
            simulated: run(simulated_s),
            simulating_s: 0.25,
            is_saturated: false,
        }
    }

    #[test]
    fn tolerance_is_ten_percent_in_both_directions() {
        for (simulated_s, is_near) in [(9.01, true), (10.99, true), (8.9, false), (11.1, false)] {
            assert_eq!(result(simulated_s).is_within_tolerance(), is_near, "{simulated_s}");
        }
    }

    #[test]
    fn result_text_matches_snapshot() {
        let expected = "\
churn: ten tasks
                        real  simulated  simulated / real
  makespan           10.00 s    11.20 s             1.120
  tasks                   10         10             1.000
  attempts                12         12             1.000
  results                 10         10             1.000
  failed                   0          0                 -
  losses                   2          2             1.000
  bytes to site-a    2.00 MB    2.00 MB             1.000
  bytes from site-a  5.00 kB    5.00 kB             1.000
  the simulated makespan is off by +12.0 %, beyond 10 %; simulating took 0.25 s
";
        let text = result(11.2).text();
        assert_eq!(text, expected, "it is:\n{text}");
    }
}
