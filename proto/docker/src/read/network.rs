//! Reads Docker's `NetworkCreateRequest`. Pure.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_proto::engine_api::AUX_ADDRESS_LABELS;
use skep_proto::network::{MTU_OPTION, NetworkSpec};
use skep_proto::validate;

use super::{named, parse, parse_given};
use crate::DockerFields;
use crate::model::{self, Model, Table, Unread};
use crate::network::{IPAM_LABELS, OPTION_LABELS};

/// Options of Docker's bridge driver, with the values that skep honours.
const BRIDGE_OPTIONS: [(&str, &str); 5] = [
    ("default_bridge", "false"),
    ("enable_icc", "false"),
    ("enable_icc", "true"),
    ("enable_ip_masquerade", "true"),
    ("host_binding_ipv4", "0.0.0.0"),
];

/// Reads a network spec. No field is ignored, since a network cannot be changed later.
///
/// # Errors
/// Names the field that is invalid or unsupported.
pub fn network(json: Value) -> Result<NetworkSpec> {
    ensure!(
        json["EnableIPv6"] != true,
        "EnableIPv6: {}",
        validate::Ipv4Only
    );
    let (mut it, mut unread) = model::NetworkSpec::read(DockerFields::new(json));
    unread.refuse_invalid()?;
    let scopes = [("bridge", "local"), ("overlay", "swarm")];
    named(
        "Scope",
        &it.scope,
        &[(named("Driver", &it.driver, &scopes)?, ())],
    )?;
    ensure!(it.ipv4 != Some(false), "EnableIPv4: every network has IPv4");
    named("Driver", &it.ipam.driver, &[("default", ())]).context("IPAM")?;
    refuse_ipv6(&it.ipam.config)?;
    let range = it.ipam.config.pop().unwrap_or_default();
    ensure!(
        it.ipam.config.is_empty(),
        "IPAM.Config: a network has one subnet"
    );
    let is_bridge = !it.driver.eq_ignore_ascii_case("overlay");
    let mut written = it.options.clone();
    written.retain(|key, value| key != MTU_OPTION && !value.is_empty());
    it.options.retain(|key, value| {
        let name = key
            .strip_prefix("com.docker.network.bridge.")
            .filter(|_| is_bridge);
        !name.is_some_and(|name| BRIDGE_OPTIONS.contains(&(name, value.as_str())))
    });
    let mtu = validate::network_options(&it.options).map_err(anyhow::Error::msg);
    let mut spec = NetworkSpec {
        name: it.name,
        labels: it.labels,
        internal: it.internal,
        attachable: it.attachable,
        ingress: it.ingress,
        subnet: parse_given("Subnet", &range.subnet)?,
        gateway: parse_given("Gateway", &range.gateway)?,
        ip_range: parse_given("IPRange", &range.ip_range.unwrap_or_default())?,
        mtu: mtu.context("Options")?,
        encrypted: validate::is_encrypted(&it.options),
    };
    // Docker's default IPAM driver ignores its options too.
    let ipam = table(&mut unread, "/IPAM", "Options")?;
    let reserved = table(&mut unread, "/IPAM/Config/0", "AuxiliaryAddresses")?;
    for text in reserved.values() {
        let address: Ipv4Addr = parse("AuxiliaryAddresses", text)?;
        ensure!(
            spec.subnet.is_some_and(|it| it.contains(&address)),
            "AuxiliaryAddresses: {address} is not in the Subnet"
        );
        ensure!(
            is_bridge || spec.ip_range.is_some_and(|it| !it.contains(&address)),
            "AuxiliaryAddresses: an overlay cannot reserve {address}; set an IPRange without it"
        );
    }
    for (prefix, table) in [
        (OPTION_LABELS, written),
        (IPAM_LABELS, ipam),
        (AUX_ADDRESS_LABELS, reserved),
    ] {
        spec.labels.extend(
            table
                .into_iter()
                .map(|(key, it)| (format!("{prefix}{key}"), it)),
        );
    }
    unread.refuse().map(|()| spec)
}

fn refuse_ipv6(ranges: &[model::IpamConfig]) -> Result<()> {
    for range in ranges {
        let ip_range = range.ip_range.as_deref().unwrap_or_default();
        for text in [&range.subnet, &range.gateway, ip_range] {
            validate::refuse_ipv6(text)
                .map_err(|error| anyhow::anyhow!("IPAM.Config: \"{text}\": {error}"))?;
        }
    }
    Ok(())
}

fn table(unread: &mut Unread, parent: &str, key: &'static str) -> Result<Table> {
    let table = unread.remove(parent, key).map(serde_json::from_value);
    Ok(table.transpose().context(key)?.unwrap_or_default())
}
