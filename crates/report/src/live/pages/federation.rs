//! The dashboard's federation page: warnings, a diagram, a table of projects, and each project's
//! share of each site.

use muster_proto::phase::Phase;

use super::alert;
use super::diagram::diagram;
use super::sites::share_list;
use crate::amounts::{count, percent, share};
use crate::live::federation::Federation;
use crate::live::tables::cores;
use crate::markup::{Markup, all, tag};
use crate::page::section;
use crate::table::Table;

/// Renders the page. It links to each project's pages under `/p/NAME/`.
pub fn federation(federation: &Federation<'_>) -> Markup {
    let warnings = federation.warnings();
    let alerts = warnings.iter().take(WARNINGS_MAX).map(|warning| alert(&warning.text));
    let summary = match warnings.len() {
        0 => Some("None.".to_owned()),
        1..=WARNINGS_MAX => None,
        all => Some(format!("and {} more", all - WARNINGS_MAX)),
    };
    let no_catalog = federation.catalog.is_none().then(|| {
        tag("p")
            .text("No catalog is known, so only this project is shown: pass --catalog ADDR:PORT.")
    });
    let figure = diagram(federation, &warnings);
    all([
        section("Warnings", alerts.chain(summary.map(|message| tag("p").text(message)))),
        section("Projects, sites and links", no_catalog.into_iter().chain([figure.html()])),
        section("Projects", [projects(federation).html()]),
        section("Shares", shares(federation)),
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
    let columns = ["project", "owner"].into_iter().chain(phases.map(Phase::label));
    let mut table = Table::new("Tasks of each project", columns.chain(["standby"]));
    for (row, project) in federation.projects.iter().enumerate() {
        let (status, is_reachable) = (&project.overview.status, project.last_error.is_none());
        let counts = phases.map(|phase| {
            if is_reachable { count(project.phases().get(phase)) } else { "\u{2013}".to_owned() }
        });
        let standby = status.standby.as_ref().map(|standby| {
            format!("{}: {}", standby.host, standby.state.as_str().replace('_', " "))
        });
        let names = [project.name.clone(), status.owner.as_deref().unwrap_or_default().to_owned()];
        table.push(
            names.into_iter().chain(counts).chain([standby.unwrap_or_else(|| "none".to_owned())]),
        );
        let base_url = format!("/p/{}/", project.name);
        for (column, phase) in (2..).zip(phases).filter(|_| is_reachable) {
            table.link(row, column, format!("{base_url}tasks?state={}", phase.as_str()));
        }
        table.link(row, 0, base_url);
    }
    table
}

/// Renders how much of each site each project uses. A list below the table compares that use with
/// the share to which the project is entitled.
fn shares(federation: &Federation<'_>) -> [Markup; 2] {
    let columns =
        ["site", "workers", "cores", "project", "running", "cores used", "share of the site"];
    let mut table = Table::new("What each project uses of each site", columns);
    for (name, site) in &federation.sites {
        let summary = site.summary;
        let site_cells = [(*name).to_owned(), count(summary.workers), cores(summary.cores_milli)];
        let active_loads = site.project_loads.iter().filter(|share| share.load.running > 0);
        for project_load in active_loads.clone() {
            let (row, project) =
                (table.rows.len(), &federation.projects[project_load.project].name);
            let used =
                percent(share(project_load.load.cores_milli as f64, summary.cores_milli as f64));
            let cells = [
                project.clone(),
                count(project_load.load.running),
                cores(project_load.load.cores_milli),
                used,
            ];
            table.push(site_cells.iter().cloned().chain(cells));
            // Link the cells in the columns "workers" (1) and "running" (4).
            table.link(row, 1, format!("/p/{project}/workers?site={name}"));
            table.link(row, 4, format!("/p/{project}/tasks?state=running&site={name}"));
        }
        if active_loads.count() == 0 {
            let cells = if site.project_loads.is_empty() || summary.is_silent {
                ["unknown", "\u{2013}", "\u{2013}", "\u{2013}"]
            } else {
                ["none", "0", "0", "0.0 %"]
            };
            table.push(site_cells.into_iter().chain(cells.map(str::to_owned)));
        }
    }
    let projects = federation.projects.iter();
    [table.html(), share_list(projects.flat_map(|project| project.share_notes()))]
}

/// Maximum number of warnings to list.
const WARNINGS_MAX: usize = 50;
