//! Reports the tasks that a resume keeps or refuses.

use muster_host::output::print_warnings;
use muster_plan::syntax::Syntax;
use muster_proto::diagnostic::ExitCode;
use muster_proto::text::quantity::counted;
use muster_session::run::ResumeNotes;

/// Reports the kept tasks, and returns the command's exit code.
///
/// Success becomes failure if a row is refused, a kept task had failed in the earlier run, or its
/// output was stored at a site and cannot be restored.
pub fn report_kept(kept: &ResumeNotes, exit: ExitCode) -> ExitCode {
    print_warnings(kept.warnings(Syntax::CommandLine));
    kept.refusals().iter().for_each(|line| eprintln!(" {line}"));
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
    let is_incomplete = kept.failed > 0 || kept.has_blocked_output || !kept.refused.is_empty();
    if exit == ExitCode::Success && is_incomplete { ExitCode::Failed } else { exit }
}

/// Reports that a resume has nothing to run, unless that leaves something open.
pub fn report_nothing_to_run(kept: &ResumeNotes) {
    if kept.failed == 0 && kept.refused.is_empty() && kept.warnings(Syntax::CommandLine).is_empty()
    {
        eprintln!(" all tasks are done");
    }
}
