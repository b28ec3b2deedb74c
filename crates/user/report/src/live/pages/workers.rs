//! The dashboard's list of workers at all sites, with filters and pagination.

use muster_proto::text::quantity::counted;
use muster_proto::wire::{WorkerInfo, WorkerPage};

use super::{ROWS_MAX, address, information, link, query_value, search_form};
use crate::live::tables::{WORKER_TASKS_COLUMN, worker_matches, workers as worker_table};
use crate::markup::{Markup, all, tag};

/// The filter of the worker list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WorkerListFilter {
    site: String,
    words: String,
    /// Pagination offset: the number of matching workers on earlier pages.
    skipped: usize,
}

impl WorkerListFilter {
    /// Parses a URL query string.
    pub fn of_query(query: &str) -> WorkerListFilter {
        let value = |name| query_value(query, name).unwrap_or_default();
        WorkerListFilter {
            site: value("site"),
            words: value("words"),
            skipped: value("skip").parse().unwrap_or(0),
        }
    }
}

/// Renders one page of workers.
pub fn workers(filter: &WorkerListFilter, page: &WorkerPage) -> Markup {
    let matches_filter = |worker: &&WorkerInfo| {
        (filter.site.is_empty() || worker.key.site == filter.site)
            && worker_matches(worker, &filter.words)
    };
    let matching: Vec<&WorkerInfo> = page.workers.iter().filter(matches_filter).collect();
    let on_page: Vec<&WorkerInfo> =
        matching.iter().copied().skip(filter.skipped).take(ROWS_MAX).collect();
    let mut table = worker_table(on_page.iter().copied());
    let site_suffix =
        if filter.site.is_empty() { String::new() } else { format!(" at {}", filter.site) };
    table.caption = format!("{}{site_suffix}", counted(matching.len(), "worker"));
    for (row, worker) in on_page.iter().enumerate() {
        let fields =
            [("state", "open"), ("site", &*worker.key.site), ("worker", &*worker.key.name)];
        if !worker.tasks.is_empty() {
            table.link(row, WORKER_TASKS_COLUMN, address("tasks", &fields));
        }
    }
    let next = filter.skipped.saturating_add(ROWS_MAX);
    let next_link = (next < matching.len()).then(|| {
        let skip = next.to_string();
        let fields = [("site", &*filter.site), ("words", &*filter.words), ("skip", &*skip)];
        tag("p").holding([link(&address("workers", &fields), "next workers")])
    });
    all([
        search_form(
            "workers",
            &[("site", &filter.site)],
            "Site, name, host or batch job",
            &filter.words,
        ),
        all(page.notes.iter().map(|note| information(&note.to_string()))),
        table.html(),
        next_link.unwrap_or_default(),
    ])
}
