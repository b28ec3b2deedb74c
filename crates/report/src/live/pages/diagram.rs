//! Draws a federation in columns: projects, their sites, and child sites. The catalog replicas are
//! in a row at the top.

use std::collections::{BTreeMap, BTreeSet};

use crate::amounts::{count, share};
use crate::charts::Figure;
use crate::live::federation::{Federation, Site, Subject, Warning};
use crate::live::tables::cores;
use crate::markup::{Markup, all, px, tag};
use crate::table::Table;

/// The upper left corner of a box, as `(x, y)` in pixels.
type Corner = (f64, f64);

pub(super) fn diagram(federation: &Federation<'_>, warnings: &BTreeSet<Warning>) -> Figure {
    let has_warning = |subject: Subject| warnings.iter().any(|warning| warning.subject == subject);
    let replicas = federation.catalog.map_or(&[][..], |catalog| &catalog.replicas);
    let top = if replicas.is_empty() { 30.0 } else { 130.0 };
    let project_corner = |row: usize| (MARGIN_PX, top + row as f64 * ROW_PX);
    let corners = place_sites(federation, top);
    let mut elements = vec![replica_row(replicas), heading((MARGIN_PX, top), "projects")];
    elements.push(heading((MARGIN_PX + COLUMN_PX, top), "sites"));
    let mut link_table = Table::new("Links", ["from", "to site", "running there"]);
    for ((from, to), (start, class, running)) in collect_links(federation, &corners, project_corner)
    {
        link_table.push([from.to_owned(), to.to_owned(), count(running)]);
        let is_silent = federation.sites[to].summary.is_silent;
        elements.push(draw_link(start, corners[to], &class, running, is_silent));
    }
    for (row, project) in federation.projects.iter().enumerate().take(BOXES_MAX) {
        let (phases, standby) = (project.phases(), &project.overview.status.standby);
        let state = project.last_error.as_ref().map_or_else(
            || format!("{} running, {} queued", count(phases.running), count(phases.queued)),
            |_| "no answer".to_owned(),
        );
        let standby = standby
            .as_ref()
            .map(|standby| format!("standby {}", standby.state.as_str().replace('_', " ")));
        let lines =
            [project.name.clone(), state, standby.unwrap_or_else(|| "no standby".to_owned())];
        let corner = project_corner(row);
        let is_warned = has_warning(Subject::Project(project.name.clone()));
        elements.push(draw_box(corner, &lines, is_warned));
        elements.push(rectangle(&color_classes(row), corner, 6.0, BOX_HEIGHT_PX));
    }
    for (name, corner) in &corners {
        let site = &federation.sites[name];
        let is_warned = has_warning(Subject::Site((*name).to_owned()));
        elements.push(draw_site_box(*corner, site, is_warned));
    }
    let rows = federation.projects.len().clamp(1, BOXES_MAX);
    let (_, last_project_top) = project_corner(rows - 1);
    let bottom = corners.values().fold(last_project_top, |lowest_y, &(_, top)| lowest_y.max(top));
    let is_truncated =
        federation.projects.len() > BOXES_MAX || corners.len() < federation.sites.len();
    let truncation_note = if is_truncated {
        " Projects and sites that do not fit are in the tables below."
    } else {
        ""
    };
    Figure {
        id: "federation",
        title: "The federation.".to_owned(),
        description: format!(
            "Each line is a connection; a thicker line means more running tasks. The bar of a site shows its cores, in the colour of the project that uses them.{truncation_note}"
        ),
        width: 2.0 * MARGIN_PX + 2.0 * COLUMN_PX + BOX_WIDTH_PX,
        height: bottom + BOX_HEIGHT_PX + MARGIN_PX,
        elements,
        values: link_table,
    }
}

/// Places the sites linked to a master in the second column, and their child sites next to them.
fn place_sites<'a>(federation: &Federation<'a>, top: f64) -> BTreeMap<&'a str, Corner> {
    // Each project reports the site's parent site, or "" if the site connects directly to the
    // master. If the projects disagree, `min` prefers the direct connection.
    let parent_of = |name: &str| {
        let loads = &federation.sites.get(name)?.project_loads;
        let parents = loads.iter().map(|load| load.parent_site);
        parents.min().filter(|parent| federation.sites.contains_key(parent))
    };
    // Limit the walk to the number of sites, because the reported parents may form a cycle.
    let root_of = |name: &'a str| {
        let ancestors = std::iter::successors(Some(name), |name| parent_of(name));
        ancestors.take(federation.sites.len()).last().unwrap_or(name)
    };
    let mut trees: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in federation.sites.keys().copied() {
        trees.entry(root_of(name)).or_default().extend((root_of(name) != name).then_some(name));
    }
    let (mut corners, mut row) = (BTreeMap::new(), 0);
    let corner =
        |column: f64, row: usize| (MARGIN_PX + column * COLUMN_PX, top + row as f64 * ROW_PX);
    for (root, descendants) in trees {
        corners.extend((row < BOXES_MAX).then_some((root, corner(1.0, row))));
        for (row, name) in (row..BOXES_MAX).zip(&descendants) {
            corners.insert(*name, corner(2.0, row));
        }
        row += descendants.len().max(1);
    }
    corners
}

/// Returns the links to draw, keyed by `(from, to)`. Each value holds the corner of the source box,
/// the CSS class and the number of running tasks.
fn collect_links<'a>(
    federation: &Federation<'a>,
    corners: &BTreeMap<&'a str, Corner>,
    project_corner: impl Fn(usize) -> Corner,
) -> BTreeMap<(&'a str, &'a str), (Corner, String, u64)> {
    let mut edges = BTreeMap::new();
    for name in corners.keys() {
        for project_load in &federation.sites[name].project_loads {
            let (from, start, class) = match corners.get(project_load.parent_site) {
                Some(parent) => (project_load.parent_site, *parent, "below".to_owned()),
                None if project_load.parent_site.is_empty() && project_load.project < BOXES_MAX => {
                    let project = federation.projects[project_load.project].name.as_str();
                    (
                        project,
                        project_corner(project_load.project),
                        color_classes(project_load.project),
                    )
                }
                None => continue,
            };
            let (.., running) = edges.entry((from, *name)).or_insert((start, class, 0_u64));
            *running = running.saturating_add(project_load.load.running);
        }
    }
    edges
}

/// Draws a curved link between two boxes. Its width grows with the logarithm of `running`.
fn draw_link(from: Corner, to: Corner, class: &str, running: u64, is_silent: bool) -> Markup {
    let ((from_left, from_top), (to_left, to_top)) = (from, to);
    let (x0, y0) = (from_left + BOX_WIDTH_PX, from_top + BOX_HEIGHT_PX / 2.0);
    // If both sites are in the last column, connect their right edges.
    let x1 = if from_left < to_left { to_left } else { x0 };
    let (y1, bend) = (to_top + BOX_HEIGHT_PX / 2.0, (x0 + MARGIN_PX).max((x0 + x1) / 2.0));
    let [x0, y0, x1, y1, bend] = [x0, y0, x1, y1, bend].map(px);
    let silent = if is_silent { " silent" } else { "" };
    tag("path")
        .attr("class", format!("edge {class}{silent}"))
        .coord("stroke-width", 1.5 + (running as f64).ln_1p())
        .attr("d", format!("M{x0} {y0}C{bend} {y0} {bend} {y1} {x1} {y1}"))
        .empty()
}

/// Draws a site's box, with a bar that shows the cores that each project uses.
fn draw_site_box(corner: Corner, site: &Site<'_>, has_warning: bool) -> Markup {
    let summary = site.summary;
    let size = if summary.is_silent {
        "silent".to_owned()
    } else {
        let (used, total) = (cores(summary.used_cores_milli), cores(summary.cores_milli));
        let noun = if summary.workers == 1 { "worker" } else { "workers" };
        format!("{} {noun}, {used} of {total} cores", count(summary.workers))
    };
    let (box_left, box_top) = corner;
    let (width, mut left, top) = (BOX_WIDTH_PX - 32.0, box_left + 16.0, box_top + 53.0);
    let track = rectangle("track", (left, top), width, 10.0);
    let end = left + width;
    let parts = site.project_loads.iter().map(|project_load| {
        let part_width = (width
            * share(project_load.load.cores_milli as f64, summary.cores_milli as f64))
        .min(end - left);
        left += part_width;
        rectangle(&color_classes(project_load.project), (left - part_width, top), part_width, 10.0)
    });
    all([draw_box(corner, &[summary.site.clone(), size], has_warning), track, all(parts)])
}

/// Draws the catalog replicas from (name, Raft role) pairs. An unreachable replica has no role.
fn replica_row(replicas: &[(String, Option<&str>)]) -> Markup {
    let boxes = replicas.iter().enumerate().map(|(number, (name, role))| {
        let (left, top) = (MARGIN_PX + number as f64 * 196.0, 30.0);
        let class = if role.is_some() { "node" } else { "node warned" };
        all([
            rectangle(class, (left, top), 184.0, 52.0),
            label(left + 12.0, top + 22.0, "direct", &shorten(name, 20)),
            label(left + 12.0, top + 41.0, "tick", role.unwrap_or("not reached")),
        ])
    });
    let title =
        (!replicas.is_empty()).then(|| heading((MARGIN_PX, 30.0), "replicas of the catalog"));
    all(title.into_iter().chain(boxes))
}

/// Draws a box of text. The first line is the title (CSS class `direct`), and the other lines are
/// styled like axis labels (`tick`).
fn draw_box(corner: Corner, lines: &[String], has_warning: bool) -> Markup {
    let (box_left, box_top) = corner;
    let class = if has_warning { "node warned" } else { "node" };
    let lines = lines.iter().enumerate().map(|(row, line)| {
        let (class, max_chars) = if row == 0 { ("direct", 26) } else { ("tick", 36) };
        label(box_left + 16.0, box_top + 23.0 + 20.0 * row as f64, class, &shorten(line, max_chars))
    });
    let mark =
        has_warning.then(|| label(box_left + BOX_WIDTH_PX - 18.0, box_top + 23.0, "warning", "!"));
    let frame = rectangle(class, corner, BOX_WIDTH_PX, BOX_HEIGHT_PX);
    all([frame].into_iter().chain(lines).chain(mark))
}

fn heading((left, top): Corner, text: &str) -> Markup {
    label(left, top - 10.0, "tick", text)
}

fn label(x: f64, y: f64, class: &str, text: &str) -> Markup {
    tag("text").attr("class", class).coord("x", x).coord("y", y).text(text)
}

fn rectangle(class: &str, (x, y): Corner, width: f64, height: f64) -> Markup {
    let shape = tag("rect").attr("class", class).coord("x", x).coord("y", y);
    shape.coord("width", width).coord("height", height).coord("rx", 3.0).empty()
}

/// Returns the CSS classes for a project's colour.
fn color_classes(project: usize) -> String {
    format!("hue s{}", project % 6)
}

fn shorten(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}\u{2026}", &text[..end]),
        None => text.to_owned(),
    }
}

const MARGIN_PX: f64 = 20.0;
const BOX_WIDTH_PX: f64 = 256.0;
const BOX_HEIGHT_PX: f64 = 76.0;
const COLUMN_PX: f64 = 364.0;
const ROW_PX: f64 = 92.0;
/// Maximum number of boxes in a column.
const BOXES_MAX: usize = 24;
