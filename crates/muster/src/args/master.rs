//! Options that select a running master, and helpers that connect to it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use muster_proto::diagnostic::CommandError;
use muster_session::Client;
use muster_session::connect::find_master::{CONNECT_TIMEOUT, MasterLocation};
use muster_transport::identity::Credentials;

use super::catalog::CatalogAddressArgs;
use crate::runtime::runtime;

/// Options that name a running master.
#[derive(Args, Clone, Debug, Default)]
pub struct MasterAddressArgs {
    /// Project to connect to; optional if you have only one project on this host
    #[arg(long, visible_alias = "on", value_name = "NAME", env = "MUSTER_PROJECT")]
    pub project: Option<String>,
    #[command(flatten)]
    pub catalog: CatalogAddressArgs,
    /// Address of the master; overrides --project
    #[arg(long, value_name = "ADDR:PORT")]
    pub master: Option<String>,
    /// Directory of the federation's keys
    #[arg(long, value_name = "DIR", env = "MUSTER_KEYS")]
    pub keys: Option<PathBuf>,
    /// Whether the master of an active `muster run` may be selected.
    #[arg(skip)]
    pub includes_runs: bool,
}

impl MasterAddressArgs {
    /// Returns a copy of the options that can also select the master of an active `muster run`.
    #[must_use]
    pub fn with_runs(&self) -> MasterAddressArgs {
        MasterAddressArgs { includes_runs: true, ..self.clone() }
    }

    /// Returns the options of a command line that has none, so that only variables set them.
    pub fn from_environment() -> MasterAddressArgs {
        let command = MasterAddressArgs::augment_args(clap::Command::new("muster"));
        let matches = command.try_get_matches_from(["muster"]);
        matches
            .and_then(|matches| clap::FromArgMatches::from_arg_matches(&matches))
            .unwrap_or_default()
    }

    /// Returns a copy of the options for the master that a record calls `name`, which is either
    /// `ADDR:PORT` or a project.
    #[must_use]
    pub fn named(&self, name: &str) -> MasterAddressArgs {
        let address = name.contains(':').then(|| name.to_owned());
        let project = address.is_none().then(|| name.to_owned());
        MasterAddressArgs { project, master: address, ..self.clone() }
    }

    /// Converts the options to a `MasterLocation`.
    pub fn location(&self) -> MasterLocation {
        MasterLocation {
            project: self.project.clone(),
            address: self.master.clone(),
            catalog: self.catalog.replicas(),
            keys: self.keys.clone(),
            includes_runs: self.includes_runs,
        }
    }

    /// Returns the master's name in files and JSON: the project, or else the address as given.
    ///
    /// # Errors
    /// Fails if no project was given, and this host has none or several.
    pub fn name(&self) -> Result<String, CommandError> {
        self.location().name()
    }

    /// Connects to the master. The connection survives interruptions of up to `reconnect_timeout`.
    ///
    /// # Errors
    /// Fails if the master is not found, is unreachable, or rejects the connection.
    pub async fn connect(&self, reconnect_timeout: Duration) -> Result<Client, CommandError> {
        self.location().connect(reconnect_timeout).await
    }

    /// Connects, and runs `action` with the master's address and the user's credentials.
    ///
    /// # Errors
    /// Returns the errors of [`MasterAddressArgs::connect`] and of `action`.
    pub fn with_address<T>(
        &self,
        action: impl AsyncFnOnce(SocketAddr, &Credentials) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        self.with_client(async |client| action(client.address(), client.credentials()).await)
    }

    /// Connects, runs `action` with the client, and disconnects.
    ///
    /// # Errors
    /// Returns the errors of [`MasterAddressArgs::connect`] and of `action`.
    pub fn with_client<T>(
        &self,
        action: impl AsyncFnOnce(&Client) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        runtime()?.block_on(async {
            let client = self.connect(CONNECT_TIMEOUT).await?;
            let result = action(&client).await?;
            client.close().await;
            Ok(result)
        })
    }
}
