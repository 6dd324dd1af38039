//! The certificate of a client of the Engine API's TCP listener.

use std::io;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use zeroize::Zeroizing;

use crate::channel::BACKDATED;
use crate::image::Digest;
use crate::token::secret_digest;

/// A certificate needs an end, even if its token has none.
const MAX_LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// A self-signed client certificate. It grants nothing until a token has its digest.
pub struct ClientCertificate {
    /// The certificate, PEM.
    pub certificate: String,
    /// Its private key, PEM.
    pub key: Zeroizing<String>,
    /// What the token stores.
    pub digest: Digest,
}

impl ClientCertificate {
    /// Generates the key and the certificate for the token `name`.
    ///
    /// # Errors
    /// Fails if the system provides no randomness.
    pub fn generate(name: &str, now: SystemTime, lifetime: Option<Duration>) -> io::Result<Self> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.not_before = (now - BACKDATED).into();
        params.not_after = (now + lifetime.unwrap_or(MAX_LIFETIME).min(MAX_LIFETIME)).into();
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let certificate = params.self_signed(&key).map_err(io::Error::other)?;
        Ok(Self {
            certificate: certificate.pem(),
            key: key.serialize_pem().into(),
            digest: secret_digest(certificate.der()),
        })
    }
}
