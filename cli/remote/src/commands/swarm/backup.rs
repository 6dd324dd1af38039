//! `skep swarm backup`, `skep swarm restore` and the output of `--force-new-cluster`.

use std::fs::{File, OpenOptions};
use std::io::{BufReader, Cursor, IsTerminal, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use skep_client::rpc;
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::wire::{self, WireId};

use super::addresses::Addresses;
use super::args::{BackupArgs, RestoreArgs};
use super::backup_file::Backup;
use crate::commands::client::Client;
use crate::commands::{encryption, token};
use crate::output;
use skep_machine::listen_addr::AddressArgs;

/// The chunk size in bytes.
const CHUNK: usize = 256 << 10;
/// Only the owner may read a backup.
const MODE: u32 = 0o600;

/// Writes a backup to a temporary file, verifies it, and moves it into place.
pub(crate) async fn save(client: &Client, args: &BackupArgs) -> anyhow::Result<()> {
    if args.output == Path::new("-") {
        if std::io::stdout().is_terminal() {
            bail!("refusing to write a backup to a terminal: use -o FILE, or redirect the output");
        }
        let (mut bytes, mut out) = (Vec::new(), std::io::stdout());
        receive(client, &mut bytes).await?;
        Backup::read(&mut Cursor::new(&bytes)).context("cannot verify the received backup")?;
        let written = out.write_all(&bytes).and_then(|()| out.flush());
        written.context("cannot write the backup")?;
        return Ok(());
    }
    let place = &args.output;
    if place.symlink_metadata().is_ok() {
        bail!("{} already exists: choose another file", place.display());
    }
    let beside = PartialFile::new(place)?;
    let mut file = beside.create()?;
    receive(client, &mut file).await?;
    let failed = || format!("cannot write {}", beside.path.display());
    file.sync_all().with_context(failed)?;
    let backup = read(&beside.path)?;
    beside.put(place)?;
    let size = file.metadata().map_or(0, |about| about.len());
    let cluster = backup.cluster.context("the backup contains no cluster")?;
    output::line(&format!(
        "Backup of cluster {} at revision {} written to {} and verified: {size} bytes; {} nodes, {} services, {} \
         networks, {} tasks.\nIt contains the cluster's keys: store it as a secret.",
        cluster,
        backup.revision,
        place.display(),
        backup.nodes.len(),
        backup.services,
        backup.networks,
        backup.tasks,
    ))?;
    Ok(())
}

async fn receive(client: &Client, out: &mut (dyn Write + Send)) -> anyhow::Result<()> {
    let mut chunks = client
        .stream(rpc::BACK_UP_CLUSTER, &wire::BackupRequest {})
        .await?;
    while let Some(chunk) = chunks.message().await? {
        out.write_all(&chunk.bytes)
            .context("cannot write the backup")?;
    }
    Ok(out.flush()?)
}

fn read(path: &Path) -> anyhow::Result<Backup> {
    let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    let read = Backup::read(&mut BufReader::with_capacity(CHUNK, file));
    read.with_context(|| path.display().to_string())
}

/// A temporary file next to the destination, removed on drop.
struct PartialFile {
    path: PathBuf,
}

impl PartialFile {
    fn new(place: &Path) -> anyhow::Result<Self> {
        let mut name = place
            .file_name()
            .with_context(|| format!("{} has no file name", place.display()))?
            .to_owned();
        name.push(format!(".{}.part", std::process::id()));
        let path = place.with_file_name(name);
        Ok(Self { path })
    }

    fn create(&self) -> anyhow::Result<File> {
        let mut options = OpenOptions::new();
        let options = options.write(true).create_new(true).mode(MODE);
        let file = options.open(&self.path);
        file.with_context(|| format!("cannot create {}", self.path.display()))
    }

    /// Links the file to `path`, without overwriting a file that was created there meanwhile.
    fn put(&self, path: &Path) -> anyhow::Result<()> {
        std::fs::hard_link(&self.path, path)
            .with_context(|| format!("cannot create {}", path.display()))?;
        let directory = path.parent().filter(|it| !it.is_empty());
        let directory = directory.unwrap_or(Path::new("."));
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.with_context(|| format!("cannot sync {}", directory.display()))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // If removal fails, the `.part` suffix marks it as temporary.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Verifies a backup and sends it to the daemon.
pub(crate) async fn restore(client: &Client, args: &RestoreArgs) -> anyhow::Result<ExitCode> {
    let addresses = Addresses::read(client, &args.addresses)?;
    let path = args.file.as_ref().context("name the file of the backup")?;
    let backup = read(path)?;
    let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    let nodes = backup.nodes.len();
    let code = send(client, &addresses, backup, Vec::new(), file).await?;
    if nodes > 1 {
        output::notice(&format!(
            "Warning: all {nodes} nodes of the backup are members again, also any that you have removed since; check: skep node ls"
        ));
    }
    Ok(code)
}

/// Like [`restore`], for a state from a repository. The nodes that its newest state lacks stay removed.
pub(in crate::commands) async fn restore_bytes(
    client: &Client,
    addresses: &AddressArgs,
    read: wire::ReadClusterStateResponse,
) -> anyhow::Result<ExitCode> {
    let bytes = read.cluster_state;
    let addresses = Addresses::read(client, addresses)?;
    let backup = Backup::read(&mut Cursor::new(&bytes)).context("cannot verify the backup")?;
    let mut removed = Vec::new();
    if !read.newest_state.is_empty() {
        let newest = Backup::read(&mut Cursor::new(read.newest_state));
        let newest = newest.context("cannot verify the newest backup of the cluster")?;
        removed.extend(backup.nodes.difference(&newest.nodes));
    }
    send(client, &addresses, backup, removed, Cursor::new(bytes)).await
}

async fn send(
    client: &Client,
    addresses: &Addresses,
    backup: Backup,
    removed: Vec<NodeId>,
    file: impl Read + Send + 'static,
) -> anyhow::Result<ExitCode> {
    let (advertise, listen) = (addresses.advertise, addresses.listen);
    let ports = &backup.control_ports;
    let port = listen.port();
    if let Some(former) = ports.first().filter(|_| !ports.contains(&port)) {
        output::notice(&format!(
            "Warning: this manager will listen on port {port}, but the cluster's nodes look for it on port {former}; \
             they reconnect by themselves only after a restore with --control-port {former}"
        ));
    }
    let first = wire::RestoreChunk {
        bytes: Vec::new(),
        advertise: advertise.map(wire::Address::from),
        listen: Some(listen.into()),
        removed_nodes: removed.into_iter().map(WireId::to_bytes).collect(),
    };
    let chunks = std::iter::once(first).chain(chunks(file));
    let response = client
        .upload(rpc::RESTORE_CLUSTER, tokio_stream::iter(chunks))
        .await?;
    client.adopt_cluster().await;
    addresses.finish(client).await?;
    // The restore has succeeded, whatever this query does.
    match encryption::get(client).await {
        Ok(setting) if setting.enabled => {}
        Ok(_) => output::notice(
            "Warning: traffic between nodes is not encrypted, because that was off when the backup was made. To turn it on: \
             skep swarm update --encrypt",
        ),
        Err(error) => output::notice(&format!(
            "Warning: cannot tell whether traffic between nodes is encrypted: {error:#}; see: skep status"
        )),
    }
    report_recovered(client, &response).await
}

/// Returns the file in chunks. A read error ends them early, and the daemon rejects the truncated backup.
fn chunks(mut file: impl Read) -> impl Iterator<Item = wire::RestoreChunk> {
    std::iter::from_fn(move || {
        let mut bytes = vec![0; CHUNK];
        let read = file.read(&mut bytes).ok().filter(|read| *read > 0)?;
        bytes.truncate(read);
        Some(wire::RestoreChunk {
            bytes,
            ..wire::RestoreChunk::default()
        })
    })
}

/// Prints that this node is the only manager, and how to add more.
pub(crate) async fn report_recovered(
    client: &Client,
    response: &wire::InitAnswer,
) -> anyhow::Result<ExitCode> {
    token::name_suspended(client).await;
    let node = wire::id::<NodeId>(&response.node, "node")?;
    let cluster = wire::id::<ClusterId>(&response.cluster, "cluster")?;
    let manager = SocketAddr::try_from(response.advertise.clone().unwrap_or_default())?;
    output::line(&format!(
        "Cluster {cluster} is recovered: this node ({node}) is its only manager.\n\nA former manager that returns \
         becomes a worker and keeps its old state aside. If more than half\nof them return together, they form a \
         cluster of their own: make them leave (skep swarm leave --force).\n\nTo add managers: skep node promote \
         NODE, or run on another machine:\n\n    skep swarm join --token {} {manager}\n\nA former node that knows \
         only other manager addresses rejoins with the same command.\nRemove nodes that are permanently lost with: \
         skep node rm --force NODE",
        response.manager_token
    ))?;
    Ok(ExitCode::SUCCESS)
}
