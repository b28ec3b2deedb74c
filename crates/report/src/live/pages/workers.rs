//! The dashboard's list of workers at all sites, with filters and pagination.

use muster_proto::text::quantity::counted;
use muster_proto::wire::{WorkerInfo, WorkerPage};

use super::{ROWS_MAX, address, alert, link, search_form, value_of};
use crate::live::tables::{WORKER_TASKS_COLUMN, worker_matches, workers as worker_table};
use crate::markup::{Markup, all, tag};

/// The filter of the worker list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerChoice {
    site: String,
    words: String,
    /// Pagination offset: the number of matching workers on earlier pages.
    skipped: usize,
}

impl WorkerChoice {
    /// Parses a URL query string.
    pub fn of_query(query: &str) -> WorkerChoice {
        let value = |name| value_of(query, name).unwrap_or_default();
        WorkerChoice {
            site: value("site"),
            words: value("words"),
            skipped: value("skip").parse().unwrap_or(0),
        }
    }
}

/// Renders one page of workers.
pub fn workers(choice: &WorkerChoice, page: &WorkerPage) -> Markup {
    let matches_filter = |worker: &&WorkerInfo| {
        (choice.site.is_empty() || worker.key.site == choice.site)
            && worker_matches(worker, &choice.words)
    };
    let matching: Vec<&WorkerInfo> = page.workers.iter().filter(matches_filter).collect();
    let on_page: Vec<&WorkerInfo> = matching
        .iter()
        .copied()
        .skip(choice.skipped)
        .take(ROWS_MAX)
        .collect();
    let mut table = worker_table(on_page.iter().copied());
    let site_suffix = if choice.site.is_empty() {
        String::new()
    } else {
        format!(" at {}", choice.site)
    };
    table.caption = format!("{}{site_suffix}", counted(matching.len(), "worker"));
    for (row, worker) in on_page.iter().enumerate() {
        let fields = [
            ("state", "open"),
            ("site", &*worker.key.site),
            ("worker", &*worker.key.name),
        ];
        if !worker.tasks.is_empty() {
            table.link(row, WORKER_TASKS_COLUMN, address("tasks", &fields));
        }
    }
    let next = choice.skipped.saturating_add(ROWS_MAX);
    let next_link = (next < matching.len()).then(|| {
        let skip = next.to_string();
        let fields = [
            ("site", &*choice.site),
            ("words", &*choice.words),
            ("skip", &*skip),
        ];
        tag("p").holding([link(&address("workers", &fields), "next workers")])
    });
    all([
        search_form(
            "workers",
            &[("site", &choice.site)],
            "Site, name, host or batch job",
            &choice.words,
        ),
        all(page.notes.iter().map(|note| alert(&note.to_string()))),
        table.html(),
        next_link.unwrap_or_default(),
    ])
}
