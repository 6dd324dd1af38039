//! Reads Docker's `NetworkCreateRequest`. Pure.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_proto::network::NetworkSpec;
use skep_proto::validate;

use super::{choice, finish_strictly, parse};
use crate::DockerFields;

/// Reads a network spec. No field is ignored, since a network cannot be changed later.
///
/// # Errors
/// Names the field that is invalid or unsupported.
pub fn network(json: Value) -> Result<NetworkSpec> {
    let mut fields = DockerFields::new(json);
    let scopes = [("bridge", "local"), ("overlay", "swarm")];
    let scope = choice(&mut fields, "Driver", &scopes)?;
    choice(&mut fields, "Scope", &[(scope, ())])?;
    let without_ipv4 = fields.has("EnableIPv4") && !fields.flag("EnableIPv4");
    ensure!(!without_ipv4, "EnableIPv4: every network has IPv4");
    // Names are always unique.
    fields.forget(&["CheckDuplicate"]);
    let mut ipam = fields.below("IPAM");
    choice(&mut ipam, "Driver", &[("default", ())]).context("IPAM")?;
    let mut ranges = ipam.items("Config");
    ensure!(ranges.len() <= 1, "IPAM.Config: a network has one subnet");
    let mut range = ranges.pop().unwrap_or_default();
    let options = fields.table("Options");
    let mtu = validate::network_options(&options);
    let spec = NetworkSpec {
        name: fields.text("Name").unwrap_or_default(),
        labels: fields.table("Labels"),
        internal: fields.flag("Internal"),
        attachable: fields.flag("Attachable"),
        ingress: fields.flag("Ingress"),
        subnet: range
            .text("Subnet")
            .map(|it| parse("Subnet", &it))
            .transpose()?,
        gateway: range
            .text("Gateway")
            .map(|it| parse("Gateway", &it))
            .transpose()?,
        ip_range: range
            .text("IPRange")
            .map(|it| parse("IPRange", &it))
            .transpose()?,
        mtu: mtu.map_err(anyhow::Error::msg).context("Options")?,
        encrypted: validate::is_encrypted(&options),
    };
    finish_strictly("IPAM.Config", range)?;
    finish_strictly("IPAM", ipam)?;
    finish_strictly("", fields)?;
    Ok(spec)
}
