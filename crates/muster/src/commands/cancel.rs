//! `muster cancel`: cancels tasks.

use clap::Args;
use muster_deploy::cluster::reserves::{unreachable_reserves, warn_of_unreachable_sites};
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::limits::RANGES_MAX;

use crate::args::{MasterAddressArgs, TaskSelector, check_not_reissued, confirm_others};
use crate::output::print;
use crate::task_list::TaskFilter;

/// Cancel waiting or running tasks
#[derive(Args, Debug)]
pub struct CancelArgs {
    /// Tasks to cancel: `.` (everything submitted from this directory), numbers (`5`, `1,3`, `1-10`,
    /// or `1-10:2` for every second task), `all`, `here` (the latest submission from this
    /// directory), `last` (the latest submission from this computer), `waiting`, `running`, `held`,
    /// or a category such as `@fold`. Several states or several categories mean any of them, and
    /// selectors of different kinds must all match, as in `. waiting held`
    #[arg(required = true, value_name = "TASKS")]
    selector: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Cancels the selected tasks and prints how many were cancelled.
pub fn cancel(args: &CancelArgs) -> Result<ExitCode, CommandError> {
    let master = args.master.with_runs();
    let name = master.name()?;
    let text = args.selector.join(",");
    let tasks = TaskFilter::parse(&text, &master)?;
    let (count, is_submitter) = master.with_client(async |client| {
        // A master that has lost a task may have reissued its number to a different task.
        check_not_reissued(&tasks.selectors.tasks, &name, &client.numbering().await?)?;
        // The master cannot tell whether the tasks in a site's reserve still match `waiting` or
        // `running`.
        if tasks.is_by_state()
            && let Some(reserve) =
                unreachable_reserves(&client.status().await?).find(|reserve| reserve.tasks > 0)
        {
            return Err(StatesUnknown(reserve.site.clone()).into());
        }
        let mut ranges = tasks.unfinished_ranges(client).await?;
        if matches!(TaskSelector::parse(&text), Ok(TaskSelector::All)) {
            // Ask before cancelling other people's tasks.
            ranges = confirm_others(client, ranges, "Cancel those tasks too?").await?;
        }
        let mut count = 0;
        for ranges in ranges.chunks(RANGES_MAX) {
            count += client.stop(ranges.to_vec()).await?;
        }
        if count > 0
            && let Ok(status) = client.status().await
        {
            warn_of_unreachable_sites(&status, "cancelled tasks");
        }
        Ok((count, client.user().role == Role::Submitter))
    })?;
    if count == 0 && is_submitter {
        eprintln!(
            "muster: nothing was cancelled: a submitter can cancel only their own tasks, and none \
             of yours in this selection is waiting or running"
        );
    }
    print(&format!("{count}\n"))
}

/// Tasks cannot be selected by state, because the named site is disconnected and may have started
/// or finished them without the master's knowledge.
#[derive(Debug, thiserror::Error)]
#[error(
    "nothing was cancelled, because the site {0} is not connected and may have finished some of these tasks. Try again when `muster status` shows it connected, or select tasks by number or with `all`, which discards such results"
)]
struct StatesUnknown(String);

impl Diagnostic for StatesUnknown {
    fn code(&self) -> &'static str {
        "MU0301"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Unreachable
    }
}
