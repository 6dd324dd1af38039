//! Reads the values of the `--*-rm` flags. Each accepts a short form and whatever its `--*-add` accepts.

use skep_proto::spec::{PortSpec, Protocol, PublishMode};

use super::{container, file};

/// Published ports to remove; what was not written matches anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Port {
    target: u16,
    protocol: Protocol,
    published: Option<u16>,
    mode: Option<PublishMode>,
}

impl Port {
    /// Removes what it names from `ports`. A published number that no port has names one that a manager chose.
    pub(crate) fn remove_from(&self, ports: &mut Vec<PortSpec>) {
        let alike = |port: &PortSpec| {
            (port.target, port.protocol) == (self.target, self.protocol)
                && self.mode.is_none_or(|mode| mode == port.mode)
        };
        let exact = ports
            .iter()
            .any(|it| alike(it) && it.published == self.published);
        let published = self.published.filter(|_| exact);
        ports.retain(|it| !(alike(it) && (self.published.is_none() || it.published == published)));
    }
}

/// A port, or a range of them.
pub(crate) type Ports = Vec<Port>;

/// Reads `TARGET[/PROTOCOL]`, or any form of `--publish`.
///
/// # Errors
/// Says what is not understood.
pub(crate) fn ports(text: &str) -> Result<Ports, String> {
    if let Ok((target, protocol)) = super::target_port(text) {
        return Ok(vec![Port {
            target,
            protocol,
            published: None,
            mode: None,
        }]);
    }
    let names_mode = text
        .split(',')
        .any(|it| it.trim_start().starts_with("mode"));
    let ports = super::ports(text)?.into_iter().map(|port| Port {
        target: port.target,
        protocol: port.protocol,
        published: port.published,
        mode: names_mode.then_some(port.mode),
    });
    Ok(ports.collect())
}

/// Reads `NAME` or `NAME=VALUE` as the name.
///
/// # Errors
/// When the name is empty.
pub(crate) fn name(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some(("", _)) => Err(format!("\"{text}\" has no name before the =")),
        Some((name, _)) => Ok(name.to_owned()),
        None => Ok(text.to_owned()),
    }
}

/// Reads any form of `--network` as the network's name.
///
/// # Errors
/// Says what is not understood.
pub(crate) fn network(text: &str) -> Result<String, String> {
    super::network(text).map(|network| network.name)
}

/// Reads a path, or any form of `--mount`, as the target.
///
/// # Errors
/// Says what is not understood.
pub(crate) fn mount(text: &str) -> Result<String, String> {
    match !text.starts_with('/') && text.contains('=') {
        true => super::mount::mount(text).map(|mount| mount.target),
        false => Ok(text.to_owned()),
    }
}

/// Reads a path, or any form of `--device`, as the path inside the container.
///
/// # Errors
/// Says what is not understood.
pub(crate) fn device(text: &str) -> Result<String, String> {
    match text.contains(':') {
        true => container::device(text).map(|device| device.target),
        false => Ok(text.to_owned()),
    }
}

/// Checks a name, or any form of `--secret` and `--config`.
///
/// # Errors
/// Says what is not understood.
pub(crate) fn stored(text: &str) -> Result<String, String> {
    file::file_options(text).map(|_| text.to_owned())
}
