//! The certificates and TLS settings of the Docker Engine API's TCP listener.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
use skep_proto::cluster::Authority;
pub use skep_proto::engine_api::ClientCertificate;

use crate::ca::sign_api_server;

/// Returns the settings of one connection. No session is resumed, so each client proves its key.
pub(super) fn server_config(
    authority: &Authority,
    names: Vec<String>,
    now: SystemTime,
) -> io::Result<ServerConfig> {
    let (key, certificate) = sign_api_server(authority, names, now).map_err(io::Error::other)?;
    let provider = crypto::aws_lc_rs::default_provider();
    let verifier = KeyPossession(provider.signature_verification_algorithms);
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        )
        .map_err(io::Error::other)?;
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// Requires a certificate and a signature by its key. Its token is looked up after the handshake, since that waits for a
/// quorum.
#[derive(Debug)]
struct KeyPossession(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for KeyPossession {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::pem::PemObject;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::version::{TLS12, TLS13};
    use rustls::{
        ClientConfig, ClientConnection, Connection, RootCertStore, ServerConnection,
        SupportedProtocolVersion,
    };
    use skep_proto::channel::Peer;
    use skep_proto::ids::ClusterId;
    use skep_proto::image::Digest;
    use skep_proto::token::secret_digest;

    use super::*;

    fn handshake(
        version: &'static SupportedProtocolVersion,
        files: Option<(&str, &str)>,
    ) -> Result<Digest, Error> {
        let authority = crate::ca::make_root(ClusterId::new(1), SystemTime::now()).unwrap();
        let server = server_config(&authority, vec!["m1".into()], SystemTime::now()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate.clone().into())?;
        let provider = Arc::new(crypto::aws_lc_rs::default_provider());
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[version])?
            .with_root_certificates(roots)
            .with_no_client_auth();
        if let Some((certificate, key)) = files {
            let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
            let pair = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
            client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(pair));
        }
        let mut ends: [Connection; 2] = [
            ClientConnection::new(Arc::new(client), "m1".try_into().unwrap())?.into(),
            ServerConnection::new(Arc::new(server))?.into(),
        ];
        for from in [0, 1, 0, 1] {
            let mut bytes = std::collections::VecDeque::new();
            ends[from].write_tls(&mut bytes).unwrap();
            while !bytes.is_empty() {
                ends[1 - from].read_tls(&mut bytes).unwrap();
                ends[1 - from].process_new_packets()?;
            }
        }
        let peers = ends
            .each_ref()
            .map(|it| &it.peer_certificates().unwrap()[0]);
        assert!(peers.iter().all(|it| Peer::of_certificate(it).is_err()));
        Ok(secret_digest(peers[1]))
    }

    #[test]
    fn a_client_needs_a_certificate_and_its_key() {
        let [own, other] = [None, Some(Duration::MAX)]
            .map(|it| ClientCertificate::generate("ci", SystemTime::now(), it).unwrap());
        for version in [&TLS12, &TLS13] {
            let with = |key: &str| handshake(version, Some((&own.certificate, key)));
            assert_eq!(with(&own.key), Ok(own.digest));
            assert_eq!(
                with(&other.key),
                Err(rustls::CertificateError::BadSignature.into())
            );
            assert_eq!(
                handshake(version, None),
                Err(Error::NoCertificatesPresented)
            );
        }
    }
}
