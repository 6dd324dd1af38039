//! A node's key and certificate signing request (CSR). The key never leaves the node.

use std::fmt;

use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::PrivatePkcs8KeyDer;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A new key and its CSR.
#[derive(Clone)]
pub struct Request {
    /// The private key, PKCS #8 DER.
    pub key: Vec<u8>,
    /// The CSR, DER. Its subject is empty, because the cluster assigns the names.
    pub csr: Vec<u8>,
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Request { key: (not shown) }")
    }
}

/// Why a CSR could not be created.
#[derive(Debug, thiserror::Error)]
#[error("cannot create a key and certificate signing request: {0}")]
pub struct RequestError(#[from] rcgen::Error);

/// Generates a P-256 key and a CSR signed with it.
///
/// # Errors
/// Fails if the system provides no randomness.
pub fn request() -> Result<Request, RequestError> {
    signed(&KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// Creates a CSR with an existing key (PKCS #8 DER), which proves possession of the key.
///
/// # Errors
/// Fails if the key is invalid.
pub fn request_with(key: &[u8]) -> Result<Request, RequestError> {
    let key = PrivatePkcs8KeyDer::from(key);
    signed(&KeyPair::from_pkcs8_der_and_sign_algo(
        &key,
        &PKCS_ECDSA_P256_SHA256,
    )?)
}

/// Returns whether a CSR (DER) is for the key of `certificate` (DER). The caller must verify the CSR's signature.
pub fn is_for_key_of(csr: &[u8], certificate: &[u8]) -> bool {
    let csr = X509CertificationRequest::from_der(csr);
    let certificate = X509Certificate::from_der(certificate);
    let (Ok((_, csr)), Ok((_, certificate))) = (csr, certificate) else {
        return false;
    };
    let asked = &csr.certification_request_info.subject_pki;
    asked.raw == certificate.public_key().raw
}

fn signed(pair: &KeyPair) -> Result<Request, RequestError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let csr = params.serialize_request(pair)?;
    Ok(Request {
        key: pair.serialize_der(),
        csr: csr.der().to_vec(),
    })
}
