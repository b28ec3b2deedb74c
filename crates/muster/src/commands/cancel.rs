//! `muster cancel`: cancels tasks.

use clap::Args;
use muster_deploy::cluster::reserves::{unreached, warn_of_unreached};
use muster_frontend::{Client, TaskRange};
use muster_proto::Role;
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_proto::limits::RANGES_MAX;
use muster_proto::task_set::TaskSet;
use muster_proto::wire::KnownState;
use muster_transport::runtime::spawn_blocking;

use crate::args::{MasterAddressArgs, TaskSelector, check_not_reissued, describe_tasks};
use crate::output::{confirm, print};
use crate::task_list::TaskFilter;

/// Cancel waiting or running tasks
#[derive(Args, Debug)]
pub struct CancelArgs {
    /// Tasks to cancel: numbers (`5`, `1,3`, `1-10`, or `1-10:2` for every second task), `all`,
    /// `here` (the latest submission from this directory), `last` (the latest submission from this
    /// computer), `waiting`, `running`, or a category such as `@fold`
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
        if tasks.is_by_state()
            && let Some(reserve) =
                unreached(&client.status().await?).find(|reserve| reserve.tasks > 0)
        {
            return Err(StatesUnknown(reserve.site.clone()).into());
        }
        let mut ranges = tasks.ranges(client).await?;
        if matches!(TaskSelector::parse(&text), Ok(TaskSelector::All)) {
            ranges = confirm_others(client, ranges, "Cancel those tasks too?").await?;
        }
        let mut count = 0;
        for ranges in ranges.chunks(RANGES_MAX) {
            count += client.stop(ranges.to_vec()).await?;
        }
        if count > 0
            && let Ok(status) = client.status().await
        {
            warn_of_unreached(&status, "cancelled tasks");
        }
        Ok((count, client.user().role == Role::Submitter))
    })?;
    if count == 0 && is_limited {
        eprintln!(
            "muster: nothing was cancelled: a submitter can cancel only their own tasks, and none \
             of yours in this selection is waiting or running"
        );
    }
    print(&format!("{count}\n"))
}

/// Tells an owner which open tasks among `all` belong to other people. Returns the confirmed tasks.
pub(super) async fn confirm_others(
    client: &Client,
    all: Vec<TaskRange>,
    question: &'static str,
) -> Result<Vec<TaskRange>, CommandError> {
    if client.user().role != Role::User {
        return Ok(all);
    }
    let numbering = client.numbering().await?;
    let issued = all.iter().flat_map(|range| numbering.issued_in(*range));
    let issued: TaskSet = issued.map(|issued| issued.range()).collect();
    let states = client.durable_states(&issued).await?.unwrap_or_default();
    let open = states.iter().filter(|it| it.state == KnownState::Open);
    let [own, others] = [true, false].map(|is_own| {
        Vec::from_iter(
            open.clone()
                .filter(|it| it.is_own == is_own)
                .map(|it| it.range),
        )
    });
    if others.is_empty() {
        return Ok(all);
    }
    eprintln!(
        " `all` includes tasks of other people: {}",
        describe_tasks(&others)
    );
    let answer = spawn_blocking(move || confirm(question)).await;
    Ok(if matches!(answer, Ok(None | Some(true))) {
        all
    } else {
        own
    })
}

/// Tasks that look queued to the master may have finished in the reserve of this site.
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
