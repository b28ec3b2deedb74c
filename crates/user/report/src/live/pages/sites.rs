//! The dashboard's sites page and files page for a project.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_proto::reason::{Note, NoteKind, Sentence};
use muster_proto::wire::{LinkStatus, ReserveStatus};

use super::{ROWS_MAX, address, information, notices};
use crate::amounts::{bytes, count};
use crate::history::tables::truncate_cell;
use crate::live::LiveProject;
use crate::live::tables::{self, hit_rate, site};
use crate::markup::{Markup, all, tag};
use crate::page::{section, side_by_side};
use crate::table::Table;

/// Renders the sites page, with each site's tasks, pools, cache and connections.
pub fn sites(project: &LiveProject) -> Markup {
    let status = &project.status;
    let foremen = status.sites.iter().map(|site| &site.peer.site);
    let names: BTreeSet<&String> =
        status.pools.iter().map(|pool| &pool.site).chain(foremen).collect();
    let details = names.into_iter().take(ROWS_MAX);
    let details = details.map(|name| section(name, site(status, name).iter().map(Table::html)));
    let reserves = project.reserve_lines(ReserveStatus::is_configured);
    let reserves = (!reserves.is_empty()).then(|| {
        section("Reserves", [tag("ul").holding(reserves.iter().map(|line| tag("li").text(line)))])
    });
    all([
        notices(project),
        section("Sites", [site_table(project), links(project, ROWS_MAX), share_table(project)]),
        reserves.unwrap_or_default(),
        side_by_side(details),
    ])
}

/// Renders the files page: the traffic on each link, and the most requested files.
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
        "The files whose caching saves the most",
        ["file", "digest", "site", "size", "wanted", "fetched"],
    );
    let mut sites = Vec::from_iter(&project.status.sites);
    sites.sort_by_key(|site| &site.peer);
    for site in sites {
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
        for file in cache.busiest.iter().filter(|file| file.wanted > 1) {
            let digest: String = file.digest.to_string().chars().take(12).collect();
            busiest.push([
                project
                    .status
                    .name_of(file.digest)
                    .map_or_else(|| "(unknown to this project)".to_owned(), truncate_cell),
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
    all(sections.chain([section("Bytes by link", [links(project, ROWS_MAX)])]))
}

/// Renders each site's task and worker counts, linked to the detailed lists.
pub(super) fn site_table(project: &LiveProject) -> Markup {
    let mut table = tables::sites(project);
    for (row, site) in project.sites().iter().enumerate() {
        let name = ("site", site.site.as_str());
        // Column 1 counts the workers, and column 3 the running tasks.
        table.link(row, 1, address("workers", &[name]));
        table.link(row, 3, address("tasks", &[("state", "running"), name]));
    }
    if table.rows.is_empty() { Markup::default() } else { with_states(&table) }
}

/// Renders a table whose last column, the state of a site, stays in view on a narrow screen.
pub(super) fn with_states(table: &Table) -> Markup {
    tag("div").attr("class", "states").holding([table.html()])
}

/// Renders the workers and foremen that are connected to the master, ordered by descending slot
/// count.
pub(super) fn links(project: &LiveProject, rows_max: usize) -> Markup {
    let columns = ["site/name", "role", "slots", "leased", "sent", "received", "round trip"];
    let mut table = Table::new("Linked to the master", columns);
    let children = project.status.links.iter().filter(|link| link.is_below);
    let mut links: Vec<&LinkStatus> = children.collect();
    links.sort_by_key(|link| (Reverse(link.slots), &link.peer));
    for link in links.iter().take(rows_max) {
        table.push([
            format!("{}/{}", link.peer.site, link.peer.name),
            link.peer.role.to_string(),
            count(link.slots.into()),
            count(link.leased.into()),
            bytes(link.sent_bytes as f64),
            bytes(link.received_bytes as f64),
            format!("{:.1} ms", link.rtt_us as f64 / 1e3),
        ]);
    }
    let omitted = links.len().saturating_sub(rows_max);
    let omitted =
        (omitted > 0).then(|| tag("p").text(format!("and {} more", count(omitted as u64))));
    if !links.is_empty() {
        all([table.html()].into_iter().chain(omitted))
    } else if project.sites().is_empty() {
        information(
            "No worker or site is connected. Start one with muster worker, muster foreman or \
             muster pool add.",
        )
    } else {
        Markup::default()
    }
}

/// Renders how much of its site's work each project has, and how much is due to it.
fn share_table(project: &LiveProject) -> Markup {
    let columns = ["site", "project", "share of the work", "fair share"];
    let mut table = Table::new("Projects that share a site", columns);
    for ((site, project), (used, due)) in due_shares(project.share_notes()) {
        table.push([site.to_owned(), project.to_owned(), format!("{used} %"), format!("{due} %")]);
    }
    if table.rows.is_empty() { Markup::default() } else { table.html() }
}

/// Returns the percentages that are used and due, by site and project. Each master reports its own
/// copy of a site's notes, and a later copy replaces an earlier one.
pub(super) fn due_shares<'a>(
    notes: impl Iterator<Item = &'a Sentence<Note>>,
) -> BTreeMap<(&'a str, &'a str), (u64, u64)> {
    let share = |note: &'a Sentence<Note>| {
        let NoteKind::Share { project, used_percent, due_percent } = &note.typed()?.kind else {
            return None;
        };
        let project = project.as_deref().unwrap_or("another site's");
        Some(((note.site()?, project), (*used_percent, *due_percent)))
    };
    notes.filter_map(share).collect()
}
