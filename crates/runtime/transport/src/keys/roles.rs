//! Stores the certificates of a Unix account that has joined a federation. The account may join in
//! several roles, for example as a user and as a foreman, and has one certificate per role.
//!
//! The first role is stored in the key directory itself, and further roles in `roles/`. An account
//! holds at most one of the personal roles (user, submitter and observer), so a new personal role
//! replaces the previous one.

use std::fs;
use std::path::{Path, PathBuf};

use muster_proto::Role;

use super::JoinedHost;
use crate::identity::{Credentials, IdentityError};
use muster_host::runtime::key_files;

/// Opens all roles, starting with the role under which a client command may do the most.
pub(super) fn open_all(root: &Path) -> Result<Vec<JoinedHost>, IdentityError> {
    let Some(first) = JoinedHost::open_role(root)? else {
        return Ok(Vec::new());
    };
    let mut roles = vec![first];
    for entry in fs::read_dir(root.join(ROLES_DIR)).into_iter().flatten().flatten() {
        roles.extend(JoinedHost::open_role(&entry.path())?);
    }
    roles.sort_by_key(|host| match host.credentials.peer().role {
        Role::User | Role::Submitter => 0,
        Role::Master => 1,
        Role::Observer => 2,
        Role::Foreman => 3,
        Role::Catalog => 4,
        Role::Worker => 5,
    });
    Ok(roles)
}

/// Returns the directory for a new certificate, and removes any roles from another federation.
pub(super) fn prepare_role_dir(root: &Path, new: &Credentials) -> Result<PathBuf, IdentityError> {
    let first = JoinedHost::open_role(root)?.map(|host| host.credentials);
    let name = role_dir_name(new.peer().role);
    let Some(first) = first.filter(|credentials| credentials.federation() == new.federation())
    else {
        let path = root.join(ROLES_DIR);
        if path.exists() {
            fs::remove_dir_all(&path).map_err(|source| IdentityError::Disk { path, source })?;
        }
        return Ok(root.to_owned());
    };
    Ok(if role_dir_name(first.peer().role) == name {
        root.to_owned()
    } else {
        root.join(ROLES_DIR).join(name)
    })
}

/// Returns the account's key directory, given the directory of one of its roles.
pub(super) fn root_of(dir: &Path) -> &Path {
    let roles = dir.parent().filter(|parent| parent.ends_with(ROLES_DIR));
    let root = roles.and_then(Path::parent);
    // Use a cached read, because event loops call this whenever they dial.
    root.filter(|root| key_files::read(&root.join("identity.pem")).is_some()).unwrap_or(dir)
}

fn role_dir_name(role: Role) -> &'static str {
    if role.is_person() { "person" } else { role.as_str() }
}

const ROLES_DIR: &str = "roles";
