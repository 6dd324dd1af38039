//! The identity of a peer, from its certificate.

use std::fmt;

use rcgen::{DistinguishedName, DnType};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use crate::ids::{ClusterId, NodeId};
use crate::node::Role;

/// The subject of a node certificate. The role is only a claim; the cluster state is authoritative.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Peer {
    /// CN.
    pub node: NodeId,
    /// OU.
    pub role: Role,
    /// O.
    pub cluster: ClusterId,
}

/// Why a certificate is not a valid node certificate.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerError {
    /// It cannot be parsed.
    #[error("cannot read the certificate: {0}")]
    Malformed(String),
    /// A part of its subject is invalid for a node certificate.
    #[error("the certificate's subject has {found} as its {part}: it is not a node's certificate")]
    Subject {
        /// `CN`, `OU` or `O`.
        part: &'static str,
        /// The value found.
        found: String,
    },
    /// It belongs to another cluster.
    #[error("the certificate is for cluster {found}, but this node belongs to {expected}")]
    Cluster {
        /// This node's cluster.
        expected: ClusterId,
        /// The certificate's cluster.
        found: ClusterId,
    },
    /// It belongs to a node in another role.
    #[error("node {node} is a {found}, but a {expected} was expected there")]
    Role {
        /// The certificate's node.
        node: NodeId,
        /// The required role.
        expected: Role,
        /// The certificate's role.
        found: Role,
    },
}

impl Peer {
    /// Reads the subject of `certificate` (DER). The chain must already be verified, because parsing is lenient.
    ///
    /// # Errors
    /// Fails unless it has exactly one well-formed CN, OU and O.
    pub fn of_certificate(certificate: &[u8]) -> Result<Self, PeerError> {
        let (_, parsed) = X509Certificate::from_der(certificate)
            .map_err(|error| PeerError::Malformed(error.to_string()))?;
        Self::of_subject(parsed.subject())
    }

    fn of_subject(subject: &X509Name<'_>) -> Result<Self, PeerError> {
        let name = only("CN", subject.iter_common_name())?;
        let unit = only("OU", subject.iter_organizational_unit())?;
        let organization = only("O", subject.iter_organization())?;
        let invalid = |part, found: &str| PeerError::Subject {
            part,
            found: format!("\"{found}\""),
        };
        Ok(Self {
            node: name.parse().map_err(|_| invalid("CN", name))?,
            role: match unit {
                "manager" => Role::Manager,
                "worker" => Role::Worker,
                _ => return Err(invalid("OU", unit)),
            },
            cluster: organization
                .parse()
                .map_err(|_| invalid("O", organization))?,
        })
    }

    /// Returns the subject for this node's certificate.
    pub fn subject(&self) -> DistinguishedName {
        let mut subject = DistinguishedName::new();
        subject.push(DnType::CommonName, self.node.to_string());
        subject.push(DnType::OrganizationalUnitName, self.role.to_string());
        subject.push(DnType::OrganizationName, self.cluster.to_string());
        subject
    }

    /// Rejects a node of another cluster or, if a role is expected, with another role.
    pub(super) fn must_be(
        &self,
        cluster: ClusterId,
        expected: Option<Role>,
    ) -> Result<(), PeerError> {
        if self.cluster != cluster {
            return Err(PeerError::Cluster {
                expected: cluster,
                found: self.cluster,
            });
        }
        match expected {
            Some(expected) if expected != self.role => Err(PeerError::Role {
                node: self.node,
                expected,
                found: self.role,
            }),
            _ => Ok(()),
        }
    }
}

fn only<'a>(
    part: &'static str,
    mut values: impl Iterator<Item = &'a x509_parser::prelude::AttributeTypeAndValue<'a>>,
) -> Result<&'a str, PeerError> {
    let invalid = |found: &str| PeerError::Subject {
        part,
        found: found.to_owned(),
    };
    let first = values.next().ok_or_else(|| invalid("nothing"))?;
    if values.next().is_some() {
        return Err(invalid("more than one value"));
    }
    first.as_str().map_err(|_| invalid("a non-text value"))
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.node)
    }
}
