//! Checks that the `muster` subcommands in `crates/muster/src/commands/` stay independent: only
//! `main.rs` may import them.

use super::{File, Finding};

const SOURCES: &str = "crates/muster/src/";

/// Reports each reference to a subcommand's module from outside that module.
pub fn check(file: &File) -> Vec<Finding> {
    let path = file.path.strip_prefix(SOURCES).unwrap_or_default();
    if !path.ends_with(".rs") || path == "main.rs" {
        return Vec::new();
    }
    // How many `super::` segments lead from this file up to the module `commands`, for example 2
    // from `commands/run/tally.rs`. Each enclosing inline module adds one more.
    let depth =
        path.strip_prefix("commands/").map(|relative_path| relative_path.split('/').count());
    let mut findings = Vec::new();
    // The line that will close each enclosing inline module, such as `mod tests {`. With rustfmt,
    // that line is a `}` with the same indentation as the `mod`.
    let mut module_ends: Vec<String> = Vec::new();
    for (number, line) in file.lines() {
        let code = line.trim_start();
        if code.starts_with("//") {
            continue;
        }
        if code.ends_with('{') && code.split(' ').take(2).any(|word| word == "mod") {
            module_ends.push(line.replace(code, "}"));
        } else if module_ends.last().is_some_and(|end| end == line) {
            module_ends.pop();
        }
        let climbs_to_commands =
            depth.is_some_and(|depth| code.contains(&"super::".repeat(depth + module_ends.len())));
        // Also reject any `use` in `commands.rs`, which could re-export a subcommand's items.
        if climbs_to_commands
            || refers_to_commands(code)
            || path == "commands.rs" && code.contains("use ")
        {
            let advice = "only main.rs imports a command: move what is shared out of commands/.";
            findings.push(Finding::at_line(file, number, advice));
        }
    }
    findings
}

/// Returns whether a line contains a Rust path that goes through the `commands` module.
fn refers_to_commands(code: &str) -> bool {
    let is_in_path = |c: char| c.is_alphanumeric() || "_:".contains(c);
    code.split(|c| !is_in_path(c)).any(|path| {
        path.starts_with("commands::") || path.split("::").skip(1).any(|part| part == "commands")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_of_another_command_is_found() {
        for (path, text, expected_findings) in [
            ("commands/submit.rs", "use super::wait::receive;", 1),
            ("commands/submit.rs", "let port = super::foreman::PORT;", 1),
            ("commands/submit.rs", "use crate::commands::wait;", 1),
            ("commands/submit.rs", "use crate::{args, commands::wait};", 1),
            ("commands/run/tally.rs", "use super::super::wait;", 1),
            ("commands/run.rs", "mod tests {\n    use super::super::wait;\n}", 1),
            ("commands/run.rs", "mod tests {\n}\nuse super::wait;", 1),
            ("output/print.rs", "pub use crate::commands::run::Tally;", 1),
            ("commands.rs", "pub use run::Tally;", 1),
            ("commands/run/tally.rs", "use super::progress::Progress;", 0),
            ("commands/run.rs", "mod tests {\n    use super::*;\n}", 0),
            ("commands/run.rs", "let commands = subcommands::all();", 0),
            ("main.rs", "use commands::run;", 0),
        ] {
            let file = File { path: format!("{SOURCES}{path}"), text: text.to_owned() };
            assert_eq!(check(&file).len(), expected_findings, "{path}: {text}");
        }
    }
}
