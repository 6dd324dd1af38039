//! `skep volume`.

pub(crate) mod args;
mod backup;
pub(super) mod cluster;
pub(super) mod moves;
mod promote;

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use serde::Serialize;
use serde_json::Value;
use skep_client::{Code, Prune, RpcError, rpc};
use skep_proto::time::WallTime;
use skep_proto::validate;
use skep_proto::wire;

use super::client::{Client, show_warnings};
use super::objects::{for_each, labels, prune_options, run_prune};
use super::rows::time;
use crate::args::objects::{InspectArgs, ListArgs};
use crate::commands::models::{self, to_json};
use crate::output::{self, Column};
use args::{CreateArgs, PruneArgs, RmArgs, VolumeCommand};

/// Runs a `skep volume` command.
pub(crate) async fn run(client: &Client, command: VolumeCommand) -> anyhow::Result<ExitCode> {
    match command {
        VolumeCommand::Create(args) => create(client, args).await,
        VolumeCommand::Ls { args, cluster } => {
            if cluster {
                cluster::ls(client, args).await
            } else {
                ls(client, args).await
            }
        }
        VolumeCommand::Inspect(args) => inspect(client, args).await,
        VolumeCommand::Rm(args) => match &args.node {
            Some(node) => cluster::rm(client, &args, node).await,
            None => rm(client, args).await,
        },
        VolumeCommand::Prune(args) => prune(client, args).await,
        VolumeCommand::Backup(args) => {
            if !args.allow_outdated {
                backup::require_current(client, &args.name).await?;
            }
            if args.consistent {
                backup::capture(client, args).await
            } else {
                backup::back_up(client, args).await
            }
        }
        VolumeCommand::Restore(args) => backup::restore(client, args).await,
        VolumeCommand::Move(args) => moves::run(client, args).await,
        VolumeCommand::Use(args) => cluster::use_copy(client, args).await,
        VolumeCommand::Promote {
            name,
            force,
            detach,
        } => promote::run(client, name, force, detach).await,
    }
}

/// A volume in a list.
#[derive(Serialize, Debug)]
struct VolumeRow {
    name: String,
    /// `local`, or a plugin.
    driver: String,
    /// `local` if it belongs to one node, or `global`.
    scope: String,
    mountpoint: String,
    node: String,
    labels: BTreeMap<String, String>,
    options: BTreeMap<String, String>,
    created: String,
    /// Names of the tasks that use it.
    users: Vec<String>,
    /// Its part in a move, or that it is an outdated copy.
    #[serde(skip_serializing_if = "String::is_empty")]
    status: String,
    /// Whether it is unused.
    dangling: bool,
}

impl VolumeRow {
    fn of(volume: wire::Volume) -> Self {
        Self {
            name: volume.name,
            driver: volume.driver,
            scope: volume.scope,
            mountpoint: volume.path,
            node: volume.node,
            labels: volume.labels,
            options: volume.options,
            created: time(WallTime::from_unix_millis(volume.created_ms)),
            dangling: volume.users.is_empty(),
            users: volume.users,
            status: volume.status,
        }
    }

    /// Returns it in the format of Docker's API.
    fn details(&self) -> Value {
        to_json(&models::Volume {
            created_at: self.created.clone(),
            driver: self.driver.clone(),
            labels: self.labels.clone(),
            mountpoint: self.mountpoint.clone(),
            name: self.name.clone(),
            options: self.options.clone(),
            scope: self.scope.clone(),
            node: self.node.clone(),
            users: self.users.clone(),
        })
    }
}

const COLUMNS: &[Column<VolumeRow>] = &[
    ("DRIVER", |row, _| row.driver.clone()),
    ("VOLUME NAME", |row, _| row.name.clone()),
    ("USED BY", |row, _| match row.status.is_empty() {
        true => row.users.join(", "),
        false => format!("({})", row.status),
    }),
];

async fn create(client: &Client, args: CreateArgs) -> anyhow::Result<ExitCode> {
    let options = labels(&args.opt)?;
    validate::volume_driver("--opt", Some(&args.driver), &options)?;
    let message = wire::CreateVolumeRequest {
        name: args.name,
        driver: args.driver,
        options,
        labels: labels(&args.label)?,
    };
    let made = client.call(rpc::CREATE_VOLUME, &message).await?;
    output::line(&made.name)?;
    Ok(ExitCode::SUCCESS)
}

async fn all(client: &Client) -> anyhow::Result<Vec<VolumeRow>> {
    let response = client.query(rpc::LIST_VOLUMES).await?;
    show_warnings(&response.warnings);
    Ok(response.volumes.into_iter().map(VolumeRow::of).collect())
}

async fn ls(client: &Client, args: ListArgs) -> anyhow::Result<ExitCode> {
    let rows = all(client).await?;
    output::named(&rows, COLUMNS, |row| &row.name, &args)?;
    Ok(ExitCode::SUCCESS)
}

async fn inspect(client: &Client, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let (form, mut rows, mut details) = (args.form(), Vec::new(), Vec::new());
    for name in args.objects {
        let found = client
            .call(rpc::GET_VOLUME, &wire::GetVolumeRequest { name })
            .await;
        let row = VolumeRow::of(found?);
        details.push(row.details());
        rows.push(row);
    }
    output::inspected(&rows, &details, form)?;
    Ok(ExitCode::SUCCESS)
}

async fn remove(client: &Client, name: String) -> Result<(), RpcError> {
    let message = wire::RemoveVolumeRequest { name };
    client.call(rpc::REMOVE_VOLUME, &message).await.map(|_| ())
}

async fn rm(client: &Client, args: RmArgs) -> anyhow::Result<ExitCode> {
    let force = args.force;
    for_each(&args.volumes, |name| async move {
        match remove(client, name.clone()).await {
            Err(error) if force && error.code == Code::NotFound => Ok(()),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(output::line(&name)?),
        }
    })
    .await
}

async fn prune(client: &Client, args: PruneArgs) -> anyhow::Result<ExitCode> {
    let mut options = prune_options(&args.filter)?;
    options.named_volumes = args.all;
    options.measures = false;
    if args.force || confirm(args.all)? {
        run_prune(Prune::volumes(client, &options).await?).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Prompts for confirmation. Fails without a terminal, where `--force` is required.
fn confirm(every: bool) -> anyhow::Result<bool> {
    let stdin = std::io::stdin();
    anyhow::ensure!(
        stdin.is_terminal(),
        "this removes volumes with their data; without a terminal to confirm on, use --force"
    );
    let which = if every { "all" } else { "all anonymous" };
    let mut prompt = std::io::stderr();
    write!(
        prompt,
        "This removes {which} volumes of this node that are unused, with their data. Are you sure? [y/N] "
    )?;
    prompt.flush()?;
    let mut response = String::new();
    stdin.read_line(&mut response)?;
    Ok(matches!(response.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_names_are_not_truncated() {
        let row = VolumeRow::of(wire::Volume {
            name: "shop_postgres_rows".into(),
            ..Default::default()
        });
        let table = output::table(&[row], COLUMNS, output::Width::Short);
        assert!(table.contains("shop_postgres_rows"), "{table}");
    }
}
