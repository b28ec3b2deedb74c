//! `muster cancel`: cancels tasks.

use clap::Args;
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::limits::RANGES_MAX;

use crate::args::{MasterAddressArgs, check_not_reissued};
use crate::output::print;
use crate::task_list::TaskFilter;

/// Cancel tasks that have not ended
#[derive(Args, Debug)]
pub struct CancelArgs {
    /// Tasks: 5, 1-10, 1-10:2, 1,3, all, last, waiting, running, or a category such as @fold
    #[arg(required = true, value_name = "TASKS")]
    selector: Vec<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// Cancels tasks and prints their number.
pub fn cancel(args: &CancelArgs) -> Result<ExitCode, CommandError> {
    let master = args.master.with_runs();
    let (name, text) = (master.name()?, args.selector.join(","));
    let tasks = TaskFilter::parse(&text, &master)?;
    let (count, is_limited) = master.with_client(async |client| {
        check_not_reissued(&text, &name, &client.numbering().await?)?;
        let mut count = 0;
        for ranges in tasks.ranges(client).await?.chunks(RANGES_MAX) {
            count += client.stop(ranges.to_vec()).await?;
        }
        Ok((count, client.user().role == Role::Submitter))
    })?;
    if count == 0 && is_limited {
        eprintln!(
            "muster: a submitter can cancel only tasks of their own, and none of these is one that has not ended"
        );
    }
    print(&format!("{count}\n"))
}
