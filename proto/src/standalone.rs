//! Containers that users run on one node, outside any service. Names and defaults follow Docker. Pure.

mod device_rule;

use std::fmt;
use std::str::FromStr;

pub use crate::endpoint::BRIDGE;
use crate::endpoint::{EndpointConfig, Link, MacAddress};
use crate::ids::TaskId;
use crate::network::{Network, Predefined};
use crate::spec::{ContainerSpec, PortSpec, TaskSpec};
pub use device_rule::DeviceRule;

/// The label that gives a standalone container the node's cgroup namespace, if its value is `host`.
pub const CGROUPNS_LABEL: &str = "skep.cgroupns";

/// Returns whether a standalone container has the node's cgroup namespace. An image's labels do not count.
pub fn has_host_cgroupns(container: &ContainerSpec) -> bool {
    container
        .labels
        .get(CGROUPNS_LABEL)
        .is_some_and(|it| it == "host")
}

/// The last digits of every standalone container's id.
const ID_SUFFIX: &str = "standalone";
/// The number of values that those digits can have.
const SUFFIX_RANGE: u128 = 36_u128.pow(10);
const SUFFIX_VALUE: u128 = match u128::from_str_radix(ID_SUFFIX, 36) {
    Ok(value) => value,
    Err(_) => 0,
};

impl TaskId {
    /// Creates the id of a standalone container from random bits, of which it keeps 76.
    pub fn standalone(random: u128) -> Self {
        let prefix = random % (u128::MAX / SUFFIX_RANGE);
        Self::new(prefix * SUFFIX_RANGE + SUFFIX_VALUE)
    }

    /// Returns the standalone id with the same first 15 digits. A task's container has it where the task plays no part: on
    /// an overlay that a user has connected it to, and when a user starts it again.
    #[must_use]
    pub fn to_standalone(self) -> Self {
        Self::standalone(self.bits() / SUFFIX_RANGE)
    }

    /// Whether it is the id of a standalone container. The owner is part of the id, so that no lost record can make the
    /// agent take a user's container for a leftover task.
    pub fn is_standalone(self) -> bool {
        self.bits() % SUFFIX_RANGE == SUFFIX_VALUE
    }
}

/// A standalone container as the user described it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StandaloneSpec {
    /// What it shares with a task: the container, limits, reservations and log driver. The other fields have no effect.
    pub task: TaskSpec,
    /// What a task does not have.
    pub options: StandaloneOptions,
}

/// The options that only standalone containers have.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StandaloneOptions {
    /// Its network, apart from `endpoints`: `none` if it is only on those.
    pub network: NetworkMode,
    /// The user-defined bridges and overlays that it is on, in the order of its interfaces.
    pub endpoints: Vec<EndpointConfig>,
    /// Its MAC address on the default bridge.
    pub mac: Option<MacAddress>,
    /// Its links on the default bridge.
    pub links: Vec<Link>,
    /// The ports that it listens on, as `80/tcp`; with those of its image once it exists.
    pub exposed: Vec<String>,
    /// Ports published on this node. One without a published port gets a free one at each start.
    pub ports: Vec<PortSpec>,
    /// Publishes every port that the image exposes.
    pub publish_all: bool,
    /// When it is restarted.
    pub restart: Restart,
    /// Removes it and its anonymous volumes when it exits.
    pub auto_remove: bool,
    /// Gives it a standard input that clients can attach to.
    pub open_stdin: bool,
    /// Closes that input when a client's input ends.
    pub stdin_once: bool,
    /// Rows and columns of its terminal at the start.
    pub terminal: Option<(u16, u16)>,
    /// JSON values that an Engine API client sent and inspection gives back, by JSON pointer.
    pub written: std::collections::BTreeMap<String, String>,
    /// Containers whose volumes and bind mounts it gets, as `NAME[:ro|:rw]`.
    pub volumes_from: Vec<String>,
    /// Sources of bind mounts that are created as directories if they are missing.
    pub create_sources: Vec<String>,
    /// For the entries of `ports` that take any free port of a range, by index: the end of that range.
    pub range_ends: std::collections::BTreeMap<usize, u16>,
    /// Whether it shares the node's host and domain name.
    pub host_uts: bool,
    /// Its NIS domain name; empty is none.
    pub domainname: String,
    /// Further devices that it may use.
    pub device_rules: Vec<DeviceRule>,
}

/// Converts Docker's stop timeout. A negative one is the longest duration that a spec can have.
pub fn stop_timeout(seconds: i64) -> std::time::Duration {
    std::time::Duration::from_secs(
        u64::try_from(seconds).unwrap_or(crate::limits::DURATION.max as u64),
    )
}

impl StandaloneOptions {
    /// Sets the networks as a user lists them; none is the default bridge.
    ///
    /// # Errors
    /// Fails if they cannot be combined.
    pub fn set_networks(&mut self, networks: Vec<EndpointConfig>) -> Result<(), String> {
        let count = networks.len();
        self.network = match count {
            0 => NetworkMode::Bridge,
            _ => NetworkMode::Predefined(Predefined::None),
        };
        for used in networks {
            let name = &used.network;
            match name.parse::<NetworkMode>() {
                Err(_) => self.endpoints.push(used),
                Ok(NetworkMode::Bridge) => self.join_default_bridge(used)?,
                Ok(_) if count > 1 => {
                    return Err(format!("the network {name} cannot be combined with others"));
                }
                Ok(mode) if used == EndpointConfig::on(name) => self.network = mode,
                Ok(_) => {
                    return Err(format!(
                        "on the network {name}, a container has no aliases, addresses or links of its own"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Adds the default bridge to its networks.
    ///
    /// # Errors
    /// Fails on a setting that this network lacks.
    pub fn join_default_bridge(&mut self, used: EndpointConfig) -> Result<(), String> {
        if !used.aliases.is_empty() || used.address.is_some() {
            return Err("only user-defined networks have aliases and fixed addresses, and bridge is not one".to_owned());
        }
        (self.network, self.mac, self.links) = (NetworkMode::Bridge, used.mac, used.links);
        Ok(())
    }

    /// Whether it has a network namespace of its own with more than loopback.
    pub fn is_bridged(&self) -> bool {
        self.network == NetworkMode::Bridge || !self.endpoints.is_empty()
    }

    /// Adds the ports of one `-p`. As in Docker, a range for a single target stands for any free port of it.
    pub fn publish(&mut self, mut ports: Vec<PortSpec>) {
        if let [first, .., last] = ports.as_slice()
            && first.target == last.target
        {
            self.range_ends
                .extend(last.published.map(|end| (self.ports.len(), end)));
            ports.truncate(1);
        }
        self.ports.append(&mut ports);
    }

    /// Removes the published ports of a container on the network `host` or `none`, as Docker does. Returns a warning if it
    /// had any.
    pub fn discard_unusable_ports(&mut self) -> Option<String> {
        let publishes = self.publish_all || !self.ports.is_empty();
        let is_unusable = !self.is_bridged() && matches!(self.network, NetworkMode::Predefined(_));
        (publishes && is_unusable).then(|| {
            (self.ports, self.publish_all) = (Vec::new(), false);
            format!(
                "published ports are discarded on the network {}",
                self.network
            )
        })
    }

    /// Returns Docker's `NetworkMode`: its first network.
    pub fn first_network(&self) -> String {
        let first = self
            .endpoints
            .first()
            .filter(|_| self.network != NetworkMode::Bridge);
        first.map_or_else(|| self.network.to_string(), |it| it.network.clone())
    }
}

impl Network {
    /// Whether it is a bridge of one node, which has no tunnel.
    pub fn is_bridge(&self) -> bool {
        self.vni == 0 && Predefined::of(self.id).is_none()
    }
}

/// Finds a bridge by its name, or else by the first 12 or more digits of its id. A shorter prefix could be the name of an
/// overlay.
pub fn find_bridge<'a>(
    mut bridges: impl Iterator<Item = &'a Network> + Clone,
    reference: &str,
) -> Option<&'a Network> {
    let named = bridges.clone().find(|it| it.spec.name == reference);
    named.or_else(|| {
        bridges.find(|it| reference.len() >= 12 && it.id.to_string().starts_with(reference))
    })
}

/// The network of a standalone container.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum NetworkMode {
    /// The node's egress bridge.
    #[default]
    Bridge,
    /// `host` or `none`.
    Predefined(Predefined),
    /// The network namespace of another container or of a task.
    Container(String),
}

impl FromStr for NetworkMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("container:")) {
            ("" | "default", _) => Ok(Self::Bridge),
            _ if crate::endpoint::is_default_bridge(text) => Ok(Self::Bridge),
            (_, Some(other)) if !other.is_empty() => Ok(Self::Container(other.to_owned())),
            _ => Predefined::named(text)
                .map(Self::Predefined)
                .ok_or_else(|| format!("\"{text}\" is not bridge, host, none or container:NAME")),
        }
    }
}

impl fmt::Display for NetworkMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bridge => f.write_str(BRIDGE),
            Self::Predefined(network) => f.write_str(network.name()),
            Self::Container(other) => write!(f, "container:{other}"),
        }
    }
}

/// The restart policy of a standalone container.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Restart {
    /// Never.
    #[default]
    No,
    /// After an exit code other than 0, at most this many times; 0 is unlimited.
    OnFailure(u32),
    /// After any exit. If a user stopped it, when the daemon starts.
    Always,
    /// After any exit, unless a user stopped it.
    UnlessStopped,
}

impl Restart {
    /// Returns Docker's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::OnFailure(_) => "on-failure",
            Self::Always => "always",
            Self::UnlessStopped => "unless-stopped",
        }
    }

    /// Returns the maximum number of restarts; 0 if there is no such limit.
    pub fn max_retries(self) -> u32 {
        match self {
            Self::OnFailure(limit) => limit,
            _ => 0,
        }
    }

    /// Whether it restarts a container that has exited by itself with `code` after that many `restarts`.
    pub fn applies(self, code: i32, restarts: u32) -> bool {
        match self {
            Self::No => false,
            Self::OnFailure(limit) => code != 0 && (limit == 0 || restarts < limit),
            Self::Always | Self::UnlessStopped => true,
        }
    }
}

impl FromStr for Restart {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let limit = text.strip_prefix("on-failure:").map(str::parse);
        match (text, limit) {
            ("" | "no", _) => Ok(Self::No),
            ("always", _) => Ok(Self::Always),
            ("unless-stopped", _) => Ok(Self::UnlessStopped),
            ("on-failure", _) => Ok(Self::OnFailure(0)),
            (_, Some(Ok(limit))) => Ok(Self::OnFailure(limit)),
            _ => Err(format!(
                "\"{text}\" is not a restart policy; use no, on-failure[:RETRIES], always or unless-stopped"
            )),
        }
    }
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.max_retries() {
            0 => f.write_str(self.name()),
            limit => write!(f, "{}:{limit}", self.name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_its_owner() {
        for random in [0, 7, u128::MAX - 1, u128::MAX] {
            let id = TaskId::standalone(random);
            assert!(id.is_standalone() && id.to_string().ends_with(ID_SUFFIX));
            assert!(!TaskId::new(random).is_standalone());
            assert_eq!(id.to_standalone(), id);
        }
    }

    #[test]
    fn policies_and_networks_are_written_as_they_are_read() {
        for text in [
            "no",
            "always",
            "unless-stopped",
            "on-failure",
            "on-failure:3",
        ] {
            assert_eq!(text.parse::<Restart>().unwrap().to_string(), text);
        }
        for text in ["always:3", "on-failure:", "on-failure:-1", "any"] {
            assert!(text.parse::<Restart>().is_err(), "{text}");
        }
        for text in ["bridge", "host", "none", "container:web"] {
            assert_eq!(text.parse::<NetworkMode>().unwrap().to_string(), text);
        }
        for text in ["container:", "backend"] {
            assert!(text.parse::<NetworkMode>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_bridges_can_be_combined() {
        let set = |names: &[&str]| {
            let mut options = StandaloneOptions::default();
            let uses = names.iter().map(|name| EndpointConfig::on(*name));
            options.set_networks(uses.collect()).ok()?;
            Some((options.network.to_string(), options.endpoints.len()))
        };
        assert_eq!(set(&[]), Some(("bridge".into(), 0)));
        assert_eq!(set(&["host"]), Some(("host".into(), 0)));
        assert_eq!(set(&["a", "b"]), Some(("none".into(), 2)));
        assert_eq!(set(&["a", "default"]), Some(("bridge".into(), 1)));
        assert_eq!(set(&["a", "none"]), None);
    }

    #[test]
    fn on_failure_counts_its_restarts() {
        for (limit, code, restarts, applies) in [
            (0, 0, 0, false),
            (0, 1, 99, true),
            (2, 1, 1, true),
            (2, 1, 2, false),
        ] {
            assert_eq!(Restart::OnFailure(limit).applies(code, restarts), applies);
        }
    }
}
