//! A network in the format of Docker's API.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Context;
use serde_json::Value;
use skep_proto::engine_api::AUX_ADDRESS_LABELS;
use skep_proto::network::{ENCRYPTED_OPTION, MTU_OPTION, Network, Predefined};
use skep_proto::task::Task;
use skep_proto::wire;

use crate::model::{self, Table, to_json};
use crate::values::rfc3339;

/// The driver option with the VXLAN ID.
pub(crate) const VNI_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// These begin the labels that hold a client's driver options and IPAM options, where the spec does not.
pub(crate) const OPTION_LABELS: &str = "skep.driver-option.";
pub(crate) const IPAM_LABELS: &str = "skep.ipam-option.";

/// Moves what labels hold of a client's request to where the client wrote it. `shown` is the JSON of `network`.
pub fn network_as_written(network: &Network, shown: &mut Value) {
    let mut labels = network.spec.labels.clone();
    for (prefix, parent, key) in [
        (OPTION_LABELS, "", "Options"),
        (IPAM_LABELS, "/IPAM", "Options"),
        (AUX_ADDRESS_LABELS, "/IPAM/Config/0", "AuxiliaryAddresses"),
    ] {
        labels.retain(|label, value| {
            let Some((name, parent)) = label.strip_prefix(prefix).zip(shown.pointer_mut(parent))
            else {
                return true;
            };
            parent[key][name] = value.as_str().into();
            false
        });
    }
    shown["Labels"] = to_json(&labels);
    if network.is_bridge()
        && network.spec.subnet.is_some()
        && network.spec.gateway.is_none()
        && network.id != skep_proto::endpoint::BRIDGE_ID
        && let Some(Value::Object(range)) = shown.pointer_mut("/IPAM/Config/0")
    {
        range.remove("Gateway");
    }
}

/// Converts a network entry.
///
/// # Errors
/// Fails if the entry is malformed.
pub fn network(entry: &wire::NetworkEntry) -> anyhow::Result<Value> {
    let message = entry.network.clone();
    let it = Network::try_from(message.context("the response has no network")?)?;
    Ok(network_of(&it))
}

/// Converts a network.
pub fn network_of(it: &Network) -> Value {
    let mut shown = model::Network::from(it);
    shown.template_id = Some(shown.id.clone());
    to_json(&shown)
}

impl model::NetworkTask {
    /// Describes a task that has `address` on a network, and runs on the node at `host`.
    pub fn new(service: &str, task: &Task, address: Ipv4Addr, host: Option<IpAddr>) -> Self {
        Self {
            name: format!("{service}.{}.{}", task.slot, task.id),
            id: task.id.to_string(),
            address: address.to_string(),
            info: Table::from_iter(host.map(|it| ("Host IP".to_owned(), it.to_string()))),
        }
    }
}

impl From<&Network> for model::Network {
    fn from(it: &Network) -> Self {
        let mut options =
            Table::from_iter(it.spec.mtu.map(|it| (MTU_OPTION.into(), it.to_string())));
        if !it.is_bridge() {
            options.insert(VNI_OPTION.into(), it.vni.to_string());
            options.extend(
                it.spec
                    .encrypted
                    .then(|| (ENCRYPTED_OPTION.into(), String::new())),
            );
        }
        let mut config = vec![model::IpamConfig {
            subnet: it.subnet.to_string(),
            gateway: it.gateway.to_string(),
            ip_range: it.spec.ip_range.map(|it| it.to_string()),
        }];
        let driver = match Predefined::of(it.id) {
            Some(Predefined::Host) => "host",
            Some(Predefined::None) => "null",
            None if it.is_bridge() => "bridge",
            None => "overlay",
        };
        if Predefined::of(it.id).is_some() {
            (config, options) = Default::default();
        }
        Self {
            id: it.id.to_string(),
            template_id: None,
            created: rfc3339(it.created),
            spec: model::NetworkSpec {
                name: it.spec.name.clone(),
                scope: if it.is_bridge() { "local" } else { "swarm" }.to_owned(),
                driver: driver.to_owned(),
                ipam: model::Ipam {
                    driver: "default".to_owned(),
                    config,
                    ..Default::default()
                },
                internal: it.spec.internal,
                attachable: it.spec.attachable,
                ingress: it.spec.ingress,
                options,
                labels: it.spec.labels.clone(),
                ..Default::default()
            },
        }
    }
}
