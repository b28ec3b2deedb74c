//! Summarizes the replica exchange demo in tables and sentences, for the terminal and the HTML
//! report.

use muster_report::page::CheckResult;
use muster_report::table::Table;
use muster_workflow::replica_exchange::Exchange;

use crate::ensemble;
use crate::record::Record;

/// Returns a table of the mean energy and native contacts at each temperature. Native contacts
/// measure folding: they are the pairs of residues that touch in the folded protein.
pub fn energies(exchange: &Exchange, record: &Record) -> Table {
    let sampled_rounds = exchange.energies().first().map_or(0, |energy| energy.count());
    let caption = format!(
        "Energy and native contacts by temperature ({sampled_rounds} rounds after equilibration)"
    );
    let mut table = Table::new(caption, ["T", "mean energy", "sd", "contacts Q"]);
    let temperatures = exchange.plan().ladder.temperatures();
    for ((t, energy), contacts) in
        temperatures.iter().zip(exchange.energies()).zip(record.contacts_by_rung())
    {
        table.push([
            format!("{t:.4}"),
            format!("{:.1}", energy.mean()),
            format!("{:.1}", energy.standard_deviation()),
            format!("{:.2}", contacts.mean()),
        ]);
    }
    table
}

/// Returns a table of the swaps between each pair of neighbouring temperatures.
pub fn pairs(exchange: &Exchange) -> Table {
    let columns = ["pair", "tried", "accepted", "acceptance"];
    let mut table = Table::new("Exchanges between neighbouring temperatures", columns);
    for (pair, temperatures) in
        exchange.pairs().iter().zip(exchange.plan().ladder.temperatures().windows(2))
    {
        table.push([
            pair_name(temperatures),
            pair.tried.to_string(),
            pair.accepted.to_string(),
            pair.acceptance().map_or("-".to_owned(), |share| format!("{share:.2}")),
        ]);
    }
    table
}

/// Returns the label for a pair of neighbouring temperatures.
pub fn pair_name(temperatures: &[f64]) -> String {
    let names: Vec<String> = temperatures.iter().map(|t| format!("{t:.4}")).collect();
    names.join(" - ")
}

/// Returns a table that accounts for all attempts, followed by run times and worker counts.
pub fn ledger(record: &Record) -> Table {
    let tasks = &record.last_status().tasks;
    let counters = record.counted();
    let caption = "Attempts by result";
    let mut table = Table::new(caption, ["what", "value"]);
    let received = u64::from(record.received());
    table.push(["Tasks submitted".to_owned(), tasks.submitted.to_string()]);
    table.push(["Attempts assigned".to_owned(), counters.attempts.to_string()]);
    table.push(["= results received".to_owned(), received.to_string()]);
    for (cause, count) in &counters.losses {
        table.push([format!("+ lost: {cause}"), count.to_string()]);
    }
    if counters.losses.is_empty() {
        table.push(["+ lost".to_owned(), "0".to_owned()]);
    }
    let unaccounted =
        i128::from(counters.attempts) - i128::from(received) - i128::from(counters.lost());
    if unaccounted != 0 {
        // Some attempts may be neither received nor lost. Also, the counters come from polling the
        // master, so they miss what happened between the last poll and a restart of the master.
        let name = match record.restarts() {
            0 => "+ handed back or still out",
            _ => "+ not seen around the master's restart",
        };
        table.push([name.to_owned(), unaccounted.to_string()]);
    }
    let run_times = record.walls();
    table.push(["Execution time, mean (s)".to_owned(), format!("{:.3}", run_times.mean())]);
    table.push([
        "Execution time, sd (s)".to_owned(),
        format!("{:.3}", run_times.standard_deviation()),
    ]);
    table.push(["Workers".to_owned(), workers(record).to_string()]);
    table.push(["Sites".to_owned(), record.sites().count().to_string()]);
    table.push(["Makespan (s)".to_owned(), format!("{:.1}", record.makespan())]);
    table
}

/// Returns the sum of the sites' peak worker counts.
pub fn workers(record: &Record) -> u32 {
    let peaks =
        record.sites().map(|site| site.workers.iter().map(|(_, count)| *count).max().unwrap_or(0));
    peaks.sum()
}

/// Summarizes the numbers of a run in one sentence.
pub fn counts(record: &Record) -> String {
    let tasks = &record.last_status().tasks;
    let counters = record.counted();
    let sites: Vec<String> =
        record.sites().map(|site| format!("{} {}", site.name, site.runs.len())).collect();
    format!(
        "{} tasks, {} attempts, {} lost; tasks by site: {}; makespan {:.1} s, with start {:.1} s",
        tasks.submitted,
        counters.attempts,
        counters.lost(),
        sites.join(", "),
        record.makespan(),
        record.seconds(),
    )
}

/// Describes the progress in one sentence.
pub fn progress(exchange: &Exchange, record: &Record, rounds: u32) -> String {
    let tasks = u64::from(rounds) * exchange.replicas().len() as u64;
    format!(
        "{} of {rounds} rounds, {} of {tasks} tasks, {} under way, {} lost",
        exchange.round(),
        record.received(),
        record.last_status().tasks.leased,
        record.counted().lost(),
    )
}

/// Checks the tasks and the physics. Returns each check's result and description.
pub fn checks(exchange: &Exchange, record: &Record) -> Vec<(CheckResult, String)> {
    let failures = record.failures();
    if !failures.is_empty() {
        return failures.iter().map(|failure| (CheckResult::NotOk, failure.clone())).collect();
    }
    let tasks = (
        CheckResult::Ok,
        format!("all {} tasks ran and their results were received", record.received()),
    );
    let mut checks = vec![tasks];
    if exchange.round() < ensemble::ROUNDS {
        let completed = exchange.round();
        let needed = ensemble::ROUNDS;
        let sentence =
            format!("{completed} rounds are too few to check the physics; {needed} are enough");
        checks.push((CheckResult::Open, sentence));
        return checks;
    }
    match exchange.check_physics() {
        Ok(()) => {
            checks.extend(passed_checks(exchange).map(|sentence| (CheckResult::Ok, sentence)))
        }
        Err(faults) => checks.extend(faults.into_iter().map(|fault| (CheckResult::NotOk, fault))),
    }
    checks
}

fn passed_checks(exchange: &Exchange) -> [String; 2] {
    let energies = exchange.energies();
    let ends = energies
        .first()
        .zip(energies.last())
        .map_or((0.0, 0.0), |(cold, hot)| (cold.mean(), hot.mean()));
    let rates = || exchange.pairs().iter().filter_map(|pair| pair.acceptance());
    let lowest = rates().fold(1.0, f64::min);
    let highest = rates().fold(0.0, f64::max);
    [
        format!("the mean energy rises with the temperature, from {:.1} to {:.1}", ends.0, ends.1),
        format!(
            "every pair of neighbours traded replicas and refused to: acceptance from {lowest:.2} to {highest:.2}"
        ),
    ]
}

/// Returns whether any check failed.
pub fn has_failed(checks: &[(CheckResult, String)]) -> bool {
    let mut checks = checks.iter();
    checks.any(|(check, _)| *check == CheckResult::NotOk)
}

#[cfg(test)]
mod tests;
