//! `skep backup`. The leader carries out backups and restores; these commands start and watch them.

pub(crate) mod args;
pub(super) mod restore;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use indicatif::HumanBytes;
use serde::Serialize;
use skep_client::{Code, rpc};
use skep_deploy::stack::apply;
use skep_proto::service::Service;
use skep_proto::time::WallTime;
use skep_proto::unit::{bytes_text, duration_text};
use skep_proto::wire;

use super::client::{Client, code_of, show_warnings};
use super::rows::{self, ago};
use crate::output::{self, Column};
use args::{BackupCommand, CheckArgs, ConfigArgs, LsArgs, NowArgs, RmArgs};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A short backup prints only its result.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// In requests, it stands for the cluster's own state.
const CLUSTER: &str = "";
/// `rm` needs the repository for itself, so it waits this often for the backups that run.
const LOCK_ATTEMPTS: u32 = 12;
const LOCK_PAUSE: Duration = Duration::from_secs(2);
/// As restic shows them.
const ID_DIGITS: usize = 8;

/// A backup in a list.
#[derive(Serialize, Debug)]
struct BackupRow {
    /// The first digits of the ID of restic's snapshot.
    id: String,
    /// Empty for the cluster's own state.
    service: String,
    slots: Vec<String>,
    node: String,
    /// In RFC 3339.
    created: String,
    bytes: u64,
    /// The names of volumes, and the paths of bind mounts.
    sources: Vec<String>,
    cluster: String,
    /// It holds the output of a dump command.
    dump: bool,
    /// When it passed a restore drill, if it is the last backup of its service that did. In RFC 3339.
    proven: Option<String>,
    /// When any backup of its service last passed one.
    service_proven: Option<String>,
}

/// Prints what the cluster is doing, while a command waits for it.
struct Progress {
    asked: Instant,
    shown: Vec<String>,
}

impl Progress {
    fn new() -> Self {
        Self {
            asked: Instant::now(),
            shown: Vec::new(),
        }
    }

    fn is_due(&self) -> bool {
        self.asked.elapsed() >= PROGRESS_INTERVAL
    }

    fn show(&mut self, subject: &str, lines: Vec<String>) {
        if lines.is_empty() {
            return;
        }
        for line in lines.iter().filter(|line| !self.shown.contains(line)) {
            output::notice(&format!("{subject}: {line}"));
        }
        self.shown = lines;
        self.asked = Instant::now();
    }
}

const COLUMNS: &[Column<BackupRow>] = &[
    ("ID", |row, _| row.id.clone()),
    ("SERVICE", |row, _| match row.service.as_str() {
        "" => "(cluster)".to_owned(),
        service => service.to_owned(),
    }),
    ("SLOTS", |row, _| row.slots.join(",")),
    ("NODE", |row, _| row.node.clone()),
    ("CREATED", |row, _| ago(&row.created)),
    ("SIZE", |row, _| HumanBytes(row.bytes).to_string()),
    ("SOURCES", |row, width| {
        let kind = if row.dump { "dump of " } else { "" };
        width.reason(&format!("{kind}{}", row.sources.join(", ")))
    }),
    ("PROVEN", |row, _| {
        row.proven.as_deref().map(ago).unwrap_or_default()
    }),
];

pub(super) async fn run(client: &Client, command: BackupCommand) -> anyhow::Result<ExitCode> {
    match command {
        BackupCommand::Config(args) => configure(client, args).await,
        BackupCommand::Now(args) => back_up(client, args).await,
        BackupCommand::Cancel(args) => cancel(client, args).await,
        BackupCommand::Check(args) => check(client, args).await,
        BackupCommand::Ls(args) => list(client, args).await,
        BackupCommand::Rm(args) => remove(client, args).await,
        BackupCommand::Restore(args) => restore::service(client, args).await,
        BackupCommand::RestoreCluster(args) => restore::cluster(client, args).await,
    }
}

fn short(id: &str) -> &str {
    id.get(..ID_DIGITS).unwrap_or(id)
}

async fn configure(client: &Client, args: ConfigArgs) -> anyhow::Result<ExitCode> {
    let message = wire::ConfigureBackupsRequest {
        disable: args.disable,
        settings: Some(wire::BackupSettings {
            repository: args.repository,
            password_secret: args.password_secret,
            env_secret: args.env_secret,
            cluster_schedule: args.cluster_schedule,
            cluster_keep: args.cluster_keep,
            memory_bytes: args.limit_memory,
            io_bytes_per_second: args.limit_io,
            append_only: args.append_only,
            cacert_secret: args.cacert_secret,
            check_schedule: args.check_schedule,
            read_only: args.take_over.then_some(false),
        }),
        ..Default::default()
    };
    let response = client.call(rpc::CONFIGURE_BACKUPS, &message).await?;
    let Some(settings) = response.settings else {
        output::line(
            "The cluster has no repository for backups. Set one with: skep backup config --repository LOCATION --password-secret SECRET",
        )?;
        return Ok(ExitCode::SUCCESS);
    };

    let env_secret = Some(settings.env_secret()).filter(|name| !name.is_empty());
    for (name, value) in [
        ("Repository", settings.repository()),
        ("Password secret", settings.password_secret()),
        ("Env secret", env_secret.unwrap_or("none")),
        ("Cluster schedule", settings.cluster_schedule()),
        ("Cluster keep", settings.cluster_keep()),
        ("Memory limit", &bytes_text(settings.memory_bytes())),
        (
            "I/O limit",
            &format!("{}/s", bytes_text(settings.io_bytes_per_second())),
        ),
        (
            "CA secret",
            settings.cacert_secret.as_deref().unwrap_or("none"),
        ),
        (
            "Append-only",
            if settings.append_only() { "yes" } else { "no" },
        ),
        (
            "Check schedule",
            settings.check_schedule.as_deref().unwrap_or("none"),
        ),
    ] {
        output::line(&format!("{:18}{value}", format!("{name}:")))?;
    }
    if settings.read_only() {
        output::line(&format!(
            "{:18}yes, until: skep backup config --take-over",
            "Read-only:"
        ))?;
    }
    show_warnings(&response.warnings);
    if response.created {
        output::notice(
            "Created the repository. Keep its password outside the cluster: nothing can be restored without it.",
        );
    }

    if let Some(run) = response.run {
        let saved = await_run(client, CLUSTER, run).await;
        saved.context("the settings are stored, but the first backup failed")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the services of a stack that have something to back up.
async fn services_with_data(client: &Client, stack: &str) -> anyhow::Result<Vec<String>> {
    let entries = apply::services(client, Some(stack)).await?;
    ensure!(
        !entries.is_empty(),
        "there is no stack \"{stack}\"; list the stacks with: skep stack ls"
    );

    // Only the managers know of anonymous volumes.
    let copies = client.query(rpc::LIST_COPIES).await?.copies;
    let users = Vec::from_iter(copies.iter().flat_map(|copy| &copy.users));
    let has_written = |name: &str| {
        let mut mounting = users
            .iter()
            .filter(|user| user.on_loss() != wire::VolumeLoss::Unspecified);
        mounting.any(|user| {
            user.name == name
                || user
                    .name
                    .rsplit_once('.')
                    .is_some_and(|(service, _)| service == name)
        })
    };

    let mut names = Vec::new();
    for entry in entries {
        let service: Service = wire::message(entry.service, "service")?;
        let spec = &service.spec;
        if spec.backed_up_mounts().next().is_some() || has_written(&spec.name) {
            names.push(spec.name.clone());
        }
    }
    ensure!(!names.is_empty(), "no service of stack {stack} has data");
    Ok(names)
}

async fn selected(client: &Client, args: NowArgs) -> anyhow::Result<Vec<String>> {
    let mut services = args.services;
    if let Some(stack) = &args.stack {
        services.extend(services_with_data(client, stack).await?);
    }
    services.extend(args.cluster.then(|| CLUSTER.to_owned()));
    Ok(services)
}

fn subject_of(service: &str) -> &str {
    if service == CLUSTER {
        "the cluster's state"
    } else {
        service
    }
}

async fn cancel(client: &Client, args: NowArgs) -> anyhow::Result<ExitCode> {
    let mut has_cancelled = false;
    for service in selected(client, args).await? {
        let message = wire::CancelBackupRequest {
            service,
            ..Default::default()
        };
        match client.call(rpc::CANCEL_BACKUP, &message).await {
            Err(error) if error.code == Code::FailedPrecondition => continue,
            response => response?,
        };
        output::line(&format!(
            "Cancelled the backup of {}.",
            subject_of(&message.service)
        ))?;
        has_cancelled = true;
    }
    ensure!(has_cancelled, "no such backup is running");
    Ok(ExitCode::SUCCESS)
}

async fn check(client: &Client, args: CheckArgs) -> anyhow::Result<ExitCode> {
    let message = wire::StartRepositoryCheckRequest {
        all: args.all,
        cancel: args.cancel,
        ..Default::default()
    };
    let mut check = client.call(rpc::START_REPOSITORY_CHECK, &message).await?;
    if args.cancel {
        output::line("Cancelled the check.")?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut progress = Progress::new();
    let mut changes = client.changes(POLL_INTERVAL);
    while check.running {
        progress.show("Checking", check.progress);
        changes.wait().await;
        let message = wire::GetRepositoryCheckRequest {
            with_progress: progress.is_due(),
        };
        check = client.call(rpc::GET_REPOSITORY_CHECK, &message).await?;
    }

    ensure!(!check.cancelled, "the check was cancelled");
    ensure!(
        check.error.is_empty(),
        "the repository has failed its check: {}",
        check.error
    );
    let read = match check.parts {
        1 => "all".to_owned(),
        parts => format!("1/{parts}"),
    };
    output::line(&format!(
        "Checked the structure of all backups and {read} of their data, and found no damage."
    ))?;
    Ok(ExitCode::SUCCESS)
}

async fn back_up(client: &Client, args: NowArgs) -> anyhow::Result<ExitCode> {
    let services = selected(client, args).await?;

    // All are started first, so that their nodes work at the same time.
    let mut started = Vec::new();
    for service in services {
        let message = wire::StartBackupRequest {
            service,
            ..Default::default()
        };
        started.push(client.call(rpc::START_BACKUP, &message).await);
    }

    let mut code = ExitCode::SUCCESS;
    for response in started {
        let ended = async {
            let response = response?;
            show_warnings(&response.warnings);
            await_run(client, &response.service, response.run).await
        };
        if let Err(error) = ended.await {
            output::error(&error);
            code = code_of(&error);
        }
    }
    Ok(code)
}

/// Waits until a run has ended, and prints what it has saved.
async fn await_run(client: &Client, service: &str, run: u64) -> anyhow::Result<()> {
    let subject = subject_of(service);
    let mut progress = Progress::new();
    let mut message = wire::GetBackupRunRequest {
        service: service.to_owned(),
        run,
        ..Default::default()
    };
    let mut changes = client.changes(POLL_INTERVAL);
    let result = loop {
        message.with_progress = progress.is_due();
        let result = client.call(rpc::GET_BACKUP_RUN, &message).await?;
        if result.ended {
            break result;
        }
        progress.show(&format!("Backing up {subject}"), result.progress);
        changes.wait().await;
    };

    show_warnings(&result.warnings);
    for saved in &result.saved {
        let (id, size, added) = (
            short(&saved.id),
            HumanBytes(saved.bytes),
            HumanBytes(saved.added_bytes),
        );
        let pause = duration_text(Duration::from_millis(saved.pause_ms));
        output::line(&match service {
            "" => format!("{id}: saved {subject}, {size}"),
            _ => format!(
                "{id}: saved {subject} on {}, {size} ({added} new), paused for {pause}",
                saved.node
            ),
        })?;
    }
    if !result.error.is_empty() {
        bail!("cannot back up {subject}: {}", result.error);
    }
    Ok(())
}

async fn list(client: &Client, args: LsArgs) -> anyhow::Result<ExitCode> {
    let message = wire::ListBackupsRequest {
        service: args.service.unwrap_or_default(),
    };
    let listed = client.call(rpc::LIST_BACKUPS, &message).await?;
    show_warnings(&listed.warnings);
    for id in &listed.unreadable {
        output::notice(&format!(
            "Warning: snapshot {} cannot be read; see: skep backup check",
            short(id)
        ));
    }
    let time_of = |proof: &wire::BackupProof| rows::time(WallTime::from_unix_millis(proof.time_ms));
    for (service, proof) in &listed.proofs {
        if !listed.backups.iter().any(|entry| entry.id == proof.backup) {
            output::notice(&format!(
                "A restore of {service} was last proven {}, with a backup that has since been removed.",
                ago(&time_of(proof))
            ));
        }
    }

    let rows = listed.backups.into_iter().map(|entry| BackupRow {
        dump: entry.dump,
        proven: listed
            .proofs
            .get(&entry.service)
            .filter(|proof| proof.backup == entry.id)
            .map(time_of),
        service_proven: listed.proofs.get(&entry.service).map(time_of),
        id: short(&entry.id).to_owned(),
        created: rows::time(WallTime::from_unix_millis(entry.time_ms)),
        bytes: entry.sources.values().sum(),
        sources: entry.sources.into_keys().collect(),
        service: entry.service,
        slots: entry.slots,
        node: entry.node,
        cluster: entry.cluster,
    });
    output::named(&Vec::from_iter(rows), COLUMNS, |row| &row.id, &args.list)?;
    Ok(ExitCode::SUCCESS)
}

async fn remove(client: &Client, args: RmArgs) -> anyhow::Result<ExitCode> {
    let message = wire::RemoveBackupsRequest {
        ids: args.ids,
        force: args.force,
    };
    for attempt in 1.. {
        match client.call(rpc::REMOVE_BACKUPS, &message).await {
            Ok(_) => break,
            Err(error) if attempt < LOCK_ATTEMPTS && error.code == Code::Aborted => {
                tokio::time::sleep(LOCK_PAUSE).await
            }
            Err(error) => return Err(error.into()),
        }
    }

    for id in &message.ids {
        output::line(id)?;
    }
    Ok(ExitCode::SUCCESS)
}
