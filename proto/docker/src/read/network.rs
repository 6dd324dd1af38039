//! Reads Docker's `NetworkCreateRequest`. Pure.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_proto::network::NetworkSpec;
use skep_proto::validate;

use super::{named, parse_given};
use crate::DockerFields;
use crate::model::{self, Model};

/// Reads a network spec. No field is ignored, since a network cannot be changed later.
///
/// # Errors
/// Names the field that is invalid or unsupported.
pub fn network(json: Value) -> Result<NetworkSpec> {
    let (mut it, unread) = model::NetworkSpec::read(DockerFields::new(json));
    unread.refuse_invalid()?;
    let scopes = [("bridge", "local"), ("overlay", "swarm")];
    named(
        "Scope",
        &it.scope,
        &[(named("Driver", &it.driver, &scopes)?, ())],
    )?;
    ensure!(it.ipv4 != Some(false), "EnableIPv4: every network has IPv4");
    named("Driver", &it.ipam.driver, &[("default", ())]).context("IPAM")?;
    let range = it.ipam.config.pop().unwrap_or_default();
    ensure!(
        it.ipam.config.is_empty(),
        "IPAM.Config: a network has one subnet"
    );
    let mtu = validate::network_options(&it.options).map_err(anyhow::Error::msg);
    let spec = NetworkSpec {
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
    unread.refuse().map(|()| spec)
}
