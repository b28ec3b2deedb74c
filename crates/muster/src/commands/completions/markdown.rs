//! Generates the command reference in `docs/commands` from the help texts.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::Command;

use crate::help::GROUPS;

/// Returns an index and a page for each command, keyed by file name.
pub fn pages(command: Command) -> BTreeMap<String, String> {
    let mut command = command.term_width(100);
    command.build();
    let mut pages = BTreeMap::new();
    let mut index = "# Commands\n\nThese pages show the output of `muster COMMAND --help`. \
        `muster man --markdown DIR` writes them.\n"
        .to_owned();
    for (group, commands) in GROUPS {
        write!(index, "\n## {group}\n\n| command | purpose |\n|---|---|\n")
            .expect("writing to a `String` cannot fail");
        for (name, summary) in commands.iter().filter(|(name, _)| *name != "help") {
            writeln!(index, "| [{name}]({name}.md) | {summary} |")
                .expect("writing to a `String` cannot fail");
            let page = command.find_subcommand(name).map(|subcommand| section(subcommand, "#"));
            pages.insert(format!("{name}.md"), page.unwrap_or_default());
        }
    }
    pages.insert("README.md".to_owned(), index);
    pages
}

/// Returns the help of a command and of all its subcommands.
fn section(command: &Command, level: &str) -> String {
    let name = command.get_bin_name().unwrap_or_default();
    // Hide the values of environment variables, so that the page is the same on every host.
    let mut plain = command.clone().mut_args(|arg| arg.hide_env_values(true));
    let help = plain.render_long_help().to_string();
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    let command_help = format!("{level} {name}\n\n```text\n{}\n```\n", lines.join("\n"));
    let subcommands = command.get_subcommands();
    let subcommands = subcommands
        .filter(|subcommand| !subcommand.is_hide_set() && subcommand.get_name() != "help");
    subcommands
        .fold(command_help, |page, subcommand| format!("{page}\n{}", section(subcommand, "##")))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    #[test]
    fn command_reference_is_up_to_date() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/commands");

        let pages = super::pages(crate::command_line());

        let advice = "run `cargo run -- man --markdown docs/commands`";
        let stored = fs::read_dir(&directory).expect("docs/commands is readable").count();
        assert_eq!(stored, pages.len(), "{advice}, and delete other pages");
        for (name, page) in pages {
            let stored = fs::read_to_string(directory.join(&name)).unwrap_or_default();
            assert!(stored == page, "{name} is outdated: {advice}");
        }
    }
}
