//! `skep secret` and `skep config`.

pub(crate) mod args;
mod updates;

use std::collections::BTreeMap;
use std::fs::File as StdFile;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use serde::Serialize;
use skep_client::rpc;
use skep_proto::file::{File, FileId, FileKind, FileSpec, Rotation};
use skep_proto::wire;
use skep_proto::{limits, validate};
use zeroize::Zeroizing;

use super::client::Client;
use super::objects::{for_each, labels};
use super::rows::{ago, time};
use super::watch::args::OutputArg;
use crate::args::objects::{InspectArgs, ListArgs};
use crate::output::{self, Column, ListLayout};
use args::{CreateArgs, FileCommand, RemoveArgs, RotateArgs};
use skep_fs::input;

/// Runs a `skep secret` or `skep config` command.
pub(crate) async fn run(
    client: &Client,
    kind: FileKind,
    command: FileCommand,
) -> anyhow::Result<ExitCode> {
    match command {
        FileCommand::Create(args) => create(client, kind, args).await,
        FileCommand::Ls(args) => ls(client, kind, args).await,
        FileCommand::Inspect(args) => inspect(client, kind, args).await,
        FileCommand::Rm(args) => rm(client, kind, args).await,
        FileCommand::Rotate(args) => rotate(client, kind, args).await,
    }
}

/// A secret or config in a list.
#[derive(Serialize, Debug)]
struct FileRow {
    id: String,
    name: String,
    created: String,
    updated: String,
    /// The newest revision.
    revision: u64,
    /// The size of the content in bytes.
    size: u64,
    /// Names of the services that use it.
    services: Vec<String>,
    labels: BTreeMap<String, String>,
    /// Whether the content is a template that is expanded for each task.
    template: bool,
}

impl FileRow {
    fn of(file: &File, services: Vec<String>) -> Self {
        Self {
            id: file.id.to_string(),
            name: file.spec.name.clone(),
            created: time(file.created),
            updated: time(file.updated),
            revision: file.newest(),
            size: file.revisions.last().map_or(0, |it| it.size),
            services,
            labels: file.spec.labels.clone(),
            template: file.spec.template,
        }
    }
}

/// The details of a secret or config, for `inspect`.
#[derive(Serialize, Debug)]
struct FileDetails {
    #[serde(flatten)]
    row: FileRow,
    revisions: Vec<RevisionRow>,
    /// Set only for a config whose content is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<String>,
}

/// One revision of the content.
#[derive(Serialize, Debug)]
struct RevisionRow {
    number: u64,
    created: String,
    /// The caller that created it.
    by: String,
    size: u64,
    /// `in-place` or `rolling`
    rotation: &'static str,
    signal: Option<i32>,
    /// Whether the content has been deleted from the cluster.
    revoked: bool,
    /// The number of tasks with desired state running that use it.
    tasks: u32,
}

impl FileDetails {
    fn of(file: &File, entry: &wire::FileEntry) -> Self {
        let kept = |number: u64| entry.kept.iter().find(|kept| kept.revision == number);
        let revisions = file.revisions.iter().map(|it| RevisionRow {
            number: it.number,
            created: time(it.at),
            by: it.by.clone(),
            size: it.size,
            rotation: match it.rotation {
                Rotation::Rolling => "rolling",
                Rotation::InPlace { .. } => "in-place",
            },
            signal: match it.rotation {
                Rotation::InPlace { signal } => signal,
                Rotation::Rolling => None,
            },
            revoked: kept(it.number).is_none(),
            tasks: kept(it.number).map_or(0, |kept| kept.tasks),
        });
        let content = entry.content.clone();
        Self {
            row: FileRow::of(file, entry.services.clone()),
            revisions: revisions.collect(),
            content: content.and_then(|content| String::from_utf8(content).ok()),
        }
    }
}

const COLUMNS: &[Column<FileRow>] = &[
    ("ID", |row, width| width.id(&row.id)),
    ("NAME", |row, _| row.name.clone()),
    ("DRIVER", |_, _| String::new()),
    ("CREATED", |row, _| ago(&row.created)),
    ("UPDATED", |row, _| ago(&row.updated)),
    ("REVISION", |row, _| row.revision.to_string()),
    ("USED BY", |row, width| width.text(&row.services.join(", "))),
];

const FIELDS: &[Column<FileRow>] = &[
    ("CREATED AT", |row, _| ago(&row.created)),
    ("UPDATED AT", |row, _| ago(&row.updated)),
];

/// Reads a file, or standard input for `-`, up to the size limit of `kind`.
///
/// # Errors
/// Fails if the file cannot be read or its size is invalid; the error gives the limit.
fn content(kind: FileKind, name: &str, path: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Zeroizing::new(Vec::new());
    let limit = match kind {
        FileKind::Secret => limits::SECRET,
        FileKind::Config => limits::CONFIG,
    };
    if path == Path::new("-") {
        let read = input::read_into(io::stdin().lock(), limit, &mut bytes);
        read.with_context(|| format!("{kind} \"{name}\": cannot read the standard input"))?;
    } else {
        let cannot = || format!("cannot read {}", path.display());
        let file = StdFile::open(path).with_context(cannot)?;
        let size = file.metadata().with_context(cannot)?.len();
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        if size > limit.max {
            validate::content(kind, name, size)?;
        }
        input::read_into(file, limit, &mut bytes).with_context(cannot)?;
    }
    validate::content(kind, name, bytes.len())?;
    Ok(std::mem::take(&mut *bytes))
}

fn wire(kind: FileKind) -> i32 {
    wire::FileKind::from(kind).into()
}

async fn create(client: &Client, kind: FileKind, args: CreateArgs) -> anyhow::Result<ExitCode> {
    let spec = FileSpec {
        labels: labels(&args.label)?,
        name: args.name,
        template: args.template_driver.is_some(),
    };
    validate::file(&spec)?;
    let content = content(kind, &spec.name, &args.file)?;
    let message = wire::CreateFileRequest {
        kind: wire(kind),
        spec: Some((&spec).into()),
        content,
        ..Default::default()
    };
    let response = client.call(rpc::CREATE_FILE, &message).await?;
    let id = response.id.context("the response has no ID")?;
    output::line(&FileId::try_from(id)?.to_string())?;
    Ok(ExitCode::SUCCESS)
}

/// Returns all secrets or configs sorted by name, with the services that use each.
///
/// # Errors
/// Fails if the cluster cannot be queried.
async fn all(client: &Client, kind: FileKind) -> anyhow::Result<Vec<(File, Vec<String>)>> {
    let request = wire::ListFilesRequest {
        kind: wire(kind),
        stale: false,
        with_content: false,
    };
    let response = client.call(rpc::LIST_FILES, &request).await?;
    let file = |entry: wire::FileEntry| {
        let file = File::try_from(entry.file.context("the response has no secret or config")?)?;
        anyhow::Ok((file, entry.services))
    };
    let files = response.files.into_iter().map(file);
    let mut files = files.collect::<anyhow::Result<Vec<_>>>()?;
    files.sort_by(|(a, _), (b, _)| a.spec.name.cmp(&b.spec.name));
    Ok(files)
}

async fn ls(client: &Client, kind: FileKind, args: ListArgs) -> anyhow::Result<ExitCode> {
    let files = all(client, kind).await?;
    let rows: Vec<FileRow> = files
        .into_iter()
        .map(|(file, services)| FileRow::of(&file, services))
        .collect();
    let layout = ListLayout {
        columns: COLUMNS,
        fields: FIELDS,
    };
    output::list(&rows, layout, |row| &row.id, &args)?;
    Ok(ExitCode::SUCCESS)
}

/// Looks up a secret or config by reference.
///
/// # Errors
/// Fails if there is none; the error suggests similar names.
pub(crate) async fn find(
    client: &Client,
    kind: FileKind,
    reference: &str,
) -> anyhow::Result<wire::FileEntry> {
    let message = wire::GetFileRequest {
        kind: wire(kind),
        reference: reference.to_owned(),
    };
    Ok(client.call(rpc::GET_FILE, &message).await?)
}

async fn inspect(client: &Client, kind: FileKind, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let (form, mut rows, mut details) = (args.form(), Vec::new(), Vec::new());
    for reference in &args.objects {
        let entry = find(client, kind, reference).await?;
        let file = entry
            .file
            .clone()
            .context("the response has no secret or config")?;
        let file = File::try_from(file)?;
        details.push(skep_docker::file(&file, &entry));
        rows.push(FileDetails::of(&file, &entry));
    }
    output::inspected(&rows, &details, form)?;
    Ok(ExitCode::SUCCESS)
}

async fn rm(client: &Client, kind: FileKind, args: RemoveArgs) -> anyhow::Result<ExitCode> {
    let force = args.force;
    for_each(&args.objects, |reference| async move {
        let message = wire::RemoveFileRequest {
            force,
            kind: wire(kind),
            reference: reference.clone(),
            ..Default::default()
        };
        client.call(rpc::REMOVE_FILE, &message).await?;
        Ok(output::line(&reference)?)
    })
    .await
}

async fn rotate(client: &Client, kind: FileKind, args: RotateArgs) -> anyhow::Result<ExitCode> {
    let wait = args.wait;
    let rotation = match args.rolling {
        true => Rotation::Rolling,
        false => Rotation::InPlace {
            signal: args.signal,
        },
    };
    let content = content(kind, &args.name, &args.file)?;
    let message = wire::RotateFileRequest {
        kind: wire(kind),
        reference: args.name.clone(),
        content,
        rotation: Some(rotation.into()),
        labels: None,
        only_try: false,
        ..Default::default()
    };
    let response = client.call(rpc::ROTATE_FILE, &message).await?;
    if wait.output != Some(OutputArg::Json) {
        output::line(&args.name)?;
    }
    output::notice(&rotation_summary(&response, rotation));
    if rotation != Rotation::Rolling && !response.behind.is_empty() {
        output::notice(&format!(
            "Warning: these services rolled back a rolling rotation and keep older content: {}; repeat with --rolling",
            response.behind.join(", ")
        ));
    }
    updates::follow(client, &response, wait).await
}

fn rotation_summary(response: &wire::RotateFileAnswer, rotation: Rotation) -> String {
    let reached = response
        .services
        .iter()
        .filter(|it| !response.behind.contains(it));
    let services = reached.cloned().collect::<Vec<_>>().join(", ");
    let revision = response.revision;
    if response.unchanged {
        return format!("nothing changed: revision {revision} has this content");
    }
    match rotation {
        _ if response.services.is_empty() => format!("revision {revision}; no service uses it"),
        _ if services.is_empty() => format!("revision {revision}"),
        Rotation::Rolling => format!("revision {revision}; being updated: {services}"),
        Rotation::InPlace { .. } => format!("revision {revision}; used by: {services}"),
    }
}
