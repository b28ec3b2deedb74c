//! The dashboard pages of a running project. They are rendered on each request, and are readable
//! without JavaScript.
//!
//! Links between the pages of a project are relative, because each project has its own directory.

mod diagram;
mod federation;
mod overview;
mod sites;
mod submits;
mod task;
mod tasks;
mod workers;

pub use federation::federation;
pub use overview::overview;
pub use sites::{files, sites};
pub use task::{LiveOutput, task};
pub use tasks::{PhaseFilter, TaskListFilter, tasks};
pub use workers::{WorkerListFilter, workers};

use super::LiveProject;
use super::site_state::Severity;
use crate::markup::{Markup, tag, text};

/// Renders a project's navigation bar, highlighting the page `current`. `root` is the relative URL
/// of the top of the dashboard.
pub fn navigation(root: &str, current: &str) -> Markup {
    let links = PAGES.map(|(page, name)| nav_link(&format!("./{page}"), name, page == current));
    let links = links.into_iter().chain([link(&format!("{root}federation"), "Federation")]);
    tag("nav").attr("aria-label", "Pages").holding(links)
}

/// Renders the federation page's navigation bar. It is empty unless the server has a project.
pub fn federation_navigation(has_project: bool) -> Markup {
    if !has_project {
        return Markup::default();
    }
    let links = PAGES.into_iter().map(|(page, name)| link(&format!("./{page}"), name));
    let links = links.chain([nav_link("./federation", "Federation", true)]);
    tag("nav").attr("aria-label", "Pages").holding(links)
}

/// Renders a warning if the master is not responding.
pub fn unreachable_alert(project: &LiveProject) -> Markup {
    project.last_error.as_ref().map_or_else(Markup::default, |error| {
        let message = format!(
            "The master does not answer: {error}. This page shows the last numbers received."
        );
        tag("p").attr("class", "alert").attr("role", "alert").text(message)
    })
}

/// Renders a highlighted paragraph.
pub fn banner(severity: Severity, message: &str) -> Markup {
    // Messages quote commands in backticks.
    let parts = message.split('`').enumerate();
    let parts = parts.map(|(n, part)| if n % 2 == 1 { tag("code").text(part) } else { text(part) });
    tag("p").attr("class", severity.class()).holding(parts)
}

/// Renders a highlighted paragraph about something that is no problem.
pub fn information(message: &str) -> Markup {
    banner(Severity::Information, message)
}

/// Renders the project's notices, each with its remedy.
fn notices(project: &LiveProject) -> Markup {
    let banners =
        project.notices().into_iter().map(|note| banner(Severity::of(&note), &note.with_remedy()));
    tag("div").holding(banners)
}

/// Returns the value of a URL query parameter.
pub fn query_value(query: &str, name: &str) -> Option<String> {
    let mut fields = form_urlencoded::parse(query.as_bytes());
    let found = fields.find(|(field, _)| field == name);
    found.map(|(_, value)| value.into_owned())
}

/// Builds the relative URL of a project page, omitting empty query parameters.
fn address(page: &str, fields: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(fields.iter().filter(|(_, value)| !value.is_empty()));
    let address = format!("./{page}?{}", query.finish());
    address.trim_end_matches('?').to_owned()
}

fn link(address: &str, label: &str) -> Markup {
    tag("a").attr("href", address).text(label)
}

/// Renders a navigation link, marked if it points to the current page.
fn nav_link(address: &str, label: &str, is_current: bool) -> Markup {
    let link = tag("a").attr("href", address);
    let link = if is_current { link.attr("aria-current", "page") } else { link };
    link.text(label)
}

/// Renders a search form. The query parameters in `preserved` become hidden fields.
fn search_form(page: &str, preserved: &[(&str, &str)], label: &str, search_text: &str) -> Markup {
    let field = |kind, name, value: &str| {
        let input = tag("input").attr("type", kind);
        input.attr("name", name).attr("value", value).empty()
    };
    let preserved = preserved.iter().filter(|(_, value)| !value.is_empty());
    let hidden = preserved.map(|(name, value)| field("hidden", *name, value));
    let label =
        tag("label").holding([text(format!("{label} ")), field("search", "words", search_text)]);
    let form = tag("form").attr("action", format!("./{page}")).attr("role", "search");
    form.holding(hidden.chain([label, tag("button").text("Filter")]))
}

/// Each page's relative path and its label in the navigation bar.
const PAGES: [(&str, &str); 5] = [
    ("", "Overview"),
    ("tasks", "Tasks"),
    ("workers", "Workers"),
    ("sites", "Sites"),
    ("files", "Files"),
];
/// Maximum number of workers or sites listed on a page.
const ROWS_MAX: usize = 100;
