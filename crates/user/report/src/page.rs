//! Building blocks for HTML pages: self-contained reports and the dashboard's live pages.

use crate::markup::{Markup, all, tag, text};

/// A key figure at the top of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Headline {
    /// The number with its unit.
    pub number: String,
    /// The label of the number.
    pub label: String,
}

/// Renders a complete HTML document: the title, the introductory paragraph `lead`, then `sections`.
///
/// The page's content security policy forbids scripts and external resources.
pub fn page(title: &str, lead: &str, sections: impl IntoIterator<Item = Markup>) -> String {
    let head = tag("head").holding([
        tag("meta").attr("charset", "utf-8").empty(),
        tag("meta").attr("http-equiv", "Content-Security-Policy").attr("content", POLICY).empty(),
        meta("viewport", "width=device-width, initial-scale=1"),
        meta("color-scheme", "light dark"),
        meta("referrer", "no-referrer"),
        tag("title").text(title),
        tag("style").rules(STYLESHEET),
    ]);
    let header = tag("header").holding([tag("h1").text(title), tag("p").text(lead)]);
    let body = tag("body").holding([header, tag("main").holding(sections)]);
    let html = tag("html").attr("lang", "en").holding([head, body]);
    format!("<!doctype html>\n{}", html.as_str())
}

fn meta(name: &str, content: &str) -> Markup {
    tag("meta").attr("name", name).attr("content", content).empty()
}

/// Returns a server-rendered page with `navigation` above the sections. The script `live.js` keeps
/// the sections up to date. `root` is the relative URL of the top of the dashboard.
///
/// The page has no content security policy tag, because the server sends the policy.
pub fn live_page(title: &str, root: &str, navigation: Markup, sections: Markup) -> String {
    let head = tag("head").holding([
        tag("meta").attr("charset", "utf-8").empty(),
        meta("viewport", "width=device-width, initial-scale=1"),
        meta("color-scheme", "light dark"),
        tag("title").text(title),
        tag("link").attr("rel", "stylesheet").attr("href", format!("{root}page.css")).empty(),
        tag("script").attr("src", format!("{root}live.js")).attr("defer", "").holding([]),
    ]);
    let header = tag("header").holding([tag("h1").text(title), navigation]);
    let body = tag("body").holding([header, tag("main").holding([sections])]);
    let html = tag("html").attr("lang", "en").holding([head, body]);
    format!("<!doctype html>\n{}", html.as_str())
}

/// The style sheet shared by all pages.
pub const STYLES: &str = STYLESHEET;

/// Renders a section with a heading, which screen readers use for navigation.
pub fn section(heading: &str, parts: impl IntoIterator<Item = Markup>) -> Markup {
    tag("section").holding([tag("h2").text(heading), all(parts)])
}

/// Places parts side by side where the page is wide enough.
pub fn side_by_side(parts: impl IntoIterator<Item = Markup>) -> Markup {
    tag("div").attr("class", "beside").holding(parts)
}

/// Makes a row of key figures.
pub fn headlines(numbers: &[Headline]) -> Markup {
    let items = numbers.iter().map(|headline| {
        tag("div").holding([tag("dt").text(&headline.label), tag("dd").text(&headline.number)])
    });
    tag("dl").attr("class", "headlines").holding(items)
}

/// Renders a list of statements, each marked with the result of checking it.
pub fn checks<'a>(sentences: impl IntoIterator<Item = (CheckResult, &'a str)>) -> Markup {
    let items = sentences.into_iter().map(|(check, sentence)| {
        let class = match check {
            CheckResult::Ok => "ok",
            CheckResult::NotOk => "bad",
            CheckResult::Open => "open",
        };
        tag("li").attr("class", class).holding([
            tag("b").text(check.word()),
            text(" "),
            text(sentence),
        ])
    });
    tag("ul").attr("class", "checks").holding(items)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckResult {
    Ok,
    NotOk,
    /// There is not enough data to decide.
    Open,
}

impl CheckResult {
    /// Returns a short label for the result.
    pub fn word(self) -> &'static str {
        match self {
            CheckResult::Ok => "ok",
            CheckResult::NotOk => "not ok",
            CheckResult::Open => "open",
        }
    }
}

/// The content security policy, which allows only inline styles.
const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'";

const STYLESHEET: &str = include_str!("page.css");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_loads_nothing_and_escapes_its_title() {
        let html = page("<t>", "lead & more", [section("One", [])]);
        assert!(html.starts_with("<!doctype html>\n<html lang=\"en\">"));
        assert!(html.contains("<h1>&lt;t&gt;</h1>") && html.contains("lead &amp; more"));
        for forbidden in ["<script", "src=", "href=", "@import", "url(http", "onload"] {
            assert!(!html.contains(forbidden), "{forbidden}");
        }
    }

    #[test]
    fn check_results_have_text_labels() {
        let list = checks([(CheckResult::NotOk, "energy rises")]);
        assert!(list.as_str().contains("<b>not ok</b>\n energy rises"), "{}", list.as_str());
    }
}
