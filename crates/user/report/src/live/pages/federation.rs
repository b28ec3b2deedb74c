//! The dashboard's federation page: warnings, a diagram, tables of projects and sites, and each
//! project's share of each site.

use muster_proto::phase::Phase;

use super::banner;
use super::diagram::diagram;
use super::sites::{due_shares, with_states};
use crate::amounts::{count, percent, share};
use crate::live::federation::{Federation, ProjectLoad};
use crate::live::site_state::Severity;
use crate::live::tables::cores;
use crate::markup::{Markup, all, tag};
use crate::page::section;
use crate::table::Table;

/// Renders the page. It links to each project's pages under `/p/NAME/`.
pub fn federation(federation: &Federation<'_>) -> Markup {
    let notices = federation.notices();
    let is_healthy = notices.iter().all(|notice| notice.severity == Severity::Information);
    let none = is_healthy.then(|| tag("p").text("None."));
    let banners =
        notices.iter().take(NOTICES_MAX).map(|notice| banner(notice.severity, &notice.text));
    let omitted = notices.len().saturating_sub(NOTICES_MAX);
    let omitted = (omitted > 0).then(|| tag("p").text(format!("and {omitted} more")));
    let no_catalog = federation.catalog.is_none().then(|| {
        tag("p")
            .text("No catalog is known, so only this project is shown: pass --catalog ADDR:PORT.")
    });
    let figure = diagram(federation, &notices);
    all([
        section("Warnings", none.into_iter().chain(banners).chain(omitted)),
        section("Structure", no_catalog.into_iter().chain([figure.html()])),
        section("Projects", [projects(federation).html()]),
        section("Sites", [with_states(&sites(federation))]),
        section("Shares", [shares(federation)]),
    ])
}

fn projects(federation: &Federation<'_>) -> Table {
    let phases = [
        Phase::Waiting,
        Phase::Queued,
        Phase::Staging,
        Phase::Running,
        Phase::Unreachable,
        Phase::Done,
        Phase::Failed,
    ];
    let columns = ["project"].into_iter().chain(phases.map(Phase::label));
    let mut table = Table::new("Tasks of each project", columns.chain(["owner", "standby"]));
    for (row, project) in federation.projects.iter().enumerate() {
        let status = &project.overview.status;
        let is_reachable = project.last_error.is_none();
        let counts = phases.map(|phase| {
            if is_reachable { count(project.phases().get(phase)) } else { "\u{2013}".to_owned() }
        });
        let standby = status.standby.as_ref().map(|standby| {
            format!("{}: {}", standby.host, standby.state.as_str().replace('_', " "))
        });
        let owner = status.owner.as_deref().unwrap_or_default().to_owned();
        let last_cells = [owner, standby.unwrap_or_else(|| "none".to_owned())];
        table.push([project.name.clone()].into_iter().chain(counts).chain(last_cells));
        let base_url = format!("./p/{}/", project.name);
        for (column, phase) in (1..).zip(phases).filter(|_| is_reachable) {
            table.link(row, column, format!("{base_url}tasks?state={}", phase.as_str()));
        }
        table.link(row, 0, base_url);
    }
    table
}

fn sites(federation: &Federation<'_>) -> Table {
    let columns = ["site", "workers", "cores in use", "reserve", "state"];
    let mut table = Table::new("Workers, reserves and state of each site", columns);
    for (row, (name, site)) in federation.sites.iter().enumerate() {
        let projects = site.project_loads.iter().map(|load| federation.projects[load.project]);
        let reserves = Vec::from_iter(projects.clone().filter_map(|project| {
            Some(format!("{}: {}", project.name, project.reserve_size(name)?))
        }));
        table.push([
            (*name).to_owned(),
            count(site.summary.workers),
            format!(
                "{} of {}",
                cores(site.summary.used_cores_milli),
                cores(site.summary.cores_milli)
            ),
            if reserves.is_empty() { "none".to_owned() } else { reserves.join(", ") },
            site.state.as_ref().map_or("in the catalog", |state| &state.label).to_owned(),
        ]);
        if let Some(project) = projects.clone().next() {
            table.link(row, 1, format!("./p/{}/workers?site={name}", project.name));
        }
    }
    table
}

/// Renders how much of each site each project uses, and how much is due to it.
fn shares(federation: &Federation<'_>) -> Markup {
    let columns = ["site", "project", "running", "cores used", "share of the cores", "fair share"];
    let mut table = Table::new("What each project uses of each site", columns);
    let due_shares =
        due_shares(federation.projects.iter().flat_map(|project| project.share_notes()));
    for (name, site) in &federation.sites {
        let active_loads = site.project_loads.iter().filter(|share| share.load.running > 0);
        for ProjectLoad { project, load, .. } in active_loads {
            let row = table.rows.len();
            let project = &federation.projects[*project].name;
            let due = due_shares.get(&(*name, project.as_str()));
            table.push([
                (*name).to_owned(),
                project.clone(),
                count(load.running),
                cores(load.cores_milli),
                percent(share(load.cores_milli as f64, site.summary.cores_milli as f64)),
                due.map_or_else(|| "\u{2013}".to_owned(), |(_, due)| format!("{due} %")),
            ]);
            table.link(row, 2, format!("./p/{project}/tasks?state=running&site={name}"));
        }
    }
    if table.rows.is_empty() { tag("p").text("No task is running.") } else { table.html() }
}

/// Maximum number of notices to list.
const NOTICES_MAX: usize = 50;
