//! Determines which daemons this Unix account may run. An account receives one or more roles, such
//! as foreman or master, by joining a federation.

use muster_proto::certificates::derived_lifetime_ms;
use muster_proto::diagnostic::CommandError;
use muster_proto::{Peer, Role};
use muster_session::connect::{joined, site_keys};
use muster_study::dirs;

use crate::defaults::standby_name;

/// Returns one identity (role, site and name) for each role with which this account has joined. The
/// list is empty for the account that owns the federation's key, which may run any daemon.
pub fn identities() -> Vec<Peer> {
    let roles = joined::host(None).map(|host| host.roles()).unwrap_or_default();
    roles.iter().map(|role| role.credentials.peer().clone()).collect()
}

/// Checks that this account may run a daemon with `role` at `site`. If not, returns the account's
/// first role as the error.
pub fn may_run(role: Role, site: &str) -> Result<(), Role> {
    let own_identities = identities();
    let daemon = Peer { role, site: site.to_owned(), name: String::new() };
    // The daemon needs a certificate that is derived from one of the account's identities.
    // `derived_lifetime_ms` returns `None` if an identity is not entitled to that certificate.
    match own_identities.first() {
        Some(first)
            if own_identities
                .iter()
                .all(|identity| derived_lifetime_ms(identity, &daemon).is_none()) =>
        {
            Err(first.role)
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns whether `name` is only a site whose foreman this account runs, and not also one of the
/// account's own projects. (A project's local site has the same name as the project.)
pub fn is_joined_site_only(name: &str) -> Result<bool, CommandError> {
    if site_keys::selected().is_some_and(|site| site.name == name) {
        return Ok(true);
    }
    let own_identities = identities();
    let can_own_projects = |identity: &Peer| {
        matches!(identity.role, Role::User | Role::Master) && !belongs_to_site(identity, name)
    };
    Ok(own_identities
        .iter()
        .any(|identity| identity.role == Role::Foreman && identity.site == name)
        && !own_identities.iter().any(can_own_projects)
        && !dirs::state()?.join("masters").join(name).exists())
}

/// Returns whether `identity` is a foreman, catalog replica, worker or standby master of `site`.
pub fn belongs_to_site(identity: &Peer, site: &str) -> bool {
    match identity.role {
        Role::Foreman | Role::Catalog | Role::Worker => identity.site == site,
        Role::Master => identity.name == standby_name(site),
        Role::User | Role::Submitter | Role::Observer => false,
    }
}
