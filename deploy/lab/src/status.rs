//! The status of a lab and its machines.

use std::net::Ipv4Addr;

use super::options::NodeRole;

/// The current status of one machine of a lab.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct NodeStatus {
    /// `node-1` … `node-N`, or `outside`.
    pub name: String,
    /// The node's intended role; `None` for `outside`.
    pub role: Option<NodeRole>,
    /// Its address on the switch.
    pub address: Ipv4Addr,
    /// Whether its PID 1 is running.
    pub power: Power,
    /// Whether it is connected to the switch.
    pub cable: Cable,
    /// The machines that receive nothing from it.
    pub cut_to: Vec<String>,
    /// Whether its disk hangs.
    pub hung: bool,
    /// The status of its daemon.
    pub daemon: DaemonStatus,
}

/// Whether a machine is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Power {
    /// Its PID 1 is running.
    On,
    /// It was killed, or never started.
    Off,
}

/// Whether a machine is connected to the switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cable {
    /// Connected.
    Plugged,
    /// Disconnected at the switch: the node keeps its carrier but receives nothing.
    Cut,
}

/// The status of a node's daemon.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DaemonStatus {
    /// Running, with this pid inside the node.
    Running(u32),
    /// Not running; the text says how it last exited, if it ever ran.
    Stopped(Option<String>),
    /// The machine is off, or is one that never runs a daemon.
    Absent,
}

/// One entry of [`Lab::ls`](crate::Lab::ls).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct LabStatus {
    /// The lab's name.
    pub name: String,
    /// Its nodes and `outside`; empty if the lab is incomplete.
    pub nodes: Vec<NodeStatus>,
    /// Whether `up` completed; if not, only `down` works.
    pub whole: bool,
}
