//! Nodes.

use http::StatusCode;
use serde_json::Value;
use skep_docker::model::{Empty, Model, NodeSpec, to_json};
use skep_docker::read::named;
use skep_proto::node::{Availability, Node, Role};
use skep_proto::wire;

use crate::access::Access;
use crate::error::{Error, Result};
use crate::models::{NodePlugin, TlsInfo};
use crate::phrases::Phrase;
use crate::request::Call;
use crate::response::{Reply, empty, ok, without_nulls};
use crate::rpc::{self, Backend};
use crate::swarm;

/// `tls` is the cluster's. Clients compare a node's with it to follow a root rotation.
fn shown(entry: &wire::NodeEntry, tls: &TlsInfo, access: Access) -> Result<Value> {
    let mut shown = skep_docker::node(entry).map_err(Error::internal)?;
    shown["UpdatedAt"] = shown["CreatedAt"].clone();
    let description = entry.node.as_ref().and_then(|it| it.description.as_ref());
    let drivers = description
        .into_iter()
        .flat_map(|it| skep_proto::volume_plugin::drivers(&it.labels));
    let plugins = std::iter::once(("Network", "overlay")).chain(drivers.map(|it| ("Volume", it)));
    shown["Description"]["Engine"]["Plugins"] = plugins
        .map(|(kind, name)| {
            to_json(&NodePlugin {
                kind,
                name: name.into(),
            })
        })
        .collect();
    shown["Description"]["TLSInfo"] = match entry.rooted {
        Some(true) => to_json(tls),
        _ => to_json(&Empty::new()),
    };
    crate::discovery::restrict(access, "Node", &mut shown);
    Ok(without_nulls(shown))
}

pub async fn list(call: Call) -> Reply {
    let filters = call.filters(&["id", "name", "role", "membership", "label", "node.label"])?;
    filters.check("role", &["manager", "worker"])?;
    filters.check("membership", &["accepted", "pending"])?;
    let tls = swarm::tls_info(&swarm::cluster(&call.backend).await?.root)?;
    let mut nodes = Vec::new();
    for entry in call.backend.query(rpc::LIST_NODES).await?.nodes {
        let node: Node = wire::message(entry.node.clone(), "node")?;
        if filters.prefix("id", &node.id.to_string())
            && (filters.prefix("name", &node.description.hostname)
                || filters.prefix("name", &node.spec.name))
            && filters.exact("role", &node.spec.role.to_string())
            && filters.exact("membership", "accepted")
            && filters.labels("label", &node.description.labels)
            && filters.labels("node.label", &node.spec.labels)
        {
            nodes.push(shown(&entry, &tls, call.access)?);
        }
    }
    ok(&nodes)
}

pub async fn inspect(call: Call) -> Reply {
    let entry = call
        .backend
        .call(rpc::GET_NODE, &rpc::get(&call.name))
        .await?;
    let tls = swarm::tls_info(&swarm::cluster(&call.backend).await?.root)?;
    ok(&shown(&entry, &tls, call.access)?)
}

/// Fails if there is only one manager, with the words that scripts look for.
async fn check_other_manager(backend: &Backend) -> Result<()> {
    let nodes = backend.query(rpc::LIST_NODES).await?.nodes;
    let specs = nodes.into_iter().filter_map(|it| it.node?.spec);
    if specs.filter(|it| it.role() == wire::Role::Manager).count() < 2 {
        return Err(Error::invalid(
            "attempting to demote the last manager of the swarm; first use: docker node promote NODE",
        ));
    }
    Ok(())
}

pub async fn update(mut call: Call) -> Reply {
    let fields = call.fields().await?;
    let version = call.object_version()?;
    let entry = call
        .backend
        .call(rpc::GET_NODE, &rpc::get(&call.name))
        .await?;
    let node: Node = wire::message(entry.node, "node")?;
    if version != node.version {
        return Err(Error::out_of_sequence());
    }
    let written = NodeSpec::read_strictly(fields)?;
    // Without this check, a partial spec would demote a manager or activate a drained node.
    if written.role.is_empty() || written.availability.is_empty() {
        return Err(Error::invalid(
            "Role and Availability are required; send the whole spec of the node",
        ));
    }
    let roles = [
        ("worker", wire::Role::Worker),
        ("manager", wire::Role::Manager),
    ];
    let requested = named(
        "Availability",
        &written.availability,
        &swarm::AVAILABILITIES,
    )?;
    let availability = match (requested, node.spec.availability) {
        // Both are shown as `drain`.
        (wire::Availability::Drain, surge @ Availability::Surge) => surge.into(),
        (requested, _) => requested,
    };
    let spec = wire::NodeSpec {
        name: written.name.unwrap_or_default(),
        labels: written.labels,
        role: named("Role", &written.role, &roles)?.into(),
        availability: availability.into(),
    };
    if node.spec.role == Role::Manager && spec.role() == wire::Role::Worker {
        check_other_manager(&call.backend).await?;
    }
    let request = wire::UpdateNodeRequest {
        reference: node.id.to_string(),
        version: Some(version),
        spec: Some(spec),
        ..Default::default()
    };
    call.backend
        .call(rpc::UPDATE_NODE, &request)
        .await
        .map_err(Error::of_update)?;
    empty(StatusCode::OK)
}

pub async fn remove(call: Call) -> Reply {
    let request = wire::RemoveNodeRequest {
        reference: call.name.clone(),
        force: call.flag("force"),
        ..Default::default()
    };
    let refusal = match call.backend.call(rpc::REMOVE_NODE, &request).await {
        Ok(_) => return empty(StatusCode::OK),
        Err(error) if error.is_refusal() => error,
        Err(error) => return Err(error),
    };

    let lookup = rpc::get(&call.name);
    let entry = call.backend.call(rpc::GET_NODE, &lookup).await?;
    let node: Node = wire::message(entry.node, "node")?;
    let reason = if node.spec.role == Role::Manager {
        "is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"
    } else {
        "is not down and can't be removed"
    };
    Err(Phrase::precondition(&format!("node {} {reason}", node.id)).start(refusal))
}
