//! Prints the last lines of `muster run`.

use muster_frontend::records::run_record::RunStart;
use muster_frontend::run::{KeptTasks, count_older_results};
use muster_proto::diagnostic::CommandError;
use muster_proto::earlier_work::Resumed;
use muster_proto::text::quantity::counted;

use super::{Completion, RunArgs};
use crate::output::{RunPrinter, shell_quote};

/// Prints the hints about failed tasks, and the summary line.
pub(super) fn print_summary(
    args: &RunArgs,
    end: Completion,
    printer: &RunPrinter,
    kept: &KeptTasks,
) {
    if args.quiet {
        return;
    }
    let (tally, notes, elapsed) = (&printer.tally, &printer.notes, printer.progress.elapsed());
    let is_unexplained =
        !args.tasks.in_place && !args.tasks.sends_whole_directory() && !notes.names_unsent_file();
    if let Some(missing) = tally.missing().filter(|_| is_unexplained) {
        eprintln!("{}", missing.advice());
    }
    if tally.failed > 0 && args.tasks.keep_failed.is_some() {
        eprintln!(" `muster shell TASK` opens the directory of a failed task");
    }
    let (ended, total) = (tally.ok + tally.failed, tally.total);
    let stopped = match end {
        Completion::Complete => String::new(),
        Completion::FailureLimit => {
            format!(" stopped by --max-fails after {ended} of {total};")
        }
        Completion::Interrupted => format!(" interrupted after {ended} of {total};"),
        Completion::OutputClosed => {
            format!(" stopped after {ended} of {total}, because standard output was closed;")
        }
    };
    eprintln!(
        "{stopped}{}{}",
        tally.summary(elapsed),
        kept.describe_older_tasks()
    );
}

/// Prints the command that continues the interrupted run with the record `number`.
pub(super) fn print_continuation(
    args: &RunArgs,
    number: Option<u64>,
    start: &RunStart,
) -> Result<(), CommandError> {
    let older = match (number, args.planning.resumed()) {
        (Some(number), Resumed::Nothing) => count_older_results(number, &start.directory)?,
        _ => 0,
    };
    if older > 0 {
        eprintln!(
            " --resume would keep the older results of {} that this run has not finished, unless their inputs have changed",
            counted(older, "task")
        );
    }
    let mut words =
        Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    if let Some(number) = number.filter(|_| older > 0) {
        words.splice(
            1..,
            ["retry".to_owned(), "--run".to_owned(), number.to_string()],
        );
    } else if args.planning.resumed() == Resumed::Nothing {
        let at = words.iter().position(|word| word == "run").unwrap_or(0);
        words.insert(at + 1, "--resume".to_owned());
    }
    let has_list = start.is_single
        || args.tasks.has_table()
        || start
            .words
            .iter()
            .any(|word| word.starts_with(":::") || word.starts_with("--array"));
    let reads_stdin = !has_list || start.words.iter().any(|word| word == "-");
    let condition = if reads_stdin {
        ", with the same standard input"
    } else {
        ""
    };
    eprintln!(" to continue{condition}: {}", shell_quote(&words));
    Ok(())
}
