//! Checks that the documentation matches the code: every dependency has a row in `DEPENDENCIES.md`,
//! every error code has a page, and every cited path exists. Also limits the README's length.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Finding};

const DEPENDENCIES: &str = "DEPENDENCIES.md";
const README: &str = "README.md";
const README_LINES_MAX: usize = 120;
const ERRORS: &str = "docs/errors/";
const ARCHITECTURE: &str = "ARCHITECTURE.md";
/// The prefixes that identify a repository path in a document.
const FOLDERS: [&str; 5] = ["crates/", "tests/", "examples/", "benches/", "docs/"];

/// Checks the documents against the code. `external` lists the direct external dependencies.
pub fn check(files: &[File], external: &BTreeSet<String>) -> Vec<Finding> {
    let mut findings = check_dependency_table(files, external);
    findings.extend(check_error_pages(files));
    findings.extend(check_readme_length(files));
    findings.extend(check_paths(files));
    findings
}

/// Finds references to files that do not exist.
///
/// Paths are relative to the workspace root, but `ARCHITECTURE.md` may abbreviate them. For
/// example, after it has cited `crates/a/src/b/c.rs`, the name `d.rs` means either
/// `crates/a/src/b/d.rs` or `crates/a/src/d.rs`.
fn check_paths(files: &[File]) -> Vec<Finding> {
    let exists = |path: &str| {
        let folder = format!("{}/", path.trim_end_matches('/'));
        let matches_path = |file: &File| file.path == path || file.path.starts_with(&folder);
        files.iter().any(matches_path)
    };
    let mut findings = Vec::new();
    for document in files.iter().filter(|file| file.path.ends_with(".md")) {
        let is_architecture = document.path == ARCHITECTURE;
        // The `src/` directory and the parent directory of the last full path.
        let mut source_root = "";
        let mut folder = "";
        for (number, line) in document.lines() {
            // Visit the texts between backticks.
            for name in line.split('`').skip(1).step_by(2) {
                let is_known = if FOLDERS.iter().any(|prefix| name.starts_with(prefix)) {
                    if name.chars().any(|c| !c.is_ascii_alphanumeric() && !"/._-".contains(c)) {
                        continue;
                    }
                    source_root =
                        name.find("/src/").map_or(source_root, |index| &name[..index + 5]);
                    folder = name.rsplit_once('/').map_or("", |(folder, _)| folder);
                    exists(name)
                } else if is_architecture && name.ends_with(".rs") {
                    exists(&format!("{source_root}{name}")) || exists(&format!("{folder}/{name}"))
                } else {
                    true
                };
                if !is_known {
                    let advice = format!("correct `{name}`: there is no such file or folder.");
                    findings.push(Finding::at_line(document, number, advice));
                }
            }
        }
    }
    findings
}

fn check_dependency_table(files: &[File], external: &BTreeSet<String>) -> Vec<Finding> {
    let Some(table) = find_file(files, DEPENDENCIES) else {
        return vec![Finding::in_file(
            DEPENDENCIES,
            "write it: it says why each dependency is here.",
        )];
    };
    let workspace_dependencies =
        find_file(files, "Cargo.toml").map(workspace_dependencies).unwrap_or_default();
    let rows: BTreeMap<&str, usize> =
        table.lines().filter_map(|(number, line)| Some((parse_row_name(line)?, number))).collect();
    let required: BTreeSet<&str> =
        external.iter().map(String::as_str).chain(workspace_dependencies).collect();
    let missing = required.iter().filter(|name| !rows.contains_key(*name)).map(|name| {
        Finding::in_file(
            DEPENDENCIES,
            format!("add a row for `{name}` that says why it is here, or drop the dependency."),
        )
    });
    let stale = rows.iter().filter(|(name, _)| !required.contains(*name)).map(|(name, number)| {
        Finding::at_line(
            table,
            *number,
            format!("delete the row of `{name}`: no manifest of the workspace names it."),
        )
    });
    missing.chain(stale).collect()
}

/// Returns the name in the first cell of a table row such as ``| `serde` | ...``.
fn parse_row_name(line: &str) -> Option<&str> {
    line.strip_prefix("| `")?.split('`').next()
}

/// Returns the external packages in the root manifest's `[workspace.dependencies]`.
fn workspace_dependencies(manifest: &File) -> Vec<&str> {
    let section = manifest.text.split("\n[workspace.dependencies]").nth(1).unwrap_or_default();
    let section = section.split("\n[").next().unwrap_or_default();
    let lines = section.lines().filter(|line| !line.starts_with('#') && !line.contains("path = "));
    lines.filter_map(|line| line.split_once('=')).map(|(name, _)| name.trim()).collect()
}

fn check_error_pages(files: &[File]) -> Vec<Finding> {
    // The file and line in which each error code first occurs.
    let mut first_uses: BTreeMap<String, (&File, usize)> = BTreeMap::new();
    let is_source_file = |file: &&File| file.is_rust() || file.path.ends_with(".py");
    for file in files.iter().filter(is_source_file) {
        for (number, line) in file.lines().filter(|(_, line)| !line.trim_start().starts_with("//"))
        {
            for code in find_error_codes(line) {
                first_uses.entry(code).or_insert((file, number));
            }
        }
    }
    let page = |file: &File| Some(file.path.strip_prefix(ERRORS)?.strip_suffix(".md")?.to_owned());
    let pages: BTreeSet<String> =
        files.iter().filter_map(page).filter(|page| find_error_codes(page).len() == 1).collect();
    let undocumented = first_uses.iter().filter(|(code, _)| !pages.contains(*code)).map(
        |(code, (file, number))| {
            Finding::at_line(
                file,
                *number,
                format!("write {ERRORS}{code}.md, or use the code of an error that has its page."),
            )
        },
    );
    let unused = pages.iter().filter(|code| !first_uses.contains_key(*code)).map(|code| {
        Finding::in_file(
            &format!("{ERRORS}{code}.md"),
            format!("delete it or raise {code} somewhere: no code names it."),
        )
    });
    undocumented.chain(unused).collect()
}

/// Finds the error codes (`MU` and four digits) that occur as whole words in `line`.
fn find_error_codes(line: &str) -> Vec<String> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric());
    let is_code = |word: &&str| {
        word.strip_prefix("MU")
            .is_some_and(|digits| digits.len() == 4 && digits.bytes().all(|b| b.is_ascii_digit()))
    };
    words.filter(is_code).map(str::to_owned).collect()
}

fn check_readme_length(files: &[File]) -> Vec<Finding> {
    let Some(readme) = find_file(files, README) else {
        return vec![Finding::in_file(README, "write it: a reader meets this page first.")];
    };
    let lines = readme.text.lines().count();
    if lines <= README_LINES_MAX {
        return Vec::new();
    }
    let advice = format!(
        "move something to docs: it has {lines} lines, and {README_LINES_MAX} is the most."
    );
    vec![Finding::at_line(readme, README_LINES_MAX + 1, advice)]
}

fn find_file<'a>(files: &'a [File], path: &str) -> Option<&'a File> {
    files.iter().find(|file| file.path == path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "| crate | why |\n|---|---|\n| `serde` | words become bytes |\n";

    /// Builds an error code at run time, so that the check does not flag this file.
    fn code(number: u32) -> String {
        format!("{}{number:04}", concat!("M", "U"))
    }

    fn findings_for(files: &[(&str, &str)], external: &[&str]) -> Vec<String> {
        let default_files = [(README, "# Muster\n"), (DEPENDENCIES, TABLE)];
        let is_overridden = |path: &str| files.iter().any(|(other, _)| *other == path);
        let remaining_defaults = default_files.iter().filter(|(path, _)| !is_overridden(path));
        let file = |(path, text): &(&str, &str)| File {
            path: (*path).to_owned(),
            text: (*text).to_owned(),
        };
        let files: Vec<File> = files.iter().chain(remaining_defaults).map(file).collect();
        let external = external.iter().map(|name| (*name).to_owned()).collect();
        check(&files, &external).iter().map(Finding::to_string).collect()
    }

    #[test]
    fn documents_that_match_the_code_have_no_findings() {
        assert_eq!(findings_for(&[], &["serde"]), [""; 0]);
    }

    #[test]
    fn undocumented_dependency_is_reported() {
        let expected = "DEPENDENCIES.md: add a row for `left-pad` that says why it is here, or drop the dependency.";
        assert_eq!(findings_for(&[], &["left-pad", "serde"]), [expected]);
        let manifest = "[workspace]\n\n[workspace.dependencies]\nmuster-proto = { path = \"p\" }\nleft-pad = \"1\"\n\n[profile.dev]\nx = 1\n";
        assert_eq!(findings_for(&[("Cargo.toml", manifest)], &["serde"]), [expected]);
    }

    #[test]
    fn stale_dependency_row_is_reported() {
        let stale =
            "DEPENDENCIES.md:3: delete the row of `serde`: no manifest of the workspace names it.";
        assert_eq!(findings_for(&[], &[]), [stale]);
    }

    #[test]
    fn an_error_without_its_page_is_found_where_it_is_raised() {
        let code = code(107);
        let source = format!("fn f() {{\n    fail(\"{code}\");\n}}\n");
        assert_eq!(
            findings_for(&[("crates/muster/src/a.rs", &source)], &["serde"]),
            [format!(
                "crates/muster/src/a.rs:2: write docs/errors/{code}.md, or use the code of an error that has its page."
            )]
        );
        let page = format!("docs/errors/{code}.md");
        assert_eq!(
            findings_for(&[("crates/muster/src/a.rs", &source), (&page, "why")], &["serde"]),
            [""; 0]
        );
    }

    #[test]
    fn a_page_without_its_error_is_found() {
        let code = code(108);
        let page = format!("docs/errors/{code}.md");
        let found =
            findings_for(&[(&page, "why"), ("docs/errors/README.md", "all pages")], &["serde"]);
        assert_eq!(
            found,
            [format!(
                "docs/errors/{code}.md: delete it or raise {code} somewhere: no code names it."
            )]
        );
    }

    #[test]
    fn missing_paths_are_reported() {
        let text = "See `crates/a/src/b.rs`, `c.rs` and `crates/a/src/gone.rs`.\n";
        let files = [(ARCHITECTURE, text), ("crates/a/src/b.rs", "fn b() {}\n")];
        assert_eq!(
            findings_for(&files, &["serde"]),
            [
                "ARCHITECTURE.md:1: correct `c.rs`: there is no such file or folder.",
                "ARCHITECTURE.md:1: correct `crates/a/src/gone.rs`: there is no such file or folder.",
            ]
        );
    }

    #[test]
    fn overlong_readme_is_reported() {
        let long_readme = "line\n".repeat(README_LINES_MAX + 1);
        assert_eq!(
            findings_for(&[(README, &long_readme)], &["serde"]),
            ["README.md:121: move something to docs: it has 121 lines, and 120 is the most."]
        );
    }
}
