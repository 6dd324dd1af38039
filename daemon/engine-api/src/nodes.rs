//! Nodes.

use http::StatusCode;
use serde_json::{Value, json};
use skep_docker::read::{choice, finish_strictly};
use skep_proto::node::{Availability, Node};
use skep_proto::wire::{self, v1};

use crate::error::{Error, Result};
use crate::request::Call;
use crate::response::{Reply, empty, ok, without_nulls};
use crate::rpc::{self, request_id};
use crate::swarm;

/// `tls` is the cluster's. Clients compare a node's with it to follow a root rotation.
fn shown(entry: &v1::NodeEntry, tls: &Value) -> Result<Value> {
    let mut shown = skep_docker::node(entry).map_err(Error::internal)?;
    shown["UpdatedAt"] = shown["CreatedAt"].clone();
    let description = entry.node.as_ref().and_then(|it| it.description.as_ref());
    let drivers = description
        .into_iter()
        .flat_map(|it| skep_proto::volume_plugin::drivers(&it.labels));
    let plugins = std::iter::once(("Network", "overlay")).chain(drivers.map(|it| ("Volume", it)));
    shown["Description"]["Engine"]["Plugins"] = plugins
        .map(|(kind, name)| json!({ "Type": kind, "Name": name }))
        .collect();
    shown["Description"]["TLSInfo"] = match entry.rooted {
        Some(true) => tls.clone(),
        _ => json!({}),
    };
    Ok(without_nulls(shown))
}

pub async fn list(call: Call) -> Reply {
    let filters = call.filters(&["id", "name", "role", "membership", "label", "node.label"])?;
    filters.check("role", &["manager", "worker"])?;
    filters.check("membership", &["accepted", "pending"])?;
    let tls = swarm::tls_info(&swarm::cluster(&call.backend).await?.root)?;
    let mut nodes = Vec::new();
    for entry in call
        .backend
        .call(rpc::LIST_NODES, &Default::default())
        .await?
        .nodes
    {
        let node: Node = wire::message(entry.node.clone(), "node")?;
        if filters.prefix("id", &node.id.to_string())
            && (filters.prefix("name", &node.description.hostname)
                || filters.prefix("name", &node.spec.name))
            && filters.exact("role", &node.spec.role.to_string())
            && filters.exact("membership", "accepted")
            && filters.labels("label", &node.description.labels)
            && filters.labels("node.label", &node.spec.labels)
        {
            nodes.push(shown(&entry, &tls)?);
        }
    }
    ok(&nodes.into())
}

pub async fn inspect(call: Call) -> Reply {
    let entry = call
        .backend
        .call(rpc::GET_NODE, &rpc::get(&call.name))
        .await?;
    let tls = swarm::tls_info(&swarm::cluster(&call.backend).await?.root)?;
    ok(&shown(&entry, &tls)?)
}

pub async fn update(mut call: Call) -> Reply {
    let mut fields = call.fields().await?;
    let version = call.object_version()?;
    let entry = call
        .backend
        .call(rpc::GET_NODE, &rpc::get(&call.name))
        .await?;
    let node: Node = wire::message(entry.node, "node")?;
    if version != node.version {
        return Err(Error::out_of_sequence());
    }
    // Without this check, a partial spec would demote a manager or activate a drained node.
    let named = |key| fields.clone().text(key).is_some();
    if !named("Role") || !named("Availability") {
        return Err(Error::invalid(
            "Role and Availability are required; send the whole spec of the node",
        ));
    }
    let roles = [("worker", v1::Role::Worker), ("manager", v1::Role::Manager)];
    let availability = match (swarm::availability(&mut fields)?, node.spec.availability) {
        // Both are shown as `drain`.
        (v1::Availability::Drain, surge @ Availability::Surge) => surge.into(),
        (requested, _) => requested,
    };
    let spec = v1::NodeSpec {
        name: fields.text("Name").unwrap_or_default(),
        labels: fields.table("Labels"),
        role: choice(&mut fields, "Role", &roles)?.into(),
        availability: availability.into(),
    };
    finish_strictly("", fields)?;
    let request = v1::UpdateNodeRequest {
        request: request_id(),
        reference: node.id.to_string(),
        version: Some(version),
        spec: Some(spec),
    };
    call.backend
        .call(rpc::UPDATE_NODE, &request)
        .await
        .map_err(Error::of_update)?;
    empty(StatusCode::OK)
}

pub async fn remove(call: Call) -> Reply {
    let request = v1::RemoveNodeRequest {
        request: request_id(),
        reference: call.name.clone(),
        force: call.flag("force"),
    };
    call.backend.call(rpc::REMOVE_NODE, &request).await?;
    empty(StatusCode::OK)
}
