//! The `skep volume` commands for the copies on all nodes, and what other commands say about those.

use std::process::ExitCode;

use serde::Serialize;
use skep_client::{Code, rpc};
use skep_proto::time::WallTime;
use skep_proto::wire::{self, CopyStatus, VolumeLoss};

use super::args::{RmArgs, UseArgs};
use crate::args::objects::ListArgs;
use crate::commands::client::Client;
use crate::commands::node_lookup;
use crate::commands::objects::for_each;
use crate::commands::rows::{ago, time};
use crate::output::{self, Column};

/// A copy of a volume in a list.
#[derive(Serialize, Debug)]
struct CopyRow {
    name: String,
    node: String,
    node_down: bool,
    /// `current`, `standby`, `outdated`, `unused`, `shared`, `lost` or `new`.
    status: String,
    /// As SERVICE.SLOT.
    users: Vec<String>,
    /// Whether a task is assigned to it.
    in_use: bool,
    /// When a task last started or stopped on it, in RFC 3339; empty if none has.
    last_use: String,
    /// A standby copy has all writes before this time, in RFC 3339; empty for other copies, and until its first refresh has ended.
    captured: String,
    /// Why the last refresh of a standby copy has failed.
    error: String,
}

impl CopyRow {
    fn of(copy: wire::VolumeCopy) -> Self {
        let status = copy
            .status()
            .as_str_name()
            .trim_start_matches("COPY_STATUS_");
        let time = |millis: Option<u64>| {
            millis
                .map(WallTime::from_unix_millis)
                .map(time)
                .unwrap_or_default()
        };
        Self {
            status: status.to_lowercase(),
            name: copy.name,
            node: copy.node,
            node_down: copy.node_down,
            users: copy.users.into_iter().map(|it| it.name).collect(),
            in_use: copy.in_use,
            last_use: time(copy.last_use_ms),
            captured: time(copy.captured_ms),
            error: copy.error,
        }
    }
}

const COLUMNS: &[Column<CopyRow>] = &[
    ("VOLUME NAME", |row, _| row.name.clone()),
    ("NODE", |row, _| {
        format!("{}{}", row.node, if row.node_down { " (down)" } else { "" })
    }),
    ("STATUS", |row, _| row.status.clone()),
    ("USED BY", |row, _| row.users.join(", ")),
    ("LAST USE", |row, _| {
        match (row.in_use, row.last_use.as_str()) {
            (true, _) => "in use".to_owned(),
            _ if !row.captured.is_empty() => format!("captured {}", ago(&row.captured)),
            _ if row.status == "standby" => "no data yet".to_owned(),
            (false, "") => String::new(),
            (false, at) => ago(at),
        }
    }),
];

/// Lists copies for a notice, without waiting for a leader. A worker and a token without that right give none.
async fn known(client: &Client, name: &str, node: &str) -> wire::ListCopiesResponse {
    let message = wire::ListCopiesRequest {
        name: name.to_owned(),
        node: node.to_owned(),
    };
    let response = client.once().call(rpc::LIST_COPIES, &message).await;
    response.unwrap_or_default()
}

pub(super) async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let response = client.query(rpc::LIST_COPIES).await?;
    let rows: Vec<CopyRow> = response.copies.into_iter().map(CopyRow::of).collect();
    output::named(&rows, COLUMNS, |row| &row.name, &args)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn use_copy(client: &Client, args: UseArgs) -> anyhow::Result<ExitCode> {
    let node = match &args.node {
        Some(node) => node_lookup::reference(client, node).await?,
        None => String::new(),
    };
    let message = wire::UseCopyRequest {
        name: args.name.clone(),
        node,
        service: args.service.unwrap_or_default(),
        empty: args.empty,
        ..Default::default()
    };
    let response = client.call(rpc::USE_COPY, &message).await?;
    let users = match response.users.as_slice() {
        [] => "the next service that mounts it".to_owned(),
        users => users.join(", "),
    };
    let what = if args.empty {
        "A new volume"
    } else {
        "The copy"
    };
    output::notice(&format!(
        "{what} on {} is now current for {users}.",
        response.node
    ));
    for other in &response.other_volumes {
        output::notice(&format!(
            "So is its copy of volume {other}, which the same tasks mount."
        ));
    }
    output::line(&args.name)?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn rm(client: &Client, args: &RmArgs, node: &str) -> anyhow::Result<ExitCode> {
    // With --force, an unknown node must not pass for a missing volume. A stack token may look no node up.
    let node = &node_lookup::reference(client, node).await?;
    let may_be_missing = args.force && node_lookup::get(client, node).await.is_ok();
    for_each(&args.volumes, |name| async move {
        let message = wire::RemoveCopyRequest {
            name: name.clone(),
            node: node.clone(),
        };
        let removed = client.call(rpc::REMOVE_COPY, &message);
        match removed.await {
            Err(error) if may_be_missing && error.code == Code::NotFound => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Ok(output::line(&name)?),
        }
    })
    .await
}

/// Returns the current copies on a node: the volume, the host name, a slot that uses it and what becomes of that.
async fn users_on(client: &Client, node: &str) -> Vec<(String, String, String, VolumeLoss)> {
    let copies = known(client, "", node).await.copies.into_iter();
    let copies = copies.filter(|it| it.status() == CopyStatus::Current);
    let users = copies.flat_map(|copy| {
        // The anonymous volumes that no slot waits for are the caches of replicas.
        let users = copy.users.into_iter().filter(move |user| {
            user.on_loss() == VolumeLoss::Wait
                || user.on_loss() == VolumeLoss::Empty && !copy.is_anonymous
        });
        users.map(move |it| {
            (
                copy.name.clone(),
                copy.node.clone(),
                it.name.clone(),
                it.on_loss(),
            )
        })
    });
    users.collect()
}

/// Returns the warnings for a drain of a node.
pub(in crate::commands) async fn drain_warnings(client: &Client, node: &str) -> Vec<String> {
    let users = users_on(client, node).await.into_iter();
    let warnings = users.map(|(volume, node, user, on_loss)| {
        let effect = match on_loss {
            VolumeLoss::Empty => format!(
                "starts on another node without that data. To go back to it, make the node active and run: skep volume \
                 use {volume} --service {user} --node {node}. A drain with --move-volumes avoids this"
            ),
            _ => format!("waits until the node is active again. To take it along: skep node drain --move-volumes {node}"),
        };
        format!("Warning: volume {volume} stays on {node}, and {user} {effect}")
    });
    warnings.collect()
}

/// Returns the warnings for the removal of a node.
pub(in crate::commands) async fn removal_warnings(client: &Client, node: &str) -> Vec<String> {
    let users = users_on(client, node).await;
    let mut standbys = Vec::new();
    for (volume, ..) in &users {
        let copies = known(client, volume, "").await.copies.into_iter();
        standbys.extend(copies.filter(|copy| copy.status() == CopyStatus::Standby));
    }

    let warnings = users.into_iter().map(|(volume, node, user, on_loss)| {
        let effect = match on_loss {
            VolumeLoss::Empty => "starts on another node with an empty volume".to_owned(),
            _ if standbys.iter().any(|copy| copy.name == volume) => {
                format!("waits until you promote its standby copy with: skep volume promote {volume}")
            }
            _ => format!(
                "waits until you choose another copy with: skep volume use {volume} --service {user} --node NODE, or \
                 an empty volume with: skep volume use {volume} --service {user} --empty"
            ),
        };
        format!("Warning: the current copy of volume {volume} was on {node}, and stays on that machine. {user} {effect}")
    });
    warnings.collect()
}

/// Says how to make a volume that was just restored on this node the current one, if it is not.
pub(super) async fn advise_after_restore(client: &Client, name: &str) {
    let Ok(status) = client.query(rpc::STATUS).await else {
        return;
    };
    let role = status.role();
    let host = &status.hostname;
    let advice = format!("to use this one: skep volume use {name} --node {host}");
    if role == wire::Role::Worker {
        output::notice(&format!(
            "A service that has used another copy of this volume keeps that one; on a manager, {advice}"
        ));
    } else if role == wire::Role::Manager {
        let copies = known(client, name, "").await.copies;
        if let Some(copy) = copies
            .iter()
            .find(|it| it.node != *host && !it.users.is_empty())
        {
            output::notice(&format!(
                "Warning: services keep using, or waiting for, the copy on {}; {advice}",
                copy.node
            ));
        }
    }
}
