//! Draws a federation in columns: projects, their sites, and child sites. The catalog replicas are
//! at the top. On a narrow canvas, child sites stand below their parent.

use std::collections::BTreeMap;

use muster_proto::text::quantity::counted;

use crate::amounts::{count, share};
use crate::charts::{Canvas, Drawing, Figure, shorten};
use crate::live::federation::{Federation, Notice, Site, Subject};
use crate::live::site_state::Severity;
use crate::live::tables::cores;
use crate::markup::{Markup, all, px, tag};
use crate::table::Table;

/// The upper left corner of a box, as `(x, y)` in pixels.
type Corner = (f64, f64);

/// The sizes that depend on the canvas, in pixels.
#[derive(Clone, Copy)]
struct Layout {
    is_narrow: bool,
    left: f64,
    box_width: f64,
    /// The distance between the left edges of two columns.
    column_width: f64,
    replica_width: f64,
    replicas_per_row: usize,
}

const WIDE: Layout = Layout {
    is_narrow: false,
    left: 4.0,
    box_width: 256.0,
    column_width: 368.0,
    replica_width: 184.0,
    replicas_per_row: 5,
};
const NARROW: Layout = Layout {
    is_narrow: true,
    left: 2.0,
    box_width: 180.0,
    column_width: 218.0,
    replica_width: 126.0,
    replicas_per_row: 3,
};

pub(super) fn diagram(federation: &Federation<'_>, notices: &[Notice]) -> Figure {
    let corners = place_sites(federation, WIDE, 0.0);
    let mut link_table = Table::new("Links", ["from", "to site", "running there"]);
    for ((from, to), (.., running)) in collect_links(federation, &corners, |_| (0.0, 0.0)) {
        link_table.push([from.to_owned(), to.to_owned(), count(running)]);
    }
    let is_truncated = federation.projects.len().max(federation.sites.len()) > BOXES_MAX;
    let truncation_note = if is_truncated {
        " Projects and sites that do not fit are in the tables below."
    } else {
        ""
    };
    let description = format!(
        "Each line is a connection; a thicker line means more running tasks. The bar of a site shows its cores, in the colour of the project that uses them.{truncation_note}"
    );
    Figure::new("federation", "The federation.", &description, link_table, |canvas| {
        draw(federation, notices, canvas)
    })
}

fn draw(federation: &Federation<'_>, notices: &[Notice], canvas: &Canvas) -> Drawing {
    let layout = if canvas.is_narrow() { NARROW } else { WIDE };
    let severity_of = |subject: Subject| {
        let notices = notices.iter().filter(|notice| notice.subject == subject);
        notices.map(|notice| notice.severity).max().unwrap_or(Severity::Information)
    };
    let replicas = federation.catalog.map_or(&[][..], |catalog| &catalog.replicas);
    let replica_rows = replicas.len().div_ceil(layout.replicas_per_row) as f64;
    let top = if replicas.is_empty() { 30.0 } else { 66.0 + replica_rows * REPLICA_ROW_PX };
    let project_corner = |row: usize| (layout.left, top + row as f64 * ROW_PX);
    let corners = place_sites(federation, layout, top);
    let mut elements =
        vec![draw_replicas(layout, replicas), heading((layout.left, top), "projects")];
    elements.push(heading((layout.left + layout.column_width, top), "sites"));
    for ((_, to), (start, class, running)) in collect_links(federation, &corners, project_corner) {
        let is_silent = federation.sites[to].summary.is_silent;
        elements.push(draw_link(layout, [start, corners[to]], &class, running, is_silent));
    }
    for (row, project) in federation.projects.iter().enumerate().take(BOXES_MAX) {
        let phases = project.phases();
        let standby = &project.overview.status.standby;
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
        let severity = severity_of(Subject::Project(project.name.clone()));
        elements.push(draw_box(layout, corner, &lines, severity));
        elements.push(rectangle(&color_classes(row), corner, 6.0, BOX_HEIGHT_PX));
    }
    for (name, corner) in &corners {
        let severity = severity_of(Subject::Site((*name).to_owned()));
        elements.push(draw_site_box(layout, *corner, &federation.sites[name], severity));
    }
    let (_, last_project_top) = project_corner(federation.projects.len().clamp(1, BOXES_MAX) - 1);
    let bottom = corners.values().fold(last_project_top, |lowest_y, &(_, top)| lowest_y.max(top));
    Drawing { height: bottom + BOX_HEIGHT_PX + 4.0, elements }
}

/// Places the sites linked to a master in the second column, followed by their child sites.
fn place_sites<'a>(
    federation: &Federation<'a>,
    layout: Layout,
    top: f64,
) -> BTreeMap<&'a str, Corner> {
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
    let mut corners = BTreeMap::new();
    let mut row = 0;
    let corner = |column: f64, row: usize| {
        (layout.left + column * layout.column_width, top + row as f64 * ROW_PX)
    };
    for (root, descendants) in trees {
        corners.extend((row < BOXES_MAX).then_some((root, corner(1.0, row))));
        let (column, first_row) = if layout.is_narrow { (1.0, row + 1) } else { (2.0, row) };
        for (row, name) in (first_row..BOXES_MAX).zip(&descendants) {
            corners.insert(*name, corner(column, row));
        }
        row = (first_row + descendants.len()).max(row + 1);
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
fn draw_link(
    layout: Layout,
    ends: [Corner; 2],
    class: &str,
    running: u64,
    is_silent: bool,
) -> Markup {
    let [(from_left, from_top), (to_left, to_top)] = ends;
    let x0 = from_left + layout.box_width;
    let y0 = from_top + BOX_HEIGHT_PX / 2.0;
    // If both sites are in the last column, connect their right edges.
    let x1 = if from_left < to_left { to_left } else { x0 };
    let y1 = to_top + BOX_HEIGHT_PX / 2.0;
    let bend = (x0 + BEND_PX).max((x0 + x1) / 2.0);
    let [x0, y0, x1, y1, bend] = [x0, y0, x1, y1, bend].map(px);
    let silent = if is_silent { " silent" } else { "" };
    tag("path")
        .attr("class", format!("edge {class}{silent}"))
        .coord("stroke-width", 1.5 + (running as f64).ln_1p())
        .attr("d", format!("M{x0} {y0}C{bend} {y0} {bend} {y1} {x1} {y1}"))
        .empty()
}

/// Draws a site's box, with a bar that shows the cores that each project uses.
fn draw_site_box(layout: Layout, corner: Corner, site: &Site<'_>, severity: Severity) -> Markup {
    let summary = site.summary;
    let used =
        format!("{} of {} cores", cores(summary.used_cores_milli), cores(summary.cores_milli));
    let state = match &site.state {
        Some(state) if state.severity > Severity::Information || summary.is_silent => {
            state.label.clone()
        }
        Some(_) | None if layout.is_narrow => used,
        Some(_) | None => format!("{}, {used}", counted(count(summary.workers), "worker")),
    };
    let (box_left, box_top) = corner;
    let width = layout.box_width - 32.0;
    let mut left = box_left + 16.0;
    let top = box_top + 53.0;
    let track = rectangle("track", (left, top), width, 10.0);
    let end = left + width;
    let parts = site.project_loads.iter().map(|project_load| {
        let part_width = (width
            * share(project_load.load.cores_milli as f64, summary.cores_milli as f64))
        .min(end - left);
        left += part_width;
        rectangle(&color_classes(project_load.project), (left - part_width, top), part_width, 10.0)
    });
    all([draw_box(layout, corner, &[summary.site.clone(), state], severity), track, all(parts)])
}

/// Draws the catalog replicas from (name, Raft role) pairs. An unreachable replica has no role.
fn draw_replicas(layout: Layout, replicas: &[(String, Option<&str>)]) -> Markup {
    let boxes = replicas.iter().enumerate().map(|(number, (name, role))| {
        let row = number / layout.replicas_per_row;
        let column = number % layout.replicas_per_row;
        let left = layout.left + column as f64 * (layout.replica_width + 10.0);
        let top = 30.0 + row as f64 * REPLICA_ROW_PX;
        let class = if role.is_some() { "node" } else { "node alert" };
        all([
            rectangle(class, (left, top), layout.replica_width, 52.0),
            label(left + 12.0, top + 22.0, "direct", &shorten(name, layout.replica_width - 32.0)),
            label(left + 12.0, top + 41.0, "tick", role.unwrap_or("no answer")),
        ])
    });
    let title =
        (!replicas.is_empty()).then(|| heading((layout.left, 30.0), "replicas of the catalog"));
    all(title.into_iter().chain(boxes))
}

/// Draws a box of text. The first line is the title (CSS class `direct`), and the other lines are
/// styled like axis labels (`tick`).
fn draw_box(layout: Layout, corner: Corner, lines: &[String], severity: Severity) -> Markup {
    let (box_left, box_top) = corner;
    let lines = lines.iter().enumerate().map(|(row, line)| {
        let (class, margins) = if row == 0 { ("direct", 56.0) } else { ("tick", 10.0) };
        let line = shorten(line, layout.box_width - margins);
        label(box_left + 16.0, box_top + 23.0 + 20.0 * row as f64, class, &line)
    });
    let has_problem = severity > Severity::Information;
    let mark = has_problem
        .then(|| label(box_left + layout.box_width - 18.0, box_top + 23.0, "warning", "!"));
    let class = if has_problem { format!("node {}", severity.class()) } else { "node".to_owned() };
    let frame = rectangle(&class, corner, layout.box_width, BOX_HEIGHT_PX);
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

/// How far a link between two sites of one column bends to the right.
const BEND_PX: f64 = 20.0;
const BOX_HEIGHT_PX: f64 = 76.0;
const REPLICA_ROW_PX: f64 = 62.0;
const ROW_PX: f64 = 92.0;
/// Maximum number of boxes in a column.
const BOXES_MAX: usize = 24;
