//! Applies a drain change either at a master, for one project, or at a foreman, for all projects at
//! its site. A drain is a time window in which no tasks start on a host, worker or site.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::Args;
use muster_deploy::cluster::reserves::warn_of_unreachable_sites;
use muster_deploy::foreman_dir::foreman_dir;
use muster_deploy::pool_link::connect;
use muster_host::clock::wall_ms;
use muster_node::site_rules::drains;
use muster_proto::diagnostic::CommandError;
use muster_proto::reason::NoteKind;
use muster_proto::wire::{DrainChange, DrainWindow, Drains};
use muster_proto::{MasterId, Role};
use muster_session::connect::joined;
use muster_session::{Client, FileError};
use muster_study::dirs;

use crate::args::MasterAddressArgs;
use crate::args::values::parse_name;
use crate::runtime::runtime;

/// Options that select the master or foreman whose drains are changed.
#[derive(Args, Debug)]
pub struct PlaceArgs {
    /// Apply the command to all projects at this site. You must run the site's foreman on this
    /// host. If your only role is foreman and you have one site, that site is the default
    #[arg(long, value_name = "NAME", value_parser = parse_name, conflicts_with = "master")]
    site: Option<String>,
    #[command(flatten)]
    master: MasterAddressArgs,
}

/// The drains after a change, with details for the command's messages.
pub struct ChangedDrains {
    pub windows: Vec<DrainWindow>,
    /// The names of all workers, hosts and sites, or `None` if they could not be fetched.
    pub known_names: Option<BTreeSet<String>>,
    /// A message that tells the user which projects the drain applies to.
    pub scope_message: String,
    /// The hosts and workers that a foreman has drained for all projects, as pairs of the drained
    /// name and the foreman's site.
    pub drained_by_sites: Vec<(String, String)>,
}

impl PlaceArgs {
    /// Applies the change.
    pub fn change(
        &self,
        change: DrainChange,
        windows: Vec<DrainWindow>,
    ) -> Result<ChangedDrains, CommandError> {
        if let Some(dir) = self.foreman_dir()? {
            // The ID is a placeholder, because a site-wide drain belongs to no master.
            let master = MasterId(0);
            return self.change_at_foreman(&dir, &Drains { master, change, windows });
        }
        // The master of an active `muster run` can be selected too.
        let master = self.master.with_runs();
        let project = master.name()?;
        master.with_client(async |client| {
            let adds_drain = change == DrainChange::Add && !windows.is_empty();
            let windows = client.drain(change, windows).await?;
            if adds_drain && let Ok(status) = client.status().await {
                warn_of_unreachable_sites(&status, "tasks");
            }
            Ok(ChangedDrains {
                windows,
                known_names: known_names(client).await,
                drained_by_sites: drained_by_sites(client).await,
                scope_message: format!(
                    "This covers the project {project} only. For all projects, run `muster drain --site SITE` on the host of the site's foreman."
                ),
            })
        })
    }

    /// Returns the foreman's state directory, or `None` if the command targets a master.
    fn foreman_dir(&self) -> Result<Option<PathBuf>, CommandError> {
        if self.site.is_some() {
            return foreman_dir(self.site.as_ref()).map(Some);
        }
        let is_foreman_only = joined::host(self.master.keys.as_deref()).is_some_and(|host| {
            let has_role = |role| {
                host.roles().iter().any(|joined_role| joined_role.credentials.peer().role == role)
            };
            has_role(Role::Foreman) && !has_role(Role::User)
        });
        let names_master = self.master.project.is_some() || self.master.master.is_some();
        (is_foreman_only && !names_master).then(|| foreman_dir(None)).transpose()
    }

    /// Edits the drain file in the foreman's state directory `dir`. If the foreman is running,
    /// waits until it has applied the change.
    fn change_at_foreman(
        &self,
        dir: &Path,
        change: &Drains,
    ) -> Result<ChangedDrains, CommandError> {
        let windows = drains::update(dir, |windows| {
            windows.retain(|window| window.ends_ms > wall_ms());
            change.apply_to(windows);
        });
        let windows = windows.map_err(|source| FileError::new(dir, source))?;
        let keys = self.master.keys.clone().map_or_else(dirs::keys, Ok)?;
        let query_foreman = async {
            let port = fs::read_to_string(dir.join("port")).ok()?.trim().parse().ok()?;
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            let client = connect(address, Role::Foreman, &keys).await.ok()?;
            wait_until_applied(&client, &windows).await;
            let names = known_names(&client).await;
            client.close().await;
            names
        };
        let known_names = runtime()?.block_on(query_foreman);
        Ok(ChangedDrains {
            windows,
            known_names,
            drained_by_sites: Vec::new(),
            scope_message: "This covers all projects at this site.".to_owned(),
        })
    }
}

async fn drained_by_sites(client: &Client) -> Vec<(String, String)> {
    let notes = client.status().await.map(|status| status.notes).unwrap_or_default();
    let drained = notes.iter().filter_map(|note| {
        let note = note.typed()?;
        let NoteKind::Drained { name } = &note.kind else {
            return None;
        };
        Some((name.clone(), note.origin.as_ref()?.site.clone()))
    });
    drained.collect()
}

async fn known_names(client: &Client) -> Option<BTreeSet<String>> {
    let workers = client.workers().await.ok()?.workers.into_iter();
    let mut names = BTreeSet::from_iter(
        workers.flat_map(|worker| [worker.host, worker.key.name, worker.key.site]),
    );
    let sites =
        client.status().await.ok()?.activity.into_iter().flat_map(|activity| activity.sites);
    names.extend(sites.map(|site| site.site));
    Some(names)
}

/// Waits until the foreman's status lists the active drains. The foreman rereads its drain file
/// every two seconds.
async fn wait_until_applied(client: &Client, windows: &[DrainWindow]) {
    for _ in 0..POLLS_MAX {
        let Ok(status) = client.status().await else {
            return;
        };
        // The status reports each active drain as a note. A note without an origin comes from this
        // foreman, and not from a foreman below it.
        let foreman_notes = status
            .notes
            .iter()
            .filter_map(|status_note| status_note.typed().filter(|note| note.origin.is_none()));
        let applied = foreman_notes.filter_map(|note| {
            if let NoteKind::Drained { name } = &note.kind { Some(name) } else { None }
        });
        let active_windows = windows.iter().filter(|window| window.begins_ms <= wall_ms());
        if BTreeSet::from_iter(applied)
            == BTreeSet::from_iter(active_windows.map(|window| &window.name))
        {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    eprintln!("muster: warning: the foreman has not applied the change; see its log");
}

const POLLS_MAX: u32 = 50;
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);
