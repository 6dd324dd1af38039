//! `skep network`.

pub(crate) mod args;
mod bridges;
pub(super) mod doctor;
mod members;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use skep_client::{Code, Prune, RpcError, rpc};
use skep_proto::endpoint::{EndpointConfig, is_default_bridge};
use skep_proto::ids::NetworkId;
use skep_proto::network::NetworkSpec;
use skep_proto::validate;
use skep_proto::wire;

use super::client::{Client, is_not_found};
use super::objects::{for_each, labels, prune_options, run_prune};
use super::rows::{NetworkRow, stamp};
use super::{docker, image};
use crate::args::objects::ListArgs;
use crate::output::{self, Column, ListLayout};
use args::{CreateArgs, NetworkCommand, NetworkInspectArgs, PruneArgs, RmArgs};

/// How long to wait for the tasks of removed services to stop: a little more than the longest usual grace period.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a `skep network` command.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(client: &Client, command: NetworkCommand) -> anyhow::Result<ExitCode> {
    match command {
        NetworkCommand::Create(args) => create(client, args).await,
        NetworkCommand::Connect {
            alias,
            ip,
            link,
            network,
            container,
        } => {
            let endpoint = EndpointConfig {
                aliases: alias,
                address: ip,
                links: link,
                ..EndpointConfig::on(network)
            };
            bridges::connect(client, &endpoint, container).await
        }
        NetworkCommand::Disconnect {
            force,
            network,
            container,
        } => bridges::disconnect(client, network, container, force).await,
        NetworkCommand::Ls(args) => ls(client, args).await,
        NetworkCommand::Inspect(args) => inspect(client, args).await,
        NetworkCommand::Doctor(args) => doctor::run(client, args).await,
        NetworkCommand::Rm(args) => rm(client, args).await,
        NetworkCommand::Prune(args) => prune(client, &args).await,
    }
}

async fn create(client: &Client, args: CreateArgs) -> anyhow::Result<ExitCode> {
    args.foreign.refuse()?;
    let options = labels(&args.opt)?;
    let mtu = validate::network_options(&options);
    let spec = NetworkSpec {
        name: args.name,
        labels: labels(&args.label)?,
        internal: args.internal,
        attachable: args.attachable,
        ingress: args.ingress,
        subnet: args.subnet,
        gateway: args.gateway,
        mtu: mtu.map_err(anyhow::Error::msg).context("--opt")?,
        ip_range: args.ip_range,
        encrypted: validate::is_encrypted(&options),
    };
    let needs_cluster =
        spec.ingress || spec.attachable || spec.encrypted || args.foreign.scope.is_some();
    if args.driver == "bridge"
        || (args.driver == "auto" && !needs_cluster && bridges::is_alone(client).await)
    {
        anyhow::ensure!(
            args.foreign.scope.is_none(),
            "--scope: a bridge is local to its node; omit the option"
        );
        return bridges::create(client, &spec).await;
    }
    let message = wire::CreateNetworkRequest {
        spec: Some(wire::NetworkSpec::from(&spec)),
        ..Default::default()
    };
    let response = client.call(rpc::CREATE_NETWORK, &message).await?;
    for warning in response
        .warnings
        .iter()
        .chain(&validate::encryption_warning(&options))
    {
        output::notice(&format!("Warning: {warning}"));
    }
    output::line(&wire::id::<NetworkId>(&response.id, "id")?.to_string())?;
    Ok(ExitCode::SUCCESS)
}

const COLUMNS: &[Column<NetworkRow>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("NAME", |row, _| row.name.clone()),
    ("DRIVER", |row, _| row.driver.clone()),
    ("SCOPE", |row, _| row.scope.clone()),
    ("SUBNET", |row, _| row.subnet.clone()),
    ("SERVICES", |row, _| row.services.len().to_string()),
];

const FIELDS: &[Column<NetworkRow>] = &[
    ("CREATED AT", |row, _| stamp(&row.created)),
    ("IPV6", |_, _| "false".into()),
];

async fn entries(client: &Client) -> anyhow::Result<Vec<wire::NetworkEntry>> {
    let mut entries = bridges::all(client).await?;
    let response = client.query(rpc::LIST_NETWORKS).await;
    match response.map_err(anyhow::Error::from) {
        Ok(response) => entries.extend(response.networks),
        // Only a manager knows the overlays.
        Err(error)
            if is_refused(&error) && (!entries.is_empty() || bridges::is_alone(client).await) => {}
        Err(error) => return Err(error),
    }
    Ok(entries)
}

fn rows(entries: Vec<wire::NetworkEntry>) -> anyhow::Result<Vec<NetworkRow>> {
    let mut rows = entries
        .into_iter()
        .map(NetworkRow::read)
        .collect::<anyhow::Result<Vec<_>>>()?;
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(rows)
}

async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let rows = rows(entries(client).await?)?;
    let layout = ListLayout {
        columns: COLUMNS,
        fields: FIELDS,
    };
    output::list(&rows, layout, |row| &row.id, &args)?;
    Ok(ExitCode::SUCCESS)
}

async fn inspect(client: &Client, args: NetworkInspectArgs) -> anyhow::Result<ExitCode> {
    let members = match args.verbose {
        true => Some(members::Members::fetch(client).await?),
        false => None,
    };
    let args = args.inspect;
    let (form, mut rows, mut details) = (args.form(), Vec::new(), Vec::new());
    for reference in args.objects {
        let entry = get(client, reference).await?;
        let mut detail = docker::network(&entry)?;
        detail["Containers"] = members::containers(&entry)?;
        let row = NetworkRow::read(entry)?;
        if let Some(members) = &members {
            (detail["Services"], detail["Peers"]) = members.of(row.id.parse()?);
        }
        details.push(detail);
        rows.push(row);
    }
    output::inspected(&rows, &details, form)?;
    Ok(ExitCode::SUCCESS)
}

async fn get(client: &Client, reference: String) -> anyhow::Result<wire::NetworkEntry> {
    if let Some(bridge) = bridges::find(client, &reference).await? {
        return Ok(bridge);
    }
    match get_overlay(client, reference.clone()).await {
        // Every node knows its default bridge and the attachable overlays.
        Err(error) if is_refused(&error) => {
            let request = wire::GetNetworkRequest {
                reference,
                ..Default::default()
            };
            let own = client.call(rpc::FIND_NETWORK, &request).await;
            own.map_err(|_| error)
        }
        found => found,
    }
}

async fn get_overlay(client: &Client, reference: String) -> anyhow::Result<wire::NetworkEntry> {
    let message = wire::GetNetworkRequest {
        reference,
        ..Default::default()
    };
    Ok(client.call(rpc::GET_NETWORK, &message).await?)
}

async fn rm(client: &Client, args: RmArgs) -> anyhow::Result<ExitCode> {
    let force = args.force;
    for_each(&args.networks, |reference| async move {
        match remove_once_free(client, &reference).await {
            Err(error) if force && is_not_found(&error) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => Ok(output::line(&reference)?),
        }
    })
    .await
}

/// Removes a network, waiting for the tasks of just-removed services, which use it until they have stopped, as in
/// Docker.
async fn remove_once_free(client: &Client, reference: &str) -> anyhow::Result<()> {
    let begin = Instant::now();
    let mut changes = client.changes(RETRY_INTERVAL);
    loop {
        let refused = match remove(client, reference).await {
            Err(error) if is_refused(&error) && !is_not_found(&error) => error,
            done => return done,
        };
        let entry = match bridges::find(client, reference).await? {
            Some(_) => return Err(refused),
            None => get_overlay(client, reference.to_owned()).await?,
        };
        let is_used = !entry.services.is_empty() || !entry.containers.is_empty();
        let stays = is_used || NetworkRow::read(entry)?.ingress;
        if stays || begin.elapsed() > REMOVE_TIMEOUT {
            return Err(refused);
        }
        changes.wait().await;
    }
}

async fn remove(client: &Client, reference: &str) -> anyhow::Result<()> {
    anyhow::ensure!(
        !is_default_bridge(reference),
        "bridge is a predefined network and cannot be removed"
    );
    if bridges::find(client, reference).await?.is_some() {
        return bridges::remove(client, reference).await;
    }
    let message = wire::RemoveNetworkRequest {
        reference: reference.to_owned(),
        ..Default::default()
    };
    client.call(rpc::REMOVE_NETWORK, &message).await?;
    Ok(())
}

async fn prune(client: &Client, args: &PruneArgs) -> anyhow::Result<ExitCode> {
    let options = prune_options(&args.filter)?;
    let prompt = "This removes the overlays and this node's bridges that no service or running container uses. Are you sure? [y/N] ";
    if !args.force && !image::local::confirm(prompt)? {
        return Ok(ExitCode::SUCCESS);
    }
    run_prune(Prune::networks(client, &options).await?).await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns whether a manager rejected the request because of the cluster's current state.
fn is_refused(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<RpcError>().map(|cause| cause.code);
    matches!(
        cause,
        Some(Code::FailedPrecondition | Code::NotFound | Code::Aborted)
    )
}
