//! The pages of a running project. They are drawn anew each time, and need no script to be read.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use muster_proto::task_record::{TaskRecord, TaskState};
use muster_proto::wire::LinkStatus;

use super::LiveProject;
use super::tables::{hit_rate, pools, site};
use crate::amounts::{bytes, count, number, percent, seconds, share};
use crate::charts::panels::{Panel, PanelStyle, Panels, Series};
use crate::history::{History, tables};
use crate::markup::{Markup, all, tag, text};
use crate::outcome::describe_failure;
use crate::page::{Headline, beside, headlines, section};
use crate::table::Table;

/// The overview: how far the project is, who works for it, and what is in the way.
///
/// `waiting` says why the first waiting task does not run.
pub fn overview(project: &LiveProject, waiting: &[String]) -> Markup {
    let status = &project.status;
    let tasks = &status.tasks;
    let slots: u64 = below(project).map(|link| u64::from(link.slots)).sum();
    let headline = |what: &str, number: String| Headline {
        what: what.to_owned(),
        number,
    };
    let rate = project.rate();
    let numbers = [
        headline("waiting", count(project.latest().waiting)),
        headline("running", count(project.latest().running)),
        headline("ended", count(tasks.accounted)),
        headline("failed", count(status.failed)),
        headline("slots", count(slots)),
        headline(
            "tasks a second",
            rate.map_or_else(|| "\u{2013}".to_owned(), number),
        ),
        headline(
            "expected end",
            project.expected_s().map_or_else(
                || "\u{2013}".to_owned(),
                |left| format!("in {}", seconds(left.max(1.0).round())),
            ),
        ),
    ];
    let trouble = match &project.trouble {
        Some(trouble) => tag("p")
            .with("class", "alert")
            .with("role", "alert")
            .text(format!("The master does not answer: {trouble}")),
        None => Markup::default(),
    };
    let notes = status
        .notes
        .iter()
        .map(|note| tag("p").with("class", "alert").text(note));
    let why = match waiting {
        [] => Markup::default(),
        lines => section(
            "Why the next task waits",
            [tag("ul").holding(lines.iter().map(|line| tag("li").text(line)))],
        ),
    };
    let losses = losses(project);
    let losses = match losses.rows.is_empty() {
        true => Markup::default(),
        false => section("Lost attempts", [losses.html()]),
    };
    let pools = Some(pools(status, None)).filter(|pools| !pools.rows.is_empty());
    all([
        trouble,
        headlines(&numbers),
        all(notes),
        why,
        section("The last minutes", [over_time(project)]),
        section(
            "Workers and sites",
            pools.iter().map(Table::html).chain([links(project)]),
        ),
        losses,
    ])
}

fn below(project: &LiveProject) -> impl Iterator<Item = &LinkStatus> {
    project.status.links.iter().filter(|link| link.is_below)
}

fn over_time(project: &LiveProject) -> Markup {
    if project.samples.len() < SAMPLES_MIN {
        return tag("p").text("The picture begins in some seconds.");
    }
    let points = |value: fn(&super::Sample) -> u64| -> Vec<(f64, f64)> {
        let samples = project.samples.iter();
        samples
            .map(|sample| (sample.at_s / 60.0, value(sample) as f64))
            .collect()
    };
    let panel = |y_title: &str, series: Vec<(&str, Vec<(f64, f64)>)>| Panel {
        y_title: y_title.to_owned(),
        style: PanelStyle::Lines,
        series: series
            .into_iter()
            .map(|(name, points)| Series {
                name: name.to_owned(),
                points,
            })
            .collect(),
    };
    let panels = Panels {
        title: "Tasks and slots.".to_owned(),
        description: "Since this page's server was started.".to_owned(),
        x_title: "minutes".to_owned(),
        panels: vec![
            panel(
                "now",
                vec![
                    ("running", points(|sample| sample.running)),
                    ("slots", points(|sample| sample.slots)),
                ],
            ),
            panel("ended", vec![("ended", points(|sample| sample.ended))]),
        ],
        ..Panels::default()
    };
    panels.draw("live").html()
}

/// The workers and sites, the largest first.
fn links(project: &LiveProject) -> Markup {
    let columns = [
        "site and name",
        "role",
        "slots",
        "held",
        "busy",
        "sent",
        "received",
        "round trip",
    ];
    let mut table = Table::new("Connected now", columns);
    let mut links: Vec<&LinkStatus> = below(project).collect();
    links.sort_by_key(|link| (Reverse(link.slots), &link.peer));
    for link in links.iter().take(ROWS_MAX) {
        let used = share(f64::from(link.leased), f64::from(link.slots));
        table.push([
            format!("{}/{}", link.peer.site, link.peer.name),
            link.peer.role.to_string(),
            count(link.slots.into()),
            count(link.leased.into()),
            percent(used.min(1.0)),
            bytes(link.sent_bytes as f64),
            bytes(link.received_bytes as f64),
            format!("{:.1} ms", link.rtt_us as f64 / 1e3),
        ]);
    }
    let more = links.len().saturating_sub(ROWS_MAX);
    match (links.is_empty(), more) {
        (true, _) => tag("p").with("class", "alert").text("No worker or site is connected: muster worker, muster foreman and muster pool add start some."),
        (false, 0) => table.html(),
        (false, more) => all([table.html(), tag("p").text(format!("and {} more", count(more as u64)))]),
    }
}

fn losses(project: &LiveProject) -> Table {
    let mut table = Table::new(
        "Attempts without a result, which were repeated",
        ["cause", "how many"],
    );
    for (cause, lost) in project.status.losses.iter().filter(|(_, lost)| *lost > 0) {
        table.push([cause.clone(), count(*lost)]);
    }
    table
}

/// The sites with their workers, files and links.
pub fn sites(project: &LiveProject) -> Markup {
    let status = &project.status;
    let foremen = status.sites.iter().map(|site| &site.peer.site);
    let names: BTreeSet<&String> = status
        .pools
        .iter()
        .map(|pool| &pool.site)
        .chain(foremen)
        .collect();
    if names.is_empty() {
        return links(project);
    }
    beside(
        names
            .into_iter()
            .take(ROWS_MAX)
            .map(|name| section(name, site(status, name).iter().map(Table::html))),
    )
}

/// The files: what crossed each link, and which were wanted most.
pub fn files(project: &LiveProject) -> Markup {
    let mut table = Table::new(
        "Files at each site",
        [
            "site",
            "cached",
            "wanted",
            "from the cache",
            "transfers",
            "fetched",
            "removed",
            "damaged",
        ],
    );
    let mut busiest = Table::new(
        "Files that were wanted most",
        ["file", "site", "size", "wanted", "fetched"],
    );
    for site in &project.status.sites {
        let cache = &site.cache;
        table.push([
            site.peer.site.clone(),
            bytes(cache.bytes as f64),
            count(cache.wanted),
            hit_rate(cache),
            count(cache.fetches),
            bytes(cache.fetched_bytes as f64),
            count(cache.evicted),
            count(cache.spoiled),
        ]);
        for file in &cache.busiest {
            let digest: String = file.digest.to_string().chars().take(12).collect();
            busiest.push([
                digest,
                site.peer.site.clone(),
                bytes(file.bytes as f64),
                count(file.wanted.into()),
                count(file.fetches.into()),
            ]);
        }
    }
    let tables = [("Sites", table), ("Busiest files", busiest)].into_iter();
    let tables = tables.filter(|(_, table)| !table.rows.is_empty());
    let sections = tables.map(|(heading, table)| section(heading, [table.html()]));
    all(sections.chain([section("Bytes by link", [links(project)])]))
}

/// The choice of tasks on their page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskChoice {
    /// Only those in this state.
    pub state: Option<TaskState>,
    /// The first task to look at.
    pub from: u64,
    /// Only those with each of these words in their site, host, category, command or standard error.
    pub words: String,
}

impl TaskChoice {
    /// Whether a task is among the chosen ones.
    pub fn includes(&self, record: &TaskRecord) -> bool {
        let texts = || {
            [&record.site, &record.host, &record.category, &record.stderr]
                .into_iter()
                .chain(&record.command)
        };
        self.state.is_none_or(|state| record.state == state)
            && self
                .words
                .split_whitespace()
                .all(|word| texts().any(|text| text.contains(word)))
    }

    /// Returns the address of a page with the same words.
    fn address(&self, state: Option<TaskState>, from: u64) -> String {
        let words: String = form_urlencoded::byte_serialize(self.words.as_bytes()).collect();
        format!(
            "/tasks?state={}&from={from}&words={words}",
            state_name(state)
        )
    }

    /// Returns the links and the form that change the choice.
    fn controls(&self) -> Markup {
        let states = [None].into_iter().chain(TaskState::ALL.map(Some));
        let links = states.map(|state| {
            let link = tag("a").with("href", self.address(state, 1));
            match state == self.state {
                true => link.with("aria-current", "page").text(state_name(state)),
                false => link.text(state_name(state)),
            }
        });
        let field = |kind, name, value: &str| {
            tag("input")
                .with("type", kind)
                .with("name", name)
                .with("value", value)
                .empty()
        };
        let form = tag("form")
            .with("action", "/tasks")
            .with("role", "search")
            .holding([
                field("hidden", "state", state_name(self.state)),
                tag("label").holding([
                    text("Site, host, category, command or error "),
                    field("search", "words", &self.words),
                ]),
                tag("button").text("Filter"),
            ]);
        all([tag("nav").with("aria-label", "States").holding(links), form])
    }
}

fn state_name(state: Option<TaskState>) -> &'static str {
    state.map_or("all", TaskState::as_str)
}

/// A part of the tasks. `next` is the first task of the next part, if there is one.
pub fn tasks(choice: &TaskChoice, records: &[TaskRecord], next: Option<u64>) -> Markup {
    let head = ["task", "state", "where", "run time", "attempts", "command"];
    let head = head.map(|name| {
        let cell = tag("th").with("scope", "col");
        match name {
            "run time" | "attempts" => cell.text(name),
            _text => cell.with("class", "text").text(name),
        }
    });
    let rows = records.iter().map(|record| {
        let link = tag("a")
            .with("href", format!("/task?id={}", record.task.0))
            .text(record.task.0);
        tag("tr").holding([
            tag("th").with("scope", "row").holding([link]),
            tag("td").with("class", "text").text(record.state.as_str()),
            tag("td")
                .with("class", "text")
                .text(format!("{}/{}", record.site, record.host)),
            tag("td").text(seconds(record.wall.as_secs_f64())),
            tag("td").text(record.attempts),
            tag("td")
                .with("class", "words")
                .text(tables::cut(&record.command.join(" "))),
        ])
    });
    let table = tag("table").holding([
        tag("caption").text(format!(
            "{} tasks from {} on",
            records.len(),
            choice.from.max(1)
        )),
        tag("thead").holding([tag("tr").holding(head)]),
        tag("tbody").holding(rows),
    ]);
    let alike = match choice.state {
        Some(TaskState::Failed) => failures_alike(records),
        Some(_) | None => Markup::default(),
    };
    let more = next.map(|next| {
        let link = tag("a").with("href", choice.address(choice.state, next));
        tag("p").holding([link.text("next tasks")])
    });
    let table = tag("div")
        .with("class", "table")
        .with("tabindex", "0")
        .holding([table]);
    all([choice.controls(), alike, table, more.unwrap_or_default()])
}

/// Groups the failures that have the same cause.
fn failures_alike(records: &[TaskRecord]) -> Markup {
    let mut history = History::default();
    records.iter().for_each(|record| history.add_ended(record));
    match history.failures.len() {
        0 => Markup::default(),
        _some => tables::failures(&history).html(),
    }
}

/// One task: what it is, where it ran, what it wrote last, and its history.
pub fn task(record: Option<&TaskRecord>, history: &[String]) -> Markup {
    let details = record.map(|record| {
        let mut table = Table::new("", ["", ""]);
        let mut row = |name: &str, value: String| table.push([name.to_owned(), value]);
        row("state", record.state.as_str().to_owned());
        if let Some(failure) = &record.failure {
            row("why", describe_failure(failure));
        }
        row("where", format!("{}/{}", record.site, record.host));
        row("run time", seconds(record.wall.as_secs_f64()));
        row("processor time", seconds(record.cpu.as_secs_f64()));
        row("memory", bytes(record.memory_bytes as f64));
        row("attempts", count(record.attempts.into()));
        row("category", record.category.clone());
        let command = tag("pre")
            .with("tabindex", "0")
            .text(record.command.join(" "));
        let wrote = match record.stderr.is_empty() {
            true => Markup::default(),
            false => section(
                "Standard error, at the end",
                [tag("pre").with("tabindex", "0").text(&record.stderr)],
            ),
        };
        all([
            section("Command", [command]),
            wrote,
            section("Result", [table.html()]),
        ])
    });
    let lines = history.iter().map(|line| tag("li").text(line));
    all([
        details.unwrap_or_default(),
        section("History", [tag("ul").holding(lines)]),
    ])
}

/// The links between the pages.
pub fn navigation(current: &str) -> Markup {
    let links = PAGES.map(|(path, name)| {
        let link = tag("a").with("href", path);
        match path == current {
            true => link.with("aria-current", "page").text(name),
            false => link.text(name),
        }
    });
    let links = links.into_iter().flat_map(|link| [link, text(" ")]);
    tag("nav").with("aria-label", "Pages").holding(links)
}

const PAGES: [(&str, &str); 4] = [
    ("/", "Overview"),
    ("/tasks", "Tasks"),
    ("/sites", "Sites"),
    ("/files", "Files"),
];
/// Counts that make a picture.
const SAMPLES_MIN: usize = 4;
/// Workers or sites on a page.
const ROWS_MAX: usize = 100;
