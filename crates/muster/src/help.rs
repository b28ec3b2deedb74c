//! Customizes clap's help: groups the commands by purpose, and shortens `-h` for commands with many
//! options.

use std::ffi::OsString;
use std::fmt::Write as _;

use clap::Command;

/// Replaces clap's flat list of commands with a grouped list.
pub fn group_commands(command: Command) -> Command {
    let style = *command.get_styles().get_header();
    let mut list = String::new();
    for (group, commands) in GROUPS {
        writeln!(list, "{style}{group}:{style:#}").expect("writing to a `String` cannot fail");
        for (name, summary) in *commands {
            writeln!(list, "  {name:<12} {summary}").expect("writing to a `String` cannot fail");
        }
        list.push('\n');
    }
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} \
         {{usage}}\n\n{list}{style}Options:{style:#}\n{{options}}\n\nTo \
         begin:  muster run echo hello {{}} ::: world\nMore:      muster \
         COMMAND --help"
    ))
}

/// Reduces the help for `run` and `submit` to one screen if `arguments` contain `-h`. All options
/// are still accepted.
pub fn shorten(command: Command, arguments: &[OsString]) -> Command {
    let flag = arguments.iter().find(|argument| *argument == "-h" || *argument == "--help");
    if flag.is_none_or(|flag| flag != "-h") {
        return command;
    }
    command.mut_subcommand("run", keep_common_options).mut_subcommand("submit", keep_common_options)
}

fn keep_common_options(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let mut examples = command.get_after_help().unwrap_or_default().to_string();
    // Drop the last example to save a line.
    examples.truncate(examples.rfind('\n').unwrap_or(0));
    let template = format!(
        "Usage: muster {name} [OPTIONS] [--] COMMAND [::: ARGUMENTS]\n\n\
         Runs one task per argument. {{}} is the argument; {{.}} omits its extension.\n\n\
         {{options}}{{after-help}}"
    );
    let command = command.mut_args(|arg| {
        let takes_value = arg.get_action().takes_values();
        let mut common = (0..)
            .zip(COMMON_OPTIONS)
            .filter(|(_, (long, _))| name == "run" || *long != "keep-order");
        match common.find(|(_, (long, _))| arg.get_long() == Some(long)) {
            Some((order, (_, help))) => arg
                .help(help)
                .help_heading(None)
                .display_order(order)
                .hide_default_value(takes_value)
                .hide_env(true),
            None => arg.hide_short_help(true),
        }
    });
    command.help_template(template).after_help(examples)
}

/// The options shown by `-h`, as (long name, description). Each line fits in 80 columns.
const COMMON_OPTIONS: [(&str, &str); 15] = [
    ("in-place", "Run in this directory (needs a shared disk)"),
    ("input", "Upload this file; . for the whole directory"),
    ("output", "Download this file; . for all new files"),
    ("from-csv", "One task for each row; {name} is a column"),
    ("cores", "CPU cores per task"),
    ("memory", "Memory per task, such as 4G"),
    ("time-limit", "Time limit per task, such as 2h"),
    ("jobs", "Maximum number of tasks running at once"),
    ("keep-order", "Print outputs in the order of the arguments"),
    ("retries", "Number of times to retry a failed task"),
    ("resume-failed", "Run only what has not succeeded yet"),
    ("on", "Run on the clusters of this project"),
    ("project", "The project to submit to"),
    ("wait", "Wait for the tasks and download results"),
    ("dry-run", "Print the commands without running them"),
];

/// Each group's heading and its (command, summary) pairs. Everyday commands come first, and each
/// line fits in 80 columns.
pub const GROUPS: &[(&str, &[(&str, &str)])] = &[
    (
        "Run programs",
        &[
            ("run", "Run a program for many inputs, and wait for the results"),
            ("runs", "List earlier runs, with their command lines and tasks"),
            ("exec", "Run one command on a worker as if it ran locally"),
            ("demo", "Run an example project on this computer"),
        ],
    ),
    (
        "Use a running project",
        &[
            ("submit", "Submit tasks, and print their numbers"),
            ("wait", "Wait for tasks, and download their outputs"),
            ("status", "Show tasks, workers and sites"),
            ("logs", "Print a task's output"),
            ("explain", "Show why a task is waiting, or what an error code means"),
            ("update", "Change, hold or release unfinished tasks"),
            ("cancel", "Cancel tasks"),
            ("retry", "Submit failed tasks again"),
            ("shell", "Open a shell in the directory of a task"),
        ],
    ),
    (
        "Monitor",
        &[
            ("top", "Show a project in the terminal"),
            ("web", "Show a project and its federation in the browser"),
            ("workers", "List the workers at all sites"),
            ("disk", "Show and free the disk space that Muster uses here"),
            ("report", "Write a report with charts"),
            ("timeline", "Write a timeline of all task attempts"),
            ("events", "Print the event log"),
            ("usage", "Summarize who has used the sites on this host"),
        ],
    ),
    (
        "Operate a cluster",
        &[
            ("up", "Start a project on this cluster: master, foreman and pool"),
            ("down", "Stop a project and its jobs; the queue is kept"),
            ("master", "Run, back up or restore a project's master, or run a standby"),
            ("foreman", "Run the foreman of a site"),
            ("worker", "Run a worker on this host"),
            ("pool", "Start workers on Slurm, PBS, HTCondor and others on demand"),
            ("service", "Keep a daemon running after logout and reboot"),
            ("drain", "Stop starting tasks on a host or site"),
            ("undrain", "Let a drained host or site run tasks again"),
            ("journal", "Check or print the journal of a daemon"),
        ],
    ),
    (
        "Connect campuses",
        &[
            ("key", "Invite and revoke hosts and people; back up the key"),
            ("join", "Join a federation with an invitation token"),
            ("site", "Add a site, stop it, or show its rules"),
            ("data", "Transfer files to sites before tasks need them"),
            ("net", "Find out why a host cannot be reached"),
            ("catalog", "Run and administer the catalog of projects and sites"),
            ("projects", "List the projects in the catalog"),
            ("sites", "List the sites in the catalog"),
        ],
    ),
    (
        "Run workflows",
        &[
            ("makeflow", "Run a Makeflow workflow"),
            ("allpairs", "Compare every file in one set with every file in another"),
            ("wavefront", "Compute a table in which cells depend on their neighbours"),
            ("sand", "Find overlaps of a genome's reads"),
            ("links", "Create commands such as sbatch and makeflow that run on Muster"),
        ],
    ),
    (
        "Other",
        &[
            ("sim", "Simulate a project before you run it"),
            ("bench", "Measure Muster on this host"),
            ("completions", "Print completions for a shell"),
            ("man", "Write manual pages"),
            ("version", "Print the version"),
            ("help", "Print the help of a command"),
        ],
    ),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line;

    #[test]
    fn each_command_is_in_one_group() {
        let mut command = command_line();
        command.build();
        let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let grouped = GROUPS.iter().flat_map(|(_, commands)| *commands);
        let mut grouped: Vec<&str> = grouped.map(|(name, _)| *name).collect();

        visible.sort_unstable();
        grouped.sort_unstable();

        assert_eq!(grouped, visible);
    }

    #[test]
    fn short_help_fits_one_screen() {
        for name in ["run", "submit"] {
            let short = help_of(&[name, "-h"]);
            let long = help_of(&[name, "--help"]);

            assert!(short.lines().count() < 24, "{short}");
            assert!(short.contains("--output <") && short.contains("--help"), "{short}");
            assert!(!short.contains("--checkpoint") && long.contains("--checkpoint"));
        }
    }

    #[test]
    fn task_command_may_contain_dash_h() {
        let args = ["muster", "run", "--tag", "--", "du", "-h"].map(OsString::from);

        let parsed = shorten(command_line(), &args).try_get_matches_from(&args);

        let parsed = parsed.expect("hidden options are accepted");
        assert_eq!(parsed.subcommand_name(), Some("run"));
    }

    /// Renders the help for an 80-column terminal.
    fn help_of(args: &[&str]) -> String {
        let args: Vec<OsString> = ["muster"].iter().chain(args).map(Into::into).collect();
        let command = shorten(command_line().term_width(80), &args);
        let help = command.try_get_matches_from(args);
        help.expect_err("clap returns the help text as an error").to_string()
    }
}
