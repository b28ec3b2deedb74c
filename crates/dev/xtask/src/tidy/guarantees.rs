//! Checks that every guarantee cited in the code is listed in `docs/reference/guarantees.md`, and
//! that the tests named on that page exist.

use std::collections::BTreeSet;

use super::{File, Finding};

const PAGE: &str = "docs/reference/guarantees.md";

/// Finds citations of unknown guarantees, and guarantees without an existing test.
pub fn check(files: &[File]) -> Vec<Finding> {
    let Some(page) = files.iter().find(|file| file.path == PAGE) else {
        return vec![Finding::in_file(PAGE, "write it: it lists the guarantees with their tests.")];
    };
    // Each table row becomes `(line number, guarantee ID, cell with the test names)`.
    let rows = page.lines().filter_map(|(number, line)| {
        let mut cells = line.strip_prefix("| ")?.split(" | ");
        let id = cells.next().filter(|id| is_id(id))?;
        Some((number, id, cells.nth(1).unwrap_or_default()))
    });
    let rows: Vec<(usize, &str, &str)> = rows.collect();
    let ids: BTreeSet<&str> = rows.iter().map(|(_, id, _)| *id).collect();
    let tests: BTreeSet<&str> = files.iter().flat_map(tests).collect();

    let mut findings = Vec::new();
    for (number, id, cell) in &rows {
        let test_names: Vec<&str> = cell.split('`').skip(1).step_by(2).collect();
        if test_names.is_empty() {
            findings.push(Finding::at_line(page, *number, format!("name a test of {id}.")));
        }
        for name in test_names.into_iter().filter(|name| !tests.contains(name)) {
            let advice = format!("correct `{name}`: there is no such test.");
            findings.push(Finding::at_line(page, *number, advice));
        }
    }
    for file in files {
        for (number, id) in find_citations(file).filter(|(_, id)| !ids.contains(id)) {
            let advice = format!("add {id} to {PAGE}, or cite a guarantee that stands there.");
            findings.push(Finding::at_line(file, number, advice));
        }
    }
    findings
}

/// Returns whether a word is a guarantee ID, such as `M1` or `C10`: the letter of a group of
/// guarantees, followed by one or two digits.
fn is_id(word: &str) -> bool {
    let digits = word.strip_prefix(|letter: char| "BCDFMPQSTUVWX".contains(letter));
    digits.is_some_and(|digits| {
        (1..=2).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Returns the guarantee IDs, with line numbers, that occur in a Markdown file or in a source
/// file's comments.
fn find_citations(file: &File) -> impl Iterator<Item = (usize, &str)> {
    let is_document = file.path.ends_with(".md");
    let comment_prefix = if file.is_rust() { "//" } else { "#" };
    let has_comments = file.is_rust() || file.path.ends_with(".py");
    let texts = file.lines().filter_map(move |(number, line)| {
        let comment = has_comments.then(|| line.trim_start().strip_prefix(comment_prefix));
        Some((number, comment.flatten().or(is_document.then_some(line))?))
    });
    texts.flat_map(|(number, text)| {
        let words = text.split(|character: char| !character.is_alphanumeric());
        words.filter(|word| is_id(word)).map(move |id| (number, id))
    })
}

/// Returns the names of a source file's test functions.
fn tests(file: &File) -> Vec<&str> {
    let name = |line| {
        let rest: &str = str::trim_start(line).trim_start_matches("async ");
        let rest = rest.strip_prefix("fn ").or(rest.strip_prefix("def "))?;
        rest.split(|character: char| !character.is_alphanumeric() && character != '_').next()
    };
    let mut lines = file.lines().map(|(_, line)| line);
    let mut names = Vec::new();
    while let Some(line) = lines.next() {
        let line = line.trim_start();
        if file.is_rust() && line.starts_with("#[") && line.contains("test]") {
            names.extend(lines.by_ref().find_map(name));
        } else if file.path.ends_with(".py") && line.starts_with("def test_") {
            names.extend(name(line));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE_HEADER: &str = "| id | guarantee | tests |\n|---|---|---|\n";

    fn findings_for(rows: &str, path: &str, source: &str) -> Vec<String> {
        let page = format!("{TABLE_HEADER}{rows}\n");
        let files = [(PAGE, page.as_str()), (path, source)]
            .map(|(path, text)| File { path: path.to_owned(), text: text.to_owned() });
        check(&files).iter().map(Finding::to_string).collect()
    }

    #[test]
    fn guarantee_must_name_an_existing_test() {
        let source = "#[tokio::test]\nasync fn kept() {}\nfn helper() {}\n";
        let valid_row = "| M1 | Nothing is lost. | `kept` |";
        assert_eq!(findings_for(valid_row, "tests/src/a.rs", source), [""; 0]);
        let row_with_unknown_test = "| M1 | Nothing is lost. | `helper` |";
        assert_eq!(
            findings_for(row_with_unknown_test, "tests/src/a.rs", source),
            ["docs/reference/guarantees.md:3: correct `helper`: there is no such test."]
        );
        let row_without_test = "| M1 | Nothing is lost. | |";
        assert_eq!(
            findings_for(row_without_test, "tests/src/a.rs", source),
            ["docs/reference/guarantees.md:3: name a test of M1."]
        );
    }

    #[test]
    fn citing_an_unlisted_guarantee_is_reported() {
        let source = format!("/// Waits for the disk ({}{}).\nconst T1: u32 = 1;\n", 'M', 2);
        assert_eq!(
            findings_for("", "crates/a/src/b.rs", &source),
            [
                "crates/a/src/b.rs:1: add M2 to docs/reference/guarantees.md, or cite a guarantee that stands there."
            ]
        );
    }
}
