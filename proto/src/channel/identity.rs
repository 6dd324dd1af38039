//! This node's TLS identity: certificate, key and root, replaced atomically at run time.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use rustls::RootCertStore;
use rustls::SignatureScheme;
use rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::peer::{Peer, PeerError};
use super::provider;
use super::token::root_digest;
use crate::ids::NodeId;
use crate::node::Roots;

/// Certificates are valid from this long before signing, for nodes whose clock is behind.
pub const BACKDATED: Duration = Duration::from_secs(60 * 60);

/// A node's TLS credentials, as stored.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Credentials {
    /// The certificate chain, DER, starting with the node's own and without the trusted root.
    pub chain: Vec<Vec<u8>>,
    /// The private key, PKCS #8 DER.
    pub key: Vec<u8>,
    /// The cluster's root certificate, DER.
    pub root: Vec<u8>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials { key: (not shown) }")
    }
}

/// Why credentials cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IdentityError {
    /// There is no certificate.
    #[error("the certificate chain is empty")]
    Empty,
    /// The root is not a CA certificate.
    #[error("cannot use the cluster's root certificate: {0}")]
    Root(String),
    /// The key and certificate do not match, or one of them cannot be read.
    #[error("cannot use the node's certificate and key: {0}")]
    Key(String),
    /// The certificate was not signed by the root.
    #[error("the node's certificate does not chain to the cluster's root: {0}")]
    Chain(String),
    /// It is not a node certificate.
    #[error(transparent)]
    Peer(#[from] PeerError),
}

/// This node's TLS identity. Clones share it.
#[derive(Clone)]
pub struct Identity {
    loaded: Arc<ArcSwap<LoadedIdentity>>,
    shortcut: Option<Shortcut>,
    own_listener: Option<(NodeId, SocketAddr)>,
}

/// An advertised address of this node, and the local address that replaces it.
type Shortcut = (SocketAddr, SocketAddr);

pub(super) struct LoadedIdentity {
    pub(super) peer: Peer,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    /// The server chain. It includes the root, whose digest a joining node knows.
    with_root: Arc<CertifiedKey>,
    alone: Arc<CertifiedKey>,
    credentials: Credentials,
    leads_to: Roots,
    begins: SystemTime,
    ends: SystemTime,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&self.peer()).finish()
    }
}

impl Identity {
    /// Creates an identity from credentials.
    ///
    /// # Errors
    /// Fails if the credentials are inconsistent.
    pub fn new(credentials: &Credentials) -> Result<Self, IdentityError> {
        let loaded = ArcSwap::from_pointee(LoadedIdentity::new(credentials)?);
        Ok(Self {
            loaded: Arc::new(loaded),
            shortcut: None,
            own_listener: None,
        })
    }

    /// Makes this node's connections to its own `advertised` address go to `local`. Many NAT gateways do not route a
    /// connection back to the machine that opened it.
    #[must_use]
    pub fn behind_nat(self, advertised: SocketAddr, local: SocketAddr) -> Self {
        Self {
            shortcut: Some((advertised, local)),
            ..self
        }
    }

    /// Notes the local address at which this machine reaches the listener of its own `node`.
    #[must_use]
    pub fn listening_at(self, node: NodeId, local: SocketAddr) -> Self {
        Self {
            own_listener: Some((node, local)),
            ..self
        }
    }

    /// Returns that address if `node` is this one. It stays valid when the machine's address changes.
    pub fn own_listener(&self, node: NodeId) -> Option<SocketAddr> {
        self.own_listener
            .and_then(|(own, local)| (own == node).then_some(local))
    }

    /// Returns the address to dial for the node at `address`.
    pub(super) fn route(&self, address: SocketAddr) -> SocketAddr {
        let own = self
            .shortcut
            .filter(|(advertised, _)| *advertised == address);
        own.map_or(address, |(_, local)| local)
    }

    /// Uses these credentials for new connections; open ones are unaffected.
    ///
    /// # Errors
    /// Fails without replacing anything if the credentials are inconsistent.
    pub fn replace(&self, credentials: &Credentials) -> Result<(), IdentityError> {
        self.loaded
            .store(Arc::new(LoadedIdentity::new(credentials)?));
        Ok(())
    }

    /// Returns this node's id, role and cluster.
    pub fn peer(&self) -> Peer {
        self.loaded.load().peer
    }

    /// The cluster's root certificate, DER.
    pub fn root(&self) -> Vec<u8> {
        self.loaded.load().credentials.root.clone()
    }

    /// Returns the credentials, for a process that acts for this node.
    pub fn credentials(&self) -> Credentials {
        self.loaded.load().credentials.clone()
    }

    /// Returns the root that issued the certificate, and the root that peers are verified against.
    pub fn roots(&self) -> Roots {
        self.loaded.load().leads_to
    }

    /// Returns when the certificate expires.
    pub fn ends(&self) -> SystemTime {
        self.loaded.load().ends
    }

    /// Returns whether the certificate is valid at `now`. One signed with a clock that was ahead may not be valid yet.
    pub fn holds(&self, now: SystemTime) -> bool {
        let held = self.loaded.load();
        (held.begins..held.ends).contains(&now)
    }

    /// Returns whether the certificate is valid at `now` and for another tenth of its lifetime.
    pub fn holds_on(&self, now: SystemTime) -> bool {
        let held = self.loaded.load();
        let life = held.ends.duration_since(held.begins).unwrap_or_default();
        held.begins <= now && now + life / 10 < held.ends
    }

    /// Returns when to renew the certificate. `random` is drawn once per certificate.
    pub fn renew_at(&self, random: u32) -> SystemTime {
        let held = self.loaded.load();
        let signed = (held.begins + BACKDATED).min(held.ends);
        renewal(signed, held.ends, random)
    }

    pub(super) fn held(&self) -> Arc<LoadedIdentity> {
        self.loaded.load_full()
    }
}

/// Returns a time between 50 and 80 % of the way from `signed` to `ends`, chosen by `random`. This spreads out renewals
/// and leaves time for a cluster outage.
pub fn renewal(signed: SystemTime, ends: SystemTime, random: u32) -> SystemTime {
    let life = ends.duration_since(signed).unwrap_or_default();
    let share = 0.5 + 0.3 * f64::from(random) / f64::from(u32::MAX);
    signed + life.mul_f64(share)
}

impl LoadedIdentity {
    fn new(credentials: &Credentials) -> Result<Self, IdentityError> {
        let chain: Vec<CertificateDer<'static>> =
            credentials.chain.iter().cloned().map(Into::into).collect();
        let own = chain.first().ok_or(IdentityError::Empty)?;
        let roots = Arc::new(roots(&credentials.root)?);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider())
            .allow_unauthenticated()
            .build()
            .map_err(|error| IdentityError::Root(error.to_string()))?;
        let (begins, ends) = validity(own)?;
        // Verify at a time when the certificate is valid; a wrong clock shows up in the handshake instead.
        let then = UnixTime::since_unix_epoch(ends.duration_since(UNIX_EPOCH).unwrap_or_default());
        clients
            .verify_client_cert(own, chain.get(1..).unwrap_or_default(), then)
            .map_err(|error| IdentityError::Chain(error.to_string()))?;
        let peer = Peer::of_certificate(own)?;
        let leads_to = Roots {
            issuer: root_digest(issuer(&chain, &credentials.root, then)?),
            trusted: root_digest(&credentials.root),
        };
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(credentials.key.clone()));
        let alone = CertifiedKey::from_der(chain, key, &provider())
            .map_err(|error| IdentityError::Key(error.to_string()))?;
        let mut whole = alone.cert.clone();
        whole.push(CertificateDer::from(credentials.root.clone()));
        Ok(Self {
            peer,
            roots,
            clients,
            with_root: Arc::new(CertifiedKey::new(whole, Arc::clone(&alone.key))),
            alone: Arc::new(alone),
            credentials: credentials.clone(),
            leads_to,
            begins,
            ends,
        })
    }
}

/// Returns the root that directly signed the first certificate of `chain`: the trusted root, or one in the chain.
fn issuer<'a>(
    chain: &'a [CertificateDer<'static>],
    trusted: &'a [u8],
    then: UnixTime,
) -> Result<&'a [u8], IdentityError> {
    let (own, behind) = chain.split_first().ok_or(IdentityError::Empty)?;
    let behind = behind.iter().map(|it| &**it).filter(|it| is_root(it));
    let mut candidates = std::iter::once(trusted).chain(behind);
    let none = || IdentityError::Chain("no root in its chain signed it".to_owned());
    candidates
        .find(|root| signed_by(own, root, then))
        .ok_or_else(none)
}

fn signed_by(own: &CertificateDer<'_>, root: &[u8], then: UnixTime) -> bool {
    let algorithms = provider().signature_verification_algorithms.all;
    let (Ok(own), Ok(root)) = (ParsedCertificate::try_from(own), roots(root)) else {
        return false;
    };
    verify_server_cert_signed_by_trust_anchor(&own, &root, &[], then, algorithms).is_ok()
}

/// Returns whether `root` directly signed a node's certificate (both DER), even if that has since expired.
pub fn was_signed_by(certificate: &[u8], root: &[u8]) -> bool {
    let Ok((_, ends)) = validity(certificate) else {
        return false;
    };
    let then = UnixTime::since_unix_epoch(ends.duration_since(UNIX_EPOCH).unwrap_or_default());
    signed_by(&CertificateDer::from(certificate), root, then)
}

/// Returns whether a certificate is self-issued.
fn is_root(certificate: &[u8]) -> bool {
    X509Certificate::from_der(certificate)
        .is_ok_and(|(_, parsed)| parsed.subject().as_raw() == parsed.issuer().as_raw())
}

/// Returns a store with only this root.
pub(super) fn roots(root: &[u8]) -> Result<RootCertStore, IdentityError> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from(root.to_vec()))
        .map_err(|error| IdentityError::Root(error.to_string()))?;
    Ok(roots)
}

/// Returns the validity period of a certificate (DER).
///
/// # Errors
/// Fails if it is not a certificate.
pub fn validity(certificate: &[u8]) -> Result<(SystemTime, SystemTime), IdentityError> {
    let (_, parsed) = X509Certificate::from_der(certificate)
        .map_err(|error| PeerError::Malformed(error.to_string()))?;
    let moment = |time: x509_parser::time::ASN1Time| {
        let seconds = u64::try_from(time.timestamp()).unwrap_or(0);
        UNIX_EPOCH + Duration::from_secs(seconds)
    };
    let validity = parsed.validity();
    Ok((moment(validity.not_before), moment(validity.not_after)))
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.loaded.load().with_root))
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.loaded.load().alone))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
