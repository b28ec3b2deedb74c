//! Validates catalog keys, values, commands and queries against the size limits and naming rules.

use super::{
    CatalogCommand, Filter, Grant, Key, KeyKind, Member, Pattern, Project, Query, SiteInfo, Value,
};
use crate::limits::{
    ADDRESS_BYTES_MAX, ADDRESSES_MAX, LEASE_MAX, LEASE_MIN, NAME_BYTES_MAX,
    REGISTERED_NAME_BYTES_MAX, SETTING_BYTES_MAX, TEXT_BYTES_MAX,
};
use crate::peer::is_name;
use crate::time::Span;

impl Key {
    /// Returns whether the key is valid for its kind.
    pub fn is_well_formed(&self) -> bool {
        let name = self.name.as_str();
        match self.kind {
            KeyKind::Project | KeyKind::Site | KeyKind::Weight | KeyKind::Claim => is_name(name),
            KeyKind::Foreman => {
                matches!(name.split_once('/'), Some((site, own)) if is_name(site) && is_name(own))
            }
            // The 32-byte hash of an invitation's secret.
            KeyKind::Token => is_hex(name, 64),
            // The 64-bit id of a replica or a master.
            KeyKind::Member | KeyKind::Primary => is_hex(name, 16),
            KeyKind::Revocation | KeyKind::Setting => {
                (1..=REGISTERED_NAME_BYTES_MAX).contains(&name.len())
                    && !name.contains(char::is_control)
            }
        }
    }
}

impl Value {
    /// Returns whether every field is within its size limit.
    pub fn is_within(&self) -> bool {
        match self {
            Value::Project(Project { addresses, version, .. })
            | Value::Site(SiteInfo { addresses, version, .. })
            | Value::Foreman(SiteInfo { addresses, version, .. }) => {
                are_valid_addresses(addresses) && version.len() <= NAME_BYTES_MAX
            }
            Value::Token(grant) => grant.is_within(),
            Value::Revocation(reason) => reason.len() <= SETTING_BYTES_MAX,
            Value::Weight(_) => true,
            Value::Primary(record) => is_name(&record.project),
            Value::Claim(claim) => is_name(&claim.owner),
            Value::Setting(bytes) => bytes.len() <= SETTING_BYTES_MAX,
            Value::Member(member) => member.is_within(),
        }
    }
}

impl Grant {
    /// Returns whether the site and the name are valid.
    pub fn is_within(&self) -> bool {
        is_name(&self.site) && self.name.as_deref().is_none_or(is_name)
    }
}

impl Member {
    /// Returns whether the id and names are valid and the addresses are within their limits.
    pub fn is_within(&self) -> bool {
        // In Raft, the id 0 means "no node".
        self.node.0 != 0
            && is_name(&self.peer.site)
            && is_name(&self.peer.name)
            && are_valid_addresses(&self.addresses)
    }
}

impl CatalogCommand {
    /// Returns whether every field is within its limit, and each value has the same kind as its
    /// key.
    pub fn is_within(&self) -> bool {
        match self {
            CatalogCommand::OpenSession
            | CatalogCommand::SetCommandVersion { .. }
            | CatalogCommand::CheckHash { .. }
            | CatalogCommand::Redeem { .. } => true,
            CatalogCommand::MoveReplica { addresses, .. } => {
                !addresses.is_empty() && are_valid_addresses(addresses)
            }
            CatalogCommand::Register { key, value, lease } => {
                is_valid_pair(key, value) && is_valid_lease(*lease)
            }
            CatalogCommand::Claim { key, value, lease, claim, .. } => {
                key.kind == KeyKind::Project
                    && is_valid_pair(key, value)
                    && is_valid_lease(*lease)
                    && is_name(&claim.owner)
            }
            CatalogCommand::SetPrimary { record, .. } => is_name(&record.project),
            CatalogCommand::Release { key, .. } => {
                key.kind == KeyKind::Project && key.is_well_formed()
            }
            CatalogCommand::Renew { key, value } => {
                key.is_well_formed() && value.as_ref().is_none_or(|value| is_valid_pair(key, value))
            }
            CatalogCommand::Invite { grant, lease, .. } => {
                grant.is_within() && is_valid_lease(*lease)
            }
            CatalogCommand::Put { key, value, .. } => is_valid_pair(key, value),
            CatalogCommand::Remove { key }
            | CatalogCommand::Delete { key, .. }
            | CatalogCommand::Expire { key, .. } => key.is_well_formed(),
        }
    }
}

impl Filter {
    /// Returns whether the pattern is within the length limit.
    pub fn is_within(&self) -> bool {
        match &self.names {
            Pattern::All => true,
            Pattern::Prefix(text) | Pattern::Glob(text) => text.len() <= REGISTERED_NAME_BYTES_MAX,
        }
    }
}

impl Query {
    /// Returns whether every field is within its size limit.
    pub fn is_within(&self) -> bool {
        match self {
            Query::Get(key) => key.is_well_formed(),
            Query::List { filter, after, .. } => {
                filter.is_within() && after.as_ref().is_none_or(|name| name.len() <= TEXT_BYTES_MAX)
            }
            Query::Status => true,
        }
    }
}

fn is_valid_pair(key: &Key, value: &Value) -> bool {
    key.is_well_formed() && key.kind == value.kind() && value.is_within()
}

fn is_valid_lease(lease: Span) -> bool {
    (LEASE_MIN..=LEASE_MAX).contains(&lease)
}

fn are_valid_addresses(addresses: &[String]) -> bool {
    addresses.len() <= ADDRESSES_MAX
        && addresses.iter().all(|address| {
            (1..=ADDRESS_BYTES_MAX).contains(&address.len()) && !address.contains(char::is_control)
        })
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits
        && text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}
