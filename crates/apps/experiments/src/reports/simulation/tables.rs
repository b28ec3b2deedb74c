//! The tables of one simulated run, shared by the text, HTML and CSV reports.
//!
//! A scenario can reproduce a real system whose results were published. Each entry of
//! `report.claims` then pairs one `published` value with the value that `emerged` from the
//! simulation.

use muster_sim::run::{LinkReport, RunReport};

use muster_report::amounts;
use muster_report::table::Table;

/// Returns the display label for a loss cause.
///
/// The cause `no_directory` is shown as "no time left". Despite its name, this cause is recorded
/// whenever a site cannot run a task. In a simulation, that happens only when every worker would
/// exit before the task could finish.
pub(super) fn loss_label(cause: &str) -> String {
    cause.replace("no_directory", "no_time_left").replace('_', " ")
}

/// Tabulates the key results, next to the published values if the scenario has any.
pub fn key_results_table(report: &RunReport) -> Table {
    let caption = "Key results";
    let mut rows: Vec<(String, &str)> =
        KEY_RESULTS.iter().map(|(name, label)| ((*label).to_owned(), *name)).collect();
    if report.claims.is_empty() {
        let mut table = Table::new(caption, ["what", "simulated"]);
        for (label, name) in rows {
            table.push([label, simulated_value(report, name)]);
        }
        return table;
    }
    let other_claims = report
        .claims
        .iter()
        .filter(|claim| KEY_RESULTS.iter().all(|(name, _)| claim.name != *name));
    rows.extend(other_claims.map(|claim| (label_from_name(&claim.name), claim.name.as_str())));
    let mut table = Table::new(caption, ["what", "simulated", "published", "ratio"]);
    for (label, name) in rows {
        let claim = report.claims.iter().find(|claim| claim.name == name);
        let [published, ratio] = claim.map_or([amounts::UNKNOWN; 2].map(str::to_owned), |claim| {
            [format_value(claim.published), amounts::ratio(claim.emerged, claim.published)]
        });
        table.push([label, simulated_value(report, name), published, ratio]);
    }
    table
}

/// Turns a result's name into a label. For example, `makespan_s` becomes "makespan (s)".
fn label_from_name(name: &str) -> String {
    match name.strip_suffix("_s") {
        Some(name) => format!("{} (s)", name.replace('_', " ")),
        None => name.replace('_', " "),
    }
}

fn simulated_value(report: &RunReport, name: &str) -> String {
    let claim = report.claims.iter().find(|claim| claim.name == name);
    let value = report.figure(name).or(claim.map(|claim| claim.emerged));
    value.map_or(amounts::UNKNOWN.to_owned(), format_value)
}

/// Formats a value, without decimals if it is a non-negative integer.
fn format_value(value: f64) -> String {
    if value.fract() == 0.0 && value >= 0.0 {
        amounts::count(value as u64)
    } else {
        amounts::number(value)
    }
}

/// The name and display label of each key result.
pub const KEY_RESULTS: [(&str, &str); 7] = [
    ("assigned", "Tasks assigned"),
    ("received", "Results received"),
    ("mean_minutes", "Execution time, average (min)"),
    ("sd_minutes", "Execution time, std. dev. (min)"),
    ("workers", "Number of workers"),
    ("machines", "Number of unique machines"),
    ("busy_cpu_days", "CPU days"),
];

/// All attempts by outcome. The parts add up to the attempts assigned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ledger {
    /// A `(label, count)` for the successful attempts, for each cause of loss, and for the attempts
    /// that were still open.
    pub parts: Vec<(String, u64)>,
    /// The sum of the parts minus the attempts assigned. A non-zero value indicates a simulator
    /// bug.
    pub excess: i128,
}

/// Counts the attempts of a run by outcome.
pub fn ledger(report: &RunReport) -> Ledger {
    let mut parts = vec![("results received".to_owned(), report.received)];
    let lost = report.losses.iter().filter(|(cause, _)| **cause != OPEN);
    parts.extend(lost.map(|(cause, count)| (format!("lost: {}", loss_label(cause)), *count)));
    let open = report.losses.get(OPEN);
    parts.extend(open.map(|count| ("open at the end".to_owned(), *count)));
    let sum: i128 = parts.iter().map(|(_, count)| i128::from(*count)).sum();
    Ledger { parts, excess: sum - i128::from(report.assigned) }
}

/// The "cause of loss" of attempts that had no outcome when the simulation ended.
const OPEN: &str = "open";

impl Ledger {
    /// Returns a table in which the parts add up to `assigned`.
    pub fn table(&self, assigned: u64) -> Table {
        let caption = "Attempts by result";
        let mut table = Table::new(caption, ["what", "attempts", "share"]);
        for (n, (label, count)) in self.parts.iter().enumerate() {
            let sign = if n == 0 { ' ' } else { '+' };
            let share = amounts::share(*count as f64, assigned as f64);
            table.push([
                format!("{sign} {label}"),
                amounts::count(*count),
                amounts::percent(share),
            ]);
        }
        if self.excess != 0 {
            let label = match self.excess {
                ..0 => "! does not sum; missing",
                _ => "! does not sum; too many",
            };
            let difference = self.excess.unsigned_abs().to_string();
            table.push([label.to_owned(), difference, String::new()]);
        }
        table.push(["= assigned".to_owned(), amounts::count(assigned), "100.0 %".to_owned()]);
        table
    }
}

/// Core time: busy, lost and idle.
pub fn core_days(report: &RunReport) -> Table {
    let days = report.core_days;
    let total = days.busy + days.lost + days.open + days.idle;
    let mut table = Table::new("Core time of workers", ["what", "core days", "share"]);
    let open = (days.open > 0.0).then_some(("open at the end", days.open));
    let rows = [("busy: accepted attempts", days.busy), ("lost: other attempts", days.lost)];
    for (label, amount) in rows.into_iter().chain(open).chain([("idle: no task", days.idle)]) {
        let share = amounts::percent(amounts::share(amount, total));
        table.push([label.to_owned(), amounts::number(amount), share]);
    }
    table
}

/// Tabulates how batch jobs spent their time, for pools that start workers on demand.
pub fn pool_times(report: &RunReport) -> Table {
    let columns = ["pool", "queued", "with tasks", "idle", "without a worker"];
    let mut table = Table::new("Hours of jobs", columns);
    for time in &report.pool_times {
        let hours = [time.queued_h, time.used_h, time.idle_h, time.lost_h];
        let [queued, used, idle, lost] = hours.map(amounts::number);
        table.push([time.pool.clone(), queued, used, idle, lost]);
    }
    table
}

/// Results, losses and waiting times by master, category, pool and site.
pub fn groups(report: &RunReport) -> Table {
    let columns = [
        "by",
        "name",
        "results",
        "failed",
        "attempts lost",
        "goodput",
        "wait, median",
        "95th percentile",
    ];
    let mut table = Table::new("Results and waiting times", columns);
    for group in &report.groups {
        table.push([
            group.by.clone(),
            group.name.clone(),
            amounts::count(group.received),
            amounts::count(group.failed),
            amounts::count(group.lost),
            amounts::percent(group.goodput),
            amounts::seconds(group.wait_p50_s),
            amounts::seconds(group.wait_p95_s),
        ]);
    }
    table
}

/// Messages and bytes that crossed links. "Down" is the direction away from the master.
pub fn links(report: &RunReport) -> Table {
    let columns = ["link", "messages down", "up", "bytes down", "up", "files down", "up"];
    let mut table = Table::new("Messages and files on each kind of link", columns);
    for link in &report.links {
        table.push([
            link_name(link),
            amounts::count(link.messages_down),
            amounts::count(link.messages_up),
            amounts::bytes(link.bytes_down as f64),
            amounts::bytes(link.bytes_up as f64),
            amounts::bytes(link.files_down as f64),
            amounts::bytes(link.files_up as f64),
        ]);
    }
    table
}

/// Names a link by its two ends.
pub fn link_name(link: &LinkReport) -> String {
    let [upper_role, lower_role] = link.roles;
    let upper = if link.upper == upper_role { String::new() } else { format!(" {}", link.upper) };
    format!("{upper_role}{upper} - {lower_role} {}", link.lower)
}

/// Hits and misses of the caches.
pub fn caches(report: &RunReport) -> Table {
    let columns = ["cache of", "hits", "misses", "hit share", "hit bytes", "fetched"];
    let mut table = Table::new("Files that attempts needed", columns);
    for cache in &report.caches {
        let requests = cache.hits.saturating_add(cache.misses);
        table.push([
            cache.level.clone(),
            amounts::count(cache.hits),
            amounts::count(cache.misses),
            amounts::percent(amounts::share(cache.hits as f64, requests as f64)),
            amounts::bytes(cache.hit_bytes as f64),
            amounts::bytes(cache.fetched_bytes as f64),
        ]);
    }
    table
}

/// Files that crossed links, the most expensive first.
pub fn files(report: &RunReport) -> Table {
    let columns = ["files", "size", "to masters", "to foremen", "to workers", "crossed links"];
    let mut table = Table::new("Files on links", columns);
    for file in &report.files {
        table.push([
            file.name.clone(),
            match file.bytes {
                0 => amounts::UNKNOWN.to_owned(),
                bytes => amounts::bytes(bytes as f64),
            },
            amounts::count(file.to_masters),
            amounts::count(file.to_foremen),
            amounts::count(file.to_workers),
            amounts::bytes(file.crossed_bytes as f64),
        ]);
    }
    table
}

/// Tabulates the latency of each hop.
pub fn latency(report: &RunReport) -> Table {
    let columns = ["from", "measured", "median", "90th percentile", "99th percentile"];
    let mut table = Table::new("Latency by hop", columns);
    for hop in &report.latency {
        table.push([
            hop.hop.clone(),
            amounts::count(hop.count),
            amounts::seconds(hop.p50_s),
            amounts::seconds(hop.p90_s),
            amounts::seconds(hop.p99_s),
        ]);
    }
    table
}

/// Load of the masters.
pub fn master_load(report: &RunReport) -> Table {
    let mut table = Table::new("Load of the masters", ["what", "value"]);
    let masters = &report.top;
    table.push(["messages".to_owned(), amounts::count(masters.messages)]);
    table.push(["bytes".to_owned(), amounts::bytes(masters.bytes as f64)]);
    table.push(["inputs handled".to_owned(), amounts::count(masters.inputs)]);
    table.push(["simulated in".to_owned(), amounts::seconds(masters.processing_s)]);
    table
}

/// Tabulates the most heavily loaded components.
pub fn loads(report: &RunReport) -> Table {
    let mut table = Table::new("Busy time as a share of the makespan", ["what", "load"]);
    for component in &report.scaling.loads {
        table.push([component.name.clone(), amounts::percent(component.load)]);
    }
    table
}

/// Returns the table of versions and settings that reproduce the run.
pub fn provenance(report: &RunReport) -> Table {
    let mut table = Table::new("Parameters", ["what", "value"]);
    let set = match report.set.as_slice() {
        [] => "nothing".to_owned(),
        set => set.join(", "),
    };
    for (label, value) in [
        ("scenario", report.scenario.clone()),
        ("seed", report.seed.to_string()),
        ("set", set),
        ("muster", env!("CARGO_PKG_VERSION").to_owned()),
        ("events", amounts::count(report.events)),
        ("inputs handled", amounts::count(report.inputs)),
        ("simulated in", amounts::seconds(report.wall_s)),
        ("events per second", events_per_s(report)),
        ("trace hash", report.trace_hash.clone()),
    ] {
        table.push([label.to_owned(), value]);
    }
    table
}

/// Formats the speed of the simulation.
pub fn events_per_s(report: &RunReport) -> String {
    let speed = report.events as f64 / report.wall_s;
    if speed.is_finite() { amounts::count(speed as u64) } else { amounts::UNKNOWN.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn the_ledger_sums_to_assigned() {
        let report = fixture::report();
        let ledger = ledger(&report);
        let sum: u64 = ledger.parts.iter().map(|part| part.1).sum();
        assert_eq!((sum, ledger.excess), (report.assigned, 0));
        let last = ledger.parts.last();
        assert_eq!(last, Some(&("open at the end".to_owned(), 3)));
    }

    #[test]
    fn unbalanced_ledger_is_flagged() {
        let mut report = fixture::report();
        // Drop the fixture's 3 open attempts.
        report.losses.remove("open");
        let missing = ledger(&report);
        assert_eq!(missing.excess, -3);
        let table = missing.table(report.assigned).plain();
        assert!(table.contains("! does not sum; missing"), "{table}");
        report.received += 10;
        let excess = ledger(&report);
        assert_eq!(excess.excess, 7);
        let table = excess.table(report.assigned).plain();
        assert!(table.contains("! does not sum; too many"), "{table}");
    }

    #[test]
    fn key_results_include_published_values() {
        let mut report = fixture::report();
        let expected = "\
Key results
  what                             simulated  published  ratio
  Tasks assigned                     283 830    283 830  1.000
  Results received                   122 141    122 141  1.000
  Execution time, average (min)        125.2        125  1.002
  Execution time, std. dev. (min)      87.50          -      -
  Number of workers                     5000          -      -
  Number of unique machines              370          -      -
  CPU days                            10 603       3000  3.534
  makespan (s)                     2 592 000  2 592 000  1.000
";
        assert_eq!(key_results_table(&report).plain(), expected);
        report.claims.clear();
        assert_eq!(key_results_table(&report).columns.len(), 2);
    }
}
