//! Finds and connects to the master that the emulated Slurm commands treat as their cluster.

use std::env;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use muster_session::Client;
use muster_session::connect::find_master::{CONNECT_TIMEOUT, MasterLocation, projects_here};
use muster_session::queue::catalog_addresses;

/// Returns `MUSTER_PROJECT`, or else the project of this host's only master. Returns `None` if the
/// host has no master.
pub fn find_name() -> Result<Option<String>> {
    if let Some(name) = env::var("MUSTER_PROJECT").ok().filter(|name| !name.is_empty()) {
        return Ok(Some(name));
    }
    let mut names = projects_here().map_err(|error| anyhow!("{error}"))?;
    if names.len() > 1 {
        bail!("several masters run: set MUSTER_PROJECT to one of {}", names.join(", "));
    }
    Ok(names.pop())
}

/// Like `find_name`, but fails if there is no project.
pub fn name() -> Result<String> {
    find_name()?.ok_or_else(|| {
        anyhow!(
            "no master runs: start one with `muster master --project NAME`, or set MUSTER_PROJECT"
        )
    })
}

/// Connects, runs `action`, and disconnects.
pub async fn with_client<T>(action: impl AsyncFnOnce(&Client) -> Result<T>) -> Result<T> {
    with_reconnect_timeout(CONNECT_TIMEOUT, action).await
}

/// Like `with_client`, but tolerates a master that is unreachable for up to `reconnect_timeout`.
pub async fn with_reconnect_timeout<T>(
    reconnect_timeout: Duration,
    action: impl AsyncFnOnce(&Client) -> Result<T>,
) -> Result<T> {
    let location = MasterLocation {
        project: Some(name()?),
        address: None,
        catalog: Some(catalog_addresses(None)).filter(|addresses| !addresses.is_empty()),
        keys: None,
        includes_runs: false,
    };
    let client = location.connect(reconnect_timeout).await.map_err(|error| anyhow!("{error}"))?;
    let result = action(&client).await;
    client.close().await;
    result
}
