//! Generates the command reference in `docs/commands` from the help texts. An option that several
//! commands describe in the same words appears once, on the index page.

use std::collections::BTreeMap;

use clap::Command;

use crate::help::GROUPS;

/// The help of one command or subcommand, split where an option or a heading begins.
struct Help {
    command: String,
    blocks: Vec<String>,
}

/// The commands that have each option, keyed by the option's block.
type Owners<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Returns an index and a page for each command, keyed by file name.
pub fn pages(command: Command) -> BTreeMap<String, String> {
    let mut command = command.term_width(100);
    command.build();
    let mut index = "# Commands\n\nThese pages show the output of `muster COMMAND --help`, except that \
        [shared options](#shared-options) are described once. `muster man --markdown DIR` writes them.\n"
        .to_owned();
    let mut helps = BTreeMap::new();
    for (group, commands) in GROUPS {
        index += &format!("\n## {group}\n\n| command | purpose |\n|---|---|\n");
        for (name, summary) in commands.iter().filter(|(name, _)| *name != "help") {
            index += &format!("| [{name}]({name}.md) | {summary} |\n");
            let found = command.find_subcommand(name).map(helps_of);
            helps.insert(format!("{name}.md"), found.unwrap_or_default());
        }
    }
    let mut shared = Owners::new();
    for help in helps.values().flatten() {
        for block in help.blocks.iter().filter(|block| option_name(block).is_some()) {
            shared.entry(block).or_default().push(&help.command);
        }
    }
    shared.retain(|_, commands| commands.len() > 1);
    let pages = helps.iter().map(|(file, helps)| (file.clone(), page(helps, &shared)));
    pages.chain([("README.md".to_owned(), index + &shared_section(&shared))]).collect()
}

/// Returns the help of a command and of all its subcommands.
fn helps_of(command: &Command) -> Vec<Help> {
    // Hide the values of environment variables, so that the page is the same on every host.
    let mut plain = command.clone().mut_args(|arg| arg.hide_env_values(true));
    let text = plain.render_long_help().to_string();
    let lines = Vec::from_iter(text.lines().map(str::trim_end));
    let begins_block = |previous: &str, line: &str| {
        option_name(line).is_some() || previous.is_empty() && !line.starts_with(' ')
    };
    let blocks = lines.chunk_by(|previous, line| !begins_block(previous, line));
    let blocks = blocks.map(|lines| lines.join("\n").trim_end().to_owned());
    let help = Help {
        command: command.get_bin_name().unwrap_or_default().to_owned(),
        blocks: blocks.filter(|block| option_name(block) != Some("--help")).collect(),
    };
    let subcommands = (command.get_subcommands())
        .filter(|subcommand| !subcommand.is_hide_set() && subcommand.get_name() != "help");
    [help].into_iter().chain(subcommands.flat_map(helps_of)).collect()
}

/// Returns the long name of the option whose description `block` begins. clap indents `-x, --name`
/// by two columns, so that `--name` always starts after six.
fn option_name(block: &str) -> Option<&str> {
    let (indent, rest) = block.split_at_checked(6)?;
    let is_indent = indent == "      " || indent.starts_with("  -") && indent.ends_with(", ");
    rest.split([' ', '\n', '[', '=']).next().filter(|name| is_indent && name.starts_with("--"))
}

fn page(helps: &[Help], shared: &Owners<'_>) -> String {
    let section = |(index, help): (usize, &Help)| {
        let blocks = help.blocks.iter().map(String::as_str);
        let (moved, own): (Vec<_>, Vec<_>) = blocks.partition(|block| shared.contains_key(block));
        // A heading is dropped if all its options are shared.
        let is_heading = |block: &str| block.ends_with(':') && !block.contains('\n');
        let next_blocks = own.iter().skip(1).map(Some).chain([None]);
        let kept = own.iter().zip(next_blocks).filter(|(block, next)| {
            !is_heading(block) || next.is_some_and(|next| next.starts_with(' '))
        });
        let text = Vec::from_iter(kept.map(|(block, _)| *block));
        let names = moved.into_iter().filter_map(option_name).map(|name| format!("`{name}`"));
        let names = Vec::from_iter(names).join(", ");
        let level = if index == 0 { "#" } else { "##" };
        let section = format!("{level} {}\n\n```text\n{}\n```\n", help.command, join_blocks(&text));
        if names.is_empty() {
            return section;
        }
        format!("{section}\n[Shared options](README.md#shared-options): {names}\n")
    };
    Vec::from_iter(helps.iter().enumerate().map(section)).join("\n")
}

/// Describes the shared options, grouped by the commands that have them.
fn shared_section(shared: &Owners<'_>) -> String {
    let mut groups: BTreeMap<&[&str], Vec<&str>> = BTreeMap::new();
    for (block, commands) in shared {
        groups.entry(commands).or_default().push(block);
    }
    let mut section = "\n## Shared options\n".to_owned();
    for (commands, blocks) in groups {
        let names = commands.iter().map(|name| format!("`{}`", name.trim_start_matches("muster ")));
        let names = Vec::from_iter(names).join(", ");
        section += &format!("\nOf {names}:\n\n```text\n{}\n```\n", join_blocks(&blocks));
    }
    section
}

/// Puts an empty line after each block, except after a heading.
fn join_blocks(blocks: &[&str]) -> String {
    let separator = |block: &str| if block.ends_with(':') { "\n" } else { "\n\n" };
    let text = String::from_iter(blocks.iter().flat_map(|block| [block, separator(block)]));
    text.trim_end().to_owned()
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
