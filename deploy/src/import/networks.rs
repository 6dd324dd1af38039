//! Imports networks. Pure.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use serde_json::Value;
use skep_docker::DockerFields;
use skep_proto::network::ENCRYPTED_OPTION;
use skep_proto::validate;

use super::draft::Draft;
use super::keys::{Keys, is_own_label};
use super::notes::Notes;
use super::steps;
use crate::stack::Node;

/// The driver option with the VXLAN id. Each cluster allocates its own.
const VNI: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// Returns the compose entry of a network that services use.
pub fn written(name: &str, network: &Value, keys: &Keys<'_>, notes: &mut Notes) -> Node {
    let key = keys.shared(name);
    let mut taken = of(network, notes);
    let mut draft = Draft::new("networks", &key, keys.stack, notes);
    if !keys.owns(&network["Labels"]) {
        draft.put(&["external"], draft.plain(true));
        if key != name {
            draft.put(&["name"], draft.text(name));
        }
        let command = command(name, taken, draft.notes);
        let text = format!("network {name}, which does not belong to the stack: {command}");
        draft.notes.first(text);
        return draft.finish();
    }
    if !keys.follows(&key, name) {
        draft.put(&["name"], draft.text(name));
    }
    for (key, name) in [("internal", "Internal"), ("attachable", "Attachable")] {
        draft.put_plain(&[key], Some(true).filter(|_| taken.flag(name)));
    }
    let options = driver_options(&mut taken);
    draft.put_table(&["driver_opts"], options);
    let mut labels = taken.table("Labels");
    labels.retain(|name, _| is_own_label(name));
    draft.put_table(&["labels"], labels);
    ranges(&mut draft, &mut taken);
    draft.lose_rest("", taken);
    draft.finish()
}

/// Takes the driver options that apply to another cluster.
fn driver_options(network: &mut DockerFields) -> BTreeMap<String, String> {
    let mut options = network.table("Options");
    options.remove(VNI);
    // Docker encrypts the network even if the value is `false`.
    if let Some(value) = options.get_mut(ENCRYPTED_OPTION) {
        "true".clone_into(value);
    }
    options
}

/// Notes a network that no service uses, since the compose file omits it.
pub fn tell_unused(name: &str, network: &Value, notes: &mut Notes) {
    let made_by_users = network["Driver"] == "overlay" && network["Ingress"] != true;
    if made_by_users {
        let command = command(name, of(network, notes), notes);
        notes.left_out(format!(
            "network {name}, because no service is on it: {command}"
        ));
    }
}

/// Returns the command that creates this network, and notes the settings that it cannot express.
fn command(name: &str, mut network: DockerFields, notes: &mut Notes) -> String {
    let mut ipam = network.below("IPAM");
    let mut ranges = ipam.items("Config");
    let mut options = driver_options(&mut network);
    options.retain(|option, value| {
        let taken = validate::network_options(&BTreeMap::from([(option.clone(), value.clone())]));
        if taken.is_err() {
            notes.left_out(format!(
                "network {name}: its option {option}={value}, which skep network create does not support"
            ));
        }
        taken.is_ok()
    });
    let command = steps::create_network(name, &mut network, ranges.first_mut(), &options);
    // It applies only to standalone containers, which skep does not have.
    network.forget(&["Attachable"]);
    if let Some(driver) = ipam.text("Driver").filter(|driver| driver != "default") {
        notes.left_out(format!(
            "network {name}: Docker's IPAM.Driver, which is {driver}"
        ));
    }
    let ranges = ranges.into_iter().map(|range| ("IPAM.Config.", range));
    for (place, rest) in [("", network), ("IPAM.", ipam)].into_iter().chain(ranges) {
        for (key, value) in rest.rest() {
            notes.left_out(format!(
                "network {name}: Docker's {place}{key}, which is {value}"
            ));
        }
    }
    command
}

/// Returns a network's settings without its runtime state and without subnets that Docker allocated automatically.
fn of(network: &Value, notes: &mut Notes) -> DockerFields {
    let mut network = network.clone();
    let ranges = network.pointer_mut("/IPAM/Config");
    if let Some(ranges) = ranges.and_then(Value::as_array_mut) {
        let before = ranges.len();
        ranges.retain(|range| !is_auto_allocated(range));
        if ranges.len() < before {
            notes.left_out(
                "subnets that Docker allocated automatically (10.0.N.0/24): new ones are allocated",
            );
        }
    }
    let mut taken = DockerFields::new(network);
    taken.forget(&[
        "Name",
        "Id",
        "Created",
        "Scope",
        "Driver",
        "EnableIPv4",
        "Ingress",
        "Containers",
        "Peers",
        "Services",
    ]);
    taken
}

/// Returns whether a subnet is `10.0.N.0/24`. Docker allocates these first, and skep's ingress network is in that
/// range.
fn is_auto_allocated(range: &Value) -> bool {
    let subnet = range["Subnet"].as_str().unwrap_or_default();
    let subnet = subnet.parse::<Ipv4Net>().ok();
    subnet.is_some_and(|it| it.prefix_len() == 24 && it.network().octets().starts_with(&[10, 0]))
}

fn ranges(draft: &mut Draft<'_>, taken: &mut DockerFields) {
    let mut ipam = taken.below("IPAM");
    let driver = ipam.text("Driver").filter(|driver| driver != "default");
    draft.put_text(&["ipam", "driver"], driver);
    for mut range in ipam.items("Config") {
        let mut entries = Vec::new();
        for (key, name) in [("subnet", "Subnet"), ("gateway", "Gateway")] {
            entries.extend(range.text(name).map(|text| (key, draft.text(text))));
        }
        if !entries.is_empty() {
            draft.push(&["ipam", "config"], draft.map(entries));
        }
        draft.lose_rest("IPAM.Config.", range);
    }
    draft.lose_rest("IPAM.", ipam);
}
