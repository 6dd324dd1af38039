//! `skep system df`: the disk usage of the images, containers and volumes of this node.

use std::process::ExitCode;

use anyhow::bail;
use serde::Serialize;
use serde_json::json;
use skep_client::rpc;
use skep_proto::time::WallTime;
use skep_proto::wire;

use super::client::Client;
use super::rows::{ago, time};
use crate::args::objects::{DfArgs, ListArgs};
use crate::output::size::decimal;
use crate::output::{self, Column, Format, ListLayout};

/// The disk usage of one kind of object.
#[derive(Serialize, Debug)]
struct UsageRow {
    kind: &'static str,
    total: u32,
    active: u32,
    /// Bytes.
    size: u64,
    /// Bytes.
    reclaimable: u64,
}

const COLUMNS: &[Column<UsageRow>] = &[
    ("TYPE", |row, _| row.kind.to_owned()),
    ("TOTAL", |row, _| row.total.to_string()),
    ("ACTIVE", |row, _| row.active.to_string()),
    ("SIZE", |row, _| decimal(row.size)),
    ("RECLAIMABLE", |row, _| reclaimable(row)),
];

const FIELDS: &[Column<UsageRow>] = &[("TOTAL COUNT", |row, _| row.total.to_string())];

fn reclaimable(row: &UsageRow) -> String {
    let size = decimal(row.reclaimable);
    let share = row.reclaimable.saturating_mul(100).checked_div(row.size);
    match share {
        Some(share) => format!("{size} ({share}%)"),
        None => size,
    }
}

/// Runs `skep system df`.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(client: &Client, args: DfArgs) -> anyhow::Result<ExitCode> {
    let stored = client.query(rpc::STORED).await?;
    if args.verbose {
        return show(client, &stored, &args.list).await;
    }
    let row = |kind, usage: Option<wire::Usage>| {
        let usage = usage.unwrap_or_default();
        UsageRow {
            kind,
            total: usage.total,
            active: usage.active,
            size: usage.bytes,
            reclaimable: usage.reclaimable,
        }
    };
    let mut rows = vec![
        row("Images", stored.images),
        row("Containers", stored.containers),
        row("Local Volumes", stored.volumes),
        row("Build Cache", stored.build_cache),
    ];
    // The other rows are of use without this one.
    let staging = client
        .query(rpc::GET_STAGING_USAGE)
        .await
        .unwrap_or_default();
    if staging.copies > 0 {
        rows.push(UsageRow {
            kind: "Backup Staging",
            total: staging.copies,
            active: staging.copies,
            size: staging.bytes,
            reclaimable: 0,
        });
    }
    let layout = ListLayout {
        columns: COLUMNS,
        fields: FIELDS,
    };
    output::list(&rows, layout, |row| row.kind, &args.list)?;
    Ok(ExitCode::SUCCESS)
}

#[derive(Serialize, Debug)]
struct ImageUsage {
    name: String,
    id: String,
    created: String,
    /// The size of its blobs in bytes; some may be shared with other images.
    size: u64,
    /// The number of containers on this node that use it.
    containers: usize,
}

const IMAGES: &[Column<ImageUsage>] = &[
    ("IMAGE", |row, _| row.name.clone()),
    ("IMAGE ID", |row, width| width.text(&row.id)),
    ("CREATED", |row, _| ago(&row.created)),
    ("SIZE", |row, _| decimal(row.size)),
    ("CONTAINERS", |row, _| row.containers.to_string()),
];

#[derive(Serialize, Debug)]
struct ContainerUsage {
    id: String,
    image: String,
    /// The size of its writable layer and log, in bytes.
    size: u64,
    created: String,
    name: String,
}

const CONTAINERS: &[Column<ContainerUsage>] = &[
    ("CONTAINER ID", |row, width| width.id(&row.id)),
    ("IMAGE", |row, _| row.image.clone()),
    ("SIZE", |row, _| decimal(row.size)),
    ("CREATED", |row, _| ago(&row.created)),
    ("NAMES", |row, _| row.name.clone()),
];

#[derive(Serialize, Debug)]
struct VolumeUsage {
    name: String,
    /// The number of tasks that use it.
    links: usize,
    size: u64,
}

const VOLUMES: &[Column<VolumeUsage>] = &[
    ("VOLUME NAME", |row, _| row.name.clone()),
    ("LINKS", |row, _| row.links.to_string()),
    ("SIZE", |row, _| decimal(row.size)),
];

/// Prints the disk usage of each object on this node.
///
/// # Errors
/// Returns an error to show to the user.
async fn show(
    client: &Client,
    stored: &wire::StoredAnswer,
    args: &ListArgs,
) -> anyhow::Result<ExitCode> {
    if args.quiet || !args.filter.is_empty() {
        bail!("--verbose shows three tables and cannot be combined with --quiet or --filter");
    }
    let containers = containers(client, stored).await?;
    let images = images(client, &containers).await?;
    let volumes = volumes(client, stored).await?;
    match args.format {
        Format::Json => {
            let all = json!({"Images": images, "Containers": containers, "Volumes": volumes});
            output::line(&serde_json::to_string_pretty(&all)?)?;
        }
        Format::Table => {
            output::line("Images space usage:\n")?;
            output::list(&images, IMAGES, |row| &row.id, args)?;
            output::line("\nContainers space usage:\n")?;
            output::list(&containers, CONTAINERS, |row| &row.id, args)?;
            output::line("\nLocal Volumes space usage:\n")?;
            output::list(&volumes, VOLUMES, |row| &row.name, args)?;
        }
        _ => bail!("--verbose shows three tables: --format must be table or json"),
    }
    Ok(ExitCode::SUCCESS)
}

async fn containers(
    client: &Client,
    stored: &wire::StoredAnswer,
) -> anyhow::Result<Vec<ContainerUsage>> {
    let request = wire::ListContainersRequest {};
    let entries = client.call(rpc::LIST_CONTAINERS, &request).await?;
    let usage = |entry: wire::ContainerEntry| ContainerUsage {
        size: stored.container_bytes.get(&entry.id).copied().unwrap_or(0),
        id: entry.id,
        image: entry.image,
        created: time(WallTime::from_unix_millis(entry.created_ms)),
        name: entry.name,
    };
    Ok(entries.containers.into_iter().map(usage).collect())
}

async fn images(client: &Client, of: &[ContainerUsage]) -> anyhow::Result<Vec<ImageUsage>> {
    let images = client.query(rpc::LIST_IMAGES).await?.images;
    let usage = |image: wire::NodeImage| {
        let id = wire::digest(&image.digest, "digest")?.to_string();
        let is_it =
            |one: &&ContainerUsage| image.names.contains(&one.image) || one.image.contains(&id);
        anyhow::Ok(ImageUsage {
            containers: of.iter().filter(is_it).count(),
            name: match image.names.is_empty() {
                true => "<none>".to_owned(),
                false => image.names.join(", "),
            },
            created: image.created,
            size: image.size,
            id,
        })
    };
    images.into_iter().map(usage).collect()
}

async fn volumes(client: &Client, stored: &wire::StoredAnswer) -> anyhow::Result<Vec<VolumeUsage>> {
    let volumes = client.query(rpc::LIST_VOLUMES).await?.volumes;
    let usage = |volume: wire::Volume| VolumeUsage {
        size: stored.volume_bytes.get(&volume.name).copied().unwrap_or(0),
        links: volume.users.len(),
        name: volume.name,
    };
    Ok(volumes.into_iter().map(usage).collect())
}
