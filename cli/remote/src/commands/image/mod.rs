//! `skep image`.

pub(crate) mod args;
pub(crate) mod local;
pub(crate) mod origin;
pub(super) mod pull;
pub(super) mod save;

use std::process::ExitCode;

use anyhow::Context;
use futures_util::Stream;
use serde::Serialize;
use skep_client::{RpcError, rpc};
use skep_proto::image::Image;
use skep_proto::wire;
use tokio_stream::StreamExt;

use super::push;
use crate::commands::build::{self, args::BuilderCommand};
use crate::commands::client::{Client, show_warnings};
use crate::commands::rows::{ago, stamp};
use crate::commands::{archive, usage};
use crate::output::{self, Column, ListLayout};
use args::{ImageCommand, ImportArgs, LoadArgs, LsArgs};
use local::id;

/// Runs a `skep image` command.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(client: &Client, command: ImageCommand) -> anyhow::Result<ExitCode> {
    match command {
        ImageCommand::Build(args) => build::run(client, BuilderCommand::Build(args)).await,
        ImageCommand::Pull(args) => pull::run(client, args).await,
        ImageCommand::Push(args) => push::run(client, args).await.map(|()| ExitCode::SUCCESS),
        ImageCommand::Inspect(args) => local::inspect(client, args).await,
        ImageCommand::History(args) => local::history(client, args).await,
        ImageCommand::Tag(args) => local::tag(client, args).await,
        ImageCommand::Rm(args) => local::rm(client, args).await,
        ImageCommand::Prune(args) => local::prune(client, args).await,
        ImageCommand::Df(args) => usage::run(client, args).await,
        ImageCommand::Save(args) => save::run(client, args).await,
        ImageCommand::Load(args) => load(client, args).await,
        ImageCommand::Import(args) => import(client, args).await,
        ImageCommand::Ls(args) => ls(client, args).await,
    }
}

/// Streams the archive after a first chunk without content.
fn chunks(first: wire::ImageChunk, input: archive::Input) -> impl Stream<Item = wire::ImageChunk> {
    let rest = input.chunks().map(|(bytes, failure)| wire::ImageChunk {
        bytes,
        failure,
        ..Default::default()
    });
    tokio_stream::once(first).chain(rest)
}

async fn load(client: &Client, args: LoadArgs) -> anyhow::Result<ExitCode> {
    let input = archive::Input::open(args.input.as_deref()).await?;
    let chunks = chunks(wire::ImageChunk::default(), input);
    let response = client.upload(rpc::LOAD_IMAGE, chunks).await;
    show(response?, args.quiet)
}

async fn import(client: &Client, args: ImportArgs) -> anyhow::Result<ExitCode> {
    let input = archive::Input::open(Some(&args.file)).await?;
    let first = wire::ImageChunk {
        name: args.name,
        settings: Some(wire::ImportSettings {
            changes: args.change,
            message: args.message.unwrap_or_default(),
            platform: args.platform.unwrap_or_default(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let response = client.upload(rpc::IMPORT_IMAGE, chunks(first, input)).await;
    show(response?, false)
}

fn show(response: wire::LoadImageAnswer, quiet: bool) -> anyhow::Result<ExitCode> {
    show_warnings(&response.warnings);
    for image in response.images {
        let image = Image::try_from(image)?;
        if image.name.is_empty() {
            // Docker's wording. Many tools write only a tag into the archive, which is not a full name.
            let digest = image.digest;
            output::line(&format!("Loaded image ID: {digest}"))?;
            output::notice(&format!(
                "It has no name yet; give it one with: skep image tag {digest} NAME"
            ));
        } else if quiet {
            output::line(&image.name)?;
        } else {
            output::line(&format!("Loaded image: {} ({})", image.name, image.digest))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// An image in a list.
#[derive(Serialize, Debug)]
struct ImageRow {
    name: String,
    digest: String,
    size: u64,
    /// The number of nodes that have it, as far as the leader knows.
    nodes: usize,
    /// Whether it is on this node.
    here: bool,
    /// The creation time from the image config; known only if it is on this node.
    created: String,
    /// Whether it is untagged.
    dangling: bool,
    /// Its platform, if it is on this node and for another.
    #[serde(skip_serializing_if = "String::is_empty")]
    platform: String,
}

const COLUMNS: &[Column<ImageRow>] = &[
    ("NAME", |row, _| match row.platform.as_str() {
        "" => row.name.clone(),
        platform => format!("{} ({platform})", row.name),
    }),
    ("DIGEST", |row, width| width.text(&row.digest)),
    ("SIZE", |row, _| local::size(row.size)),
    ("NODES", |row, _| row.nodes.to_string()),
    ("HERE", |row, _| {
        if row.here { "yes" } else { "no" }.to_owned()
    }),
];

const FIELDS: &[Column<ImageRow>] = &[
    ("REPOSITORY", |row, _| named(&row.name).0.to_owned()),
    ("TAG", |row, _| named(&row.name).1.to_owned()),
    ("ID", |row, width| id(&row.digest, width)),
    ("DIGEST", |row, _| row.digest.clone()),
    ("CREATED SINCE", |row, _| ago(&row.created)),
    ("CREATED AT", |row, _| stamp(&row.created)),
];

/// Splits a familiar image name into repository and tag; a missing tag is `<none>`.
fn named(name: &str) -> (&str, &str) {
    // A colon before the last slash belongs to the registry's port.
    let from = name.rfind('/').map_or(0, |slash| slash + 1);
    match name.get(from..).and_then(|last| last.find(':')) {
        Some(colon) => {
            let (repository, tag) = name.split_at(from + colon);
            (repository, tag.trim_start_matches(':'))
        }
        None => (name, "<none>"),
    }
}

/// Lists the cluster's named images and the other images of this node.
async fn ls(client: &Client, args: LsArgs) -> anyhow::Result<ExitCode> {
    let mut list = args.list;
    list.no_trunc |= args.digests && !list.quiet && matches!(list.format, output::Format::Table);
    let of = args.name.map(|name| format!("reference={name}"));
    list.filter.extend(of);
    let here = client.query(rpc::LIST_IMAGES).await?;
    show_warnings(&here.warnings);
    let here = here.images;
    let known = client.query(rpc::LIST_CLUSTER_IMAGES).await;
    let mut rows = match &known {
        Ok(known) => in_cluster(known, &here)?,
        Err(_) => Vec::new(),
    };
    for image in &here {
        let digest = wire::digest(&image.digest, "digest")?.to_string();
        let mut names = image.names.clone();
        // A spare copy has a name only in the cluster.
        if names.is_empty() && rows.iter().all(|row| row.digest != digest) {
            names.push("<none>".to_owned());
        }
        for name in names {
            if rows
                .iter()
                .any(|row| row.name == name && row.digest == digest)
            {
                continue;
            }
            rows.push(ImageRow {
                dangling: image.names.is_empty(),
                name,
                digest: digest.clone(),
                size: image.size,
                nodes: 1,
                here: true,
                created: image.created.clone(),
                platform: image.platform.clone(),
            });
        }
    }
    rows.sort_by(|a, b| (&a.name, &a.digest).cmp(&(&b.name, &b.digest)));
    let layout = ListLayout {
        columns: COLUMNS,
        fields: FIELDS,
    };
    output::list(
        &rows,
        layout,
        |row| row.digest.trim_start_matches("sha256:"),
        &list,
    )?;

    if let Err(error) = known {
        report_missing(&client.query(rpc::STATUS).await?, error)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Fails if this node should have known the cluster's images. Only a manager does.
fn report_missing(node: &wire::StatusAnswer, error: RpcError) -> anyhow::Result<()> {
    const MISSING: &str = "cannot list the cluster's images, so only those of this node are shown";
    match (node.role(), node.state()) {
        (wire::Role::Manager, wire::LocalState::Active) => return Err(error).context(MISSING),
        (wire::Role::Manager, _) => output::notice(&format!("Warning: {MISSING}: {error}")),
        _ => {}
    }
    Ok(())
}

/// Returns the rows of the cluster's named images.
fn in_cluster(
    known: &wire::ListImagesAnswer,
    here: &[wire::NodeImage],
) -> anyhow::Result<Vec<ImageRow>> {
    let mut rows = Vec::new();
    for entry in &known.images {
        let nodes = entry.nodes.len();
        let image = Image::try_from(entry.image.clone().context("the response has no image")?)?;
        let held = here.iter().find(|held| held.digest == image.digest.0);
        rows.push(ImageRow {
            digest: image.digest.to_string(),
            name: image.name,
            size: image.size,
            nodes,
            here: held.is_some(),
            created: held.map(|held| held.created.clone()).unwrap_or_default(),
            dangling: false,
            platform: held.map(|held| held.platform.clone()).unwrap_or_default(),
        });
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_without_the_clusters_images_fails_on_an_active_manager() {
        for (role, state, fails) in [
            (wire::Role::Manager, wire::LocalState::Active, true),
            (wire::Role::Manager, wire::LocalState::Pending, false),
            (wire::Role::Worker, wire::LocalState::Active, false),
            (wire::Role::Unspecified, wire::LocalState::Inactive, false),
        ] {
            let mut node = wire::StatusAnswer::default();
            node.set_role(role);
            node.set_state(state);
            let error = RpcError::new(skep_client::Code::Unavailable, "no quorum");
            assert_eq!(report_missing(&node, error).is_err(), fails, "{node:?}");
        }
    }

    #[test]
    fn a_name_is_split_into_repository_and_tag() {
        for (name, expected) in [
            ("nginx:1.25", ("nginx", "1.25")),
            ("host:5000/app:1", ("host:5000/app", "1")),
            ("host:5000/app", ("host:5000/app", "<none>")),
            ("<none>", ("<none>", "<none>")),
        ] {
            assert_eq!(named(name), expected);
        }
        assert_eq!(
            id("sha256:0123456789abcdef", output::Width::Short),
            "0123456789ab"
        );
    }
}
