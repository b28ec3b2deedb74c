//! Reports the tasks that `--resume` keeps.

use muster_host::output::print_warnings;
use muster_plan::syntax::Syntax;
use muster_proto::diagnostic::ExitCode;
use muster_proto::text::quantity::counted;
use muster_session::run::ResumeNotes;

/// Reports the kept tasks, and returns the command's exit code.
///
/// Success becomes failure in two cases: a kept task had failed in the earlier run, or its output
/// was stored at a site and cannot be restored (`has_blocked_output`).
pub fn report_kept(kept: &ResumeNotes, exit: ExitCode) -> ExitCode {
    print_warnings(kept.warnings(Syntax::CommandLine));
    if kept.unrepeated > 0 {
        eprintln!(
            " kept the older results of {}: run {run} was interrupted before it repeated them; `muster retry --run {run}` does that",
            counted(kept.unrepeated, "task"),
            run = kept.interrupted_run
        );
    }
    if kept.failed > 0 {
        eprintln!(
            " {} failed in an earlier run; --resume-failed runs failed tasks again",
            counted(kept.failed, "task")
        );
    }
    if exit == ExitCode::Success && (kept.failed > 0 || kept.has_blocked_output) {
        ExitCode::Failed
    } else {
        exit
    }
}

/// Reports that a resume has nothing to run. Says "all tasks are done" only if there are no
/// warnings.
pub fn report_nothing_to_run(kept: &ResumeNotes) {
    if kept.failed == 0 {
        let summary = if kept.warnings(Syntax::CommandLine).is_empty() {
            "all tasks are done"
        } else {
            "no tasks were rerun"
        };
        eprintln!(" {summary}{}", kept.describe_older_tasks());
    }
}
