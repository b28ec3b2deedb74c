//! Checks the relative links in all Markdown files, and that every page of the book (`docs/`) is
//! listed in its `SUMMARY.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{File, Finding};

const BOOK: &str = "docs/";
const SUMMARY: &str = "docs/SUMMARY.md";

/// Finds links to missing files or headings, links that leave the book, and unlisted pages. Targets
/// other than Markdown files are looked up under `root`.
pub fn check(files: &[File], root: &Path) -> Vec<Finding> {
    let documents = files.iter().filter(|file| file.path.ends_with(".md"));
    let pages: BTreeMap<&str, (&File, Page)> =
        documents.map(|file| (file.path.as_str(), (file, Page::read(&file.text)))).collect();
    let mut findings = Vec::new();
    let mut pages_in_summary = BTreeSet::from([SUMMARY.to_owned()]);
    for (file, page) in pages.values() {
        // A link with a colon is a URL, which is not checked.
        for (line, link) in page.links.iter().filter(|(_, link)| !link.contains(':')) {
            let (relative, anchor) = link.split_once('#').unwrap_or((link, ""));
            let path = resolve(&file.path, relative);
            let problem = match pages.get(path.as_str()) {
                _ if file.path.starts_with(BOOK) && !path.starts_with(BOOK) => {
                    Some("it leaves the book; name the path without a link")
                }
                Some((_, target)) => (!anchor.is_empty() && !target.anchors.contains(anchor))
                    .then_some("there is no such heading"),
                None => (!root.join(&path).exists()).then_some("there is no such file"),
            };
            let advice = problem.map(|problem| format!("correct the link {link}: {problem}."));
            findings.extend(advice.map(|advice| Finding::at_line(file, *line, advice)));
            pages_in_summary.extend((file.path == SUMMARY).then_some(path));
        }
    }
    let unlisted =
        pages.keys().filter(|path| path.starts_with(BOOK) && !pages_in_summary.contains(**path));
    findings.extend(unlisted.map(|path| Finding::in_file(path, format!("list it in {SUMMARY}."))));
    findings
}

/// A page's links with their line numbers, and its heading anchors.
#[derive(Default)]
struct Page {
    links: Vec<(usize, String)>,
    anchors: BTreeSet<String>,
}

impl Page {
    fn read(text: &str) -> Page {
        let mut page = Page::default();
        let mut heading = String::new();
        for (event, range) in Parser::new_ext(text, Options::ENABLE_TABLES).into_offset_iter() {
            if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = &event {
                let line = text[..range.start].matches('\n').count() + 1;
                page.links.push((line, dest_url.to_string()));
            } else if let Event::Text(fragment) | Event::Code(fragment) = &event {
                heading.push_str(fragment);
            } else if let Event::Start(Tag::Heading { .. }) = event {
                heading.clear();
            } else if let Event::End(TagEnd::Heading(_)) = event {
                let mut anchor = heading.to_lowercase().replace(' ', "-");
                anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
                page.anchors.insert(anchor);
            }
        }
        page
    }
}

/// Resolves a relative link in the file `from` to a path from the workspace root.
fn resolve(from: &str, relative: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    if !relative.is_empty() {
        parts.pop();
    }
    for part in relative.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_wrong_link_is_found() {
        let good = "# The `b` page\n[a](#the-b-page) [b](https://example.org) `[c](code.md)`\n";
        let bad = "[a](b.md#the-b-page)\n[b](b.md#gone)\n![c](gone.png)\n[d](../README.md)\n";
        let files = [
            ("README.md", "[a](docs/a.md)"),
            (SUMMARY, "- [a](a.md)"),
            ("docs/a.md", bad),
            ("docs/b.md", good),
        ];
        let files = files.map(|(path, text)| File { path: path.to_owned(), text: text.to_owned() });
        let root = tempfile::tempdir().unwrap();

        let findings = check(&files, root.path());

        assert_eq!(
            findings.iter().map(Finding::to_string).collect::<Vec<_>>(),
            [
                "docs/a.md:2: correct the link b.md#gone: there is no such heading.",
                "docs/a.md:3: correct the link gone.png: there is no such file.",
                "docs/a.md:4: correct the link ../README.md: it leaves the book; name the path without a link.",
                "docs/b.md: list it in docs/SUMMARY.md.",
            ]
        );
    }
}
