//! Exports the tables of a simulated run as CSV files. Units appear in the column names, so the
//! cells hold plain numbers.

use muster_sim::run::{RunReport, TaskRow};

use super::tables;
use muster_report::csv::{file, records, rows, text_cell};

/// Returns the CSV files of a run: name and contents.
pub fn files(report: &RunReport) -> [(&'static str, String); 9] {
    [
        ("timeline.csv", timeline(report)),
        ("losses.csv", losses(report)),
        ("groups.csv", records(&report.groups)),
        ("tasks.csv", records(&report.tasks)),
        ("links.csv", records(&report.links)),
        ("files.csv", files_on_links(report)),
        ("latency.csv", latency(report)),
        ("run_times.csv", run_times(report)),
        ("table.csv", key_results(report)),
    ]
}

/// Formats the `tasks.csv` of a sweep, one simulation at a time. Each row ends with its
/// simulation's seed and the scenario settings that `--set` overrode.
#[derive(Debug, Default)]
pub struct SweepTasks {
    has_header: bool,
}

impl SweepTasks {
    /// Returns the rows of a simulation. The first call also returns the header.
    pub fn next_lines(&mut self, report: &RunReport) -> String {
        let settings = report.set.iter().filter_map(|setting| setting.split_once('='));
        let mut text = String::new();
        if !std::mem::replace(&mut self.has_header, true) {
            // Serialize a dummy row to obtain the column names.
            let example = records(&[TaskRow::default()]);
            let task_columns = example.lines().take(1).flat_map(|line| line.split(','));
            let mut names = Vec::from_iter(task_columns.chain(["seed"]).map(str::to_owned));
            for (key, _) in settings.clone() {
                // A setting named like an existing column gets a prefix: `seed` becomes `set.seed`.
                let is_taken = names.iter().any(|name| name == key);
                names.push(if is_taken { format!("set.{key}") } else { key.to_owned() });
            }
            text = file([names]);
        }
        let values = Vec::from_iter(settings.map(|(_, value)| match value.parse::<f64>() {
            Ok(_) => value.to_owned(),
            Err(_) => text_cell(value.to_owned()),
        }));
        text + &rows(report.tasks.iter().map(|task| (task, report.seed, &values)))
    }
}

fn header(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn timeline(report: &RunReport) -> String {
    let mut columns = header(&["at_s", "running", "received", "assigned"]);
    columns.extend(report.pools.iter().map(|pool| format!("workers {pool}")));
    let rows = report.timeline.iter().map(|point| {
        let counts = [point.at_s, point.running, point.received, point.assigned];
        let mut row: Vec<String> = counts.map(|count| count.to_string()).to_vec();
        let workers = (0..report.pools.len()).map(|n| point.workers.get(n).copied().unwrap_or(0));
        row.extend(workers.map(|count| count.to_string()));
        row
    });
    file([columns].into_iter().chain(rows))
}

/// Attempts by outcome; the counts add up to the attempts assigned.
fn losses(report: &RunReport) -> String {
    let parts = tables::ledger(report).parts.into_iter();
    let rows = parts.map(|(label, count)| vec![label, count.to_string()]);
    file([header(&["what", "attempts"])].into_iter().chain(rows))
}

fn files_on_links(report: &RunReport) -> String {
    let columns =
        header(&["files", "bytes", "to_masters", "to_foremen", "to_workers", "crossed_bytes"]);
    let rows = report.files.iter().map(|row| {
        let counts = [row.bytes, row.to_masters, row.to_foremen, row.to_workers, row.crossed_bytes];
        let counts = counts.map(|count| count.to_string());
        std::iter::once(row.name.clone()).chain(counts).collect()
    });
    file([columns].into_iter().chain(rows))
}

fn latency(report: &RunReport) -> String {
    let rows = report.latency.iter().map(|hop| {
        vec![
            hop.hop.clone(),
            hop.count.to_string(),
            hop.p50_s.to_string(),
            hop.p90_s.to_string(),
            hop.p99_s.to_string(),
        ]
    });
    let columns = header(&["hop", "count", "p50_s", "p90_s", "p99_s"]);
    file([columns].into_iter().chain(rows))
}

fn run_times(report: &RunReport) -> String {
    let bars = report.run_times.iter();
    let rows = bars.map(|bar| vec![bar.to_s.to_string(), bar.count.to_string()]);
    file([header(&["to_s", "count"])].into_iter().chain(rows))
}

/// Exports the key results of the simulation.
///
/// If the scenario models a real system whose results were published, `report.claims` pairs each
/// `published` value with the value that `emerged` from the simulation. These pairs are exported
/// too.
fn key_results(report: &RunReport) -> String {
    let mut names: Vec<&str> = tables::KEY_RESULTS.iter().map(|(name, _)| *name).collect();
    for claim in &report.claims {
        if !names.contains(&claim.name.as_str()) {
            names.push(&claim.name);
        }
    }
    let rows = names.into_iter().map(|name| {
        let claim = report.claims.iter().find(|claim| claim.name == name);
        let simulated = report.figure(name).or(claim.map(|claim| claim.emerged));
        let published = claim.map(|claim| claim.published);
        let ratio = simulated
            .zip(published)
            .map(|(simulated, published)| simulated / published)
            .filter(|ratio| ratio.is_finite());
        let to_cell = |number: Option<f64>| number.map_or(String::new(), |n| n.to_string());
        vec![name.to_owned(), to_cell(simulated), to_cell(published), to_cell(ratio)]
    });
    let columns = header(&["figure", "emerged", "published", "ratio"]);
    file([columns].into_iter().chain(rows))
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn csv_files_have_expected_headers_and_rows() {
        let report = fixture::report();
        let files = files(&report);
        let file = |name: &str| {
            let found = files.iter().find(|(file_name, _)| *file_name == name);
            found.expect("a file of that name").1.as_str()
        };
        // The fixture has a pool named `<b>condor</b>, "two"`, which tests the quoting.
        assert!(file("timeline.csv").starts_with(
            "at_s,running,received,assigned,workers sge,\"workers <b>condor</b>, \"\"two\"\"\"\r\n0,190,0,0,0,200\r\n"
        ), "{}", file("timeline.csv"));
        let counts = file("losses.csv").lines().skip(1).map(|line| {
            let count = line.rsplit(',').next().expect("a last field");
            count.parse::<u64>().expect("a count")
        });
        assert_eq!(counts.sum::<u64>(), report.assigned);
        assert!(file("links.csv").contains("campus,\"<b>condor</b>, \"\"two\"\"\",300000,"));
        // A 10 MB file went to 0 masters, 2 foremen and 5,000 workers: 50.02 GB in total.
        assert!(file("files.csv").contains("shared input 1\",10000000,0,2,5000,50020000000"));
        // Columns: stage of the attempt, count, and the 50th, 90th and 99th percentile.
        assert!(file("latency.csv").contains("lease to start,283830,0.35,2,9.5\r\n"));
        assert!(file("run_times.csv").starts_with("to_s,count\r\n600,"));
        // Columns: name, simulated value, published value, ratio.
        assert!(file("table.csv").contains("busy_cpu_days,10603,3000,3.534"));
        assert!(file("table.csv").contains("workers,5000,,\r\n"));
    }
}
