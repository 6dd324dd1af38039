//! Imports networks. Pure.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use serde_json::Value;
use skep_docker::DockerFields;
use skep_docker::model::{IpamConfig, NetworkSpec, Unread, given, to_json};
use skep_proto::network::ENCRYPTED_OPTION;
use skep_proto::validate;

use super::draft::Draft;
use super::keys::Keys;
use super::notes::Notes;
use super::steps;
use crate::stack::Node;

/// The driver option with the VXLAN id. Each cluster allocates its own.
const VNI: &str = "com.docker.network.driver.overlay.vxlanid_list";

/// The fields that describe the state of a network.
const STATE: [&str; 5] = ["Id", "Created", "Containers", "Peers", "Services"];

/// Returns the compose entry of a network that services use.
pub fn written(network: &Value, keys: &Keys<'_>, notes: &mut Notes) -> Node {
    let (it, unread) = read(network, notes);
    let (key, name) = (keys.shared(&it.name), it.name.clone());
    let mut draft = Draft::new("networks", &key, keys.stack, notes);
    if !keys.owns(&it.labels) {
        draft.put(&["external"], draft.plain(true));
        draft.put_text(&["name"], (key != name).then(|| name.clone()));
        let command = command(it, unread, draft.notes);
        let text = format!("network {name}, which does not belong to the stack: {command}");
        draft.notes.first(text);
        return draft.finish();
    }
    draft.put_text(&["name"], (!keys.follows(&key, &name)).then_some(name));
    draft.put_plain(&["internal"], given(it.internal));
    draft.put_plain(&["attachable"], given(it.attachable));
    draft.put_table(&["driver_opts"], it.options);
    draft.put_labels(&["labels"], it.labels);
    draft.put_text(&["ipam", "driver"], it.ipam.driver);
    for mut range in it.ipam.config {
        let texts = [
            ("subnet", &mut range.subnet),
            ("gateway", &mut range.gateway),
        ];
        let entry = |(key, text)| Some((key, draft.text(given::<String>(std::mem::take(text))?)));
        let entries = Vec::from_iter(texts.into_iter().filter_map(entry));
        if !entries.is_empty() {
            draft.push(&["ipam", "config"], draft.map(entries));
        }
        draft.lose_rest("IPAM.Config.", to_json(&range));
    }
    draft.lose_unread(unread);
    draft.finish()
}

/// Notes a network that no service uses, since the compose file omits it.
pub fn tell_unused(network: &Value, notes: &mut Notes) {
    let made_by_users = network["Driver"] == "overlay" && network["Ingress"] != true;
    if made_by_users {
        let (it, unread) = read(network, notes);
        let (name, command) = (it.name.clone(), command(it, unread, notes));
        notes.left_out(format!(
            "network {name}, because no service is on it: {command}"
        ));
    }
}

/// Returns the command that creates this network, and notes the settings that it cannot express.
fn command(mut network: NetworkSpec, unread: Unread, notes: &mut Notes) -> String {
    let name = network.name.clone();
    network.options.retain(|option, value| {
        let taken = validate::network_options(&BTreeMap::from([(option.clone(), value.clone())]));
        if taken.is_err() {
            notes.left_out(format!(
                "network {name}: its option {option}={value}, which skep network create does not support"
            ));
        }
        taken.is_ok()
    });
    let command = steps::create_network(&mut network);
    let driver = given(network.ipam.driver).map(|it| ("IPAM.Driver".to_owned(), it));
    let unread = unread
        .fields
        .iter()
        .map(|it| (it.name(), it.value.to_string()));
    let ranges = network.ipam.config.iter();
    let ranges = ranges.flat_map(|it| DockerFields::new(to_json(it)).rest());
    let ranges = ranges.map(|(key, value)| (format!("IPAM.Config.{key}"), value.to_string()));
    for (key, value) in driver.into_iter().chain(unread).chain(ranges) {
        notes.left_out(format!("network {name}: Docker's {key}, which is {value}"));
    }
    command
}

/// Returns the settings of a network that apply to another cluster.
fn read(network: &Value, notes: &mut Notes) -> (NetworkSpec, Unread) {
    let (mut it, mut unread) = super::read::<NetworkSpec>(network);
    unread.fields.retain(|it| !STATE.contains(&it.key.as_str()));
    if it.ipam.config.iter().any(is_auto_allocated) {
        it.ipam.config.retain(|range| !is_auto_allocated(range));
        notes.left_out(
            "subnets that Docker allocated automatically (10.0.N.0/24): new ones are allocated",
        );
    }
    if it.ipam.driver == "default" {
        it.ipam.driver.clear();
    }
    it.options.remove(VNI);
    // Docker encrypts the network even if the value is `false`.
    if let Some(value) = it.options.get_mut(ENCRYPTED_OPTION) {
        "true".clone_into(value);
    }
    (it, unread)
}

/// Returns whether a subnet is `10.0.N.0/24`. Docker allocates these first, and skep's ingress network is in that
/// range.
fn is_auto_allocated(range: &IpamConfig) -> bool {
    let subnet = range.subnet.parse::<Ipv4Net>().ok();
    subnet.is_some_and(|it| it.prefix_len() == 24 && it.network().octets().starts_with(&[10, 0]))
}
