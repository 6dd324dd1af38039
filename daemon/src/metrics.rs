//! Serves Prometheus metrics at /metrics on a separate address. It uses plain HTTP, so bind it to an address that only
//! the monitoring system can reach.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use skep_runtime::procfs;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::node::Node;

/// The maximum number of concurrent connections; more have to wait.
const MAX_CONNECTIONS: usize = 16;
/// The time allowed for a client to send its request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for a whole connection, so that a slow client cannot hold a slot.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The OpenMetrics content type.
const OPENMETRICS: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");

/// Serves the metrics of `node` until `stop` is cancelled.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn serve(
    address: SocketAddr,
    node: Arc<Node>,
    stop: CancellationToken,
) -> anyhow::Result<SocketAddr> {
    let listener = TcpListener::bind(address).await.with_context(|| {
        format!("cannot serve metrics at {address}; choose another with --metrics-addr")
    })?;
    let address = listener.local_addr()?;
    tokio::spawn(stop.run_until_cancelled_owned(accept(listener, node)));
    Ok(address)
}

async fn accept(listener: TcpListener, node: Arc<Node>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(place) = permits.clone().acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let node = node.clone();
                tokio::spawn(async move {
                    handle_connection(stream, node).await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

async fn handle_connection(stream: TcpStream, node: Arc<Node>) {
    let service = service_fn(move |request| {
        let node = node.clone();
        async move { Ok::<_, !>(answer(&request, &node).await) }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    match tokio::time::timeout(CONNECTION_TIMEOUT, served).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "metrics connection failed"),
        Err(_) => tracing::debug!("metrics connection timed out"),
    }
}

async fn answer(request: &Request<Incoming>, node: &Node) -> Response<Full<Bytes>> {
    let respond = |status, text: String| {
        let mut response = Response::new(Full::new(Bytes::from(text)));
        *response.status_mut() = status;
        response
    };
    if request.uri().path() != "/metrics" {
        return respond(
            StatusCode::NOT_FOUND,
            "the metrics are at /metrics\n".into(),
        );
    }
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut response = respond(
            StatusCode::METHOD_NOT_ALLOWED,
            "only GET and HEAD are allowed\n".into(),
        );
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    match text(node).await {
        Ok(text) => {
            let mut response = respond(StatusCode::OK, text);
            response.headers_mut().insert(CONTENT_TYPE, OPENMETRICS);
            response
        }
        Err(error) => respond(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// The label names and values of one sample.
type Label = Vec<(&'static str, String)>;

/// Encodes the current metrics. Gauges are read on each scrape; histograms accumulate.
async fn text(node: &Node) -> anyhow::Result<String> {
    let mut all = Registry::default();
    for (name, help, value) in own_gauges() {
        family(&mut all, name, help, [(Vec::new(), value)]);
    }
    let registry = all.sub_registry_with_prefix("skep");
    skep_manager::metrics::metrics().register(registry);
    skep_worker::metrics::metrics().register(registry);
    skep_netd::metrics::metrics().register(registry);
    let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
    family(registry, "build", "The daemon's version", [(version, 1)]);
    node.read_gauges(&mut |name, help, lines| family(registry, name, help, lines))
        .await;
    let mut text = node.streams().containers().container_metrics().await?;
    text.extend(node.route_metrics().await);
    encode(&mut text, &all)?;
    Ok(text)
}

/// Registers a gauge family with a sample for each of `lines`; a sample without labels becomes a plain gauge.
fn family(
    registry: &mut Registry,
    name: &str,
    help: &str,
    lines: impl IntoIterator<Item = (Label, i64)>,
) {
    let mut lines: Vec<_> = lines.into_iter().collect();
    if let Some((_, value)) = lines.pop_if(|(label, _)| label.is_empty()) {
        let alone = Gauge::<i64>::default();
        alone.set(value);
        return registry.register(name, help, alone);
    }
    let family = Family::<Label, Gauge>::default();
    for (label, value) in lines {
        family.get_or_create(&label).set(value);
    }
    registry.register(name, help, family);
}

/// Returns this process's memory, file and thread gauges, under the standard exporter names.
fn own_gauges() -> Vec<(&'static str, &'static str, i64)> {
    let status = procfs::read::<procfs_core::process::Status>("/proc/self/status").ok();
    let resident_kib = status.as_ref().and_then(|status| status.vmrss).unwrap_or(0);
    let threads = status.map_or(0, |status| status.threads);
    let files = std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count());
    vec![
        (
            "process_resident_memory_bytes",
            "Resident memory of the daemon in bytes",
            resident_kib.cast_signed().saturating_mul(1024),
        ),
        (
            "process_open_fds",
            "Open file descriptors of the daemon",
            i64::try_from(files).unwrap_or(i64::MAX),
        ),
        (
            "process_threads",
            "Threads of the daemon",
            threads.cast_signed(),
        ),
    ]
}

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
