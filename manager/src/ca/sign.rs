//! Creates the root CA and signs node certificates with it.

use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CustomExtension,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType,
};
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer, PrivatePkcs8KeyDer};
use skep_proto::channel::{BACKDATED, Peer, Stamp, root_digest};
use skep_proto::cluster::Authority;
use skep_proto::ids::ClusterId;
use time::OffsetDateTime;

/// A root is valid for 20 years, as in Docker.
const ROOT_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 60 * 60);
/// Maximum lifetime of a node certificate; a longer one would outlive every rotation.
pub(super) const MAX_LIFETIME: Duration = Duration::from_secs(5 * 365 * 24 * 60 * 60);

/// Why a CA operation failed.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The root certificate could not be created.
    #[error("cannot create the cluster's root certificate: {0}")]
    Root(#[source] rcgen::Error),
    /// The root certificate or key in `State` is unusable.
    #[error("cannot use the cluster's root certificate and key: {0}")]
    Authority(#[source] rcgen::Error),
    /// The signing request is malformed, or not signed with its own key.
    #[error("cannot read the certificate request: {0}")]
    Request(#[source] rcgen::Error),
    /// Signing failed.
    #[error("cannot sign the certificate of {peer}: {source}")]
    Sign {
        /// The subject of the certificate.
        peer: Peer,
        /// The underlying error.
        source: rcgen::Error,
    },
}

/// Creates the CA of a new cluster: a P-256 key and a root that can sign node certificates but no intermediate CAs.
///
/// # Errors
/// Fails if the system provides no randomness.
pub fn make_root(cluster: ClusterId, now: SystemTime) -> Result<Authority, CaError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(CaError::Root)?;
    let certificate = root_params(cluster, &key, now).self_signed(&key);
    Ok(Authority {
        certificate: certificate.map_err(CaError::Root)?.der().to_vec(),
        key: key.serialize_der(),
    })
}

/// Creates the CA that replaces `present`, and its certificate cross-signed by `present` (DER), so that nodes that
/// trust the old root accept what the new one signs.
///
/// # Errors
/// Fails if the system provides no randomness, or `present` is unusable.
pub(crate) fn make_next_root(
    present: &Authority,
    cluster: ClusterId,
    now: SystemTime,
) -> Result<(Authority, Vec<u8>), CaError> {
    let next = make_root(cluster, now)?;
    let key = key_of(&next)?;
    let root = CertificateDer::from(present.certificate.as_slice());
    let issuer = Issuer::from_ca_cert_der(&root, key_of(present)?).map_err(CaError::Authority)?;
    let mut params = root_params(cluster, &key, now);
    params.use_authority_key_identifier_extension = true;
    let cross = params.signed_by(&key, &issuer).map_err(CaError::Root)?;
    Ok((next, cross.der().to_vec()))
}

fn key_of(authority: &Authority) -> Result<KeyPair, CaError> {
    KeyPair::from_pkcs8_der_and_sign_algo(
        &PrivatePkcs8KeyDer::from(authority.key.as_slice()),
        &PKCS_ECDSA_P256_SHA256,
    )
    .map_err(CaError::Authority)
}

/// Returns the parameters of a root certificate. Each root has a unique name, so that a cluster's roots are not
/// confused.
fn root_params(cluster: ClusterId, key: &KeyPair, now: SystemTime) -> CertificateParams {
    let digest = root_digest(&key.subject_public_key_info());
    let [a, b, c, d, ..] = digest;
    let mark = u32::from_be_bytes([a, b, c, d]);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("skep root {mark:08x}"));
    params
        .distinguished_name
        .push(DnType::OrganizationName, cluster.to_string());
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = OffsetDateTime::from(now - BACKDATED);
    params.not_after = OffsetDateTime::from(now + ROOT_LIFETIME);
    params
}

/// Signs a certificate for `peer` with the key in `csr` (DER), and returns it as DER. Only the request's key is used.
/// The certificate is valid from an hour before `now` until `expiry` after it; `stamp` records the cluster state it was
/// issued from.
///
/// # Errors
/// Fails if the CA or the request cannot be parsed.
pub fn sign(
    authority: &Authority,
    csr: &[u8],
    (peer, stamp): (&Peer, Option<Stamp>),
    expiry: Duration,
    now: SystemTime,
) -> Result<Vec<u8>, CaError> {
    let root = CertificateDer::from(authority.certificate.as_slice());
    let issuer = Issuer::from_ca_cert_der(&root, key_of(authority)?).map_err(CaError::Authority)?;
    let csr = CertificateSigningRequestDer::from(csr);
    let mut request = CertificateSigningRequestParams::from_der(&csr).map_err(CaError::Request)?;
    request.params = node_params(peer, stamp, expiry, now).map_err(|source| CaError::Sign {
        peer: *peer,
        source,
    })?;
    let certificate = request.signed_by(&issuer).map_err(|source| CaError::Sign {
        peer: *peer,
        source,
    })?;
    Ok(certificate.der().to_vec())
}

/// Returns the parameters of a node certificate. Every node serves others, at least image blobs, so each certificate is
/// valid for both server and client authentication.
fn node_params(
    peer: &Peer,
    stamp: Option<Stamp>,
    expiry: Duration,
    now: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = peer.subject();
    params.subject_alt_names = vec![
        SanType::DnsName(peer.node.to_string().try_into()?),
        SanType::DnsName(peer.role.to_string().try_into()?),
    ];
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    let stamped = stamp.map(|stamp| stamp.extension());
    params.custom_extensions = stamped
        .map(|(oid, content)| CustomExtension::from_oid_content(&oid, content))
        .into_iter()
        .collect();
    params.not_before = OffsetDateTime::from(now - BACKDATED);
    params.not_after = OffsetDateTime::from(now + expiry.min(MAX_LIFETIME));
    Ok(params)
}

/// Returns a new key and its certificate for the Docker Engine API at these host names and addresses. Nodes reject it,
/// because its subject is not a node's. It is for one connection, but the client's clock may be off.
pub(crate) fn sign_api_server(
    authority: &Authority,
    names: Vec<String>,
    now: SystemTime,
) -> Result<(KeyPair, rcgen::Certificate), rcgen::Error> {
    let root = CertificateDer::from(authority.certificate.as_slice());
    let issuer = Issuer::from_ca_cert_der(&root, KeyPair::try_from(authority.key.as_slice())?)?;
    let mut params = CertificateParams::new(names)?;
    params
        .distinguished_name
        .push(DnType::CommonName, "skep Engine API");
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    params.not_before = OffsetDateTime::from(now - BACKDATED);
    params.not_after = OffsetDateTime::from(now + BACKDATED);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, &issuer)?;
    Ok((key, certificate))
}
