//! `muster catalog start`: runs a replica of the catalog.

use std::net::SocketAddr;
use std::path::Path;

use clap::Args;
use muster_node::daemon::{self, CatalogOptions};
use muster_proto::diagnostic::CommandError;
use muster_session::connect::joined;
use muster_session::queue::catalog_addresses;
use muster_study::dirs;

use crate::args::DaemonArgs;
use crate::args::values::parse_name;

/// Run a catalog replica; the first replica creates the catalog, and later replicas join it
#[derive(Args, Debug)]
pub struct StartArgs {
    /// Name of the replica's site
    #[arg(long, value_name = "NAME", default_value = "home", value_parser = parse_name)]
    site: String,
    /// Name of the replica [default: its previous name, or a name derived from the host name]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Join the catalog that has these replicas
    #[arg(long, value_name = "ADDR:PORT", value_delimiter = ',')]
    join: Vec<String>,
    /// Wait until you add this replica to a catalog with `muster catalog add`
    #[arg(long, conflicts_with = "join")]
    wait: bool,
    /// Create a new catalog even if other replicas are listed in MUSTER_CATALOG or in this host's
    /// invitation token
    #[arg(long, conflicts_with_all = ["join", "wait"])]
    new: bool,
    /// Addresses that other hosts use to reach this replica [default: this host's addresses]
    #[arg(long, value_name = "ADDR:PORT", value_delimiter = ',')]
    advertise: Vec<String>,
    /// Serve the list of projects over HTTP at this address, as /query.json, without authentication
    #[arg(long, value_name = "ADDR:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:9097")]
    http: Option<SocketAddr>,
    #[command(flatten)]
    pub daemon: DaemonArgs,
}

/// Runs a replica until it is told to exit.
pub fn start(args: &StartArgs) -> Result<(), CommandError> {
    let state_dir = match &args.daemon.state_dir {
        Some(dir) => dir.clone(),
        None => {
            let name = args.name.as_deref().unwrap_or("default");
            dirs::state()?.join("catalogs").join(name)
        }
    };
    daemon::run_catalog(&CatalogOptions {
        common: args.daemon.options(state_dir, None)?,
        site: replica_site(args)?,
        name: args.name.clone(),
        join: args.join.clone(),
        waits_to_be_added: args.wait,
        configured_replicas: if args.new {
            Vec::new()
        } else {
            known_replicas(&args.daemon.keys.dir()?)
        },
        advertise: args.advertise.clone(),
        http: args.http,
    })?;
    Ok(())
}

/// Returns the replica addresses from `MUSTER_CATALOG`, or else the addresses that `muster join`
/// saved.
fn known_replicas(keys: &Path) -> Vec<String> {
    let addresses = Some(catalog_addresses(None)).filter(|addresses| !addresses.is_empty());
    addresses.or_else(|| joined::catalog(Some(keys))).unwrap_or_default()
}

/// Returns the replica's site. If `--site` has its default, `home`, and `muster join` has given
/// this host a catalog certificate, returns the site in that certificate.
fn replica_site(args: &StartArgs) -> Result<String, CommandError> {
    let host = joined::host(Some(&args.daemon.keys.dir()?)).filter(|_| args.site == "home");
    let roles = host.iter().flat_map(|host| host.roles());
    let mut peers = roles.map(|role| role.credentials.peer().clone());
    let catalog_peer = peers.find(|peer| peer.role == muster_proto::Role::Catalog);
    Ok(catalog_peer.map_or_else(|| args.site.clone(), |peer| peer.site))
}
