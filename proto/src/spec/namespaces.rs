//! The PID, IPC and user namespaces of a container, in the syntax of `--pid`, `--ipc` and `--userns`. Pure.

use std::fmt;
use std::str::FromStr;

/// The namespaces that a user can choose, besides the network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Namespaces {
    /// Which processes it sees.
    pub pid: PidMode,
    /// Whose System V objects, message queues and /dev/shm it uses.
    pub ipc: IpcMode,
    /// Whether its users are those of the node.
    pub user: UsernsMode,
}

/// A container's PID namespace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum PidMode {
    /// Its own.
    #[default]
    Private,
    /// The node's.
    Host,
    /// That of another container, by name or id.
    Container(String),
}

/// A container's IPC namespace and /dev/shm.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum IpcMode {
    /// Its own.
    #[default]
    Private,
    /// Its own, which other containers may join.
    Shareable,
    /// Its own, without /dev/shm.
    None,
    /// The node's.
    Host,
    /// That of another container, by name or id.
    Container(String),
}

/// A container's user namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UsernsMode {
    /// As the node's `userns-remap` setting says.
    #[default]
    Default,
    /// The node's.
    Host,
    /// One whose ids map to unprivileged ids of the node.
    Remap,
}

fn container_in(text: &str) -> Option<String> {
    let reference = text.strip_prefix("container:");
    reference.filter(|it| !it.is_empty()).map(str::to_owned)
}

impl FromStr for PidMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" | "private" => Ok(Self::Private),
            "host" => Ok(Self::Host),
            _ => container_in(text)
                .map(Self::Container)
                .ok_or_else(|| format!("\"{text}\" is not private, host or container:NAME")),
        }
    }
}

impl fmt::Display for PidMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Private => Ok(()),
            Self::Host => f.write_str("host"),
            Self::Container(other) => write!(f, "container:{other}"),
        }
    }
}

impl FromStr for IpcMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" | "private" => Ok(Self::Private),
            "shareable" => Ok(Self::Shareable),
            "none" => Ok(Self::None),
            "host" => Ok(Self::Host),
            _ => container_in(text).map(Self::Container).ok_or_else(|| {
                format!("\"{text}\" is not private, shareable, none, host or container:NAME")
            }),
        }
    }
}

impl fmt::Display for IpcMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Private => f.write_str("private"),
            Self::Shareable => f.write_str("shareable"),
            Self::None => f.write_str("none"),
            Self::Host => f.write_str("host"),
            Self::Container(other) => write!(f, "container:{other}"),
        }
    }
}

impl FromStr for UsernsMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" => Ok(Self::Default),
            "host" => Ok(Self::Host),
            "remap" => Ok(Self::Remap),
            _ => Err(format!("\"{text}\" is not host or remap")),
        }
    }
}

impl fmt::Display for UsernsMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => "",
            Self::Host => "host",
            Self::Remap => "remap",
        })
    }
}
