//! Tasks.
//!
//! Docker repeats the spec and the networks in every task. They are encoded once, and the list is streamed, so memory
//! does not grow with the number of tasks times the size of their spec.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use prost::Message;
use serde_json::Value;
use skep_docker::model::{self, to_json};
use skep_docker::port_binding;
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::network::Network;
use skep_proto::service::PortBinding;
use skep_proto::spec::{Mode, ServiceSpec, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::wire;

use crate::access::Access;
use crate::cache::Caches;
use crate::cluster::{self, Networks};
use crate::error::{Error, Result};
use crate::filters::Filters;
use crate::models::{IpamOptions, TaskNetwork, TaskNetworkSpec};
use crate::request::Call;
use crate::response::{JSON, Reply, streamed, with_body};
use crate::rpc::Backend;
use crate::rpc::pages::TaskPage;
use crate::services::{self};
use crate::summary::Summary;
use crate::{rpc, specs, swarm};

/// Bytes of the list that are sent at a time.
const CHUNK: usize = 64 << 10;

/// Encodes tasks.
struct Encoder {
    access: Access,
    /// The wall time at which the cluster's own clock started.
    epoch_ms: u64,
    services: BTreeMap<ServiceId, Arc<Summary>>,
    /// The JSON and the prefix length of each network.
    networks: BTreeMap<NetworkId, (String, u8)>,
    /// JSON, by service and template.
    specs: BTreeMap<(ServiceId, u64), Arc<String>>,
    caches: Arc<Caches>,
}

impl Encoder {
    async fn new(call: &Call, services: Vec<Arc<Summary>>) -> Result<Self> {
        let (networks, cluster) =
            tokio::try_join!(Networks::read(&call.backend), swarm::cluster(&call.backend))?;
        let networks = networks.0.iter().map(|(id, it)| {
            (
                *id,
                (attached_network(it).to_string(), it.subnet.prefix_len()),
            )
        });
        Ok(Self {
            access: call.access,
            epoch_ms: cluster.created_ms,
            services: services.into_iter().map(|it| (it.id, it)).collect(),
            networks: networks.collect(),
            specs: BTreeMap::new(),
            caches: call.caches.clone(),
        })
    }

    async fn add_spec(
        &mut self,
        backend: &Backend,
        (id, template): (ServiceId, u64),
        message: &Bytes,
    ) -> Result<()> {
        let (cache, service) = (&self.caches.task_specs, self.services.get(&id));
        let service = service.filter(|it| self.access == Access::Full && it.written.is_some());
        let version = service
            .map(|it| (id.bits(), it.revision))
            .unwrap_or_default();
        let key = [
            &version.0.to_be_bytes()[..],
            &version.1.to_be_bytes(),
            message,
        ]
        .concat();
        let json = match cache.get(self.access, &key) {
            Some(known) => known,
            None => {
                let spec = TaskSpec::try_from(rpc::decode::<wire::TaskSpec>(message.clone())?)?;
                let json = match service.and_then(|it| it.written.as_ref()) {
                    None => specs::task(skep_docker::task_spec(&spec), self.access),
                    Some(current) if current.task == spec => specs::task_as_written(spec, current),
                    Some(current) => {
                        let earlier = earlier_spec(backend, id, &spec).await;
                        specs::task_as_written(spec, earlier.as_ref().unwrap_or(current))
                    }
                };
                let json = json.to_string();
                let bytes = json.len();
                cache.put(self.access, &key, json, bytes)
            }
        };
        self.specs.insert((id, template), json);
        Ok(())
    }

    /// Adds the spec that came with a single task.
    async fn add_own_spec(
        &mut self,
        backend: &Backend,
        task: &Task,
        spec: Option<wire::TaskSpec>,
    ) -> Result<()> {
        let Some(spec) = spec else { return Ok(()) };
        self.add_spec(
            backend,
            (task.service, task.template),
            &spec.encode_to_vec().into(),
        )
        .await
    }

    /// As in Swarm, a task that has ended is not desired to run, also if nothing replaces it.
    fn desired(&self, task: &Task) -> TaskState {
        let service = self.services.get(&task.service);
        match task.status.state {
            state if !state.ended() || task.desired > TaskState::Running => task.desired,
            TaskState::Complete if service.is_some_and(|it| it.mode.is_job()) => {
                TaskState::Complete
            }
            _ => TaskState::Shutdown,
        }
    }

    fn matches(&self, filters: &Filters, task: &Task, service_name: &str) -> bool {
        let service = || self.services.get(&task.service);
        let no_labels = BTreeMap::new();
        filters.any("id", |it| task.id.to_string().starts_with(it))
            && filters.any("name", |it| {
                format!("{service_name}.{}.{}", task.slot, task.id).starts_with(it)
            })
            && filters.any("desired-state", |it| self.desired(task).to_string() == it)
            && filters.labels("label", service().map_or(&no_labels, |it| &it.labels))
            && filters.exact("runtime", "container")
            && filters.any("_up-to-date", |_| {
                service().is_some_and(|it| it.template == task.template)
            })
    }

    fn write(&self, out: &mut Vec<u8>, task: &Task, ports: Vec<wire::PortBinding>) -> Result<()> {
        let ports = wire::list(ports, "ports")?;
        self.write_task(out, task, &ports).map_err(Error::internal)
    }

    /// Writes the fields of [`skep_docker::task_of`] that Docker would, and the rest of a task. A tree of values would
    /// take most of the time of a list.
    fn write_task(
        &self,
        out: &mut Vec<u8>,
        task: &Task,
        ports: &[PortBinding],
    ) -> std::io::Result<()> {
        let Task {
            id,
            version,
            service,
            ..
        } = task;
        let desired = self.desired(task);
        let created = timestamp(self.epoch_ms.saturating_add(task.created.millis()));
        let updated = timestamp(task.status.at.unix_millis()).to_string();
        write!(
            out,
            r#"{{"ID":"{id}","Version":{{"Index":{version}}},"CreatedAt":"{created}","UpdatedAt":"{updated}","Labels":{{}},"ServiceID":"{service}","DesiredState":"{desired}""#
        )?;
        let mode = self.services.get(service).map(|it| it.mode);
        let slot = match (task.slot, mode) {
            // Docker numbers the slots of a job from zero.
            (Slot::Replica(number), Some(Mode::ReplicatedJob { .. })) => number.saturating_sub(1),
            (Slot::Replica(number), _) => number,
            (Slot::Node(_), _) => 0,
        };
        if slot > 0 {
            write!(out, r#","Slot":{slot}"#)?;
        }
        if let Some(node) = task.node {
            write!(out, r#","NodeID":"{node}""#)?;
        }
        if mode.is_some_and(Mode::is_job) {
            write!(out, r#","JobIteration":{{"Index":{}}}"#, task.template)?;
        }
        write!(out, r#","Status":{{"Timestamp":"{updated}","#)?;
        self.write_status(out, task, ports)?;
        // Clients expect a container spec even where the service no longer keeps it.
        let spec = self.specs.get(&(*service, task.template));
        let spec = spec.map_or(r#"{"ContainerSpec":{}}"#, |it| it.as_str());
        write!(out, r#"}},"Spec":{spec}"#)?;
        let (mut start, mut end) = (r#","NetworksAttachments":["#, "}");
        for attachment in &task.attachments {
            if let Some((network, prefix)) = self.networks.get(&attachment.network) {
                let address = attachment.address;
                write!(
                    out,
                    r#"{start}{{"Network":{network},"Addresses":["{address}/{prefix}"]}}"#
                )?;
                (start, end) = (",", "]}");
            }
        }
        out.write_all(end.as_bytes())
    }

    fn write_status(
        &self,
        out: &mut Vec<u8>,
        task: &Task,
        ports: &[PortBinding],
    ) -> std::io::Result<()> {
        let status = &task.status;
        write!(out, r#""State":"{}","Message":"#, status.state)?;
        if self.access == Access::Full {
            serde_json::to_writer(&mut *out, &status.message)?;
        } else {
            // A message can name mounts and quote errors.
            write!(out, r#""{}""#, status.state)?;
        }
        // As in Swarm, the exit of a task that was told to stop is no error.
        let was_stopped = status.state == TaskState::Shutdown && status.exit_code.is_some();
        // An error can quote the output of a health check.
        if self.access == Access::Full && !status.error.is_empty() && !was_stopped {
            out.write_all(br#","Err":"#)?;
            serde_json::to_writer(&mut *out, &status.error)?;
        }
        if status.pid.or(status.exit_code).is_some() || status.state == TaskState::Running {
            let (id, pid, code) = (
                skep_proto::container_id::for_docker(&task.id.to_string()),
                status.pid.unwrap_or(0),
                status.exit_code.unwrap_or(0),
            );
            write!(
                out,
                r#","ContainerStatus":{{"ContainerID":"{id}","PID":{pid},"ExitCode":{code}}}"#
            )?;
        }
        if ports.is_empty() {
            return out.write_all(br#","PortStatus":{}"#);
        }
        let ports: Value = ports.iter().map(port_binding).collect();
        write!(out, r#","PortStatus":{{"Ports":{ports}}}"#)
    }
}

/// Finds the last spec in a service's history that has this task template.
async fn earlier_spec(
    backend: &Backend,
    id: ServiceId,
    task: &TaskSpec,
) -> Option<Arc<ServiceSpec>> {
    let history = cluster::service(backend, &id.to_string())
        .await
        .ok()?
        .history;
    history
        .into_iter()
        .map(|it| it.spec)
        .rfind(|it| it.task == *task)
}

fn timestamp(unix_millis: u64) -> jiff::Timestamp {
    let millis = i64::try_from(unix_millis).unwrap_or_default();
    jiff::Timestamp::from_millisecond(millis).unwrap_or_default()
}

/// A network in the format that tasks have it in.
fn attached_network(network: &Network) -> Value {
    let model::Network {
        id, created, spec, ..
    } = network.into();
    let ipam = |configs| IpamOptions {
        driver: "default".into(),
        configs,
    };
    let mut driver = model::Driver::default();
    (driver.name, driver.options) = (Some(spec.driver.clone()), spec.options);
    to_json(&TaskNetwork {
        id,
        version: network.version.into(),
        updated: created.clone(),
        created,
        spec: TaskNetworkSpec {
            name: spec.name,
            labels: spec.labels,
            driver: spec.driver.as_str().into(),
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            ipam: ipam(None),
            scope: spec.scope,
        },
        driver,
        ipam: ipam(Some(spec.ipam.config)),
    })
}

/// Returns the services that a filter names, or all.
async fn summaries(call: &Call, named: &[String]) -> Result<Vec<Arc<Summary>>> {
    if named.is_empty() {
        let entries = cluster::services(&call.backend, false).await?;
        let all = services::listed(call, &entries).await?;
        return Ok(all.iter().map(|it| it.summary.clone()).collect());
    }
    let mut found = Vec::new();
    for reference in named {
        let service = cluster::service(&call.backend, reference).await?;
        found.push(Arc::new((&service).into()));
    }
    Ok(found)
}

pub async fn list(call: Call) -> Reply {
    let filters = call.filters(&[
        "id",
        "name",
        "label",
        "service",
        "node",
        "desired-state",
        "runtime",
        "_up-to-date",
    ])?;
    let states = TaskState::ALL.map(|it| it.to_string());
    filters.check("desired-state", &states.each_ref().map(String::as_str))?;
    let request = wire::ListTasksRequest {
        services: filters.values("service").to_vec(),
        nodes: filters.values("node").to_vec(),
        ..Default::default()
    };
    let mut pages = call
        .backend
        .pages(rpc::LIST_TASKS.decoded_as::<TaskPage>(), request.clone());
    // An error of the first page still decides the status code.
    let mut next = pages.next().await?;
    let mut encoder = Encoder::new(&call, summaries(&call, &request.services).await?).await?;
    streamed(JSON, |sink| async move {
        let (mut out, mut separator) = (vec![b'['], "");
        while let Some(page) = next {
            for listed in page.specs {
                let key = (wire::id(&listed.service, "service")?, listed.template);
                encoder.add_spec(&call.backend, key, &listed.spec).await?;
            }
            for entry in page.tasks {
                let task: Task = wire::message(entry.task, "task")?;
                if encoder.matches(&filters, &task, &entry.service_name) {
                    out.extend(std::mem::replace(&mut separator, ",").bytes());
                    encoder.write(&mut out, &task, entry.ports)?;
                }
                if out.len() >= CHUNK {
                    // With room for the task that fills it.
                    let next = Vec::with_capacity(CHUNK + CHUNK / 8);
                    sink.send(std::mem::replace(&mut out, next)).await;
                }
            }
            next = pages.next().await?;
        }
        out.extend(b"]\n");
        sink.send(out).await;
        Ok(())
    })
}

pub async fn inspect(call: Call) -> Reply {
    Ok(with_body(
        StatusCode::OK,
        JSON,
        encoded(&call, &call.name).await?.into(),
    ))
}

/// Returns the JSON of one task.
pub async fn encoded(call: &Call, reference: &str) -> Result<Vec<u8>> {
    let entry = call
        .backend
        .call(rpc::GET_TASK, &rpc::get(reference))
        .await?;
    let task: Task = wire::message(entry.task, "task")?;
    let service = match cluster::service(&call.backend, &task.service.to_string()).await {
        Ok(service) => vec![Arc::new((&service).into())],
        // Its service is being removed.
        Err(error) if error.status == StatusCode::NOT_FOUND => Vec::new(),
        Err(error) => return Err(error),
    };
    let mut encoder = Encoder::new(call, service).await?;
    encoder
        .add_own_spec(&call.backend, &task, entry.spec)
        .await?;
    let mut out = Vec::new();
    encoder.write(&mut out, &task, entry.ports)?;
    out.push(b'\n');
    Ok(out)
}

/// Returns the JSON of a container's task as far as its node knows it.
pub async fn encoded_locally(call: &Call, container: &wire::ContainerEntry) -> Result<Vec<u8>> {
    let request = wire::InspectContainerRequest {
        reference: container.id.clone(),
    };
    let entry = call.backend.call(rpc::GET_LOCAL_TASK, &request).await?;
    let task: Task = wire::message(entry.task, "task")?;
    let networks = container.networks.iter().filter_map(|it| {
        let (id, name) = (
            wire::id::<NetworkId>(&it.id, "id").ok()?,
            Value::from(&*it.name),
        );
        let json = format!(r#"{{"ID":"{id}","Spec":{{"Name":{name}}}}}"#);
        Some((id, (json, it.prefix.try_into().ok()?)))
    });
    let mut encoder = Encoder {
        access: call.access,
        epoch_ms: container.created_ms,
        services: BTreeMap::new(),
        networks: networks.collect(),
        specs: BTreeMap::new(),
        caches: call.caches.clone(),
    };
    encoder
        .add_own_spec(&call.backend, &task, entry.spec)
        .await?;
    let mut out = Vec::new();
    encoder.write(&mut out, &task, container.ports.clone())?;
    Ok(out)
}

#[cfg(test)]
mod tests;
