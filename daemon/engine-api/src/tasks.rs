//! Tasks.
//!
//! Docker repeats the spec and the networks in every task. They are encoded once, and the list is streamed, so memory
//! does not grow with the number of tasks times the size of their spec.

use std::collections::BTreeMap;

use http::StatusCode;
use serde_json::{Value, json};
use skep_docker::{port_binding, time, version};
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::limits::TASK_PAGE;
use skep_proto::network::Network;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{Mode, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::WallTime;
use skep_proto::wire::{self, v1};

use crate::cluster::{self, Networks};
use crate::error::{Error, Result};
use crate::filters::Filters;
use crate::request::{Access, Call};
use crate::response::{JSON, Reply, streamed, with_body};
use crate::{rpc, specs, swarm};

/// Bytes of the list that are sent at a time.
const CHUNK: usize = 64 << 10;

/// Encodes tasks.
struct Encoder {
    access: Access,
    /// The wall time at which the cluster's own clock started.
    epoch_ms: u64,
    services: BTreeMap<ServiceId, Service>,
    networks: Networks,
    encoded_networks: BTreeMap<NetworkId, String>,
    /// By service and template.
    encoded_specs: BTreeMap<(ServiceId, u64), String>,
}

impl Encoder {
    async fn new(call: &Call, services: Vec<Service>) -> Result<Self> {
        let networks = Networks::read(&call.backend).await?;
        let encoded = networks
            .0
            .iter()
            .map(|(id, it)| (*id, attached_network(it).to_string()));
        Ok(Self {
            access: call.access,
            encoded_networks: encoded.collect(),
            epoch_ms: swarm::cluster(&call.backend).await?.created_ms,
            services: services.into_iter().map(|it| (it.id, it)).collect(),
            networks,
            encoded_specs: BTreeMap::new(),
        })
    }

    fn add_spec(&mut self, key: (ServiceId, u64), spec: Option<v1::TaskSpec>) -> Result<()> {
        if let Some(spec) = spec.filter(|_| !self.encoded_specs.contains_key(&key)) {
            let spec = specs::task(
                skep_docker::task_spec(&TaskSpec::try_from(spec)?),
                self.access,
            );
            self.encoded_specs.insert(key, spec.to_string());
        }
        Ok(())
    }

    fn matches(&self, filters: &Filters, task: &Task, service_name: &str) -> bool {
        let service = self.services.get(&task.service);
        let no_labels = BTreeMap::new();
        filters.any("id", |it| task.id.to_string().starts_with(it))
            && filters.any("name", |it| {
                format!("{service_name}.{}.{}", task.slot, task.id).starts_with(it)
            })
            && filters.any("desired-state", |it| task.desired.to_string() == it)
            && filters.labels("label", service.map_or(&no_labels, |it| &it.spec.labels))
            && filters.exact("runtime", "container")
            && filters.any("_up-to-date", |_| {
                service.is_some_and(|it| it.template == task.template)
            })
    }

    /// The fields that differ between the tasks of a template, except for the networks.
    fn own_fields(&self, task: &Task, ports: &[PortBinding]) -> Value {
        let mut shown = skep_docker::task_of(task);
        let mode = self.services.get(&task.service).map(|it| it.spec.mode);
        let created = self.epoch_ms.saturating_add(task.created.millis());
        shown["CreatedAt"] = time(WallTime::from_unix_millis(created));
        shown["Labels"] = json!({});
        shown["Status"]["PortStatus"] = match ports {
            [] => json!({}),
            _ => json!({ "Ports": ports.iter().map(port_binding).collect::<Value>() }),
        };
        if mode.is_some_and(Mode::is_job) {
            shown["JobIteration"] = version(task.template);
        }
        if let (Some(Mode::ReplicatedJob { .. }), Slot::Replica(number)) = (mode, task.slot) {
            // Docker numbers the slots of a job from zero.
            shown["Slot"] = number.saturating_sub(1).into();
        }
        let status = &task.status;
        let ran = status.pid.is_some()
            || status.exit_code.is_some()
            || status.state == TaskState::Running;
        if let Some(fields) = shown["Status"].as_object_mut() {
            // An error can quote the output of a health check.
            let has_errors = self.access == Access::Full;
            fields.retain(|key, value| {
                (ran || key != "ContainerStatus") && (key != "Err" || (has_errors && *value != ""))
            });
        }
        if let Some(fields) = shown.as_object_mut() {
            fields.retain(|key, value| key != "NetworksAttachments" && *value != 0 && *value != "");
        }
        shown
    }

    fn write(&self, out: &mut Vec<u8>, task: &Task, ports: Vec<v1::PortBinding>) -> Result<()> {
        let own = self.own_fields(task, &wire::list(ports, "ports")?);
        serde_json::to_writer(&mut *out, &own).map_err(Error::internal)?;
        // Reopens the object.
        out.pop();
        let spec = self.encoded_specs.get(&(task.service, task.template));
        // Clients expect a container spec even where the service no longer keeps it.
        let spec = spec.map_or(r#"{"ContainerSpec":{}}"#, String::as_str);
        let mut put = |parts: &[&str]| {
            parts
                .iter()
                .for_each(|it| out.extend_from_slice(it.as_bytes()))
        };
        put(&[r#","Spec":"#, spec]);
        let mut attached = false;
        for attachment in &task.attachments {
            let Some(network) = self.encoded_networks.get(&attachment.network) else {
                continue;
            };
            let address = self.networks.cidr(attachment.network, attachment.address);
            put(&[if attached {
                ","
            } else {
                r#","NetworksAttachments":["#
            }]);
            put(&[
                r#"{"Network":"#,
                network,
                r#","Addresses":[""#,
                &address,
                r#""]}"#,
            ]);
            attached = true;
        }
        put(&[if attached { "]}" } else { "}" }]);
        Ok(())
    }
}

/// A network in the format that tasks have it in.
fn attached_network(network: &Network) -> Value {
    let shown = skep_docker::network_of(network);
    json!({
        "ID": shown["Id"],
        "Version": version(network.version),
        "CreatedAt": shown["Created"],
        "UpdatedAt": shown["Created"],
        "Spec": {
            "Name": shown["Name"],
            "Labels": shown["Labels"],
            "DriverConfiguration": { "Name": shown["Driver"] },
            "Internal": shown["Internal"],
            "Attachable": shown["Attachable"],
            "Ingress": shown["Ingress"],
            "Scope": shown["Scope"],
        },
        "DriverState": { "Name": shown["Driver"], "Options": shown["Options"] },
        "IPAMOptions": { "Driver": { "Name": "default" }, "Configs": shown["IPAM"]["Config"] },
    })
}

/// Returns the services that a filter names, or all.
async fn services(call: &Call, named: &[String]) -> Result<Vec<Service>> {
    let mut services = Vec::new();
    for reference in named {
        services.push(cluster::service(&call.backend, reference).await?);
    }
    if named.is_empty() {
        for entry in cluster::services(&call.backend).await? {
            services.push(wire::message(entry.service, "service")?);
        }
    }
    Ok(services)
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
    let mut request = v1::ListTasksRequest {
        services: filters.values("service").to_vec(),
        nodes: filters.values("node").to_vec(),
        page_size: u32::try_from(TASK_PAGE.max).unwrap_or(u32::MAX),
        ..Default::default()
    };
    let mut page = call.backend.call(rpc::LIST_TASKS, &request).await?;
    let mut encoder = Encoder::new(&call, services(&call, &request.services).await?).await?;
    streamed(JSON, |sink| async move {
        let (mut out, mut separator) = (vec![b'['], "");
        loop {
            for listed in page.specs {
                encoder.add_spec(
                    (wire::id(&listed.service, "service")?, listed.template),
                    listed.spec,
                )?;
            }
            for entry in page.tasks {
                let task: Task = wire::message(entry.task, "task")?;
                if encoder.matches(&filters, &task, &entry.service_name) {
                    // A manager of release 0.1.0 sends the spec with each task.
                    encoder.add_spec((task.service, task.template), entry.spec)?;
                    out.extend(std::mem::replace(&mut separator, ",").bytes());
                    encoder.write(&mut out, &task, entry.ports)?;
                }
                if out.len() >= CHUNK {
                    sink.send(std::mem::take(&mut out)).await;
                }
            }
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                out.extend(b"]\n");
                sink.send(out).await;
                return Ok(());
            }
            page = call.backend.call(rpc::LIST_TASKS, &request).await?;
        }
    })
}

pub async fn inspect(call: Call) -> Reply {
    let entry = call
        .backend
        .call(rpc::GET_TASK, &rpc::get(&call.name))
        .await?;
    let task: Task = wire::message(entry.task, "task")?;
    let service = match cluster::service(&call.backend, &task.service.to_string()).await {
        Ok(service) => vec![service],
        // Its service is being removed.
        Err(error) if error.status == StatusCode::NOT_FOUND => Vec::new(),
        Err(error) => return Err(error),
    };
    let mut encoder = Encoder::new(&call, service).await?;
    encoder.add_spec((task.service, task.template), entry.spec)?;
    let mut out = Vec::new();
    encoder.write(&mut out, &task, entry.ports)?;
    out.push(b'\n');
    Ok(with_body(StatusCode::OK, JSON, out.into()))
}
