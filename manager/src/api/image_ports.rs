//! Gives the routes that name no port the only one that their service's image exposes.

use std::collections::BTreeSet;

use skep_proto::image::RegistryAuth;
use skep_proto::level::Feature;
use skep_proto::option::IMAGE_PORT_LABEL;
use skep_proto::spec::ServiceSpec;
use tonic::Status;

use super::images::RESOLVE_TIMEOUT;
use super::{Control, require};
use crate::state::State;

impl Control {
    /// Sets or removes [`IMAGE_PORT_LABEL`] in a spec whose image is resolved, and which its caller may use.
    pub(super) async fn note_image_port(
        &self,
        state: &State,
        spec: &mut ServiceSpec,
        old: Option<&ServiceSpec>,
        auth: Option<&RegistryAuth>,
    ) -> Result<(), Status> {
        if !(spec.options().routing.needs_image_port && spec.can_have_routes()) {
            if spec.labels.contains_key(IMAGE_PORT_LABEL) {
                spec.labels.remove(IMAGE_PORT_LABEL);
            }
            return Ok(());
        }
        require(state, Feature::ImagePorts)?;

        let image = &spec.task.container.image;
        let same = old.filter(|old| old.task.container.image == *image);
        let port = match same.and_then(|old| old.labels.get(IMAGE_PORT_LABEL)) {
            Some(port) => port.clone(),
            None => {
                let exposed = self.exposed_ports(state, spec, auth).await;
                let port = exposed.and_then(|exposed| only_port(&exposed));
                let port = port.map_err(|reason| {
                    Status::failed_precondition(format!(
                        "a route of service {} needs the port of the tasks, because {reason}; add it to the route, as in ,port=8000",
                        spec.name
                    ))
                })?;
                port.to_string()
            }
        };
        spec.labels.insert(IMAGE_PORT_LABEL.to_owned(), port);
        Ok(())
    }

    /// Asks the nodes, and then the registry.
    async fn exposed_ports(
        &self,
        state: &State,
        spec: &ServiceSpec,
        auth: Option<&RegistryAuth>,
    ) -> Result<Vec<String>, NoPort> {
        let image = &spec.task.container.image;
        let digest = image.digest.ok_or(NoPort::Unresolved)?;
        let relay = self.nodes.relay();
        if let Some(found) = relay
            .inspect_image(state, digest, |found| found.has_ports)
            .await
        {
            return Ok(found.exposed_ports);
        }

        let name = image.to_string();
        let asking = self.resolver.exposed_ports(&name, auth);
        let found = tokio::time::timeout(RESOLVE_TIMEOUT, asking).await;
        let found =
            found.map_err(|_| NoPort::Unreadable("its registry does not respond".to_owned()))?;
        found.map_err(|error| NoPort::Unreadable(error.to_string()))
    }
}

/// Why an image does not tell the port.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
enum NoPort {
    #[error("each node resolves its image itself")]
    Unresolved,
    #[error("its image cannot be read: {0}")]
    Unreadable(String),
    #[error("its image exposes no TCP port")]
    Unexposed,
    #[error("its image exposes several: {0}")]
    Several(String),
}

fn only_port(exposed: &[String]) -> Result<u16, NoPort> {
    let numbers = exposed.iter().map(|port| port.trim_suffix("/tcp"));
    let ports = numbers.filter_map(|number| number.parse::<u16>().ok());
    let ports: BTreeSet<u16> = ports.filter(|port| *port != 0).collect();
    match Vec::from_iter(ports)[..] {
        [] => Err(NoPort::Unexposed),
        [port] => Ok(port),
        ref several => {
            let texts = several.iter().take(10).map(ToString::to_string);
            Err(NoPort::Several(Vec::from_iter(texts).join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_tcp_port_is_taken() {
        for (exposed, expected) in [
            (&["8000/tcp"][..], Ok(8000)),
            (&["80", "80/tcp", "53/udp"], Ok(80)),
            (&["53/udp"], Err(NoPort::Unexposed)),
            (
                &["443/tcp", "80/tcp"],
                Err(NoPort::Several("80, 443".to_owned())),
            ),
        ] {
            let exposed = Vec::from_iter(exposed.iter().map(ToString::to_string));
            assert_eq!(only_port(&exposed), expected);
        }
    }
}
