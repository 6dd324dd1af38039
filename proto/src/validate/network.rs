//! Validation of networks, and of the way in which a service uses them. Pure.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;

use super::{Invalid, invalid, labels, name};
use crate::network::{ENCRYPTED_OPTION, MTU_OPTION, NetworkSpec, Predefined, unsupported_reason};
use crate::spec::{PortSpec, PublishMode, ServiceSpec};

/// The error for a network that is given an IPv6 subnet or address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "overlays and bridges are IPv4 only; containers need no IPv6 subnet to connect to IPv6 addresses"
)]
pub struct Ipv4Only;

/// Checks that the text of a network's subnet or address is not an IPv6 one.
///
/// # Errors
/// Fails if it is.
pub fn refuse_ipv6(text: &str) -> Result<(), Ipv4Only> {
    let address = text.split_once('/').map_or(text, |(address, _)| address);
    match address.parse::<std::net::Ipv6Addr>() {
        Ok(_) => Err(Ipv4Only),
        Err(_) => Ok(()),
    }
}

/// Checks a network's spec.
///
/// # Errors
/// Reports the first invalid field.
pub fn network(spec: &NetworkSpec) -> Result<(), Invalid> {
    name("NETWORK", &spec.name)?;
    labels("--label", &spec.labels, None)?;
    if let Some(reason) = unsupported_reason(&spec.name) {
        return Err(invalid("NETWORK", format!("\"{}\": {reason}", spec.name)));
    }
    if let Some(subnet) = spec.subnet {
        if subnet.prefix_len() > 29 || subnet.prefix_len() < 8 {
            return Err(invalid(
                "--subnet",
                format!("{subnet} must be from /8 to /29"),
            ));
        }
        if subnet.addr() != subnet.network() {
            return Err(invalid(
                "--subnet",
                format!(
                    "{subnet} has host bits set; did you mean {}?",
                    subnet.trunc()
                ),
            ));
        }
        let outside = |gateway| !subnet.contains(&gateway) || gateway == subnet.network();
        if let Some(gateway) = spec.gateway.filter(|gateway| outside(*gateway)) {
            return Err(invalid(
                "--gateway",
                format!("{gateway} is not a host address in {subnet}"),
            ));
        }
        let is_inside = |range: &Ipv4Net| subnet.contains(range) && *range == range.trunc();
        if let Some(range) = spec.ip_range.filter(|range| !is_inside(range)) {
            return Err(invalid(
                "--ip-range",
                format!("{range} is not a subnet of {subnet}"),
            ));
        }
    } else if spec.ip_range.is_some() {
        return Err(invalid("--ip-range", "needs --subnet"));
    } else if spec.gateway.is_some() {
        return Err(invalid("--gateway", "needs --subnet"));
    }
    if spec.ingress && (spec.internal || spec.attachable) {
        return Err(invalid(
            "--ingress",
            "cannot be combined with --internal or --attachable",
        ));
    }
    if spec.ingress && spec.encrypted {
        return Err(invalid(
            "--ingress",
            "the ingress network cannot be encrypted by itself; encrypt all traffic between nodes with: skep swarm \
             update --encrypt",
        ));
    }
    match spec.mtu {
        Some(mtu) if mtu < 576 => Err(invalid(
            "--opt mtu",
            format!("{mtu} is less than 576, the minimum for IPv4"),
        )),
        _ => Ok(()),
    }
}

/// Parses Docker's network driver options and returns the MTU that they set, in bytes.
///
/// # Errors
/// Reports an unknown, unsupported or invalid option.
pub fn network_options(options: &BTreeMap<String, String>) -> Result<Option<u16>, String> {
    let mut mtu = None;
    for (option, value) in options {
        match option.as_str() {
            MTU_OPTION | "mtu" => {
                let number = value.parse::<u16>();
                let invalid = |_| format!("{option}: \"{value}\" is not a number of bytes");
                mtu = Some(number.map_err(invalid)?);
            }
            "com.docker.network.driver.overlay.vxlanid_list" | ENCRYPTED_OPTION => {}
            other => {
                return Err(format!(
                    "unknown option \"{other}\"; supported: {MTU_OPTION}, {ENCRYPTED_OPTION}"
                ));
            }
        }
    }
    Ok(mtu)
}

/// Returns whether Docker's network driver options request encryption. Docker ignores the option's value. `false` and
/// `0` are exceptions, because networks that skep created with them are not encrypted.
pub fn is_encrypted(options: &BTreeMap<String, String>) -> bool {
    let value = options.get(ENCRYPTED_OPTION);
    value.is_some_and(|value| !value.eq_ignore_ascii_case("false") && value != "0")
}

/// Returns a warning if Docker would encrypt a network with these options, and skep does not.
pub fn encryption_warning(options: &BTreeMap<String, String>) -> Option<String> {
    let value = options.get(ENCRYPTED_OPTION)?;
    (!is_encrypted(options)).then(|| {
        format!(
            "{ENCRYPTED_OPTION}={value}: the network is not encrypted, although Docker encrypts it whatever the value is"
        )
    })
}

/// Checks a service's port addresses, and the limits of the predefined networks.
pub(super) fn check_service(spec: &ServiceSpec) -> Result<(), Invalid> {
    let mut addresses = spec.ports.iter().filter_map(|port| port.address);
    if let Some(address) = addresses.find(|it| it.is_unspecified() || it.is_multicast()) {
        return Err(invalid(
            "--publish",
            format!("{address} is not an address of a host"),
        ));
    }
    let Some(network) = spec.task.predefined_network() else {
        return Ok(());
    };
    let name = network.name();
    if spec.task.networks.len() > 1 {
        return Err(invalid(
            "--network",
            format!("the network {name} cannot be combined with other networks"),
        ));
    }
    // Such a port only keeps a second task off the node.
    let is_direct = |port: &PortSpec| {
        port.mode == PublishMode::Host
            && port.published == Some(port.target)
            && port.address.is_none()
    };
    let mut sysctls = spec.task.container.sysctls.keys();
    match network {
        Predefined::None if !spec.ports.is_empty() => Err(invalid(
            "--publish",
            "a task on the network none cannot be reached",
        )),
        Predefined::Host if !spec.ports.iter().all(is_direct) => Err(invalid(
            "--publish",
            "a task on the network host listens on its node directly; omit the port, or publish it with mode=host \
             under its own number",
        )),
        Predefined::Host if sysctls.any(|name| name.starts_with("net.")) => Err(invalid(
            "--sysctl",
            "on the network host, a net.* sysctl would change the node; set it there",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_accepts_only_supported_options() {
        let read = |option: &str, value: &str| {
            network_options(&BTreeMap::from([(option.to_owned(), value.to_owned())]))
        };
        assert_eq!(read(MTU_OPTION, "1400"), Ok(Some(1400)));
        assert_eq!(read("encrypted", "false"), Ok(None));
        for (option, value, words) in [
            (MTU_OPTION, "big", "not a number of bytes"),
            ("odd", "1", "supported: com.docker.network.driver.mtu"),
        ] {
            let error = read(option, value).expect_err(option);
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn every_value_but_false_encrypts() {
        for (value, expected) in [
            ("", true),
            ("true", true),
            ("yes", true),
            ("false", false),
            ("False", false),
            ("0", false),
        ] {
            let options = BTreeMap::from([(ENCRYPTED_OPTION.to_owned(), value.to_owned())]);
            assert_eq!(network_options(&options), Ok(None));
            assert_eq!(is_encrypted(&options), expected, "{value}");
            assert_eq!(encryption_warning(&options).is_none(), expected, "{value}");
        }
        assert!(!is_encrypted(&BTreeMap::new()));
        assert_eq!(encryption_warning(&BTreeMap::new()), None);
    }

    #[test]
    fn wireguard_has_two_ports_beside_any_data_path_port() {
        let ports = |port| crate::network::KeySlot::ALL.map(|slot| slot.port(port));
        assert_eq!(ports(4789), [4797, 4798]);
        assert_eq!(ports(65_526), [65_534, 65_535]);
        assert_eq!(ports(65_527), [65_519, 65_520]);
    }

    #[test]
    fn docker_predefined_network_names_are_reserved() {
        let named = |name: &str| NetworkSpec {
            name: name.to_owned(),
            labels: BTreeMap::new(),
            internal: false,
            attachable: false,
            ingress: false,
            subnet: None,
            gateway: None,
            mtu: None,
            ip_range: None,
            encrypted: false,
        };
        for name in ["host", "bridge", "none"] {
            let error = network(&named(name)).expect_err(name);
            assert!(error.reason.contains("host networking"), "{error}");
        }
        assert_eq!(network(&named("hosts")), Ok(()));
    }

    #[test]
    fn an_ip_range_lies_in_the_subnet() {
        for (subnet, range, is_valid) in [
            (Some("10.5.0.0/16"), "10.5.1.0/24", true),
            (Some("10.5.0.0/16"), "10.5.1.7/24", false),
            (Some("10.5.0.0/16"), "10.0.0.0/8", false),
            (None, "10.5.1.0/24", false),
        ] {
            let spec = NetworkSpec {
                name: "front".to_owned(),
                subnet: subnet.map(|it| it.parse().unwrap()),
                ip_range: Some(range.parse().unwrap()),
                ..Predefined::Host.network().spec
            };
            assert_eq!(network(&spec).is_ok(), is_valid, "{range} in {subnet:?}");
        }
    }
}
