//! Selects the key directory on the remote side of `muster site add`.
//!
//! One Unix account may host several sites as well as its own projects, so each site normally gets
//! a key directory separate from the account's. Once this process has selected a site's keys,
//! `dirs::keys` returns the site's directory instead of the account's.

use muster_host::machine::host_name;
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_session::connect::site_keys;
use muster_session::connect::site_keys::{SiteDescription, SiteKeys};
use muster_study::dirs;
use muster_transport::keys::{added_by_file, is_set_up_by_owner};
use muster_transport::route;

use super::protocol::Wanted;
use crate::cluster::account;
use crate::cluster::daemon::Daemon;
use crate::pool_site::Site;
use crate::private_file;
use crate::remote_site::SiteError;

/// Makes this process use the site's own keys, unless the site has joined with the account's keys.
pub fn select(site: &Site) -> Result<(), CommandError> {
    let joined_with_account_keys = account::identities()
        .iter()
        .any(|member| member.role == Role::Foreman && member.site == site.name);
    if SiteKeys::find(&site.name).is_some() || !joined_with_account_keys {
        SiteKeys::named(&site.name)?.select();
    }
    Ok(())
}

/// Fails if a new site would have the same name as one of the account's own projects.
pub fn check_name(site: &Site) -> Result<(), CommandError> {
    let master_dir = dirs::state()?.join("masters").join(&site.name);
    let is_new = site_keys::selected().is_some() && SiteKeys::find(&site.name).is_none();
    // A new site has no certificate (`identity.pem`) yet. If there is one, the project's own
    // foreman already uses the site's directory.
    if is_new && master_dir.exists() && site.state_dir.join("identity.pem").exists() {
        return Err(SiteError::Failed(format!("this account has its own project {}, whose site has the same name: choose another name for the site", site.name)).into());
    }
    Ok(())
}

/// Fails if the site's foreman is installed for another federation.
pub fn check_federation(site: &Site, federation: &str) -> Result<(), CommandError> {
    if Daemon::foreman(site)?.installed.is_some()
        && site_keys::federation_in(&site.state_dir).is_some_and(|other| other != federation)
    {
        return Err(SiteError::Failed(format!("this account runs a site {0} for another federation: choose another name, or first run `muster down {0}` there", site.name)).into());
    }
    Ok(())
}

/// Makes the site's workers trust the federation's owner, who has just logged in to this account.
/// If that is new, stops the foreman, which reads its keys only at its start.
pub fn trust_owner(site: &Site, federation: &str) -> Result<(), CommandError> {
    let keys = dirs::keys()?;
    if !is_set_up_by_owner(&keys, federation) {
        private_file::write(&keys.join(added_by_file(federation)), &federation)?;
        Daemon::foreman(site)?.installed.iter().try_for_each(crate::services::stop_process)?;
    }
    Ok(())
}

/// Saves the site's tunnel settings. Also records the host and project names, which later commands
/// use to find the site's keys.
pub fn save_site_settings(wanted: &Wanted) -> Result<(), CommandError> {
    let keys = dirs::keys()?;
    match &wanted.route {
        Some(settings) => private_file::write(&route::settings_file(&keys), settings)?,
        // Keep the settings of a tunnel that this account opens with its own ssh login.
        None if route::read_settings(&keys).is_some_and(|settings| settings.login.is_some()) => {}
        None => private_file::remove(&route::settings_file(&keys))?,
    }
    if let Some(site) = site_keys::selected() {
        let mut description: SiteDescription =
            private_file::read(&site.description_file())?.unwrap_or_default();
        description.host = host_name();
        if !description.projects.contains(&wanted.project) {
            description.projects.push(wanted.project.clone());
        }
        private_file::write(&site.description_file(), &description)?;
    }
    Ok(())
}
