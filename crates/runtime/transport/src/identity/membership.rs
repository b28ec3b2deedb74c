//! What a certificate says about the invitation from which it stems: whose host has requested it,
//! and for which projects its role holds. Both are attributes of the certificate's subject.

use muster_proto::certificates::PEOPLE;
use muster_proto::peer::is_name;
use muster_proto::{Digest, Peer, Role};
use rcgen::{DistinguishedName, DnType};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::AttributeTypeAndValue;

/// Stands for the name of a joined host that a certificate does not state.
pub(crate) const UNKNOWN_OPERATOR: &str = "unknown";

/// The default is for a certificate that the authority issues to its own account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Membership {
    /// The key of the joined host that has requested the certificate for one of its processes.
    pub host_key: Option<Digest>,
    /// The name under which that host has joined.
    pub host_name: Option<String>,
    /// The projects that the invitation names.
    pub projects: Vec<String>,
}

impl Membership {
    pub fn of(certificate: &CertificateDer<'_>) -> Membership {
        let Ok((_, certificate)) = X509Certificate::from_der(certificate) else {
            return Membership::default();
        };
        let subject = certificate.subject();
        let projects = first_text(subject.iter_locality()).unwrap_or_default();
        Membership {
            host_key: first_text(subject.iter_organizational_unit())
                .and_then(|key| key.parse().ok()),
            host_name: first_text(subject.iter_organization())
                .filter(|name| is_name(name))
                .map(str::to_owned),
            projects: projects.split_whitespace().map(str::to_owned).collect(),
        }
    }

    pub fn add_to(&self, subject: &mut DistinguishedName) {
        if let Some(key) = self.host_key {
            subject.push(DnType::OrganizationalUnitName, key.to_string());
        }
        if let Some(name) = &self.host_name {
            subject.push(DnType::OrganizationName, name.as_str());
        }
        if !self.projects.is_empty() {
            subject.push(DnType::LocalityName, self.projects.join(" "));
        }
    }

    /// Returns whether the role of `peer` holds only for [`Membership::projects`] and the peer's own
    /// projects. That is always so for the commands of a host that was invited to run masters.
    pub fn is_limited(&self, peer: &Peer) -> bool {
        let is_of_master_host =
            peer.role == Role::Submitter && peer.site != PEOPLE && self.host_key.is_some();
        is_of_master_host || !self.projects.is_empty()
    }
}

fn first_text<'a>(
    mut attributes: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>,
) -> Option<&'a str> {
    attributes.next()?.as_str().ok()
}
