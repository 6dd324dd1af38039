//! Wire conversions for networks and their specs.

use super::field::{bytes, id, ids, ipv4, list, message, number, optional};
use super::{WireError, WireId};
use crate::network::{KeySlot, Network, NetworkHealth, NetworkSpec, WireguardKey};
use crate::time::WallTime;
use crate::wire;

impl From<&NetworkSpec> for wire::NetworkSpec {
    fn from(spec: &NetworkSpec) -> Self {
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            internal: spec.internal,
            attachable: spec.attachable,
            ingress: spec.ingress,
            subnet: spec.subnet.map(Into::into),
            gateway: spec.gateway.map(|address| address.octets().to_vec()),
            mtu: spec.mtu.map(u32::from),
            ip_range: spec.ip_range.map(Into::into),
            encrypted: spec.encrypted,
        }
    }
}

impl TryFrom<wire::NetworkSpec> for NetworkSpec {
    type Error = WireError;

    fn try_from(from: wire::NetworkSpec) -> Result<Self, WireError> {
        Ok(Self {
            name: from.name,
            labels: from.labels,
            internal: from.internal,
            attachable: from.attachable,
            ingress: from.ingress,
            subnet: optional(from.subnet, "subnet")?,
            gateway: from
                .gateway
                .map(|bytes| ipv4(&bytes, "gateway"))
                .transpose()?,
            mtu: from.mtu.map(|mtu| number(mtu, "mtu")).transpose()?,
            ip_range: optional(from.ip_range, "ip_range")?,
            encrypted: from.encrypted,
        })
    }
}

impl From<&Network> for wire::Network {
    fn from(network: &Network) -> Self {
        Self {
            id: network.id.to_bytes(),
            version: network.version,
            created_ms: network.created.unix_millis(),
            spec: Some((&network.spec).into()),
            subnet: Some(network.subnet.into()),
            gateway: network.gateway.octets().to_vec(),
            vni: network.vni,
            last_given: network.last_given.octets().to_vec(),
        }
    }
}

impl TryFrom<wire::Network> for Network {
    type Error = WireError;

    fn try_from(from: wire::Network) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            version: from.version,
            created: WallTime::from_unix_millis(from.created_ms),
            spec: message(from.spec, "spec")?,
            subnet: message(from.subnet, "subnet")?,
            gateway: ipv4(&from.gateway, "gateway")?,
            vni: from.vni,
            last_given: ipv4(&from.last_given, "last_given")?,
        })
    }
}

impl From<&NetworkHealth> for wire::NetworkHealth {
    fn from(health: &NetworkHealth) -> Self {
        Self {
            fault: health.fault.clone(),
            repaired: health.repaired.clone(),
            repaired_ms: health.repaired_at.unix_millis(),
            mtu: health.mtu.map(u32::from),
            wireguard: health.wireguard,
            keys: health.keys.iter().map(Into::into).collect(),
            unreachable: health.unreachable.iter().map(|id| id.to_bytes()).collect(),
        }
    }
}

impl TryFrom<wire::NetworkHealth> for NetworkHealth {
    type Error = WireError;

    fn try_from(from: wire::NetworkHealth) -> Result<Self, WireError> {
        Ok(Self {
            fault: from.fault,
            repaired: from.repaired,
            repaired_at: WallTime::from_unix_millis(from.repaired_ms),
            wireguard: from.wireguard,
            keys: list(from.keys, "keys")?,
            unreachable: ids(&from.unreachable, "unreachable")?,
            mtu: from.mtu.map(|mtu| number(mtu, "mtu")).transpose()?,
        })
    }
}

impl From<&WireguardKey> for wire::WireguardKey {
    fn from(key: &WireguardKey) -> Self {
        Self {
            public: key.public.to_vec(),
            second_port: key.slot == KeySlot::Second,
        }
    }
}

impl TryFrom<wire::WireguardKey> for WireguardKey {
    type Error = WireError;

    fn try_from(from: wire::WireguardKey) -> Result<Self, WireError> {
        Ok(Self {
            public: bytes(&from.public, "public")?,
            slot: match from.second_port {
                true => KeySlot::Second,
                false => KeySlot::First,
            },
        })
    }
}
