//! `skep cp`, `task cp`, `export` and `diff`.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use futures_util::{StreamExt, stream};
use skep_client::{Code, Method, Responses, RpcError, Streamed, rpc};
use skep_fs::archive::{Mounts, Owners, Root, last_name};
use skep_proto::wire;
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};

use super::args::CpArgs;
use crate::commands::client::Client;
use crate::commands::image::save::write_archive;
use crate::output;

/// Bytes in one message.
const CHUNK: usize = 64 << 10;
/// Stands for a tar archive on the standard input or output.
const STANDARD_STREAM: &str = "-";

/// The calls that reach the files of a container.
struct Methods {
    stat: Method<wire::ContainerPath, wire::PathInfo>,
    read: Method<wire::ReadPathRequest, Streamed<wire::ArchiveChunk>>,
    write: Method<Streamed<wire::WritePathRequest>, wire::ExecNothing>,
}

const ON_NODE: Methods = Methods {
    stat: rpc::STAT_PATH,
    read: rpc::READ_PATH,
    write: rpc::WRITE_PATH,
};
const IN_CLUSTER: Methods = Methods {
    stat: rpc::STAT_TASK_PATH,
    read: rpc::COPY_FROM_TASK,
    write: rpc::COPY_TO_TASK,
};

/// Splits `CONTAINER:PATH`. As in Docker, a local path with a colon starts with `/` or `.`.
fn in_container(text: &str) -> Option<wire::ContainerPath> {
    let (reference, path) = text
        .split_once(':')
        .filter(|_| !text.starts_with(['/', '.']))?;
    Some(wire::ContainerPath {
        reference: reference.to_owned(),
        path: path.to_owned(),
    })
}

/// Returns the directory to extract into and the name that the source gets there, by the rules of cp(1). `existing` says
/// whether the target is a directory, if it exists.
fn place(
    source: &str,
    is_directory: bool,
    target: &str,
    existing: Option<bool>,
) -> anyhow::Result<(PathBuf, PathBuf)> {
    let path = Path::new(target);
    match (existing, is_directory) {
        (Some(true), _) => {
            let name = last_name(Path::new(source.trim_end_matches('/')));
            return Ok((path.to_owned(), name.into()));
        }
        (Some(false), true) => bail!("cannot copy the directory {source} to the file {target}"),
        (None, false) if target.ends_with('/') => bail!("the directory {target} does not exist"),
        _ => {}
    }
    let name = path
        .file_name()
        .with_context(|| format!("the directory {target} does not exist"))?;
    Ok((
        Path::new(".").join(path.parent().unwrap_or(path)),
        name.into(),
    ))
}

/// Describes a path. If it is a link and `follows` is set, the path becomes the link's target.
async fn stat(
    client: &Client,
    methods: &Methods,
    at: &mut wire::ContainerPath,
    follows: bool,
) -> Result<wire::PathInfo, RpcError> {
    let info = client.call(methods.stat, &*at).await?;
    if !follows || info.link_target.is_empty() {
        return Ok(info);
    }
    at.path = info.link_target;
    client.call(methods.stat, &*at).await
}

fn is_directory(info: &wire::PathInfo) -> bool {
    // The node's S_IFMT and S_IFDIR.
    info.mode & 0o170_000 == 0o040_000
}

pub(super) async fn cp(client: &Client, args: CpArgs) -> anyhow::Result<ExitCode> {
    let methods = &ON_NODE;
    match (in_container(&args.source), in_container(&args.target)) {
        (Some(source), None) => download(client, methods, source, &args).await?,
        (None, Some(target)) => upload(client, methods, target, &args).await?,
        _ => bail!("exactly one of the two paths must be CONTAINER:PATH"),
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn task_cp(client: &Client, args: CpArgs) -> anyhow::Result<ExitCode> {
    // All calls of a copy have to reach the same task.
    let pinned = async |wire::ContainerPath { reference, path }| {
        let request = wire::FindTaskRequest { reference };
        let reference = client.call(rpc::FIND_TASK, &request).await?.id;
        anyhow::Ok(wire::ContainerPath { reference, path })
    };
    match (in_container(&args.source), in_container(&args.target)) {
        (Some(source), None) => download(client, &IN_CLUSTER, pinned(source).await?, &args).await?,
        (None, Some(target)) => upload(client, &IN_CLUSTER, pinned(target).await?, &args).await?,
        _ => bail!("exactly one of the two paths must be TASK:PATH, such as web.1:/tmp"),
    }
    Ok(ExitCode::SUCCESS)
}

async fn read(
    client: &Client,
    methods: &Methods,
    request: wire::ReadPathRequest,
) -> anyhow::Result<Responses<wire::ArchiveChunk>> {
    Ok(client.stream(methods.read, &request).await?)
}

/// Returns the path that a local link finally points to, so that a copy replaces the file and not the link.
fn follow_links(path: &str) -> anyhow::Result<String> {
    // The kernel refuses a loop of links, and may refuse another user's link in a shared directory such as /tmp.
    let exists = Path::new(path).try_exists();
    exists.with_context(|| format!("cannot write to {path}"))?;
    let Some(target) = Root::open(Path::new("/"))?.link_target(&std::path::absolute(path)?) else {
        return Ok(path.to_owned());
    };
    let target = target.to_str().map(str::to_owned);
    target.with_context(|| format!("{path} is a link to a name that is not UTF-8"))
}

async fn download(
    client: &Client,
    methods: &Methods,
    mut source: wire::ContainerPath,
    args: &CpArgs,
) -> anyhow::Result<()> {
    let written = source.path.clone();
    let info = stat(client, methods, &mut source, args.follow_link).await?;
    let to_output = args.target == STANDARD_STREAM;
    let existing = std::fs::metadata(&args.target).ok().map(|it| it.is_dir());
    let existing = to_output.then_some(true).or(existing);
    let target = match existing {
        Some(true) => args.target.clone(),
        _ => follow_links(&args.target)?,
    };
    let (directory, name) = place(&written, is_directory(&info), &target, existing)?;
    let request = wire::ReadPathRequest {
        source: Some(source),
        name: name.to_string_lossy().into_owned(),
        without_mounts: false,
    };
    if to_output {
        ensure!(
            !io::stdout().is_terminal(),
            "refusing to write an archive to a terminal: redirect it"
        );
        return write_archive(read(client, methods, request).await?, None).await;
    }
    // Renaming a file to the path of a device such as /dev/stdout would replace the device.
    let is_special = std::fs::metadata(&args.target).is_ok_and(|it| !it.is_dir() && !it.is_file());
    ensure!(
        !is_special,
        "{} is neither a file nor a directory",
        args.target
    );
    let root = Root::open(&directory)?;
    let chunks = read(client, methods, request).await?.map(|chunk| {
        let chunk = chunk.map_err(io::Error::other);
        chunk.map(|it| it.bytes)
    });
    let mut archive = SyncIoBridge::new(StreamReader::new(chunks.boxed()));
    let owners = if args.archive {
        Owners::Archive
    } else {
        Owners::Current
    };
    let unpacked = tokio::task::spawn_blocking(move || {
        root.unpack(Path::new(""), owners, &mut archive)?;
        // The daemon reports a failure after the end of the archive.
        io::copy(&mut archive, &mut io::sink())
    });
    unpacked.await??;
    Ok(())
}

type Pack = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// Returns the directory in the container, and what writes the archive for it.
fn packer(args: &CpArgs, target: &str, existing: Option<bool>) -> anyhow::Result<(PathBuf, Pack)> {
    if args.source == STANDARD_STREAM {
        let pack: Pack = Box::new(|output| io::copy(&mut io::stdin(), output).map(drop));
        return Ok((target.into(), pack));
    }
    let unreadable = || format!("cannot read {}", args.source);
    let source = match args.follow_link || last_name(Path::new(&args.source)) == "." {
        true => std::fs::canonicalize(&args.source),
        false => std::path::absolute(&args.source),
    };
    let source = source.with_context(unreadable)?;
    let about = source.symlink_metadata().with_context(unreadable)?;
    let (directory, name) = place(&args.source, about.is_dir(), target, existing)?;
    let pack: Pack = Box::new(move |output| {
        Root::open(Path::new("/"))?.pack(&source, &name, Mounts::With, output)
    });
    Ok((directory, pack))
}

async fn upload(
    client: &Client,
    methods: &Methods,
    mut target: wire::ContainerPath,
    args: &CpArgs,
) -> anyhow::Result<()> {
    let existing = match stat(client, methods, &mut target, true).await {
        Ok(info) => Some(is_directory(&info)),
        Err(error) if error.code == Code::NotFound => None,
        Err(error) => return Err(error.into()),
    };
    let (directory, pack) = packer(args, &target.path, existing)?;
    target.path = directory.to_string_lossy().into_owned();
    let owners = if args.archive {
        wire::FileOwners::Unspecified
    } else {
        wire::FileOwners::Root
    };
    let first = wire::WritePathRequest {
        directory: Some(target),
        owners: owners.into(),
        bytes: Vec::new(),
    };
    let (writer, reader) = tokio::io::duplex(CHUNK);
    let mut output = io::BufWriter::with_capacity(CHUNK, SyncIoBridge::new(writer));
    let (done, packed) = tokio::sync::oneshot::channel();
    // Not a blocking task, which would keep this process alive while it reads the standard input.
    std::thread::spawn(move || drop(done.send(pack(&mut output).and_then(|()| output.flush()))));
    let chunks = ReaderStream::with_capacity(reader, CHUNK).map(|bytes| wire::WritePathRequest {
        bytes: bytes.unwrap_or_default().into(),
        ..Default::default()
    });
    let requests = stream::iter([first]).chain(chunks).boxed();
    let response = client.upload(methods.write, requests).await;
    // A failure to read is the cause of the daemon's; a broken pipe is its effect.
    if let Some(Ok(Err(error))) = futures_util::FutureExt::now_or_never(packed)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(error.into());
    }
    response?;
    Ok(())
}

pub(super) async fn export(
    client: &Client,
    reference: String,
    output: Option<PathBuf>,
) -> anyhow::Result<ExitCode> {
    let has_target = output.is_some() || !io::stdout().is_terminal();
    ensure!(
        has_target,
        "refusing to write an archive to a terminal: use --output or redirect"
    );
    let path = "/".to_owned();
    let request = wire::ReadPathRequest {
        source: Some(wire::ContainerPath { reference, path }),
        name: String::new(),
        without_mounts: true,
    };
    write_archive(read(client, &ON_NODE, request).await?, output).await?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn diff(client: &Client, reference: String) -> anyhow::Result<ExitCode> {
    let request = wire::InspectContainerRequest { reference };
    let mut messages = client.stream(rpc::LIST_CHANGES, &request).await?;
    while let Some(message) = messages.message().await? {
        for change in message.changes {
            let kind = match change.kind {
                1 => 'A',
                2 => 'D',
                _ => 'C',
            };
            output::line(&format!("{kind} {}", change.path))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_follows_the_rules_of_cp() {
        for (source, is_directory, target, existing, expected) in [
            ("a/f", false, "/d", Some(true), Some(("/d", "f"))),
            ("a/f", false, "/d/g", Some(false), Some(("/d", "g"))),
            ("a/f", false, "g", None, Some((".", "g"))),
            ("a/f", false, "/d/", None, None),
            ("a/", true, "/d", Some(true), Some(("/d", "a"))),
            ("a/.", true, "/d", Some(true), Some(("/d", "."))),
            ("a/.", true, "/d/", None, Some(("/", "d"))),
            ("a", true, "/f", Some(false), None),
        ] {
            let expected =
                expected.map(|(directory, name)| (PathBuf::from(directory), PathBuf::from(name)));
            assert_eq!(
                place(source, is_directory, target, existing).ok(),
                expected,
                "{source} {target}"
            );
        }
    }
}
