//! Prints the warnings and notes about a command's tasks.

use std::io;
use std::os::fd::AsFd as _;

use muster_describe::ensemble::{Ensemble, EnsembleSpec};
use muster_proto::os_text;
use muster_report::escape::escape_control;
use rustix::fs::FileType;

/// Prints a line to standard error.
pub fn print_note(note: &str) {
    eprintln!(" {note}");
}

/// Prints warnings to standard error.
pub fn print_warnings(warnings: impl IntoIterator<Item = String>) {
    for warning in warnings {
        eprintln!(" warning: {}", escape_control(&os_text::display(&warning)));
    }
}

/// Returns a hint if a failed run's program is not executable. This happens when the user's shell
/// expands an unquoted `--input` pattern, so that a data file is taken as the program.
pub fn hint_at_expanded_input(spec: &EnsembleSpec, ensemble: &Ensemble) -> Option<String> {
    use std::os::unix::fs::PermissionsExt as _;
    let program = ensemble.given_command_of(0).into_iter().next()?;
    let metadata = std::fs::metadata(&program).ok()?;
    let is_data = metadata.is_file() && metadata.permissions().mode() & 0o111 == 0;
    (is_data && !spec.options.input.is_empty()).then(|| {
        format!(
            "{program} was taken as the program, but is not executable; if the shell has expanded \
             a pattern of --input, put the pattern in quotes"
        )
    })
}

/// Returns a warning if one of Muster's options appears after `:::`, among the task arguments.
pub fn warn_of_late_option<Options: clap::Args>(spec: &EnsembleSpec) -> Option<String> {
    let command = std::cell::LazyCell::new(|| Options::augment_args(clap::Command::new("muster")));
    let is_option = |argument: &&String| {
        let name = argument.split('=').next().unwrap_or(argument);
        match name.strip_prefix("--") {
            Some(long) => command.get_arguments().any(|option| option.get_long() == Some(long)),
            None => name.strip_prefix('-').is_some_and(|short| {
                let short =
                    short.trim_end_matches(|digit: char| digit.is_ascii_digit()).parse::<char>();
                short.is_ok_and(|short| {
                    command.get_arguments().any(|option| option.get_short() == Some(short))
                })
            }),
        }
    };
    let argument =
        spec.command.iter().skip_while(|argument| !argument.starts_with(":::")).find(is_option)?;
    Some(format!(
        "{argument} follows :::, so it is an argument for a task; Muster's options go before the command"
    ))
}

/// Warns once if data is piped to standard input, because tasks do not read it.
#[derive(Debug, Default)]
pub struct UnreadPipe {
    has_warned: bool,
}

impl UnreadPipe {
    /// Checks for unread data. Call this at the start and end of a command, because the writer may
    /// be slow.
    pub fn check(&mut self) {
        let stdin = io::stdin();
        let metadata = rustix::fs::fstat(stdin.as_fd());
        let is_pipe =
            metadata.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
        if !self.has_warned
            && is_pipe
            && rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0)
        {
            self.has_warned = true;
            print_warnings([
                "standard input is a pipe with data, which no task reads; end the command with \
                 :::: - to take arguments from its lines, or with < /dev/null"
                    .to_owned(),
            ]);
        }
    }
}
