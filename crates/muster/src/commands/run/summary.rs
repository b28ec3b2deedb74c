//! Prints the summary at the end of a `muster run`, and how to continue an interrupted run.

use muster_proto::diagnostic::CommandError;
use muster_proto::text::quantity::counted;
use muster_study::records::recorded_run::Detail;
use muster_study::records::run_record::RunStart;
use muster_study::study::Study;

use super::{Completion, RunArgs};
use crate::output::{RunPrinter, shell_quote};

/// Prints the hints about failed tasks, and the summary line.
pub(super) fn print_summary(args: &RunArgs, completion: Completion, printer: &RunPrinter) {
    if args.quiet {
        return;
    }
    let tally = &printer.tally;
    let elapsed = printer.progress.elapsed();
    if let Some(missing) = tally.missing().filter(|_| !args.is_embedded()) {
        eprintln!("{}", missing.advice());
    }
    if tally.failed > 0 && args.tasks.keep_failed.is_some() {
        eprintln!(" `muster shell TASK` opens the directory of a failed task");
    }
    let ended = tally.ok + tally.failed;
    let total = tally.total;
    let stop_reason = match completion {
        Completion::Complete => String::new(),
        Completion::FailureLimit => {
            format!(" stopped by --max-fails after {ended} of {total};")
        }
        Completion::Interrupted => format!(" interrupted after {ended} of {total};"),
        Completion::OutputClosed => {
            format!(" stopped after {ended} of {total}, because standard output was closed;")
        }
    };
    eprintln!("{stop_reason}{}", tally.summary(elapsed));
}

/// Prints the command that continues an interrupted run. `number` is the run's number in
/// `muster runs`.
pub(super) fn print_continuation(
    args: &RunArgs,
    number: Option<u64>,
    start: &RunStart,
) -> Result<(), CommandError> {
    // An earlier run of the same command may have left results for tasks that this run has not
    // finished. `--resume` would skip those tasks, so suggest `muster retry --run` in that case.
    let mut older_results = 0;
    if !start.is_resume {
        let study = Study::from_records(&start.directory, Detail::States)?;
        let with_outcome = study.rows.iter().filter(|row| row.outcome().is_some());
        let runs = with_outcome.filter_map(|row| row.unfinished_in_run());
        older_results = runs.filter(|run| Some(study.runs[*run].number) == number).count();
    }
    if older_results > 0 {
        eprintln!(
            " --resume would keep the older results of {} that this run has not finished, unless their inputs have changed",
            counted(older_results, "task")
        );
    }
    let mut argv =
        Vec::from_iter(std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()));
    if let Some(number) = number.filter(|_| older_results > 0) {
        argv.splice(1.., ["retry".to_owned(), "--run".to_owned(), number.to_string()]);
    } else if !start.is_resume {
        let run_index = argv.iter().position(|arg| arg == "run").unwrap_or(0);
        argv.insert(run_index + 1, "--resume".to_owned());
    }
    let has_argument_source = start.is_single
        || args.tasks.has_table()
        || start.words.iter().any(|arg| arg.starts_with(":::") || arg.starts_with("--array"));
    let reads_stdin = !has_argument_source || start.words.iter().any(|arg| arg == "-");
    let condition = if reads_stdin { ", with the same standard input" } else { "" };
    eprintln!(" to continue{condition}: {}", shell_quote(&argv));
    Ok(())
}
