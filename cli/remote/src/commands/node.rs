//! `skep node`.

pub(super) mod drain;
mod maintain;

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::Context;
use skep_client::{Code, rpc};
use skep_proto::host_problem::HostProblem;
use skep_proto::ids::NodeId;
use skep_proto::node::{Availability, Node, NodeSpec, Role};
use skep_proto::wire;

use super::client::Client;
use super::node_lookup::{get, reference};
use super::objects::{for_each, labels};
use super::rows::{NodeRow, capital};
use super::swarm::args::{NodePsArgs, NodeRequest, NodeRmArgs, NodeUpdateArgs, RoleArg};
use super::volume::cluster;
use super::{docker, task_list};
use crate::args::objects::{InspectArgs, ListArgs};
use crate::output::{self, Column, ListLayout};

/// The maximum number of attempts to update a node that keeps changing.
const MAX_ATTEMPTS: u32 = 5;

/// Replaces the message of a node that is down in its turn. The list shows no other message of such a node.
const IN_MAINTENANCE: &str = "maintenance";

/// Runs a `skep node` command.
pub(crate) async fn run(client: &Client, command: NodeRequest) -> anyhow::Result<ExitCode> {
    match command {
        NodeRequest::Ls(args) => ls(client, args).await,
        NodeRequest::Inspect(args) => inspect(client, args).await,
        NodeRequest::Ps(args) => ps(client, args).await,
        NodeRequest::Update(args) => update(client, args).await,
        NodeRequest::Promote(args) => assign(client, &args.nodes, Role::Manager).await,
        NodeRequest::Demote(args) => assign(client, &args.nodes, Role::Worker).await,
        NodeRequest::Rm(args) => rm(client, args).await,
        NodeRequest::Drain(args) if args.plan => drain::plan(client, &args).await,
        NodeRequest::Drain(args) => drain::run(client, args).await,
        NodeRequest::Maintain(args) => maintain::run(client, args).await,
    }
}

const COLUMNS: &[Column<NodeRow>] = &[
    // As in Docker, an asterisk marks the local node.
    ("ID", |row, width| {
        let star = if row.own { " *" } else { "" };
        format!("{}{star}", width.id(&row.id))
    }),
    ("HOSTNAME", |row, _| row.name.clone()),
    ("STATUS", |row, _| {
        let state = capital(&row.state);
        if !row.disk_fault.is_empty() {
            format!("{state} (disk fault)")
        } else if row.state == "ready" && !row.network_fault.is_empty() {
            format!("{state} (network fault)")
        } else if row.state == "ready" && !row.message.is_empty() || row.message == IN_MAINTENANCE {
            format!("{state} ({})", row.message)
        } else if let Some(problem) = HostProblem::read(&row.engine_labels).keys().next()
            && row.state == "ready"
        {
            format!("{state} ({problem})")
        } else {
            state
        }
    }),
    ("AVAILABILITY", |row, _| capital(&row.availability)),
    ("MANAGER STATUS", |row, _| capital(&row.manager)),
    ("ADDRESS", |row, _| row.address.clone()),
    ("TASKS", |row, _| row.running.to_string()),
    ("ENGINE VERSION", |row, _| row.engine.clone()),
];

const FIELDS: &[Column<NodeRow>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("TLS STATUS", |row, _| {
        row.tls
            .split(' ')
            .map(capital)
            .collect::<Vec<_>>()
            .join(" ")
    }),
];

async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let response = client.query(rpc::LIST_NODES).await?;
    let mut rows = response
        .nodes
        .into_iter()
        .map(NodeRow::read)
        .collect::<anyhow::Result<Vec<_>>>()?;
    find_own(client, &mut rows).await;
    mark_maintenance(client, &mut rows).await;
    rows.sort_by(|a, b| a.name.cmp(&b.name).then(a.id.cmp(&b.id)));
    let layout = ListLayout {
        columns: COLUMNS,
        fields: FIELDS,
    };
    output::list(&rows, layout, |row| &row.id, &args)?;
    Ok(ExitCode::SUCCESS)
}

/// Marks the nodes that are down in their maintenance turn.
async fn mark_maintenance(client: &Client, rows: &mut [NodeRow]) {
    if rows.iter().all(|row| row.state == "ready") {
        return;
    }
    let response = client.once().query(rpc::LIST_TURNS).await;
    let turns = response.unwrap_or_default().turns;
    let nodes = turns
        .iter()
        .filter_map(|turn| wire::id::<NodeId>(&turn.node, "node").ok());
    let nodes = BTreeSet::from_iter(nodes.map(|node| node.to_string()));
    for row in rows {
        if row.state != "ready" && nodes.contains(&row.id) {
            IN_MAINTENANCE.clone_into(&mut row.message);
        }
    }
}

/// Marks the local node. With a remote context, no node is marked.
async fn find_own(client: &Client, rows: &mut [NodeRow]) {
    let own = reference(client, "self").await.ok();
    for row in rows {
        row.own = own.as_ref() == Some(&row.id);
    }
}

async fn inspect(client: &Client, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let (mut rows, mut details) = (Vec::new(), Vec::new());
    for text in &args.objects {
        let entry = get(client, text).await?;
        details.push(docker::node(&entry)?);
        rows.push(NodeRow::read(entry)?);
    }
    find_own(client, &mut rows).await;
    output::inspected(&rows, &details, args.form())?;
    Ok(ExitCode::SUCCESS)
}

async fn ps(client: &Client, args: NodePsArgs) -> anyhow::Result<ExitCode> {
    let mut nodes = Vec::new();
    for text in &args.nodes {
        nodes.push(reference(client, text).await?);
    }
    task_list::list(
        client,
        wire::ListTasksRequest {
            nodes,
            ..Default::default()
        },
        &args.list,
        args.naming.into(),
    )
    .await
}

async fn update(client: &Client, args: NodeUpdateArgs) -> anyhow::Result<ExitCode> {
    // Asked before the tasks leave.
    let mut warnings = Vec::new();
    if args
        .availability
        .is_some_and(|availability| Availability::from(availability).drains())
    {
        warnings = drain::warnings(client, &reference(client, &args.node).await?, true).await?;
    }

    // Labels and roles decide which nodes run a proxy.
    let changed = change(client, &args.node, |spec| edit(spec, &args));
    let before = if args.availability.is_none() {
        super::route::with_new_warnings(client, changed).await?
    } else {
        changed.await?
    };
    if !before.spec.availability.drains() {
        warnings.iter().for_each(|text| output::notice(text));
    }
    output::line(&args.node)?;
    Ok(ExitCode::SUCCESS)
}

fn edit(spec: &mut NodeSpec, args: &NodeUpdateArgs) -> anyhow::Result<()> {
    match args.role {
        Some(RoleArg::Manager) => spec.role = Role::Manager,
        Some(RoleArg::Worker) => spec.role = Role::Worker,
        None => {}
    }
    if let Some(availability) = args.availability {
        spec.availability = availability.into();
    }
    for name in &args.label_rm {
        if spec.labels.remove(name).is_none() {
            anyhow::bail!("--label-rm {name}: node {} has no such label", args.node);
        }
    }
    spec.labels.extend(labels(&args.label_add)?);
    Ok(())
}

/// Updates a node's spec, retrying on a version conflict, such as from a status report. Returns the node before the
/// update.
pub(super) async fn change(
    client: &Client,
    text: &str,
    edit: impl Fn(&mut NodeSpec) -> anyhow::Result<()>,
) -> anyhow::Result<Node> {
    let mut tries = MAX_ATTEMPTS;
    loop {
        let entry = get(client, text).await?;
        let node = Node::try_from(entry.node.context("the response has no node")?)?;
        let mut spec = node.spec.clone();
        edit(&mut spec)?;
        if spec == node.spec {
            return Ok(node);
        }
        let message = wire::UpdateNodeRequest {
            reference: node.id.to_string(),
            version: Some(node.version),
            spec: Some(wire::NodeSpec::from(&spec)),
            ..Default::default()
        };
        let changed = client.call(rpc::UPDATE_NODE, &message).await;
        tries -= 1;
        match changed {
            Ok(_) => return Ok(node),
            Err(error) if error.code == Code::Aborted && tries > 0 => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Promotes or demotes nodes.
async fn assign(client: &Client, nodes: &[String], role: Role) -> anyhow::Result<ExitCode> {
    for_each(nodes, |text| async move {
        let before = change(client, &text, |spec| {
            spec.role = role;
            Ok(())
        })
        .await?;
        let line = match role {
            role if before.spec.role == role => format!("Node {} is already a {role}.", before.id),
            Role::Manager => format!("Node {text} promoted to a manager in the swarm."),
            Role::Worker => format!("Manager {text} demoted in the swarm."),
        };
        Ok(output::line(&line)?)
    })
    .await
}

async fn rm(client: &Client, args: NodeRmArgs) -> anyhow::Result<ExitCode> {
    let force = args.force;
    for_each(&args.nodes, |reference| async move {
        let warnings = cluster::removal_warnings(client, &reference).await;
        remove(client, &reference, force).await?;
        warnings.iter().for_each(|it| output::notice(it));
        Ok(output::line(&reference)?)
    })
    .await
}

pub(super) async fn remove(client: &Client, reference: &str, force: bool) -> anyhow::Result<()> {
    let message = wire::RemoveNodeRequest {
        reference: reference.to_owned(),
        force,
        ..Default::default()
    };
    client.call(rpc::REMOVE_NODE, &message).await?;
    Ok(())
}
