//! Renders the demo's report as an HTML page.

use muster_report::charts::error_bars::{ErrorBarPlot, Point};
use muster_report::charts::list_events;
use muster_report::charts::rank_plot::RankPlot;
use muster_report::charts::stacked_bars::{StackedBar, StackedBarChart};
use muster_report::markup::Markup;
use muster_report::page::{self, CheckResult, Headline, headlines, section, side_by_side};
use muster_report::table::Table;
use muster_workflow::replica_exchange::Exchange;

use super::record::Record;
use super::summary;

/// Returns the HTML of the report.
pub fn page(exchange: &Exchange, record: &Record, checks: &[(CheckResult, String)]) -> String {
    let timeline = record.timeline();
    let checks = checks.iter().map(|(check, sentence)| (*check, sentence.as_str()));
    let sections = [
        headline_numbers(record),
        page::checks(checks),
        section(
            "Workers and tasks over time",
            [timeline.chart().draw("timeline").html(), list_events(&timeline.event_marks())],
        ),
        section(
            "Energy and exchanges",
            [side_by_side([energy_chart(exchange), acceptance_chart(exchange)])],
        ),
        section("Replicas on the ladder", [replica_paths_chart(exchange)]),
        section(
            "Numbers",
            [side_by_side([
                summary::energies(exchange, record).html(),
                summary::pairs(exchange).html(),
                summary::ledger(record).html(),
                sites_table(record).html(),
            ])],
        ),
    ];
    page::page("Replica exchange on an embedded federation", &introduction(exchange), sections)
}

fn introduction(exchange: &Exchange) -> String {
    let ladder = &exchange.plan().ladder;
    format!(
        "Ubiquitin as a C-alpha Go model: {} rounds of Langevin dynamics at {} temperatures, one task of an external \
         program for each temperature in each round; after a round, neighbours trade replicas by Metropolis' rule. \
         Seed {}.",
        exchange.round(),
        ladder.temperatures().len(),
        exchange.plan().seed,
    )
}

fn headline_numbers(record: &Record) -> Markup {
    let headline = |number: String, what: &str| Headline { number, label: what.to_owned() };
    let tasks = &record.last_status().tasks;
    let counters = record.counted();
    headlines(&[
        headline(tasks.submitted.to_string(), "tasks"),
        headline(counters.attempts.to_string(), "attempts"),
        headline(counters.lost().to_string(), "lost"),
        headline(record.sites().count().to_string(), "sites"),
        headline(summary::workers(record).to_string(), "workers"),
        headline(format!("{:.1} s", record.makespan()), "makespan"),
    ])
}

fn energy_chart(exchange: &Exchange) -> Markup {
    let temperatures = exchange.plan().ladder.temperatures();
    let points = temperatures.iter().zip(exchange.energies()).map(|(t, energy)| Point {
        x: *t,
        mean: energy.mean(),
        deviation: energy.standard_deviation(),
    });
    let figure = ErrorBarPlot {
        title: "Energy by temperature.".to_owned(),
        description: "Mean potential energy at the end of a round; bars are one standard \
            deviation. It must rise."
            .to_owned(),
        x_title: "temperature (depth of a contact)".to_owned(),
        y_title: "energy".to_owned(),
        points: points.collect(),
    };
    figure.draw("energy").html()
}

fn acceptance_chart(exchange: &Exchange) -> Markup {
    let temperatures = exchange.plan().ladder.temperatures();
    let bars = temperatures.windows(2).zip(exchange.pairs()).map(|(pair, counts)| StackedBar {
        name: summary::pair_name(pair),
        lengths: vec![counts.acceptance().unwrap_or(0.0)],
        note: format!("{} of {}", counts.accepted, counts.tried),
    });
    let figure = StackedBarChart {
        title: "Acceptance of exchanges.".to_owned(),
        description: "Accepted share of the exchanges tried between neighbouring \
            temperatures. It must be neither 0 nor 1."
            .to_owned(),
        x_title: "accepted share".to_owned(),
        sections: vec!["accepted".to_owned()],
        rows: bars.collect(),
    };
    figure.draw("acceptance").html()
}

fn replica_paths_chart(exchange: &Exchange) -> Markup {
    let rungs = exchange.plan().ladder.temperatures().iter().map(|t| format!("{t:.4}"));
    let figure = RankPlot {
        title: "Walks of the replicas.".to_owned(),
        description: "Each line is a replica; two lines cross where an exchange was \
            accepted. Hot rungs carry a replica over barriers that hold it when \
            it is cold."
            .to_owned(),
        rank_names: rungs.collect(),
        paths: exchange.paths().to_vec(),
    };
    figure.draw("paths").html()
}

fn sites_table(record: &Record) -> Table {
    let mut table = Table::new("Sites", ["site", "workers", "results", "share"]);
    for site in record.sites() {
        let workers = site.workers.iter().map(|(_, count)| *count).max().unwrap_or(0);
        let share = site.runs.len() as f64 / f64::from(record.received().max(1));
        table.push([
            site.name.clone(),
            workers.to_string(),
            site.runs.len().to_string(),
            format!("{:.0} %", share * 100.0),
        ]);
    }
    table
}
