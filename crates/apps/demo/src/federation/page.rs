//! Renders the report of the demo as an HTML page.

use muster_report::amounts::bytes;
use muster_report::charts::panels::{Panel, PanelStyle, Panels, Series};
use muster_report::charts::{Figure, list_events};
use muster_report::page::{self, CheckResult, Headline, headlines, section};
use muster_report::table::Table;

use super::evidence::Evidence;
use super::exchange::{FAST_ABORT_FACTOR, TEMPERATURES};
use super::timed_task::SLEEP_S;
use super::{EXCHANGE, SCAN, SITES, scan};
use crate::timeline::running_tasks;

pub fn page(evidence: &Evidence, checks: &[(CheckResult, String)]) -> String {
    let headline = |number: String, label: &str| Headline { number, label: label.to_owned() };
    let tasks = evidence.exchange.submitted + evidence.scan.submitted;
    let workers = evidence.workers.iter().map(|(_, counts)| counts.iter().sum::<u64>());
    let sections = [
        headlines(&[
            headline(tasks.to_string(), "tasks"),
            headline((evidence.energies.len() / TEMPERATURES).to_string(), "rounds"),
            headline(SITES.len().to_string(), "sites"),
            headline(workers.max().unwrap_or(0).to_string(), "workers at most"),
            headline(format!("{:.0} s", evidence.end), "duration"),
        ]),
        page::checks(checks.iter().map(|(result, sentence)| (*result, sentence.as_str()))),
        section("What happened", [chart(evidence).html(), list_events(&evidence.events)]),
        section("Sites", [sites_table(evidence).html()]),
    ];
    let introduction = format!(
        "Three catalog replicas, two masters and three foremen run as processes on one computer. \
         The project {EXCHANGE} runs a replica exchange of ubiquitin at {TEMPERATURES} temperatures, \
         with fast abort at {FAST_ABORT_FACTOR} times the mean run time. The tasks of {SCAN} all read \
         one file of {}. Every task also sleeps for {SLEEP_S} s.",
        bytes(scan::INPUT_BYTES as f64),
    );
    page::page("Two projects on three shared sites", &introduction, sections)
}

/// Draws the workers by site, and the running tasks by project.
pub fn chart(evidence: &Evidence) -> Figure {
    let workers = SITES.iter().enumerate().map(|(n, site)| {
        let changes = evidence.workers.iter().map(|(at, counts)| (*at, counts[n] as f64));
        let points = [(0.0, 0.0)].into_iter().chain(changes).chain([(evidence.end, 0.0)]);
        Series { name: format!("workers at {site}"), points: points.collect() }
    });
    let tasks = [(EXCHANGE, &evidence.exchange), (SCAN, &evidence.scan)].map(|(name, project)| {
        let runs = project.tasks.iter().map(|task| (task.running.start, task.running.end));
        let points = running_tasks(&runs.collect::<Vec<_>>(), evidence.end);
        Series { name: format!("tasks of {name}"), points }
    });
    let panel = |title: &str, series| Panel {
        y_title: title.to_owned(),
        style: PanelStyle::StackedAreas,
        series,
    };
    let chart = Panels {
        title: "Workers and tasks over time.".to_owned(),
        description: "Letters mark changes of workers, and numbers mark faults.".to_owned(),
        x_title: "seconds since the start".to_owned(),
        panels: vec![panel("workers", workers.collect()), panel("running tasks", tasks.into())],
        events: evidence.events.clone(),
    };
    chart.draw("timeline")
}

fn sites_table(evidence: &Evidence) -> Table {
    let columns =
        ["site", "workers at most", "tasks of exchange", "tasks of scan", "input transfers"];
    let mut table = Table::new("Tasks and transfers by site", columns);
    for (n, site) in SITES.into_iter().enumerate() {
        let workers = evidence.workers.iter().map(|(_, counts)| counts[n]).max().unwrap_or(0);
        table.push([
            site.to_owned(),
            workers.to_string(),
            evidence.exchange.count_at(site).to_string(),
            evidence.scan.count_at(site).to_string(),
            evidence.input[n].as_ref().map_or(0, |file| file.fetches).to_string(),
        ]);
    }
    table
}
