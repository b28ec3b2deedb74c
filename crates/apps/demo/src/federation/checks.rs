//! One check for each claim of the demo. A check returns a sentence about the evidence: as `Ok` if
//! the claim holds, and as `Err` if it does not.

use std::ops::RangeInclusive;

use muster_report::amounts::{bytes, percent};
use muster_report::page::CheckResult;

use super::evidence::Evidence;
use super::exchange::TEMPERATURES;
use super::timed_task::HANG_S;
use super::{EXCHANGE, SCAN, SITES, scan};

type Check = fn(&Evidence) -> Result<String, String>;

const CHECKS: [(&str, Check); 6] = [
    ("one outcome for each task", outcomes),
    ("the energies of an undisturbed run", energies),
    ("one transfer of the input to each site", transfers),
    ("fair shares", shares),
    ("lookups after the leader's death", lookups),
    ("fast abort", fast_abort),
];

pub fn all(evidence: &Evidence) -> Vec<(CheckResult, String)> {
    let results = CHECKS.map(|(claim, check)| match check(evidence) {
        Ok(sentence) => (CheckResult::Ok, format!("{claim}: {sentence}")),
        Err(sentence) => (CheckResult::NotOk, format!("{claim}: {sentence}")),
    });
    results.into()
}

fn outcomes(evidence: &Evidence) -> Result<String, String> {
    for (name, project) in [(EXCHANGE, &evidence.exchange), (SCAN, &evidence.scan)] {
        if let Some(failure) = project.failures.first() {
            return Err(format!("in {name}, {failure} (failures: {})", project.failures.len()));
        }
        let submitted = project.submitted;
        let received = project.tasks.len() as u64;
        let known = project.counts.submitted;
        let ended = project.counts.accounted;
        if submitted == 0 || [received, known, ended] != [submitted; 3] {
            return Err(format!(
                "{name} submitted {submitted} tasks and received {received} results; its master \
                 counts {known} tasks and {ended} outcomes"
            ));
        }
    }
    let exchange = evidence.exchange.submitted;
    let scan = evidence.scan.submitted;
    Ok(format!("{exchange} of {EXCHANGE} and {scan} of {SCAN}, all successful"))
}

fn energies(evidence: &Evidence) -> Result<String, String> {
    let seen = &evidence.energies;
    let expected = &evidence.undisturbed_energies;
    if let Some(n) = seen.iter().zip(expected).position(|(a, b)| a.to_bits() != b.to_bits()) {
        let round = n / TEMPERATURES;
        return Err(format!("a task of round {round} returned {}, not {}", seen[n], expected[n]));
    }
    if seen.is_empty() || seen.len() != expected.len() {
        return Err(format!("only {} of {} energies arrived", seen.len(), expected.len()));
    }
    Ok(format!("all {} equal those computed without Muster", seen.len()))
}

fn transfers(evidence: &Evidence) -> Result<String, String> {
    let counts = evidence.input.each_ref().map(|file| file.as_ref().map_or(0, |file| file.fetches));
    if let Some((site, count)) = SITES.iter().zip(counts).find(|(_, count)| *count != 1) {
        return Err(format!("{site} fetched it {count} times"));
    }
    let size = bytes(scan::INPUT_BYTES as f64);
    Ok(format!("{} transfers of {size} served {} tasks", SITES.len(), evidence.scan.tasks.len()))
}

/// Compares the projects' use of each site at the times when both had tasks waiting for that site.
/// The scan competes for a site only from its first start there, because until then its tasks wait
/// for their input and not for a worker.
fn shares(evidence: &Evidence) -> Result<String, String> {
    let mut contended_s = 0.0;
    let mut exchange_use = 0;
    let mut total_use = 0;
    let times = (0..).map(|n| f64::from(n) * SAMPLE_S).take_while(|time| *time < evidence.end);
    let first_starts = SITES.map(|site| (site, evidence.scan.first_start_at(site)));
    for time in times.filter(|time| !evidence.outage.contains(time)) {
        let mut is_contended = false;
        for (site, _) in first_starts.iter().filter(|(_, start)| *start <= time) {
            let [exchange, scan] = [&evidence.exchange, &evidence.scan]
                .map(|project| project.running_while_waiting(site, time));
            if let Some((exchange, scan)) = exchange.zip(scan) {
                is_contended = true;
                exchange_use += exchange;
                total_use += exchange + scan;
            }
        }
        if is_contended {
            contended_s += SAMPLE_S;
        }
    }
    if contended_s < CONTENDED_S_MIN {
        return Err(format!("both projects had waiting tasks for only {contended_s:.1} s"));
    }
    let share = exchange_use as f64 / total_use.max(1) as f64;
    let sentence = format!(
        "{EXCHANGE} got {} and {SCAN} {} in the {contended_s:.0} s when both had waiting tasks",
        percent(share),
        percent(1.0 - share),
    );
    if FAIR_SHARE.contains(&share) { Ok(sentence) } else { Err(sentence) }
}

fn lookups(evidence: &Evidence) -> Result<String, String> {
    let lookups = evidence.lookups.as_ref().ok_or("the leader was not killed")?;
    let correct = lookups.correct_count;
    let count = lookups.count;
    let sentence = format!("{correct} of {count} found their master");
    if correct < count {
        return Err(sentence);
    }
    if lookups.new_leader.as_ref().is_none_or(|leader| *leader == lookups.killed_leader) {
        return Err(format!("no replica has replaced {}", lookups.killed_leader));
    }
    Ok(format!("{sentence}, the first after {:.1} s", lookups.delay))
}

fn fast_abort(evidence: &Evidence) -> Result<String, String> {
    let straggler = evidence.straggler.as_ref().ok_or("the task that hangs gave no result")?;
    if !straggler.was_aborted {
        return Err(format!("a task hung for all of {HANG_S} s"));
    }
    Ok(format!("a hang of {HANG_S} s cost {:.1} s", straggler.delay))
}

/// The shares that count as half. Tasks are not preempted, and a site may have only two workers, so
/// the shares of a few seconds are not exact.
const FAIR_SHARE: RangeInclusive<f64> = 0.4..=0.6;

/// The shortest time from which shares can be judged: several run times of a task.
const CONTENDED_S_MIN: f64 = 5.0;

/// The seconds between two samples of the running tasks.
const SAMPLE_S: f64 = 0.05;

#[cfg(test)]
mod tests;
