//! Standalone containers.

use super::endpoint::{links, mac, mac_text};
use super::{WireError, list, message, number};
use crate::standalone::{StandaloneOptions, StandaloneSpec};
use crate::wire;

impl From<&StandaloneSpec> for wire::StandaloneSpec {
    fn from(spec: &StandaloneSpec) -> Self {
        Self {
            task: Some((&spec.task).into()),
            options: Some((&spec.options).into()),
        }
    }
}

impl TryFrom<wire::StandaloneSpec> for StandaloneSpec {
    type Error = WireError;

    fn try_from(spec: wire::StandaloneSpec) -> Result<Self, WireError> {
        Ok(Self {
            task: message(spec.task, "task")?,
            options: message(spec.options, "options")?,
        })
    }
}

impl From<&StandaloneOptions> for wire::StandaloneOptions {
    fn from(options: &StandaloneOptions) -> Self {
        Self {
            network: options.network.to_string(),
            endpoints: options.endpoints.iter().map(Into::into).collect(),
            mac: mac_text(options.mac),
            links: options.links.iter().map(ToString::to_string).collect(),
            exposed: options.exposed.clone(),
            ports: options.ports.iter().map(Into::into).collect(),
            publish_all: options.publish_all,
            restart: options.restart.to_string(),
            auto_remove: options.auto_remove,
            open_stdin: options.open_stdin,
            stdin_once: options.stdin_once,
            written: options.written.clone(),
            terminal: options.terminal.map(|(rows, columns)| wire::TerminalSize {
                rows: rows.into(),
                columns: columns.into(),
            }),
            volumes_from: options.volumes_from.clone(),
            create_sources: options.create_sources.clone(),
            range_ends: options
                .range_ends
                .iter()
                .map(|(index, end)| (*index as u64, (*end).into()))
                .collect(),
            host_uts: options.host_uts,
            domainname: options.domainname.clone(),
            device_rules: options
                .device_rules
                .iter()
                .map(ToString::to_string)
                .collect(),
        }
    }
}

impl TryFrom<wire::StandaloneOptions> for StandaloneOptions {
    type Error = WireError;

    fn try_from(options: wire::StandaloneOptions) -> Result<Self, WireError> {
        let terminal = match options.terminal {
            Some(size) => Some((
                number(size.rows, "terminal.rows")?,
                number(size.columns, "terminal.columns")?,
            )),
            None => None,
        };
        let ends = options.range_ends.into_iter().map(|(index, end)| {
            Ok((
                usize::try_from(index).unwrap_or(usize::MAX),
                number(end, "range_ends")?,
            ))
        });
        let rules: Result<_, String> = options.device_rules.iter().map(|it| it.parse()).collect();
        let (network, restart) = (options.network.parse(), options.restart.parse());
        Ok(Self {
            network: network.map_err(|reason: String| WireError::new("network", reason))?,
            endpoints: list(options.endpoints, "endpoints")?,
            mac: mac(&options.mac)?,
            links: links(&options.links)?,
            exposed: options.exposed,
            ports: list(options.ports, "ports")?,
            publish_all: options.publish_all,
            restart: restart.map_err(|reason: String| WireError::new("restart", reason))?,
            auto_remove: options.auto_remove,
            open_stdin: options.open_stdin,
            stdin_once: options.stdin_once,
            written: options.written,
            terminal,
            volumes_from: options.volumes_from,
            create_sources: options.create_sources,
            range_ends: ends.collect::<Result<_, WireError>>()?,
            host_uts: options.host_uts,
            domainname: options.domainname,
            device_rules: rules.map_err(|reason| WireError::new("device_rules", reason))?,
        })
    }
}
