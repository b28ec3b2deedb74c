//! Line-based checks on source files: forbidden constructs, file length and naming, hard-coded home
//! directories, and IO in the pure (IO-free) crates.

use super::{File, Finding, dependencies};

const LINES_MAX: usize = 800;

/// Strings that must not appear in any Rust file, each with advice. They are split in two so that
/// the check does not flag this file.
const FORBIDDEN: [(&str, &str); 4] = [
    (concat!("todo", "!("), "do it, or delete the code that waits for it."),
    (concat!("unimplemented", "!("), "write it, or make the case impossible by its type."),
    (concat!("#[", "ignore"), "make the test fast and steady, or delete it."),
    (
        concat!("#[should", "_panic"),
        "return an error and assert on it, or catch the panic and read its message.",
    ),
];

/// Names that a pure crate may use only in its tests, each with advice.
const IO_NAMES: [(&str, &str); 5] = [
    ("std::fs", "return an output, and let the driver touch the disk."),
    ("std::net", "addresses are in core::net; sockets belong to the driver."),
    ("std::thread", "a state machine is one value on one thread; the driver owns threads."),
    ("std::time::Instant", "take `now: Time` as the first argument."),
    ("SystemTime", "wall time comes in as an input."),
];

/// Prefixes of home directories, whose paths are valid on one machine only.
const HOMES: [&str; 2] = [concat!("/ho", "me/"), concat!("/ro", "ot/")];

/// Runs all checks that apply to `file`.
pub fn check(file: &File) -> Vec<Finding> {
    let mut findings = find_home_paths(file);
    if file.is_rust() {
        findings.extend(check_file_layout(file));
        findings.extend(find_forbidden_text(file));
        findings.extend(find_tuple_parameters(file));
        findings.extend(find_fused_declarations(file));
    }
    if is_pure(&file.path) {
        findings.extend(find_io_names(file));
    }
    findings
}

fn check_file_layout(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    let name = file.path.rsplit('/').next().unwrap_or_default();
    let is_root = file.path.ends_with("src/lib.rs") || file.path.ends_with("src/main.rs");
    if is_root && !file.text.starts_with("//!") {
        findings.push(Finding::at_line(file, 1, "begin with `//!` and say why this crate exists."));
    }
    if name == concat!("mod", ".rs") {
        findings.push(Finding::in_file(
            &file.path,
            "rename it to the name of its folder, beside the folder.",
        ));
    }
    let lines = file.text.lines().count();
    if lines > LINES_MAX {
        let advice = format!(
            "split it by family of inputs: it has {lines} lines, and {LINES_MAX} is the most."
        );
        findings.push(Finding::at_line(file, LINES_MAX + 1, advice));
    }
    findings
}

fn find_forbidden_text(file: &File) -> Vec<Finding> {
    let code = file.lines().filter(|(_, line)| !is_comment(line));
    let hits =
        code.flat_map(|(number, line)| FORBIDDEN.iter().map(move |rule| (number, line, rule)));
    hits.filter(|(_, line, (word, _))| line.contains(word))
        .map(|(number, _, (word, advice))| {
            Finding::at_line(file, number, format!("`{word}` may not stand here: {advice}"))
        })
        .collect()
}

/// Finds parameters with a tuple type, which hide a long parameter list from Clippy. Named tuple
/// types, such as `TaskRange`, are allowed. Relies on rustfmt's line breaks.
fn find_tuple_parameters(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut is_signature = false;
    for (number, line) in file.lines().filter(|(_, line)| !is_comment(line)) {
        is_signature |= begins_function(line);
        if is_signature && line.contains(": (") && !line.contains(": ()") {
            let advice = "pass the parts of this tuple as parameters, or give its type a name.";
            findings.push(Finding::at_line(file, number, advice));
        }
        is_signature &= !line.ends_with(['{', '}', ';']);
    }
    findings
}

/// Finds `let (a, b) = (x, y);`, which hides which value belongs to which name.
fn find_fused_declarations(file: &File) -> Vec<Finding> {
    let is_fused = |rest: &str| {
        let value = after_parentheses(rest.trim_start().strip_prefix("let ")?)?;
        let value = value.trim_start().strip_prefix('=')?.trim_start();
        after_parentheses(value)?.starts_with(';').then_some(())
    };
    let mut rest = file.text.as_str();
    let mut findings = Vec::new();
    for (index, line) in file.text.split_inclusive('\n').enumerate() {
        let advice = "declare each name in a statement of its own.";
        findings.extend(is_fused(rest).map(|()| Finding::at_line(file, index + 1, advice)));
        rest = &rest[line.len()..];
    }
    findings
}

/// Returns what follows the pair of parentheses with which `text` begins.
fn after_parentheses(text: &str) -> Option<&str> {
    let inner = text.strip_prefix('(')?;
    let mut depth = 1;
    let end = inner.find(|letter| {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        depth == 0
    })?;
    Some(&inner[end + 1..])
}

fn begins_function(line: &str) -> bool {
    let is_qualifier = |word: &&str| {
        word.starts_with("pub") || ["const", "async", "unsafe", "extern", "\"C\""].contains(word)
    };
    line.split_whitespace().find(|word| !is_qualifier(word)) == Some("fn")
}

fn find_home_paths(file: &File) -> Vec<Finding> {
    let hit = |line: &str| HOMES.iter().copied().find(|home| starts_path(line, home));
    file.lines()
        .filter_map(|(number, line)| hit(line).map(|home| (number, home)))
        .map(|(number, home)| {
            let advice =
                format!("remove the path below {home}: no committed file names a home directory.");
            Finding::at_line(file, number, advice)
        })
        .collect()
}

/// Returns whether `folder` appears in `line` at the start of a path, not inside a longer path.
fn starts_path(line: &str, folder: &str) -> bool {
    let is_inside = |c: char| c.is_ascii_alphanumeric() || "_-.}".contains(c);
    line.match_indices(folder).any(|(index, _)| !line[..index].ends_with(is_inside))
}

fn find_io_names(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in production_lines(file) {
        for (word, advice) in IO_NAMES.iter().filter(|(word, _)| line.contains(word)) {
            findings.push(Finding::at_line(
                file,
                number,
                format!("`{word}` may not stand in a pure crate: {advice}"),
            ));
        }
    }
    findings
}

/// Returns whether `path` is a non-test source file in a pure crate.
fn is_pure(path: &str) -> bool {
    let Some((folder, source)) = path.split_once("/src/") else {
        return false;
    };
    let is_test = |part: &str| part == "tests" || part == "tests.rs" || part.ends_with("_tests.rs");
    let is_pure_crate = dependencies::PURE.iter().any(|name| folder.ends_with(&format!("/{name}")));
    path.ends_with(".rs") && is_pure_crate && !source.split('/').any(is_test)
}

/// Returns the numbered lines outside comments and `#[cfg(test)]` items. Relies on rustfmt's
/// indentation to find the end of an item.
fn production_lines(file: &File) -> Vec<(usize, &str)> {
    let mut code_lines = Vec::new();
    let mut lines = file.lines();
    while let Some((number, line)) = lines.next() {
        if line.trim_start().starts_with("#[cfg(test)]") {
            let indent = line.len() - line.trim_start().len();
            let ends_item = |line: &str| {
                let has_same_indent = line.len() - line.trim_start().len() == indent;
                has_same_indent
                    && (line.ends_with(';')
                        || line.trim_start().starts_with('}')
                        || line.ends_with('}'))
            };
            lines.by_ref().find(|(_, line)| ends_item(line));
        } else if !is_comment(line) {
            code_lines.push((number, line));
        }
    }
    code_lines
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with("//")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_for(path: &str, text: &str) -> Vec<String> {
        let file = File { path: path.to_owned(), text: text.to_owned() };
        check(&file).iter().map(Finding::to_string).collect()
    }

    #[test]
    fn each_forbidden_word_is_found_with_its_line() {
        for (word, advice) in FORBIDDEN {
            let found = findings_for("tests/src/a.rs", &format!("fn a() {{\n    {word}\n}}\n"));
            assert_eq!(found, [format!("tests/src/a.rs:2: `{word}` may not stand here: {advice}")]);
        }
    }

    #[test]
    fn fused_declarations_are_found_across_lines() {
        let text = "let (a, b) =\n    (f(x), y);\nlet (c, d) = (x + y).split();\nlet (e, f) = g();";
        assert_eq!(
            findings_for("tests/src/a.rs", text),
            ["tests/src/a.rs:1: declare each name in a statement of its own."]
        );
    }

    #[test]
    fn forbidden_words_are_allowed_in_comments() {
        assert_eq!(
            findings_for("tests/src/a.rs", &format!("// No {} here.\n", FORBIDDEN[3].0)),
            [""; 0]
        );
    }

    #[test]
    fn a_tuple_parameter_is_found_with_its_line() {
        let one_line = "pub(crate) async fn a((b, c): (u8, u8)) {}\n";
        let multi_line = "fn a(\n    b: u8,\n    pair: (u8, u8),\n) {\n}\n";
        for (text, line) in [(one_line, 1), (multi_line, 3)] {
            let found = findings_for("tests/src/a.rs", text);
            assert_eq!(found.len(), 1, "{found:?}");
            let start = format!("tests/src/a.rs:{line}: pass the parts");
            assert!(found[0].starts_with(&start), "{found:?}");
        }
    }

    #[test]
    fn closures_results_and_named_pairs_may_be_tuples() {
        let text = "fn a((b, c): TaskRange) -> (u8, u8) {\n    let f = |(d, e): (u8, u8)| d;\n}\n";
        assert_eq!(findings_for("tests/src/a.rs", text), [""; 0]);
    }

    #[test]
    fn a_crate_root_needs_a_doc_comment() {
        let found = findings_for("crates/logic/sched/src/lib.rs", "mod queue;\n");
        assert_eq!(
            found,
            ["crates/logic/sched/src/lib.rs:1: begin with `//!` and say why this crate exists."]
        );
    }

    #[test]
    fn long_files_and_mod_rs_are_reported() {
        assert_eq!(
            findings_for("crates/runtime/node/src/a.rs", &"fn\n".repeat(LINES_MAX)),
            [""; 0]
        );
        assert_eq!(
            findings_for("crates/runtime/node/src/a.rs", &"fn\n".repeat(LINES_MAX + 1)),
            [
                "crates/runtime/node/src/a.rs:801: split it by family of inputs: it has 801 lines, and 800 is the most."
            ]
        );
        assert_eq!(
            findings_for("crates/runtime/node/src/a/mod.rs", "fn a() {}\n"),
            [
                "crates/runtime/node/src/a/mod.rs: rename it to the name of its folder, beside the folder."
            ]
        );
    }

    #[test]
    fn a_home_directory_is_found_in_any_file() {
        for home in HOMES {
            let found =
                findings_for("docs/manual.md", &format!("Open it.\nIt is in {home}ada/muster.\n"));
            assert_eq!(found.len(), 1);
            assert!(found[0].starts_with("docs/manual.md:2: remove the path below"), "{found:?}");
        }
    }

    #[test]
    fn a_home_prefix_inside_a_longer_path_is_allowed() {
        for home in HOMES {
            assert_eq!(
                findings_for("docs/manual.md", &format!("muster://fed/site{home}w1\n")),
                [""; 0]
            );
        }
    }

    #[test]
    fn io_in_a_pure_crate_is_reported() {
        for (word, advice) in IO_NAMES {
            let found = findings_for(
                "crates/logic/sched/src/queue.rs",
                &format!("//! Queues.\nuse {word};\n"),
            );
            assert_eq!(
                found,
                [format!(
                    "crates/logic/sched/src/queue.rs:2: `{word}` may not stand in a pure crate: {advice}"
                )]
            );
        }
    }

    #[test]
    fn io_is_allowed_in_drivers_and_tests() {
        assert_eq!(findings_for("crates/runtime/store/src/disk.rs", "use std::fs;\n"), [""; 0]);
        assert_eq!(
            findings_for("crates/logic/sched/src/queue/tests.rs", "use std::fs;\n"),
            [""; 0]
        );
        assert_eq!(findings_for("crates/logic/sched/tests/scripts.rs", "use std::fs;\n"), [""; 0]);
        let inline = "#[cfg(test)]\nmod tests {\n    use std::fs;\n}\n";
        assert_eq!(findings_for("crates/logic/sched/src/queue.rs", inline), [""; 0]);
    }

    #[test]
    fn code_below_a_test_item_is_still_production() {
        let text = "#[cfg(test)]\nmod tests;\nuse std::fs;\n#[cfg(test)]\nfn f() {\n    std::fs::read();\n}\nuse std::net::IpAddr;\n";
        let found = findings_for("crates/proto/src/a.rs", text);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(
            found[0].contains("a.rs:3: `std::fs`") && found[1].contains("a.rs:8: `std::net`"),
            "{found:?}"
        );
    }
}
