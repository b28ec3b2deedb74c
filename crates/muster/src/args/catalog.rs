//! Options of commands that use the catalog.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use muster_proto::catalog::{Filter, Freshness, KeyKind, NamedItem, Pattern};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_session::connect::joined;
use muster_session::user_credentials;
use muster_transport::catalog::CatalogClient;

use crate::runtime::runtime;

/// The addresses of the catalog.
#[derive(Args, Clone, Debug, Default)]
pub struct CatalogAddressArgs {
    /// Addresses of the catalog replicas, which masters, foremen and workers use to find each other
    /// [default: the addresses in this host's invitation token]
    #[arg(long, value_name = "ADDR:PORT", value_delimiter = ',', env = "MUSTER_CATALOG")]
    catalog: Vec<String>,
}

impl CatalogAddressArgs {
    /// Returns the addresses, if there are any. An empty `MUSTER_CATALOG` counts as none.
    pub fn replicas(&self) -> Option<Vec<String>> {
        let addresses = self.catalog.iter().filter(|address| !address.is_empty());
        let addresses: Vec<String> = addresses.cloned().collect();
        (!addresses.is_empty()).then_some(addresses)
    }

    /// Returns the addresses from `--catalog`, or else the addresses that `muster join` saved with
    /// `keys`.
    pub fn replicas_or_joined(&self, keys: Option<&Path>) -> Option<Vec<String>> {
        self.replicas().or_else(|| joined::catalog(keys))
    }
}

/// Options for connecting to the catalog.
#[derive(Args, Debug)]
pub struct CatalogClientArgs {
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    /// Directory of the federation's keys
    #[arg(long, value_name = "DIR", env = "MUSTER_KEYS")]
    pub keys: Option<PathBuf>,
    /// Give up after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 5.0)]
    timeout: f64,
}

impl CatalogClientArgs {
    /// Connects, runs `action` with the client and the time limit, and disconnects.
    ///
    /// # Errors
    /// Fails if no address was given, there are no keys, or `action` fails.
    pub fn with_client<T>(
        &self,
        action: impl AsyncFnOnce(&CatalogClient, Duration) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        runtime()?.block_on(async {
            let catalog = self.catalog.replicas_or_joined(self.keys.as_deref()).ok_or(NoCatalog)?;
            let client =
                CatalogClient::new(catalog, Arc::new(user_credentials(self.keys.clone())?));
            let result = action(&client, self.time_limit()).await;
            client.close().await;
            result
        })
    }

    fn time_limit(&self) -> Duration {
        Duration::try_from_secs_f64(self.timeout.clamp(0.0, TIMEOUT_SECONDS_MAX))
            .unwrap_or_default()
    }
}

/// Options for reading from the catalog.
#[derive(Args, Debug)]
pub struct CatalogReadArgs {
    /// Accept an outdated answer from any replica, even if most replicas are unreachable
    #[arg(long)]
    stale: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub client: CatalogClientArgs,
}

impl CatalogReadArgs {
    /// Lists all items of one kind.
    ///
    /// # Errors
    /// Fails if the catalog does not answer.
    pub fn list(&self, kind: KeyKind) -> Result<Vec<NamedItem>, CommandError> {
        let filter = Filter { kind, names: Pattern::All };
        self.client.with_client(async |client, time_limit| {
            Ok(client.list(&filter, self.freshness(), time_limit).await?.0)
        })
    }

    /// Returns the read consistency that `--stale` selects.
    pub fn freshness(&self) -> Freshness {
        if self.stale { Freshness::Stale } else { Freshness::Linearizable }
    }
}

/// Neither `--catalog` nor `MUSTER_CATALOG` is set, and `muster join` has saved no address.
#[derive(Debug, thiserror::Error)]
#[error("the catalog's address is unknown: pass --catalog ADDR:PORT, or set MUSTER_CATALOG")]
pub struct NoCatalog;

impl Diagnostic for NoCatalog {
    fn code(&self) -> &'static str {
        "MU0701"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// One day.
const TIMEOUT_SECONDS_MAX: f64 = 86_400.0;
