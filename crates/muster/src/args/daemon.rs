//! Options shared by the daemons: master, foreman, worker and catalog replica.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_node::daemon::{DaemonError, DaemonOptions, Discovery, ShareDir};
use muster_proto::diagnostic::{CommandError, Diagnostic, ExitCode};
use muster_store::Durability;
use muster_study::dirs;
use muster_transport::endpoint::LinkRate;
use muster_transport::keys::JoinedHost;

use super::catalog::CatalogAddressArgs;
use crate::args::keys::KeysArgs;
use crate::args::values::parse_size;

/// Options common to all daemons.
#[derive(Args, Debug)]
pub struct DaemonArgs {
    /// Address and port to listen on; port 0 reuses the previous port, or picks a free port
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<SocketAddr>,
    /// Also accept TCP connections on this address, for example 0.0.0.0:443, which most proxies
    /// allow
    #[arg(long, value_name = "ADDR:PORT")]
    listen_tcp: Vec<SocketAddr>,
    /// Write the port to this file when ready, and remove the file at exit
    #[arg(long, value_name = "FILE")]
    port_file: Option<PathBuf>,
    /// Directory in which the daemon stores its state
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    #[command(flatten)]
    pub keys: KeysArgs,
    /// Log as JSON lines
    #[arg(long)]
    pub log_json: bool,
    /// Exit when the parent process exits
    #[arg(long, hide = true, value_name = "PID", num_args = 0..=1, require_equals = true)]
    with_parent: Option<Option<u32>>,
}

impl DaemonArgs {
    /// Returns whether the process belongs to an embedded federation.
    pub fn is_embedded(&self) -> bool {
        self.with_parent.is_some()
    }

    /// Returns the daemon's options. `listen` is the default address.
    ///
    /// # Errors
    /// Fails if the key directory is unknown, or the parent-death signal cannot be set.
    pub fn options(
        &self,
        state_dir: PathBuf,
        listen: Option<SocketAddr>,
    ) -> Result<DaemonOptions, CommandError> {
        self.options_with_keys(self.keys.dir()?, state_dir, listen)
    }

    /// Returns the options of a master or foreman, with the scratch directory from
    /// `MUSTER_SCRATCH`.
    ///
    /// # Errors
    /// Fails like [`DaemonArgs::options`], or if the scratch directory cannot be used.
    pub fn options_with_scratch(
        &self,
        state_dir: PathBuf,
        listen: SocketAddr,
    ) -> Result<DaemonOptions, CommandError> {
        // An embedded federation already keeps all its state in the scratch directory.
        let scratch_dir = if self.is_embedded() { None } else { dirs::scratch()? };
        scratch_dir.iter().for_each(|dir| crate::custom_dirs::register(dir));
        Ok(DaemonOptions { scratch_dir, ..self.options(state_dir, Some(listen))? })
    }

    /// Returns the addresses of the masters and foremen that `muster join` saved. The list is empty
    /// if this host has not joined a federation.
    ///
    /// # Errors
    /// Fails if the key directory is unknown or unreadable.
    pub fn joined_parent_addresses(&self) -> Result<Vec<String>, CommandError> {
        let joined = JoinedHost::open(&self.keys.dir()?)?;
        Ok(joined.map_or_else(Vec::new, |joined| joined.parents()))
    }

    /// Like `options`, but with an explicit key directory.
    ///
    /// # Errors
    /// Fails if the parent-death signal cannot be set.
    pub fn options_with_keys(
        &self,
        keys_dir: PathBuf,
        state_dir: PathBuf,
        listen: Option<SocketAddr>,
    ) -> Result<DaemonOptions, CommandError> {
        if let Some(parent) = self.with_parent {
            exit_with_parent(parent)?;
            muster_store::disable_syncs();
        } else if let Some(dir) = &self.state_dir {
            crate::custom_dirs::register(dir);
        }
        Ok(DaemonOptions {
            state_dir,
            keys_dir,
            listen: self.listen.or(listen),
            listen_tcp: self.listen_tcp.clone(),
            port_file: self.port_file.clone(),
            link_rate: None,
            scratch_dir: None,
            durability: if self.is_embedded() { Durability::Unsynced } else { Durability::Synced },
            share_dir: None,
        })
    }
}

/// File transfer options for a master, foreman or worker.
#[derive(Args, Clone, Debug)]
pub struct LinkArgs {
    /// Limit file transfers on each network link to this many bytes per second in each direction.
    /// Links from a foreman to its workers are not limited [default: none]
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    link_rate: Option<LinkRate>,
    /// Directory through which Muster processes on this host share their cached files;
    /// `none` disables sharing [default: a per-user temporary directory]
    #[arg(long, value_name = "DIR")]
    share: Option<PathBuf>,
}

impl LinkArgs {
    /// Applies these arguments to a daemon's options.
    pub fn apply(&self, options: DaemonOptions) -> DaemonOptions {
        DaemonOptions {
            link_rate: self.link_rate,
            share_dir: match &self.share {
                None => Some(ShareDir::PerUser),
                Some(dir) if dir.as_os_str() == "none" => None,
                Some(dir) => Some(ShareDir::Path(dir.clone())),
            },
            ..options
        }
    }
}

fn parse_rate(text: &str) -> Result<LinkRate, String> {
    let minimum_kib = LinkRate::MIN / 1024;
    let bytes = parse_size(text).map_err(|error| error.to_string())?;
    LinkRate::new(bytes).ok_or_else(|| format!("the minimum is {minimum_kib}K per second"))
}

/// Options for registering a master or foreman with the catalog.
#[derive(Args, Debug)]
pub struct DiscoveryArgs {
    #[command(flatten)]
    catalog: CatalogAddressArgs,
    /// Addresses that other hosts use to reach this daemon; they are published in the catalog and
    /// in invitations [default: this host's addresses]
    #[arg(long, value_name = "ADDR:PORT", value_delimiter = ',')]
    advertise: Vec<String>,
}

impl DiscoveryArgs {
    /// Returns whether `--catalog` or `MUSTER_CATALOG` is set.
    pub fn is_given(&self) -> bool {
        self.catalog.replicas().is_some()
    }

    /// Returns the discovery settings for a daemon that has no catalog address yet.
    pub fn without_catalog(&self) -> Discovery {
        Discovery { catalog: Vec::new(), advertise: self.advertise.clone() }
    }

    /// Returns the discovery settings, or `None` if no catalog address is known.
    pub fn discovery(&self, keys: &Path) -> Option<Discovery> {
        self.catalog
            .replicas_or_joined(Some(keys))
            .map(|catalog| Discovery { catalog, advertise: self.advertise.clone() })
    }
}

/// Makes the kernel kill this process when its parent process exits. `parent` is the expected
/// process ID of the parent. If the actual ID differs, the parent is already gone, and this process
/// exits at once.
///
/// # Errors
/// Fails if the parent-death signal cannot be set.
pub fn exit_with_parent(parent: Option<u32>) -> Result<(), DaemonError> {
    let result =
        rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    result.map_err(|errno| DaemonError::System(errno.into()))?;
    let actual = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get().unsigned_abs());
    if parent.is_some_and(|expected| actual != Some(expected)) {
        std::process::exit(0);
    }
    Ok(())
}

/// No option names the master or foreman to take work from.
#[derive(Debug, thiserror::Error)]
#[error(
    "no master or foreman to take work from: give --catalog ADDR:PORT, set MUSTER_CATALOG, or \
     give {option}"
)]
pub struct NoParent {
    /// The option that the message suggests for naming the master or foreman.
    pub option: &'static str,
}

impl Diagnostic for NoParent {
    fn code(&self) -> &'static str {
        "MU0714"
    }

    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}
