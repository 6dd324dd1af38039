//! The Docker Engine API: translates HTTP requests into calls of the gRPC services that the CLI uses.
//!
//! The calls stay in the process and carry the identity of the HTTP connection's peer. Besides a cache, the only state is
//! the list of exec instances, which Docker's clients create, start and inspect in separate requests.

mod access;
mod archive;
mod attach;
mod build;
mod cache;
mod cluster;
mod commit;
mod connection;
mod containers;
mod discovery;
mod error;
mod events;
mod exec;
mod files;
mod filters;
mod host;
mod ignored_params;
mod images;
mod kernel;
mod logs;
mod models;
mod networks;
mod nodes;
mod phrases;
mod progress;
mod ps;
mod request;
mod response;
mod routes;
mod rpc;
mod services;
mod specs;
mod stack_routes;
mod standalone;
mod stats;
mod summary;
mod swarm;
mod system;
mod tasks;
mod time;
mod upload;
mod volumes;

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::UPGRADE;
use http::{Extensions, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::service::Routes;

pub use access::Access;
pub use host::{Addresses, Host, NodeAddresses};

use cache::Caches;
use connection::Observer;
use exec::Execs;
use request::Session;
use rpc::Backend;

/// The API of one daemon.
#[derive(Clone)]
pub struct EngineApi {
    routes: Routes,
    host: Arc<dyn Host>,
    execs: Execs,
    caches: Arc<Caches>,
}

impl EngineApi {
    /// Creates the API in front of the gRPC services in `routes`.
    pub fn new(routes: Routes, host: Arc<dyn Host>) -> Self {
        Self {
            routes,
            host,
            execs: Execs::default(),
            caches: Arc::default(),
        }
    }

    /// Serves one connection until it closes. `identity` is added to the extensions of every gRPC request.
    pub fn serve(
        &self,
        stream: UnixStream,
        identity: Extensions,
        access: Access,
    ) -> BoxFuture<'static, ()> {
        let backend = Backend::new(self.routes.clone(), identity.clone());
        self.serve_with(stream, backend, identity, access)
    }

    /// Like [`Self::serve`], for a stack token. It gets only the routes whose calls the managers confine to its stacks.
    pub fn serve_stacks(&self, stream: UnixStream, identity: Extensions) -> BoxFuture<'static, ()> {
        let mut backend = Backend::new(self.routes.clone(), identity.clone());
        backend.is_for_stacks = true;
        // What it converts lacks the networks that it cannot see.
        let api = Self {
            caches: Arc::default(),
            ..self.clone()
        };
        api.serve_with(stream, backend, identity, Access::Full)
    }

    fn serve_with(
        &self,
        stream: UnixStream,
        backend: Backend,
        identity: Extensions,
        access: Access,
    ) -> BoxFuture<'static, ()> {
        let session = Session {
            backend,
            host: self.host.clone(),
            caches: self.caches.clone(),
            access,
        };
        let execs = self.execs.clone();
        let mut builder = http1::Builder::new();
        // Some clients look for headers in Docker's spelling.
        builder.title_case_headers(true);
        builder.half_close(true);
        let served = async move {
            let observer = Observer::new(&stream)?;
            let abandoned = observer.clone().abandoned();
            let service = service_fn(move |mut request: Request<Incoming>| {
                if request.headers().contains_key(UPGRADE) {
                    request.extensions_mut().insert(observer.clone());
                }
                let line = format!("{} {}", request.method(), request.uri().path());
                let host = session.host.clone();
                let identity = identity.clone();
                let response = routes::respond(session.clone(), execs.clone(), request);
                async move {
                    let response = response.await;
                    if response.status() == http::StatusCode::FORBIDDEN {
                        host.refused(&identity, line).await;
                    }
                    Ok::<_, !>(response)
                }
            });
            let stream = TokioIo::new(connection::escape_first(stream).await?);
            tokio::select! {
                served = builder.serve_connection(stream, service).with_upgrades() => served.map_err(io::Error::other),
                () = abandoned => Ok(()),
            }
        };
        Box::pin(async move {
            if let Err(error) = served.await {
                tracing::debug!(%error, "an Engine API connection failed");
            }
        })
    }
}
