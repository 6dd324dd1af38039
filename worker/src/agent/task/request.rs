//! Converts an assigned task to a request for its container. Pure.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use skep_proto::assignment::{AssignedAttachment, AssignedTask};
use skep_proto::network::Predefined;

use crate::containers::ContainerRequest;

/// Returns the request for a task's container. Templates are not expanded here.
pub(crate) fn container_request(task: &AssignedTask) -> ContainerRequest {
    ContainerRequest {
        id: task.id,
        name: task.container_name(),
        spec: task.spec.container.clone(),
        limits: task.spec.limits,
        reservations: task.spec.reservations,
        log: task.spec.log.clone(),
        owner_labels: BTreeMap::from([
            ("skep.task".to_owned(), task.id.to_string()),
            ("skep.service".to_owned(), task.service.to_string()),
            ("skep.service.name".to_owned(), task.service_name.clone()),
        ]),
        auth: task.auth.clone(),
        addresses: own_addresses(&task.attachments),
        host_network: task.spec.predefined_network() == Some(Predefined::Host),
        joins: Default::default(),
        kept_volumes: (task.data.as_ref())
            .map(|data| data.volumes.clone())
            .unwrap_or_default(),
    }
}

/// Returns the addresses of a task's host name. Ingress addresses are a last resort, since other tasks cannot reach
/// them.
fn own_addresses(attachments: &[AssignedAttachment]) -> Vec<Ipv4Addr> {
    let (ingress, networks): (Vec<_>, Vec<_>) = attachments.iter().partition(|one| one.ingress);
    let own = match networks.is_empty() {
        true => ingress,
        false => networks,
    };
    own.iter().map(|one| one.address).collect()
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::NetworkId;
    use skep_proto::task::TaskState;

    use super::*;
    use crate::agent::tests::{TASK, task};

    #[test]
    fn name_and_labels_identify_the_task_and_its_service() {
        let task = task(TaskState::Running);
        let request = container_request(&task);
        assert_eq!(request.name, format!("web.1.{TASK}"));
        let labels = request.owner_labels;
        assert_eq!(labels["skep.task"], TASK.to_string());
        assert_eq!(labels["skep.service"], task.service.to_string());
        assert_eq!(labels["skep.service.name"], "web");
    }

    #[test]
    fn the_ingress_address_is_used_only_if_there_is_no_other() {
        let on = |network: u8, ingress| AssignedAttachment {
            network: NetworkId::new(1),
            address: Ipv4Addr::new(10, network, 0, 2),
            subnet: "10.0.0.0/8".parse().unwrap(),
            aliases: Vec::new(),
            ingress,
        };
        let all = [on(0, true), on(1, false), on(2, false)];
        assert!(own_addresses(&[]).is_empty());
        assert_eq!(own_addresses(&all[..1]), [all[0].address]);
        assert_eq!(own_addresses(&all), [all[1].address, all[2].address]);
    }
}
