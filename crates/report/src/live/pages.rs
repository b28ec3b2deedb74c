//! The pages of a running project. They are rendered on each request, and are readable without
//! JavaScript.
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
pub use tasks::{TaskChoice, TaskKind, tasks};
pub use workers::{WorkerChoice, workers};

use super::LiveProject;
use crate::markup::{Markup, tag, text};

/// Renders a project's navigation bar, highlighting the page `current`.
pub fn navigation(current: &str) -> Markup {
    let links = PAGES.map(|(page, name)| choice(&format!("./{page}"), name, page == current));
    let links = links.into_iter().chain([link("/federation", "Federation")]);
    tag("nav").with("aria-label", "Pages").holding(links)
}

/// The links on the page of the federation: to the pages of the server's project, if it has one.
pub fn federation_navigation(has_project: bool) -> Markup {
    let pages = PAGES.into_iter().filter(|_| has_project);
    let links = pages.map(|(page, name)| link(&format!("/{page}"), name));
    let links = links.chain([choice("/federation", "Federation", true)]);
    tag("nav").with("aria-label", "Pages").holding(links)
}

/// Renders a warning if the master is not responding.
pub fn trouble(project: &LiveProject) -> Markup {
    project
        .trouble
        .as_ref()
        .map_or_else(Markup::default, |trouble| {
            let words = format!(
                "The master does not answer: {trouble}. This page shows the last numbers received."
            );
            tag("p")
                .with("class", "alert")
                .with("role", "alert")
                .text(words)
        })
}

/// Renders a highlighted warning paragraph.
pub fn alert(words: &str) -> Markup {
    tag("p").with("class", "alert").text(words)
}

/// Returns the value of a query's field.
pub fn value_of(query: &str, name: &str) -> Option<String> {
    let mut fields = form_urlencoded::parse(query.as_bytes());
    let found = fields.find(|(field, _)| field == name);
    found.map(|(_, value)| value.into_owned())
}

/// Returns the address of a page of the same project. Empty fields are left out.
fn address(page: &str, fields: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(fields.iter().filter(|(_, value)| !value.is_empty()));
    let address = format!("./{page}?{}", query.finish());
    address.trim_end_matches('?').to_owned()
}

fn link(address: &str, words: &str) -> Markup {
    tag("a").with("href", address).text(words)
}

/// Makes one of the links of a `nav`.
fn choice(address: &str, words: &str, is_current: bool) -> Markup {
    let link = tag("a").with("href", address);
    let link = if is_current {
        link.with("aria-current", "page")
    } else {
        link
    };
    link.text(words)
}

/// Makes a form that searches a page and keeps its other fields.
fn search_form(page: &str, kept: &[(&str, &str)], label: &str, words: &str) -> Markup {
    let field = |kind, name, value: &str| {
        let input = tag("input").with("type", kind);
        input.with("name", name).with("value", value).empty()
    };
    let kept = kept.iter().filter(|(_, value)| !value.is_empty());
    let hidden = kept.map(|(name, value)| field("hidden", *name, value));
    let label = tag("label").holding([text(format!("{label} ")), field("search", "words", words)]);
    let form = tag("form")
        .with("action", format!("./{page}"))
        .with("role", "search");
    form.holding(hidden.chain([label, tag("button").text("Filter")]))
}

const PAGES: [(&str, &str); 5] = [
    ("", "Overview"),
    ("tasks", "Tasks"),
    ("workers", "Workers"),
    ("sites", "Sites"),
    ("files", "Files"),
];
/// Workers or sites on a page.
const ROWS_MAX: usize = 100;
