//! Probes a site as its visitors reach it: by name, through a resolver whose responses are kept for their TTL.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use futures_util::Stream;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::{ResolverBuilder, TokioResolver};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use skep_proto::wire;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{ProbeEndpoint, ProbeError, ProbeTiming, exchange, repeat};

/// Starts to set up a resolver that asks `server`, or else those of this machine.
///
/// # Errors
/// Fails if this machine has no resolver.
pub fn resolver_builder(
    server: Option<SocketAddr>,
) -> Result<ResolverBuilder<TokioRuntimeProvider>, NetError> {
    let Some(address) = server else {
        return TokioResolver::builder_tokio();
    };
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }
    let config = ResolverConfig::from_name_servers(vec![server]);
    let provider = TokioRuntimeProvider::default();
    Ok(TokioResolver::builder_with_config(config, provider))
}

/// A visitor of one site.
pub struct Visitor {
    resolver: TokioResolver,
    tls: Option<TlsConnector>,
    requests: AtomicUsize,
}

impl Visitor {
    /// With `roots`, it uses TLS, and trusts those certificates in PEM beside the machine's.
    ///
    /// # Errors
    /// Fails if this machine has no resolver.
    pub fn new(server: Option<SocketAddr>, roots: Option<&str>) -> anyhow::Result<Self> {
        let mut tls = None;
        if let Some(pem) = roots {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots.add_parsable_certificates(
                CertificateDer::pem_slice_iter(pem.as_bytes()).flatten(),
            );
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_no_client_auth();
            tls = Some(TlsConnector::from(Arc::new(config)));
        }

        let mut resolver = resolver_builder(server)?;
        resolver.options_mut().ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        Ok(Self {
            resolver: resolver.build()?,
            tls,
            requests: AtomicUsize::new(0),
        })
    }

    /// Returns the addresses of a name, in a fixed order.
    ///
    /// # Errors
    /// Fails if it has none.
    pub async fn resolve(&self, host: &str) -> anyhow::Result<Vec<IpAddr>> {
        let mut addresses = Vec::from_iter(self.resolver.lookup_ip(host).await?.iter());
        ensure!(!addresses.is_empty(), "it has no address");
        addresses.sort_unstable();
        Ok(addresses)
    }

    /// Like [`ProbeEndpoint::ask_again_and_again`], but each request resolves the endpoint's host.
    pub fn visit_again_and_again(
        &self,
        endpoint: &ProbeEndpoint,
        timing: ProbeTiming,
    ) -> impl Stream<Item = wire::Probed> {
        repeat(timing, move || self.visit(endpoint))
    }

    /// Sends one request.
    ///
    /// # Errors
    /// Says why it was lost.
    pub async fn check(&self, endpoint: &ProbeEndpoint) -> anyhow::Result<()> {
        self.visit(endpoint)
            .await
            .map_err(|error| anyhow::anyhow!("{error}"))
    }

    async fn visit(&self, endpoint: &ProbeEndpoint) -> Result<(), ProbeError> {
        let stream = self
            .connect(&endpoint.host, endpoint.address.port())
            .await?;
        let Some(tls) = &self.tls else {
            return exchange(stream, endpoint).await;
        };
        let name = ServerName::try_from(endpoint.host.clone());
        let name = name.map_err(|error| ProbeError::Response(error.to_string()))?;
        exchange(tls.connect(name, stream).await?, endpoint).await
    }

    /// The addresses take turns. Like many clients, it tries no second one, unless this machine has no route to the first.
    async fn connect(&self, host: &str, port: u16) -> Result<TcpStream, ProbeError> {
        let unresolved = |error| ProbeError::Response(format!("cannot resolve {host}: {error}"));
        let mut addresses = self.resolve(host).await.map_err(unresolved)?;
        let first = self.requests.fetch_add(1, Ordering::Relaxed) % addresses.len();
        addresses.rotate_left(first);

        let mut error = std::io::Error::from(ErrorKind::NetworkUnreachable);
        for address in addresses {
            error = match TcpStream::connect((address, port)).await {
                Ok(stream) => return Ok(stream),
                Err(error) => error,
            };
            if !matches!(
                error.kind(),
                ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable
            ) {
                break;
            }
        }
        Err(error.into())
    }
}
