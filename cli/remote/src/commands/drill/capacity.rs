//! `skep drill capacity`: whether the cluster survives the loss of each node or zone.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;
use skep_client::rpc;
use skep_proto::wire;

use super::args::CapacityArgs;
use crate::commands::client::Client;
use crate::output::{self, Format};

#[derive(Serialize, Debug)]
struct Loss {
    name: String,
    survives: bool,
    loses_quorum: bool,
    unplaced: BTreeMap<String, String>,
    displaced: Vec<String>,
    volumes: Vec<String>,
    promoted: Vec<String>,
    images: Vec<String>,
    refusals: Vec<String>,
}

pub(super) async fn run(client: &Client, args: CapacityArgs) -> anyhow::Result<ExitCode> {
    let message = wire::PredictLossesRequest {
        by: args.by.map(|it| it.to_string()).unwrap_or_default(),
    };
    let response = client.call(rpc::PREDICT_LOSSES, &message).await?;
    let losses = Vec::from_iter(response.losses.into_iter().map(|it| Loss {
        name: it.name,
        survives: it.survives,
        loses_quorum: it.loses_quorum,
        unplaced: it.unplaced,
        displaced: it.displaced,
        volumes: it.volumes,
        promoted: it.promoted,
        images: it.images,
        refusals: it.refusals,
    }));
    match args.format {
        Format::Table => losses
            .iter()
            .flat_map(lines)
            .try_for_each(|it| output::line(&it))?,
        format => output::objects(&losses, format)?,
    }
    let survives = !losses.is_empty() && losses.iter().all(|it| it.survives);
    Ok(if survives {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn lines(loss: &Loss) -> Vec<String> {
    let verdict = if loss.survives { "passed" } else { "FAILED" };
    let mut lines = vec![format!("Loss of {}: {verdict}", loss.name)];
    if loss.loses_quorum {
        lines.push(
            "  the managers lose their quorum, and no task is replaced until it is back".to_owned(),
        );
    }
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (task, reason) in &loss.unplaced {
        by_reason.entry(reason).or_default().push(task);
    }
    lines.extend(
        by_reason
            .iter()
            .map(|(reason, tasks)| format!("  no place for {}: {reason}", tasks.join(", "))),
    );
    for (what, names) in [
        ("displaced", &loss.displaced),
        ("volumes without another copy", &loss.volumes),
        (
            "volumes whose standby copies must be promoted",
            &loss.promoted,
        ),
        ("images that no other node can get", &loss.images),
    ] {
        lines.extend((!names.is_empty()).then(|| format!("  {what}: {}", names.join(", "))));
    }
    lines.extend(loss.refusals.iter().map(|reason| format!("  {reason}")));
    lines
}
