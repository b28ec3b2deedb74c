//! Summarizes a real run from its master's journal, and compares simulations of the same tasks.

use std::collections::BTreeMap;

use muster_proto::outcome::{Outcome, OutcomeKind};
use muster_sim::replay::JournaledRun;
use muster_sim::run::RunReport;
use serde::Serialize;

use muster_report::amounts;
use muster_report::outcome::describe_failure;
use muster_report::table::Table;

/// Statistics of a recorded run; part of the JSON schema `muster.sim.replay/1`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct RunStatistics {
    pub tasks: u64,
    /// Tasks that succeeded.
    pub done: u64,
    /// Tasks whose last attempt failed.
    pub failed: u64,
    /// Tasks that were given up after lost attempts.
    pub given_up: u64,
    pub cancelled: u64,
    /// Tasks without an outcome.
    pub open: u64,
    /// Total attempts of the ended tasks. The master does not count attempts that a task made
    /// before the master's last restart.
    pub attempts: u64,
    /// How many times the master started.
    pub starts: u32,
    /// Run times by category.
    pub categories: BTreeMap<String, Category>,
    /// Core time by site and worker.
    pub sites: BTreeMap<String, BTreeMap<String, WorkerShare>>,
    /// The number of tasks for each cause of failure.
    pub failures: BTreeMap<String, u64>,
}

/// Run times of the tasks of one category. `runs` counts the attempts whose result was accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Category {
    pub runs: u64,
    pub mean_s: f64,
    /// The standard deviation of the run time.
    pub sd_s: f64,
    pub longest_s: f64,
}

/// The work of one worker: its number of accepted attempts (`runs`), and their core-seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct WorkerShare {
    pub runs: u64,
    pub core_s: f64,
}

impl RunStatistics {
    /// Computes the statistics of a run.
    pub fn of(run: &JournaledRun) -> RunStatistics {
        let mut statistics = RunStatistics { starts: run.start_count, ..RunStatistics::default() };
        // For each category, the sum of the run times and the sum of their squares.
        let mut sums: BTreeMap<&str, (f64, f64)> = BTreeMap::new();
        for (_, outcome) in run.tasks() {
            statistics.tasks += 1;
            match outcome {
                Some(outcome) => statistics.count_outcome(outcome),
                None => statistics.open += 1,
            }
        }
        for (template, outcome, ran) in run.ran() {
            let seconds = ran.measured.wall.as_secs_f64();
            let (sum, squares) = sums.entry(&template.category).or_default();
            *sum += seconds;
            *squares += seconds * seconds;
            let category = statistics.categories.entry(template.category.clone());
            let category = category.or_default();
            category.runs += 1;
            category.longest_s = category.longest_s.max(seconds);
            let site = statistics.sites.entry(outcome.site.to_string()).or_default();
            let share = site.entry(ran.worker.clone()).or_default();
            share.runs += 1;
            share.core_s += seconds * f64::from(template.request().resources.cores_milli) / 1e3;
        }
        for (name, category) in &mut statistics.categories {
            let (sum, squares) = sums.get(name.as_str()).copied().unwrap_or_default();
            let count = category.runs as f64;
            category.mean_s = sum / count;
            let variance = squares / count - category.mean_s * category.mean_s;
            category.sd_s = variance.max(0.0).sqrt();
        }
        statistics
    }

    fn count_outcome(&mut self, outcome: &Outcome) {
        self.attempts += u64::from(outcome.attempts);
        if outcome.is_cancelled() {
            self.cancelled += 1;
            return;
        }
        let failure = match &outcome.kind {
            OutcomeKind::Cancelled => return,
            OutcomeKind::GivenUp(failure) => {
                self.given_up += 1;
                failure
            }
            OutcomeKind::Ran { ran, .. } => match &ran.result {
                Ok(()) => {
                    self.done += 1;
                    return;
                }
                Err(failure) => {
                    self.failed += 1;
                    failure
                }
            },
        };
        *self.failures.entry(describe_failure(failure)).or_default() += 1;
    }

    /// Returns the statistics as tables for a terminal.
    pub fn text(&self) -> String {
        let tables = [self.outcomes(), self.by_category(), self.by_worker(), self.by_failure()];
        let tables = tables.iter().filter(|table| !table.rows.is_empty());
        tables.map(|table| table.plain() + "\n").collect()
    }

    fn outcomes(&self) -> Table {
        let mut table = Table::new("Results of the tasks", ["", "count"]);
        for (name, count) in [
            ("submitted", self.tasks),
            ("done", self.done),
            ("failed", self.failed),
            ("given up", self.given_up),
            ("cancelled", self.cancelled),
            ("without an outcome", self.open),
            ("attempts of ended tasks", self.attempts),
            ("starts of the master", u64::from(self.starts)),
        ] {
            table.push([name.to_owned(), amounts::count(count)]);
        }
        table
    }

    fn by_category(&self) -> Table {
        let columns = ["category", "attempts", "mean", "s.d.", "longest"];
        let mut table = Table::new("Accepted attempts, by category", columns);
        for (name, category) in &self.categories {
            let times = [category.mean_s, category.sd_s, category.longest_s].map(amounts::seconds);
            let cells = [name.clone(), amounts::count(category.runs)];
            table.push(cells.into_iter().chain(times));
        }
        table
    }

    fn by_worker(&self) -> Table {
        let columns = ["site and worker", "attempts", "core time"];
        let mut table = Table::new("Core time in accepted attempts", columns);
        let mut push = |name: String, share: WorkerShare| {
            let core_time = amounts::seconds(share.core_s);
            table.push([name, amounts::count(share.runs), core_time]);
        };
        for (site, workers) in &self.sites {
            push(format!("{site}, workers: {}", workers.len()), sum(workers.values()));
            for (worker, share) in workers.iter().take(WORKERS_SHOWN) {
                push(format!("  {worker}"), *share);
            }
            if workers.len() > WORKERS_SHOWN {
                let omitted = workers.len() - WORKERS_SHOWN;
                let rest = sum(workers.values().skip(WORKERS_SHOWN));
                push(format!("  {omitted} others"), rest);
            }
        }
        table
    }

    fn by_failure(&self) -> Table {
        let mut table = Table::new("Failures", ["cause", "tasks"]);
        for (failure, count) in &self.failures {
            table.push([failure.clone(), amounts::count(*count)]);
        }
        table
    }
}

/// Tabulates simulations of the same tasks under different policies. The first report uses the
/// policy of the recorded run.
pub fn policy_table(reports: &[RunReport]) -> Table {
    let columns =
        ["policy", "makespan", "ratio", "attempts", "results", "failed", "lost", "goodput"];
    let mut table = Table::new("The same tasks, simulated", columns);
    let baseline_s = reports.first().map_or(0.0, |report| report.makespan_s);
    for report in reports {
        // `set` lists the settings that were overridden for this simulation.
        let policy = match report.set.as_slice() {
            [] => "as it was".to_owned(),
            set => set.join(" "),
        };
        // `received` counts successful tasks, and `assigned` counts attempts.
        let ended = report.received + report.failed;
        table.push([
            policy,
            if report.is_complete {
                amounts::seconds(report.makespan_s)
            } else {
                format!("{} open", amounts::count(report.submitted - ended))
            },
            amounts::ratio(report.makespan_s, baseline_s),
            amounts::count(report.assigned),
            amounts::count(report.received),
            amounts::count(report.failed),
            amounts::count(report.assigned.saturating_sub(ended)),
            amounts::percent(report.goodput),
        ]);
    }
    table
}

fn sum<'a>(shares: impl Iterator<Item = &'a WorkerShare>) -> WorkerShare {
    shares.fold(WorkerShare::default(), |sum, share| WorkerShare {
        runs: sum.runs + share.runs,
        core_s: sum.core_s + share.core_s,
    })
}

/// Maximum number of workers per site that are listed individually.
const WORKERS_SHOWN: usize = 12;
