//! Connects for a command that reports a failure as the result of a rollout.

use skep_deploy::rollout::RolloutResult;

use crate::commands::client::{Client, is_unreachable};
use crate::endpoint::TargetOptions;

pub(super) async fn connect(to: &TargetOptions) -> anyhow::Result<Client> {
    let client = Client::connect(to)
        .await
        .map_err(|error| match is_unreachable(&error) {
            true => RolloutResult::NoAnswer(format!("{error:#}")),
            false => RolloutResult::Refused(format!("{error:#}")),
        })?;
    Ok(client)
}
