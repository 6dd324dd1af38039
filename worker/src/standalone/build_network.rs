//! Network namespaces for the steps of builds, on the bridges of standalone containers.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use skep_builder::{Endpoint, Networks};
use skep_proto::endpoint::EndpointConfig;
use skep_proto::error::with_causes;
use skep_proto::ids::TaskId;
use skep_proto::network::Predefined;
use skep_proto::spec::{ContainerSpec, TaskSpec};
use skep_proto::standalone::{NetworkMode, StandaloneOptions};
use tokio::runtime::Handle;

use super::{Entry, Error, Standalone, StandaloneRunner, create, off_runtime, warn};
use crate::containers::container::{node_address, node_resolv_conf};
use crate::containers::record::Record;

/// The place of a container on a network. The container is in no list, and never runs.
struct Connection(Arc<StandaloneRunner>, Arc<Entry>, Handle);

impl Drop for Connection {
    fn drop(&mut self) {
        // A step that fails drops it on the thread of its stage.
        let _runtime = self.2.enter();
        let (engine, entry) = (Arc::clone(&self.0), Arc::clone(&self.1));
        self.0.spawn(Box::pin(async move {
            let (id, records) = (entry.id, engine.records.clone());
            let free = async {
                engine.disconnect(&entry).await?;
                off_runtime(move || records.delete(id).map_err(Error::failed)).await
            };
            warn(id, "cannot free the network of a build", free.await);
        }));
    }
}

impl Networks for Standalone {
    fn connect<'a>(&'a self, name: Option<&'a str>) -> BoxFuture<'a, Result<Endpoint, String>> {
        let name = name.map(str::to_owned);
        Box::pin(async move {
            let endpoint = self.perform(|engine| connect(engine, name)).await;
            endpoint.map_err(|error| {
                format!(
                    "cannot connect the step to its network: {}",
                    with_causes(&error)
                )
            })
        })
    }
}

async fn connect(
    engine: Arc<StandaloneRunner>,
    network: Option<String>,
) -> Result<Endpoint, Error> {
    let mut options = StandaloneOptions::default();
    if let Some(network) = network {
        options.network = NetworkMode::Predefined(Predefined::None);
        options.endpoints.push(EndpointConfig {
            network,
            ..EndpointConfig::default()
        });
        engine.resolve_networks(&mut options).await?;
    }
    if options.endpoints.iter().any(|it| it.overlay) {
        return Err(Error::Conflict(
            "a build cannot use an overlay; use a bridge".to_owned(),
        ));
    }
    let id = TaskId::standalone(rand::random());
    let task = TaskSpec::new(ContainerSpec::new(""));
    let record = Record::new(format!("build-{id}"), task, options);
    let mut request = create::request(id, &record.name, &record.spec);
    let connection = Connection(
        Arc::clone(&engine),
        Entry::new(id, record),
        Handle::current(),
    );
    let records = engine.records.clone();
    let resolv_conf = off_runtime(move || {
        records.mark_leftover(id).map_err(Error::failed)?;
        Ok(node_resolv_conf())
    });
    let resolv_conf = resolv_conf.await?;
    let namespace = engine
        .connect(&connection.1, &mut request, super::overlays::LEADER_TIMEOUT)
        .await?
        .path;
    Ok(Endpoint {
        namespace,
        resolv_conf,
        gateway: Some(node_address()),
        owner: Box::new(connection),
    })
}
