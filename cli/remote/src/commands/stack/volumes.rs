//! `skep stack rm --volumes`: lists what the leader is going to delete, and asks in a terminal.

use std::io::IsTerminal;

use anyhow::ensure;
use skep_client::rpc;
use skep_deploy::stack::apply::Removal;
use skep_proto::level::{Feature, UpgradeNeeded};
use skep_proto::wire::{self, CopyStatus};

use crate::commands::client::Client;
use crate::commands::image::local;
use crate::output;

/// Fails before anything is removed if a copy is out of reach, or if the user declines.
pub(super) async fn confirm(client: &Client, stack: &str) -> anyhow::Result<Removal> {
    let request = wire::ListReleasesRequest {
        stack: stack.to_owned(),
        with_volumes: true,
        ..Default::default()
    };
    let listed = client.call(rpc::LIST_RELEASES, &request).await?;
    ensure!(listed.takes_deploys, UpgradeNeeded(Feature::Releases));

    for name in &listed.kept_volumes {
        output::notice(&format!("Volume {name} stays, because others may use it."));
    }
    for copy in &listed.volumes {
        let (name, node) = (&copy.name, &copy.node);
        ensure!(
            !copy.node_down,
            "cannot delete volume {name}, because node {node} is down; try again later, or without --volumes"
        );
        let kind = match copy.status() {
            CopyStatus::Standby => "the standby copy of ",
            _ => "",
        };
        output::notice(&format!(
            "This deletes {kind}volume {name} on {node}, with its data."
        ));
    }

    let has_volumes = !listed.volumes.is_empty();
    let asks = has_volumes && std::io::stdin().is_terminal();
    ensure!(
        !asks || local::confirm("Are you sure? [y/N] ")?,
        "stack {stack} was not removed"
    );
    Ok(Removal::WithVolumes { has_volumes })
}
