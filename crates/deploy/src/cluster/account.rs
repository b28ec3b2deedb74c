//! Determines which daemons this Unix account may run. An account receives a role, such as foreman
//! or master, when it joins a federation (the hosts that trust one signing key).

use muster_frontend::connect::joined;
use muster_frontend::records::{dirs, site_keys};
use muster_proto::certificates::derived_lifetime_ms;
use muster_proto::diagnostic::CommandError;
use muster_proto::{Peer, Role};

use crate::defaults::standby_name;

/// Returns one identity (role, site and name) for each role with which this account has joined. The
/// list is empty for the account that owns the federation's key, which may run any daemon.
pub fn identities() -> Vec<Peer> {
    let roles = joined::host(None)
        .map(|host| host.roles())
        .unwrap_or_default();
    roles
        .iter()
        .map(|role| role.credentials.peer().clone())
        .collect()
}

/// Checks that this account may run a daemon with `role` at `site`. If not, returns the account's
/// actual role as the error.
pub fn may_run(role: Role, site: &str) -> Result<(), Role> {
    let (roles, daemon) = (
        identities(),
        Peer {
            role,
            site: site.to_owned(),
            name: String::new(),
        },
    );
    // The daemon needs a certificate that is derived from one of the account's identities.
    // `derived_lifetime_ms` returns `None` if an identity is not entitled to that certificate.
    match roles.first() {
        Some(first)
            if roles
                .iter()
                .all(|identity| derived_lifetime_ms(identity, &daemon).is_none()) =>
        {
            Err(first.role)
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns whether `name` refers to a site that this account has joined, rather than to one of the
/// account's own projects.
pub fn is_joined_site_only(name: &str) -> Result<bool, CommandError> {
    if site_keys::selected().is_some_and(|site| site.name == name) {
        return Ok(true);
    }
    let roles = identities();
    let can_own_projects = |identity: &Peer| {
        matches!(identity.role, Role::User | Role::Master) && !belongs_to_site(identity, name)
    };
    Ok(roles
        .iter()
        .any(|identity| identity.role == Role::Foreman && identity.site == name)
        && !roles.iter().any(can_own_projects)
        && !dirs::state()?.join("masters").join(name).exists())
}

/// Returns whether `identity` is a host at `site`, or the standby master that runs there.
pub fn belongs_to_site(identity: &Peer, site: &str) -> bool {
    match identity.role {
        Role::Foreman | Role::Catalog | Role::Worker => identity.site == site,
        Role::Master => identity.name == standby_name(site),
        Role::User | Role::Submitter | Role::Observer => false,
    }
}
