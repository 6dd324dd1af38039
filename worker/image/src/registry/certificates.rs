//! The certificates in `certs.d/HOST`, and the TLS settings that they result in.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::settings::Trust;

/// Contents of `certs.d/HOST`: `*.crt` are trusted, `*.cert` with `*.key` is the client certificate.
#[derive(Default)]
pub(super) struct HostCerts {
    trusted: Vec<CertificateDer<'static>>,
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
}

impl HostCerts {
    /// Adds a file. The error names it.
    pub(super) fn add(&mut self, path: &Path) -> Result<(), String> {
        let failed = |path: &Path, reason: String| format!("{}: {reason}", path.display());
        let read = |path: &Path| fs::read(path).map_err(|error| failed(path, error.to_string()));
        let certificates = || {
            let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
            match all.map_err(|error| failed(path, error.to_string()))? {
                all if all.is_empty() => Err(failed(path, "it holds no certificate".to_owned())),
                all => Ok(all),
            }
        };
        match path.extension().and_then(|ending| ending.to_str()) {
            Some("crt") => self.trusted.extend(certificates()?),
            Some("cert") if self.identity.is_none() => {
                let key = path.with_extension("key");
                if !key.exists() {
                    return Err(failed(path, format!("{} is missing", key.display())));
                }
                let secret = PrivateKeyDer::from_pem_slice(&read(&key)?);
                let secret = secret.map_err(|error| failed(&key, error.to_string()))?;
                self.identity = Some((certificates()?, secret));
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns TLS settings that trust these certificates besides the system's.
    pub(super) fn tls(self, trust: Trust) -> Result<ClientConfig, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let roots = self.trusted.clone();
        let chains = match trust {
            Trust::Anything => None,
            Trust::Verified => Some(
                rustls_platform_verifier::Verifier::new_with_extra_roots(roots, provider.clone())
                    .map(|it| Arc::new(it) as _),
            ),
        };
        let verifier = Verifier {
            chains,
            trusted: self.trusted,
            provider: provider.clone(),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        match self.identity {
            Some((chain, key)) => {
                Ok(builder.with_client_cert_resolver(client_identity(chain, key)?))
            }
            None => Ok(builder.with_no_client_auth()),
        }
    }
}

/// Returns a client identity without parsing its certificate: rustls refuses version 1, which `openssl x509 -req` makes.
///
/// # Errors
/// Fails if the key is unusable.
pub fn client_identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<SingleCertAndKey>, Error> {
    let identity = CertifiedKey::new(chain, aws_lc_rs::sign::any_supported_type(&key)?);
    match identity.keys_match() {
        Err(error @ Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => Err(error),
        _ => Ok(Arc::new(identity.into())),
    }
}

/// Returns a verifier that accepts the `trusted` certificates and those that they have issued; with `None`, any certificate.
pub fn server_verifier(
    trusted: Option<Vec<CertificateDer<'static>>>,
) -> Arc<dyn ServerCertVerifier> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let chains = trusted.as_ref().map(|trusted| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let chains =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
        chains
            .map(|it| it as _)
            .map_err(|it| Error::General(it.to_string()))
    });
    Arc::new(Verifier {
        chains,
        trusted: trusted.unwrap_or_default(),
        provider,
    })
}

/// Verifies as Docker does: a server may also present a trusted certificate itself. `openssl req -x509` marks its
/// self-signed certificates as CAs, which the standard verifier refuses from a server.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate. An error, as on a machine without root certificates, must not stop plain http.
    chains: Option<Result<Arc<dyn ServerCertVerifier>, Error>>,
    trusted: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chains) = &self.chains else {
            return Ok(ServerCertVerified::assertion());
        };
        if self.trusted.iter().any(|it| it[..] == presented[..]) {
            check_validity(presented, now)?;
            verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
            return Ok(ServerCertVerified::assertion());
        }
        let chains = chains.as_ref().map_err(Error::clone)?;
        chains.verify_server_cert(presented, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.chains.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.chains.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let algorithms = &self.provider.signature_verification_algorithms;
        algorithms.supported_schemes()
    }
}

fn check_validity(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    let (_, parsed) = parsed.map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    match parsed.validity() {
        validity if now < validity.not_before.timestamp() => Err(CertificateError::NotValidYet),
        validity if now > validity.not_after.timestamp() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_certificate_is_not_parsed_but_must_not_have_another_key() {
        let issue = || rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
        let (own, other) = (issue(), issue());
        let key = || PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let mut version_1 = own.cert.der().to_vec();
        let at = version_1
            .windows(5)
            .position(|it| it == [0xa0, 3, 2, 1, 2])
            .unwrap();
        version_1[at + 4] = 0;
        assert!(client_identity(vec![version_1.into()], key()).is_ok());
        assert!(client_identity(vec![other.cert.der().clone()], key()).is_err());
    }
}
