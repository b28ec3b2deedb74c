//! Locates the keys and certificates of the sites that `muster site add` has set up. In this file,
//! the *account* is the Unix user, who may have keys too.
//!
//! Each site has its keys in `sites/SITE/keys` below the state directory. Several sites and the
//! account can therefore share one home directory without mixing their keys. A process selects at
//! most one site when it starts.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use muster_host::machine::host_name;
use muster_proto::Role;
use muster_study::dirs;
use muster_transport::identity::Credentials;
use muster_transport::keys::Keys;
use serde::{Deserialize, Serialize};

use crate::connect::find_master::{projects_here, state_dir_here};
use crate::connect::joined;

/// The directory of a site that has its own keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteKeys {
    pub name: String,
    /// The directory `sites/SITE`.
    pub root: PathBuf,
}

/// The details that commands use to choose between sites.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SiteDescription {
    /// The login node on which the site was set up.
    pub host: String,
    /// The projects for which the site was added.
    pub projects: Vec<String>,
}

impl SiteKeys {
    /// Returns the directory of a site, which may not exist yet.
    pub fn named(name: &str) -> Result<SiteKeys, dirs::DirError> {
        let root = dirs::state()?.join("sites").join(name);
        Ok(SiteKeys { name: name.to_owned(), root: std::path::absolute(&root).unwrap_or(root) })
    }

    /// Returns a site if it has its own keys. Any other site uses the account's keys.
    pub fn find(name: &str) -> Option<SiteKeys> {
        SiteKeys::named(name).ok().filter(|site| site.dir().join("identity.pem").exists())
    }

    /// Returns the site whose key directory is `keys`, if any.
    pub fn owning(keys: &Path) -> Option<SiteKeys> {
        SiteKeys::named(keys.parent()?.file_name()?.to_str()?)
            .ok()
            .filter(|site| site.dir() == keys)
    }

    /// Returns the key directory.
    pub fn dir(&self) -> PathBuf {
        self.root.join("keys")
    }

    /// Returns the path of the [`SiteDescription`].
    pub fn description_file(&self) -> PathBuf {
        self.root.join(muster_transport::keys::SITE_DESCRIPTION_FILE)
    }

    /// Makes [`dirs::keys`] return these keys for the rest of this process.
    pub fn select(self) {
        dirs::select_keys(self.dir());
        SELECTED.get_or_init(|| self);
    }

    /// Returns whether the site has a certificate for `role`.
    pub fn has_role(&self, role: Role) -> bool {
        joined::host(Some(&self.dir())).is_some_and(|host| {
            host.roles().iter().any(|membership| membership.credentials.peer().role == role)
        })
    }

    /// Returns whether the site was added for a project.
    pub fn has_project(&self, project: &str) -> bool {
        self.description().projects.iter().any(|name| name == project)
    }

    fn description(&self) -> SiteDescription {
        serde_json::from_slice(&fs::read(self.description_file()).unwrap_or_default())
            .unwrap_or_default()
    }
}

/// Returns the site whose keys this process uses.
pub fn selected() -> Option<&'static SiteKeys> {
    SELECTED.get()
}

/// Returns the sites that have their own keys, starting with those set up on this host.
pub fn all() -> Vec<SiteKeys> {
    let entries = dirs::state().ok().and_then(|state| fs::read_dir(state.join("sites")).ok());
    let mut sites = Vec::from_iter(
        entries
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| SiteKeys::find(entry.file_name().to_str()?)),
    );
    sites.sort_by_cached_key(|site| {
        (site.description().host != host_name(), !site.has_role(Role::Master), site.name.clone())
    });
    sites
}

/// Chooses the keys with which a client connects to `project`. Returns the site that has these
/// keys, or `None` to use the account's keys.
///
/// The candidate is the site that was added for the project, or else the first site. If the account
/// has keys, they are used instead in each of these cases:
///
/// - The project's master runs on this host and belongs to the account's federation.
/// - The account belongs to the same federation as the candidate, and has a personal certificate.
/// - No site was added for the project, and the account may have its own way to reach it, for
///   example through a catalog or because `project` is a `HOST:PORT` address.
pub fn for_project(project: Option<&str>) -> Option<SiteKeys> {
    let sites = all();
    let project_site =
        sites.iter().find(|site| project.is_some_and(|project| site.has_project(project)));
    let site = project_site.or(sites.first())?;
    let account_dir = dirs::keys().ok()?;
    if !account_has_keys() {
        return Some(site.clone());
    }
    let account_keys = Keys::open(&account_dir).ok()?;
    let is_account_master =
        |dir: PathBuf| federation_in(&dir).as_deref() == Some(account_keys.federation());
    let runs_account_master = projects_here()
        .ok()?
        .iter()
        .filter(|name| project.is_none_or(|project| project == *name))
        .filter_map(|name| state_dir_here(name))
        .any(is_account_master);
    let account_may_reach_project = matches!(account_keys, Keys::Joined(_))
        || joined::catalog(None).is_some()
        || project.is_some_and(|name| {
            name.contains(':')
                || dirs::state()
                    .is_ok_and(|state| is_account_master(state.join("masters").join(name)))
        });
    let is_same_federation =
        federation_in(&site.dir()).as_deref() == Some(account_keys.federation());
    let uses_account_keys = runs_account_master
        || is_same_federation && account_keys.person().is_some()
        || account_may_reach_project && project_site.is_none();
    (!uses_account_keys).then(|| site.clone())
}

/// Returns whether the account has created or joined a federation itself.
pub fn account_has_keys() -> bool {
    dirs::keys()
        .is_ok_and(|dir| dir.join("authority.key").exists() || dir.join("identity.pem").exists())
}

/// Returns the federation of the certificate in a key directory or in a daemon's state directory.
pub fn federation_in(dir: &Path) -> Option<String> {
    if !dir.join("identity.pem").exists() {
        return None;
    }
    Some(Credentials::load(dir).ok()??.federation().to_owned())
}

static SELECTED: OnceLock<SiteKeys> = OnceLock::new();
