//! TLS to a log collector. The files are read for each connection, so renewed certificates need no new task.

use std::io;
use std::sync::Arc;

use rustls::crypto;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use skep_fs::input;
use skep_proto::limits::INPUT_FILE;
use skep_proto::log::Tls;
use socket2::Socket;

/// Completes a handshake with `host`, which is `NAME:PORT`.
pub(super) fn connect(
    host: &str,
    settings: &Tls,
    mut socket: Socket,
) -> io::Result<StreamOwned<ClientConnection, Socket>> {
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    let name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned());
    let connection =
        ClientConnection::new(Arc::new(config(settings)?), name.map_err(io::Error::other)?);
    let mut connection = connection.map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    Ok(StreamOwned::new(connection, socket))
}

fn config(settings: &Tls) -> io::Result<ClientConfig> {
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?;
    let trusted = match &settings.ca {
        _ if settings.skip_verify => None,
        Some(path) => Some(certificates(path)?),
        None => Some(rustls_native_certs::load_native_certs().certs),
    };
    let verifier = skep_image::registry::server_verifier(trusted);
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let Some((chain, key)) = &settings.identity else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|error| unusable(key, &error))?;
    let identity = skep_image::registry::client_identity(certificates(chain)?, key);
    Ok(builder.with_client_cert_resolver(identity.map_err(io::Error::other)?))
}

fn unusable(path: &str, error: &dyn std::error::Error) -> io::Error {
    io::Error::other(format!("cannot read {path}: {error}"))
}

fn read(path: &str) -> io::Result<Vec<u8>> {
    input::file(path.as_ref(), INPUT_FILE).map_err(|error| unusable(path, &error))
}

fn certificates(path: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let all: Result<_, _> = CertificateDer::pem_slice_iter(&read(path)?).collect();
    all.map_err(|error| unusable(path, &error))
}
