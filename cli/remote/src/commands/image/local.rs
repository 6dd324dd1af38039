//! `skep image inspect|history|tag|rm|prune`: images of this node.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::bail;
use serde::Serialize;
use serde_json::{Value, json};
use skep_client::rpc;
use skep_proto::wire;
use skep_proto::wire::RemoveImageAnswer;

use super::args::{HistoryArgs, PruneArgs, RmArgs, TagArgs};
use crate::args::Format;
use crate::args::objects::{InspectArgs, PruneOptions};
use crate::commands::client::{Client, show_warnings};
use crate::commands::objects::for_each;
use crate::commands::rows::{ago, stamp};
use crate::output::{self, Column, ListLayout, Width};

pub(super) async fn inspect(client: &Client, args: InspectArgs) -> anyhow::Result<ExitCode> {
    let mut documents: Vec<Value> = Vec::new();
    for reference in &args.objects {
        documents.push(details(client, reference).await?);
    }
    match args.form() {
        form @ Format::Template(_) => {
            // The details have Docker's structure; expose the digest as both `Id` and `ID`.
            let ids = documents.iter().map(|detail| json!({ "id": detail["Id"] }));
            output::inspected(&ids.collect::<Vec<_>>(), &documents, form)?;
        }
        form => output::objects(&documents, form)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn details(client: &Client, reference: &str) -> anyhow::Result<Value> {
    let message = wire::ImageRequest {
        reference: reference.to_owned(),
    };
    let json = client.call(rpc::INSPECT_IMAGE, &message).await?.json;
    Ok(serde_json::from_str(&json)?)
}

/// Docker's placeholder for a history entry without an image ID.
const MISSING: &str = "<missing>";

/// An entry in the history of an image.
#[derive(Serialize, Debug)]
struct StepRow {
    /// The ID of the resulting image, or `<missing>` if it has none.
    id: String,
    created: String,
    created_by: String,
    size: u64,
    comment: String,
}

const STEPS: &[Column<StepRow>] = &[
    ("CREATED", |row, _| row.created.clone()),
    ("CREATED BY", |row, width| width.text(&row.created_by)),
    ("SIZE", |row, _| size(row.size)),
    ("COMMENT", |row, _| row.comment.clone()),
];

const STEP_FIELDS: &[Column<StepRow>] = &[
    ("ID", |row, width| id(&row.id, width)),
    ("CREATED SINCE", |row, _| ago(&row.created)),
    ("CREATED AT", |row, _| stamp(&row.created)),
];

pub(super) async fn history(client: &Client, args: HistoryArgs) -> anyhow::Result<ExitCode> {
    let image = details(client, &args.image).await?;
    let newest = image["Id"].as_str().unwrap_or(MISSING).to_owned();
    let message = wire::ImageRequest {
        reference: args.image,
    };
    let steps = client.call(rpc::IMAGE_HISTORY, &message).await?.steps;
    let ids = std::iter::once(newest).chain(std::iter::repeat(MISSING.to_owned()));
    let rows = steps.into_iter().zip(ids).map(|(step, id)| StepRow {
        id,
        created: step.created,
        created_by: step.created_by,
        size: step.size,
        comment: step.comment,
    });
    let rows: Vec<StepRow> = rows.collect();
    let layout = ListLayout {
        columns: STEPS,
        fields: STEP_FIELDS,
    };
    output::list(
        &rows,
        layout,
        |row| row.id.trim_start_matches("sha256:"),
        &args.list,
    )?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn tag(client: &Client, args: TagArgs) -> anyhow::Result<ExitCode> {
    let message = wire::TagImageRequest {
        reference: args.source,
        name: args.target,
    };
    show_warnings(&client.call(rpc::TAG_IMAGE, &message).await?.warnings);
    Ok(ExitCode::SUCCESS)
}

fn show(gone: &RemoveImageAnswer) -> anyhow::Result<()> {
    for name in &gone.untagged {
        output::line(&format!("Untagged: {name}"))?;
    }
    if let Some(digest) = &gone.deleted {
        output::line(&format!("Deleted: {}", wire::digest(digest, "deleted")?))?;
    }
    Ok(())
}

pub(super) async fn rm(client: &Client, args: RmArgs) -> anyhow::Result<ExitCode> {
    let force = args.force;
    for_each(&args.images, |reference| async move {
        let message = wire::RemoveImageRequest { reference, force };
        let response = client.call(rpc::REMOVE_IMAGE, &message).await?;
        show_warnings(&response.warnings);
        show(&response)
    })
    .await
}

pub(super) async fn prune(client: &Client, args: PruneArgs) -> anyhow::Result<ExitCode> {
    let which = if args.all {
        "all unused images"
    } else {
        "all unused untagged images"
    };
    if !args.prune.confirms(which)? {
        return Ok(ExitCode::SUCCESS);
    }
    let reclaimed = prune_now(client, args.all, args.prune.filter).await?;
    output::line(&format!("Total reclaimed space: {}", size(reclaimed)))?;
    Ok(ExitCode::SUCCESS)
}

/// Removes unused untagged images, or with `all` every unused image, except those created at or after `before_ms`.
/// Returns the reclaimed bytes.
pub(crate) async fn prune_now(
    client: &Client,
    all: bool,
    before_ms: Option<u64>,
) -> anyhow::Result<u64> {
    let request = wire::PruneImagesRequest {
        all,
        before_ms,
        only: None,
    };
    let response = client.call(rpc::PRUNE_IMAGES, &request).await?;
    show_warnings(&response.warnings);
    response.removed.iter().try_for_each(show)?;
    Ok(response.reclaimed)
}

impl PruneOptions {
    /// Asks whether to remove `what`, unless `--force` is given.
    pub(in crate::commands) fn confirms(&self, what: &str) -> anyhow::Result<bool> {
        Ok(self.force
            || confirm(&format!(
                "This removes {what} from this node. Are you sure? [y/N] "
            ))?)
    }
}

/// Prompts for confirmation. Fails without a terminal, where `--force` is required.
pub fn confirm(prompt: &str) -> anyhow::Result<bool> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        bail!("cannot prompt for confirmation: standard input is not a terminal; use --force");
    }
    output::ask(prompt)?;
    let mut line = String::new();
    stdin.read_line(&mut line)?;
    Ok(matches!(line.trim(), "y" | "Y" | "yes"))
}

/// Formats a size in decimal units, as Docker's lists do.
pub(super) fn size(bytes: u64) -> String {
    let mut amount = bytes as f64;
    for unit in ["B", "kB", "MB"] {
        if amount < 1000.0 {
            let digits = usize::from(unit != "B" && amount < 100.0);
            return format!("{amount:.digits$}{unit}");
        }
        amount /= 1000.0;
    }
    format!("{amount:.2}GB")
}

/// Formats a digest as a Docker image ID: twelve hex digits, or in full with the algorithm.
pub(super) fn id(digest: &str, width: Width) -> String {
    match width {
        Width::Short | Width::Terminal(_) => width.id(digest.trim_start_matches("sha256:")),
        Width::Whole => digest.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::size;

    #[test]
    fn sizes_are_short() {
        for (bytes, expected) in [
            (0, "0B"),
            (999, "999B"),
            (1500, "1.5kB"),
            (343_000_000, "343MB"),
            (2_500_000_000, "2.50GB"),
        ] {
            assert_eq!(size(bytes), expected);
        }
    }
}
