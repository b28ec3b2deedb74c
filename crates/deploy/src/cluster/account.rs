//! Determines which daemons this account's roles allow it to run.

use muster_frontend::connect::joined;
use muster_frontend::records::{dirs, site_keys};
use muster_proto::certificates::derived_lifetime_ms;
use muster_proto::diagnostic::CommandError;
use muster_proto::{Peer, Role};

use crate::defaults::standby_name;

/// Returns the roles of this account. The account with the federation's key has none.
pub fn roles() -> Vec<Peer> {
    let roles = joined::host(None)
        .map(|host| host.roles())
        .unwrap_or_default();
    roles
        .iter()
        .map(|role| role.credentials.peer().clone())
        .collect()
}

/// Checks that this account may run a daemon at a site. The error is the role that it has instead.
pub fn may_run(role: Role, site: &str) -> Result<(), Role> {
    let (roles, wanted) = (
        roles(),
        Peer {
            role,
            site: site.to_owned(),
            name: String::new(),
        },
    );
    match roles.first() {
        Some(first)
            if roles
                .iter()
                .all(|own| derived_lifetime_ms(own, &wanted).is_none()) =>
        {
            Err(first.role)
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns whether `name` is a site for which this account has joined, and not a project of its own.
pub fn is_only_site(name: &str) -> Result<bool, CommandError> {
    if site_keys::selected().is_some_and(|site| site.name == name) {
        return Ok(true);
    }
    let roles = roles();
    let has_own_projects =
        |own: &Peer| matches!(own.role, Role::User | Role::Master) && !belongs_to_site(own, name);
    Ok(roles
        .iter()
        .any(|own| own.role == Role::Foreman && own.site == name)
        && !roles.iter().any(has_own_projects)
        && !dirs::state()?.join("masters").join(name).exists())
}

/// Returns whether a member of the federation is a host of this site, or the site's standby.
pub fn belongs_to_site(member: &Peer, site: &str) -> bool {
    match member.role {
        Role::Foreman | Role::Catalog | Role::Worker => member.site == site,
        Role::Master => member.name == standby_name(site),
        Role::User | Role::Submitter | Role::Observer => false,
    }
}
