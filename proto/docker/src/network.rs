//! A network in the format of Docker's API.

use std::collections::BTreeMap;

use anyhow::Context;
use serde_json::{Value, json};
use skep_proto::endpoint::Link;
use skep_proto::network::{ENCRYPTED_OPTION, MTU_OPTION, Network, Predefined};
use skep_proto::standalone::StandaloneOptions;
use skep_proto::wire::v1;

use super::values::{texts, time};

/// Converts a network entry.
///
/// # Errors
/// Fails if the entry is malformed.
pub fn network(entry: &v1::NetworkEntry) -> anyhow::Result<Value> {
    let message = entry.network.clone();
    let it = Network::try_from(message.context("the response has no network")?)?;
    Ok(network_of(&it))
}

/// Converts a network.
pub fn network_of(it: &Network) -> Value {
    let mut shown = overlay(it);
    if it.is_bridge() {
        (shown["Driver"], shown["Scope"]) = ("bridge".into(), "local".into());
        let mtu = it
            .spec
            .mtu
            .map(|mtu| json!({ MTU_OPTION: mtu.to_string() }));
        shown["Options"] = mtu.unwrap_or_else(|| json!({}));
    }
    if let Some(predefined) = Predefined::of(it.id) {
        shown["Driver"] = if predefined == Predefined::Host {
            "host"
        } else {
            "null"
        }
        .into();
        (shown["IPAM"]["Config"], shown["Options"]) = (json!([]), json!({}));
    }
    shown
}

/// Adds what the user set for a container's networks to its description.
pub(crate) fn add_endpoints(shown: &mut Value, options: &StandaloneOptions) {
    let is_running = shown["State"]["Running"] == true;
    for port in &options.exposed {
        shown["Config"]["ExposedPorts"][port] = json!({});
        if let Some(ports) = shown["NetworkSettings"]["Ports"].as_object_mut() {
            let is_missing = is_running && !ports.contains_key(port);
            ports.extend(is_missing.then(|| (port.clone(), Value::Null)));
        }
    }
    if let Some(mac) = options.mac {
        shown["Config"]["MacAddress"] = mac.to_string().into();
    }
    let name = shown["Name"].as_str().unwrap_or_default().to_owned();
    let legacy = |it: &Link| format!("/{}:{name}/{}", it.container, it.alias);
    if !options.links.is_empty() {
        shown["HostConfig"]["Links"] = texts(options.links.iter().map(legacy));
    }
    for used in &options.endpoints {
        let endpoint = &mut shown["NetworkSettings"]["Networks"][&used.network];
        endpoint["IPAMConfig"] = json!(
            used.address
                .map(|it| json!({ "IPv4Address": it.to_string() }))
        );
        endpoint["Links"] = json!((!used.links.is_empty()).then(|| texts(&used.links)));
    }
}

fn overlay(it: &Network) -> Value {
    let vni = "com.docker.network.driver.overlay.vxlanid_list";
    let mtu = it.spec.mtu.map(|mtu| (MTU_OPTION, mtu.to_string()));
    let options = [(vni, it.vni.to_string())].into_iter().chain(mtu);
    let encrypted = it.spec.encrypted.then(|| (ENCRYPTED_OPTION, String::new()));
    let options: BTreeMap<&str, String> = options.chain(encrypted).collect();
    let mut config = json!({ "Subnet": it.subnet.to_string(), "Gateway": it.gateway.to_string() });
    if let Some(range) = it.spec.ip_range {
        config["IPRange"] = range.to_string().into();
    }
    json!({
        "Id": it.id.to_string(),
        "ID": it.id.to_string(),
        "Name": it.spec.name,
        "Created": time(it.created),
        "Scope": "swarm",
        "Driver": "overlay",
        "EnableIPv6": false,
        "IPAM": {
            "Driver": "default",
            "Options": null,
            "Config": [config],
        },
        "Internal": it.spec.internal,
        "Attachable": it.spec.attachable,
        "Ingress": it.spec.ingress,
        "Options": options,
        "Labels": it.spec.labels,
    })
}
