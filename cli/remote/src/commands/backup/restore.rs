//! `skep backup restore`, `skep swarm restore --repository` and `skep drill restore`.

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use indicatif::HumanBytes;
use skep_client::{request_id, rpc};
use skep_deploy::rollout::result_of_error;
use skep_proto::level::{Feature, UpgradeNeeded};
use skep_proto::node::Node;
use skep_proto::time::WallTime;
use skep_proto::unit::duration_text;
use skep_proto::wire::{self, RestorePhase};
use skep_proto::{backup, limits};

use super::args::{DrillArgs, RestoreArgs, TargetArgs};
use super::{POLL_INTERVAL, short};
use crate::commands::client::{Client, show_warnings};
use crate::commands::{node_lookup, rows, stack, swarm};
use crate::output;

/// Rounds down to seconds, or to tenths below a minute.
fn rounded(millis: u64) -> String {
    if millis < 60_000 {
        return format!("{}.{}s", millis / 1000, millis % 1000 / 100);
    }
    duration_text(Duration::from_secs(millis / 1000))
}

fn describe(entry: &wire::BackupEntry, age_ms: u64) -> String {
    let time = rows::stamp(&rows::time(WallTime::from_unix_millis(entry.time_ms)));
    format!(
        "Backup {} is {} old: it was made at {time}",
        short(&entry.id),
        rounded(age_ms)
    )
}

/// A restore or a drill that the leader has accepted, but not started.
struct Plan {
    request: wire::StartRestoreRequest,
    node: String,
    /// What a command accepts for that node.
    node_reference: String,
    age_ms: u64,
    /// The sources that the backup lacks.
    missing: Vec<String>,
    /// The stack whose release follows; empty for none.
    refreshed_stack: String,
}

/// A drill has a command, which may be empty.
fn dry_run(args: &TargetArgs, command: Option<Vec<String>>) -> wire::StartRestoreRequest {
    wire::StartRestoreRequest {
        // It is also the ID of the restore.
        request: request_id(),
        service: args.service.clone(),
        node: args.node.clone().unwrap_or_default(),
        from: args.from.clone().unwrap_or_default(),
        backup: args.backup.clone().unwrap_or_default(),
        dry_run: true,
        drill: command.is_some(),
        command: command.unwrap_or_default(),
        start_timeout_ms: u64::try_from(args.start_timeout.as_millis()).unwrap_or(u64::MAX),
        ..Default::default()
    }
}

impl Plan {
    /// Has the leader choose the standby copy for a drill, and prints its node and its age.
    async fn of_standby(client: &Client, args: DrillArgs) -> anyhow::Result<Self> {
        let mut request = wire::StartRestoreRequest {
            standby: true,
            ..dry_run(&args.target, Some(args.command))
        };
        let planned = client.call(rpc::START_RESTORE, &request).await?;
        // An earlier release ignores the field.
        ensure!(planned.backup.is_none(), UpgradeNeeded(Feature::Standby));
        output::line(&format!(
            "The standby copy on {} is {} old.",
            planned.node,
            rounded(planned.age_ms)
        ))?;

        request.dry_run = false;
        Ok(Self {
            request,
            node_reference: planned.node.clone(),
            node: planned.node,
            age_ms: planned.age_ms,
            missing: Vec::new(),
            refreshed_stack: String::new(),
        })
    }

    /// Has the leader choose the backup and the node for a dry run, and prints them.
    async fn new(client: &Client, mut request: wire::StartRestoreRequest) -> anyhow::Result<Self> {
        request.node = node_lookup::reference(client, &request.node).await?;
        let planned = client.call(rpc::START_RESTORE, &request).await?;
        ensure!(
            planned.runs_script || request.script.is_empty(),
            UpgradeNeeded(Feature::Refreshes)
        );
        let entry = planned.backup.context("the manager named no backup")?;
        let sources = entry
            .sources
            .keys()
            .map(|source| match planned.stored_as.get(source) {
                Some(stored) => format!("{stored} for {source}"),
                None => source.clone(),
            });
        let kind = if entry.dump {
            "a dump of the data in "
        } else {
            ""
        };
        let sources = Vec::from_iter(sources).join(", ");
        output::line(&format!(
            "{} on {}.\nIt has {kind}{sources} ({}), to be restored on {}.",
            describe(&entry, planned.age_ms),
            entry.node,
            HumanBytes(entry.sources.values().sum()),
            planned.node
        ))?;

        show_warnings(&planned.warnings);
        for source in &planned.missing {
            output::notice(&format!(
                "Warning: the backup does not have {source}, which {} writes to; it is not restored",
                request.service
            ));
        }

        // A newer backup may appear meanwhile, and this is the one whose age was stated.
        (request.backup, request.dry_run) = (entry.id, false);
        Ok(Self {
            request,
            node_reference: if planned.node_reference.is_empty() {
                planned.node.clone()
            } else {
                planned.node_reference
            },
            node: planned.node,
            age_ms: planned.age_ms,
            missing: planned.missing,
            refreshed_stack: planned.refreshed_stack,
        })
    }

    /// Returns the end of the sentence that reports success.
    fn exceptions(&self, status: &wire::GetRestoreResponse) -> String {
        let mut text = String::new();
        if !self.missing.is_empty() {
            text = format!(", except for {}", self.missing.join(", "));
        }
        if status.missing_bytes > 0 {
            text = format!(
                "{text}. A dump of the loaded data is {} bytes smaller than the backup, which --backup-load-tolerance allows",
                status.missing_bytes
            );
        }
        text
    }

    async fn start(&self, client: &Client) -> anyhow::Result<()> {
        client.call(rpc::START_RESTORE, &self.request).await?;
        Ok(())
    }

    /// Shows the progress until the end. Fails if it cannot go on by itself.
    async fn watch(&self, client: &Client) -> anyhow::Result<wire::GetRestoreResponse> {
        let (service, node) = (&self.request.service, &self.node);
        let message = wire::GetRestoreRequest {
            id: self.request.request.clone(),
        };
        let mut shown = String::new();
        let mut changes = client.changes(POLL_INTERVAL);
        loop {
            let status = client.call(rpc::GET_RESTORE, &message).await?;
            let is_stuck = status.node_down || !status.obstacle.is_empty();
            let activity = match status.phase() {
                RestorePhase::Ended => return Ok(status),
                RestorePhase::CleaningUp if is_stuck => {
                    output::notice(&format!(
                        "Warning: {node} has not removed its temporary copies yet; it does so as soon as it can"
                    ));
                    return Ok(status);
                }
                RestorePhase::CleaningUp => shown.clone(),
                RestorePhase::Switching if status.node_down => bail!(
                    "{node} went down during the switch, which goes on when it returns; to use another node: skep backup \
                     restore {service} --node NODE"
                ),
                RestorePhase::Switching if is_stuck => {
                    format!("Waiting for {node}: {}", status.obstacle)
                }
                RestorePhase::Switching => {
                    format!("Stopping the tasks, and switching {service} to the new copy")
                }
                RestorePhase::Starting if self.request.drill => {
                    "Starting a task on the copy, and checking it".to_owned()
                }
                RestorePhase::Starting => format!("Starting and monitoring the tasks on {node}"),
                _ if status.node_down => format!("Waiting for {node}, which is down"),
                _ if self.request.standby => format!("Cloning the standby copy on {node}"),
                _ if status.running_script => {
                    format!("Running the command on the new copy on {node}, until it succeeds")
                }
                _ if status.loading && !status.obstacle.is_empty() => {
                    format!(
                        "Loading the dump, after a failed attempt: {}",
                        status.obstacle
                    )
                }
                _ if !status.obstacle.is_empty() => {
                    format!("Repeating the download: {}", status.obstacle)
                }
                _ if status.loading => format!("Loading the dump into a new copy on {node}"),
                _ => format!("Downloading and verifying the backup on {node}"),
            };
            if shown != activity {
                output::notice(&activity);
            }
            shown = activity;
            changes.wait().await;
        }
    }
}

pub(super) async fn service(client: &Client, args: RestoreArgs) -> anyhow::Result<ExitCode> {
    let service = args.target.service.clone();
    if args.cancel {
        let message = wire::CancelRestoreRequest { service };
        client.call(rpc::CANCEL_RESTORE, &message).await?;
        output::line(&message.service)?;
        return Ok(ExitCode::SUCCESS);
    }

    let request = wire::StartRestoreRequest {
        script: args.command,
        as_is: args.as_is,
        ..dry_run(&args.target, None)
    };
    let plan = Plan::new(client, request).await?;
    if args.plan {
        return Ok(ExitCode::SUCCESS);
    }
    plan.start(client).await?;
    let (status, node) = (plan.watch(client).await?, &plan.node);
    for name in &status.renamed {
        output::notice(&match backup::is_bind(name) {
            true => format!("The former data on {node} is kept in {name}"),
            false => format!(
                "The former copy on {node} is kept; remove it with: skep volume rm {name} --node {}",
                plan.node_reference
            ),
        });
    }

    ensure!(
        status.error.is_empty(),
        "the restore of {service} failed: {}",
        status.error
    );
    output::line(&format!(
        "Restored {service} on {node}{}.",
        plan.exceptions(&status)
    ))?;
    if plan.refreshed_stack.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    stack::follow_refresh(client, &plan.refreshed_stack, plan.request.request).await
}

/// Runs `skep drill restore`, with the exit codes of the other drills.
pub(in crate::commands) async fn drill(
    client: &Client,
    args: DrillArgs,
) -> anyhow::Result<ExitCode> {
    let started = async {
        let plan = if args.standby {
            Plan::of_standby(client, args).await?
        } else {
            Plan::new(client, dry_run(&args.target, Some(args.command))).await?
        };
        plan.start(client).await.map(|()| plan)
    };
    let plan = match started.await {
        Ok(plan) => plan,
        Err(error) => {
            output::error(&error);
            return Ok(ExitCode::from(result_of_error(&error).code()));
        }
    };

    let status = plan.watch(client).await?;
    let service = &plan.request.service;
    let (subject, fetch) = if plan.request.standby {
        ("the standby copy".to_owned(), "clone")
    } else {
        (
            format!("backup {}", short(&plan.request.backup)),
            "download",
        )
    };
    if !status.error.is_empty() {
        output::line(&format!(
            "FAILED: {subject} of {service} did not pass: {}",
            status.error
        ))?;
        return Ok(ExitCode::FAILURE);
    }
    output::line(&format!(
        "PASSED: {subject} of {service}, {} old, was restored and healthy in {} ({fetch} {}, start {}){}.",
        rounded(plan.age_ms),
        rounded(status.fetch_ms + status.start_ms),
        rounded(status.fetch_ms),
        rounded(status.start_ms),
        plan.exceptions(&status)
    ))?;
    Ok(ExitCode::SUCCESS)
}

fn read_input(path: &Path) -> anyhow::Result<Vec<u8>> {
    let read = match path == Path::new("-") {
        true => skep_fs::input::read(io::stdin().lock(), limits::SECRET),
        false => skep_fs::input::file(path, limits::SECRET),
    };
    read.with_context(|| format!("cannot read {}", path.display()))
}

/// Runs `skep swarm restore --repository`. The state holds the cluster's keys, so it passes through memory only.
pub(in crate::commands) async fn cluster(
    client: &Client,
    args: swarm::args::RestoreArgs,
) -> anyhow::Result<ExitCode> {
    let Some((location, password_file)) = args.repository.clone().zip(args.password_file.clone())
    else {
        return swarm::backup::restore(client, &args).await;
    };
    let password = read_input(&password_file)?;
    let text = |path: Option<&Path>| {
        let Some(path) = path else {
            return Ok(String::new());
        };
        skep_proto::text::decode(&read_input(path)?)
            .with_context(|| format!("{} is not text", path.display()))
    };
    let message = wire::ReadClusterStateRequest {
        load_images: true,
        backup: args.backup.unwrap_or_default(),
        repository: Some(wire::BackupRepository {
            location,
            password: backup::password(&password)
                .map_err(anyhow::Error::msg)?
                .to_owned(),
            environment: text(args.env_file.as_deref())?,
            cacert: text(args.cacert.as_deref())?,
            memory_bytes: backup::DEFAULT_MEMORY_BYTES,
            io_bytes_per_second: backup::DEFAULT_IO_BYTES_PER_SECOND,
        }),
    };
    let response = client.call(rpc::READ_CLUSTER_STATE, &message).await?;

    let entry = response.backup.as_ref();
    let entry = entry.context("the daemon named no backup")?;
    let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    output::line(&format!(
        "{}.",
        describe(entry, now_ms.saturating_sub(entry.time_ms))
    ))?;
    show_warnings(&response.warnings);
    let code = swarm::backup::restore_bytes(client, &args.addresses, response).await?;
    let adopted = adopt(client, message.repository.unwrap_or_default()).await;
    adopted.context(
        "the cluster is restored, but has its former settings for backups; see: skep backup config",
    )?;
    name_former_nodes(client).await?;
    output::line(
        "\nVolumes are not restored yet. List their backups with: skep backup ls\nRestore each service with: skep backup \
         restore SERVICE --node NODE",
    )?;
    Ok(code)
}

/// Has the rebuilt cluster use the repository that it came from.
async fn adopt(client: &Client, repository: wire::BackupRepository) -> anyhow::Result<()> {
    let location = repository.location.clone();
    let message = wire::ConfigureBackupsRequest {
        adopt: Some(repository),
        ..Default::default()
    };
    client.call(rpc::CONFIGURE_BACKUPS, &message).await?;
    output::line(&format!(
        "\nRestores read {location}, with the credentials that you gave.\nThis cluster makes no backups yet. Unless this is a \
         rehearsal, start them with: skep backup config --take-over"
    ))?;
    Ok(())
}

/// A new machine may get the host name of a lost one, and then only their IDs tell them apart.
async fn name_former_nodes(client: &Client) -> anyhow::Result<()> {
    let own = node_lookup::reference(client, "self").await?;
    output::line("\nTo remove the former nodes that are lost for good:\n")?;
    for entry in client.query(rpc::LIST_NODES).await?.nodes {
        let node: Node = wire::message(entry.node, "node")?;
        if node.id.to_string() != own {
            output::line(&format!(
                "    skep node rm --force {}  # {}",
                node.id,
                node.description.hostname.escape_debug()
            ))?;
        }
    }
    Ok(())
}
