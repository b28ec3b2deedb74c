//! Finds tests that return early without recording a skip, and would therefore pass silently.

use super::{File, Finding};

/// The calls that record a skip. Test helpers that wrap them are named `..._or_skip`, so that they
/// match too.
const RECORDING_CALLS: [&str; 4] =
    ["skip(", "require_root(", "require_unprivileged(", "require_program("];
/// How many lines above a `return` are searched for one of `RECORDING_CALLS`.
const CONDITION_LINES: usize = 4;

/// Reports each early `return` in a Rust test that is not preceded by a recorded skip.
pub fn check(file: &File) -> Vec<Finding> {
    if !file.is_rust() {
        return Vec::new();
    }
    let lines: Vec<&str> = file.text.lines().collect();
    let mut findings = Vec::new();
    // The expected closing line of the current test. This relies on rustfmt's indentation.
    let mut test_end = None;
    for (index, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        if code == "#[test]" || code.starts_with("#[tokio::test") {
            // Ignore functions whose doc comment says "Not a test", which are entry points of
            // helper processes.
            let mut comment = lines[..index].iter().rev().take_while(|line| line.contains("///"));
            let is_test = !comment.any(|line| line.contains("Not a test"));
            test_end = is_test.then(|| line.replace(code, "}"));
        } else if test_end.as_deref() == Some(*line) {
            test_end = None;
        } else if test_end.is_some() && leaves_test(code) {
            let condition = lines[index.saturating_sub(CONDITION_LINES)..=index].concat();
            if !RECORDING_CALLS.iter().any(|call| condition.contains(call)) {
                let advice = "this ends a test early: record the skip with muster_testkit (tests/README.md).";
                findings.push(Finding::at_line(file, index + 1, advice));
            }
        }
    }
    findings
}

/// Returns whether a line is a bare `return`, or prints "skip" with `println!` or `eprintln!`. A
/// `return` with a value is assumed to be inside a closure.
fn leaves_test(code: &str) -> bool {
    // Stripping the `e` turns `eprintln!` into `println!`.
    let call = code.trim_start_matches("return ").trim_start_matches('e');
    code == "return;" || code.ends_with("else { return };") || call.starts_with("println!(\"skip")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_return_needs_a_recorded_skip() {
        for (body, expected_findings) in [
            ("if !is_root() {\n        return;\n    }", 1),
            ("let Some(disk) = mount() else { return };", 1),
            ("return eprintln!(\"skipped: no disk\");", 1),
            ("if !require_root(\"disk\") {\n        return;\n    }", 0),
            ("let Some(disk) = mount_or_skip() else { return };", 0),
            ("work();\n}\nfn helper() {\n    return;", 0),
        ] {
            let file = File {
                path: "tests/src/disks.rs".to_owned(),
                text: format!("#[test]\nfn works() {{\n    {body}\n}}\n"),
            };
            assert_eq!(check(&file).len(), expected_findings, "{body}");
        }
    }
}
