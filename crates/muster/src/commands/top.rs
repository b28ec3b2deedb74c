//! `muster top`: shows a running project in the terminal.

use clap::Args;
use muster_monitor::top::{replay, show_project};
use muster_proto::diagnostic::{CommandError, ExitCode};

use crate::args::{EventSource, MasterAddressArgs, RECONNECT_TIMEOUT};
use crate::runtime::runtime;

/// Show a running project in the terminal: its tasks, workers and sites, and what failed
#[derive(Args, Debug)]
pub struct TopArgs {
    #[command(flatten)]
    master: MasterAddressArgs,
    /// Play the event log of a project, of the last run, or of a state directory instead
    #[arg(long, value_name = "PROJECT|last|DIR", num_args = 0..=1, default_missing_value = "last")]
    replay: Option<String>,
}

/// Shows the project until the user leaves.
pub fn top(args: &TopArgs) -> Result<ExitCode, CommandError> {
    if let Some(name) = &args.replay {
        let log = EventSource::named(name.clone(), args.master.clone()).log()?;
        runtime()?.block_on(replay(&log, name))?;
        return Ok(ExitCode::Success);
    }
    let master = args.master.with_runs();
    let name = master.name()?;
    runtime()?.block_on(async {
        let client = master.connect(RECONNECT_TIMEOUT).await?;
        let shown = show_project(&client, name).await;
        client.close().await;
        shown?;
        Ok(ExitCode::Success)
    })
}
