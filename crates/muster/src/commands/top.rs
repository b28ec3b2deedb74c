//! `muster top`: shows a running project in the terminal.

use clap::Args;
use muster_monitor::ProjectFollower;
use muster_monitor::top::{replay, show_project};
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_session::connect::find_master::CONNECT_TIMEOUT;

use crate::args::{EventSource, MasterAddressArgs};
use crate::runtime::runtime;

/// Show a running project in the terminal: its tasks, workers and sites, and what failed
#[derive(Args, Debug)]
pub struct TopArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Replay the event log of a project, the last run or a state directory instead of showing live
    /// status
    #[arg(long, value_name = "PROJECT|last|DIR", num_args = 0..=1, default_missing_value = "last")]
    replay: Option<String>,
}

/// Shows the project until the user quits.
pub fn top(args: &TopArgs) -> Result<ExitCode, CommandError> {
    if let Some(name) = &args.replay {
        let log = EventSource::named(name.clone(), args.master.clone()).log()?;
        runtime()?.block_on(replay(log.path(), name))?;
        return Ok(ExitCode::Success);
    }
    let master = args.master.with_runs();
    let name = master.name()?;
    runtime()?.block_on(async {
        let client = master.connect(CONNECT_TIMEOUT).await?;
        let follower = ProjectFollower::new(name, master.location(), Some(client));
        let result = show_project(&follower).await;
        follower.close().await;
        result?;
        Ok(ExitCode::Success)
    })
}
