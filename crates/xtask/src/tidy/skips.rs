//! Finds tests that leave out checks without recording a skip.

use super::{File, Finding};

/// The calls that record a skip. A test helper that wraps one of these calls is named
/// `..._or_skip`.
const RECORDING_CALLS: [&str; 4] = [
    "skip(",
    "require_root(",
    "require_unprivileged(",
    "require_program(",
];
/// How many lines above a `return` are searched for one of `RECORDING_CALLS`.
const CONDITION_LINES: usize = 4;

/// Reports each early `return` from a Rust test that no recorded skip precedes.
pub fn check(file: &File) -> Vec<Finding> {
    if !file.is_rust() {
        return Vec::new();
    }
    let lines: Vec<&str> = file.text.lines().collect();
    let mut findings = Vec::new();
    // The line that closes the current test, as rustfmt indents it.
    let mut test_end = None;
    for (index, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        if code == "#[test]" || code.starts_with("#[tokio::test") {
            // A function marked "Not a test" is the entry point of a helper process.
            let mut comment = lines[..index]
                .iter()
                .rev()
                .take_while(|line| line.contains("///"));
            let is_test = !comment.any(|line| line.contains("Not a test"));
            test_end = is_test.then(|| line.replace(code, "}"));
        } else if test_end.as_deref() == Some(*line) {
            test_end = None;
        } else if test_end.is_some() && leaves_test(code) {
            let condition = lines[index.saturating_sub(CONDITION_LINES)..=index].concat();
            if !RECORDING_CALLS.iter().any(|call| condition.contains(call)) {
                let what = "this ends a test early: record the skip with muster_testkit (tests/README.md).";
                findings.push(Finding::at(file, index + 1, what));
            }
        }
    }
    findings
}

/// Returns whether a line returns without a value, or prints a skip. Closures return values.
fn leaves_test(code: &str) -> bool {
    let call = code.trim_start_matches("return ").trim_start_matches('e');
    code == "return;" || code.ends_with("else { return };") || call.starts_with("println!(\"skip")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_return_needs_a_recorded_skip() {
        for (body, count) in [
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
            assert_eq!(check(&file).len(), count, "{body}");
        }
    }
}
