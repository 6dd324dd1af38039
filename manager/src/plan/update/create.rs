//! Builds a service from its first spec. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::login::Logins;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::ServiceSpec;

use super::revise::{Author, first_revision};

/// Builds a new service.
pub(crate) fn new_service(
    id: ServiceId,
    spec: Arc<ServiceSpec>,
    logins: Logins,
    author: Author,
) -> Service {
    Service {
        id,
        version: 0,
        created: author.at,
        updated: author.at,
        revision: 1,
        template: 1,
        templates: BTreeMap::from([(1, Arc::new(spec.task.clone()))]),
        vips: BTreeMap::new(),
        ports: named_ports(&spec),
        removed: None,
        logins,
        history: vec![first_revision(&spec, author)],
        update: None,
        moving: BTreeSet::new(),
        rebalance: None,
        scale_reason: String::new(),
        condition: None,
        spec,
    }
}

/// Returns the ports that the user published explicitly; the manager allocates the others.
fn named_ports(spec: &ServiceSpec) -> Vec<PortBinding> {
    let named = spec.ports.iter().filter_map(|port| {
        Some(PortBinding {
            protocol: port.protocol,
            target: port.target,
            published: port.published?,
            mode: port.mode,
        })
    });
    named.collect()
}
