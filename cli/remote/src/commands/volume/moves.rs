//! `skep volume move`, and the moves of `skep node drain --move-volumes`. The leader carries them out; this only watches.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{bail, ensure};
use indicatif::{HumanBytes, ProgressBar, ProgressDrawTarget, ProgressStyle};
use skep_client::rpc;
use skep_proto::volume_move::{MovePhase, VolumeMove};
use skep_proto::wire;

use super::args::MoveArgs;
use crate::commands::client::Client;
use crate::commands::{maintenance, node_lookup};
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const BAR_WIDTH: usize = 30;

pub(super) async fn run(client: &Client, args: MoveArgs) -> anyhow::Result<ExitCode> {
    let id = match &args.to {
        Some(to) => {
            let from = match &args.from {
                Some(from) => node_lookup::reference(client, from).await?,
                None => String::new(),
            };
            ensure!(!to.is_empty(), "--to: expected a node");
            start(
                client,
                &args.name,
                from,
                node_lookup::reference(client, to).await?,
            )
            .await?
        }
        None => {
            let cancelled = client.call(
                rpc::CANCEL_VOLUME_MOVE,
                &wire::CancelVolumeMoveRequest {
                    name: args.name.clone(),
                },
            );
            Some(cancelled.await?.id)
        }
    };
    match id.filter(|_| !args.detach) {
        Some(id) if args.cancel => drop(watch(client, id).await?),
        Some(id) => finish(client, id).await?,
        None if id.is_none() => {
            output::notice(&format!("Volume {} is on that node already.", args.name))
        }
        None => {}
    }
    output::line(&args.name)?;
    Ok(ExitCode::SUCCESS)
}

/// Moves the local volumes of a node's replicated services to other nodes, one group after another.
pub(in crate::commands) async fn off_node(client: &Client, node: &str) -> anyhow::Result<()> {
    while let Some(id) = start(client, "", node.to_owned(), String::new()).await? {
        finish(client, id).await?;
    }
    Ok(())
}

/// Moves the volumes that switch to their standby copy before a drain with these costs, unless that will be refused.
pub(in crate::commands) async fn to_standby(
    client: &Client,
    node: &str,
    costs: &[wire::StopCost],
) -> anyhow::Result<()> {
    if costs.iter().any(|cost| maintenance::refuses(cost, false)) {
        return Ok(());
    }
    for cost in costs.iter().filter(|cost| !cost.volume.is_empty()) {
        if let Some(id) = start(client, &cost.volume, node.to_owned(), String::new()).await? {
            finish(client, id).await?;
        }
    }
    Ok(())
}

async fn start(
    client: &Client,
    name: &str,
    from: String,
    to: String,
) -> anyhow::Result<Option<u64>> {
    let message = wire::MoveVolumeRequest {
        id: rand::random(),
        name: name.to_owned(),
        from,
        to,
    };
    let response = client.call(rpc::MOVE_VOLUME, &message);
    Ok(response.await?.id)
}

/// Waits for a move, and fails unless its tasks then stay up on the target for their monitor time.
async fn finish(client: &Client, id: u64) -> anyhow::Result<()> {
    let (record, status) = watch(client, id).await?;
    let (names, from, to) = (record.volumes.join(" "), &status.from, &status.to);
    if record.phase != MovePhase::Done {
        bail!("{names} stays on {from}: {}", record.error);
    }
    ensure!(
        status.task_error.is_empty(),
        "{names} is now on {to}, but {}",
        status.task_error
    );
    output::notice(&format!(
        "Moved {names} to {to}. Remove the old copy on {from} with: skep volume rm {names} --node {from}"
    ));
    Ok(())
}

/// Shows the progress of a move until its outcome is known.
async fn watch(client: &Client, id: u64) -> anyhow::Result<(VolumeMove, wire::VolumeMoveStatus)> {
    let terminal = std::io::stderr().is_terminal();
    let style = ProgressStyle::with_template("{wide_msg}")?;
    let target = if terminal {
        ProgressDrawTarget::stderr()
    } else {
        ProgressDrawTarget::hidden()
    };
    let bar = ProgressBar::with_draw_target(None, target).with_style(style);
    let mut shown = String::new();
    let mut changes = client.changes(POLL_INTERVAL);
    loop {
        let status = client
            .call(rpc::GET_VOLUME_MOVE, &wire::GetVolumeMoveRequest { id })
            .await?;
        let record: VolumeMove = wire::message(status.record.clone(), "record")?;
        let (names, from, to) = (record.volumes.join(", "), &status.from, &status.to);
        let activity = match (record.phase, &status.progress) {
            (MovePhase::Copying, _) => format!("Copying {names} from {from} to {to}"),
            (MovePhase::Stopping, None) if !status.task_error.is_empty() => {
                format!("Waiting: {}", status.task_error)
            }
            (MovePhase::Stopping, None) => format!("Stopping the tasks on {from}"),
            (MovePhase::Stopping, Some(it)) if it.verifying => format!("Verifying {}", it.name),
            (MovePhase::Stopping, Some(it)) => format!("Copying the rest of {}", it.name),
            (MovePhase::Switching, _) => format!("Waiting for {to} to take over"),
            (MovePhase::Done, _) if status.starting > 0 => {
                format!("Starting and monitoring the tasks on {to}")
            }
            (MovePhase::Done | MovePhase::Aborting | MovePhase::Failed, _) => {
                bar.finish_and_clear();
                return Ok((record, status));
            }
        };
        bar.set_message(progress_line(&activity, status.progress.as_ref()));
        if !terminal && shown != activity {
            output::notice(&activity);
        }
        shown = activity;
        changes.wait().await;
    }
}

/// Returns the activity, with a bar while a volume of known size is being read.
fn progress_line(activity: &str, progress: Option<&wire::VolumeProgress>) -> String {
    let Some(progress) = progress.filter(|it| it.total > 0) else {
        return activity.to_owned();
    };
    // A volume in use may have grown since it was measured.
    let (done, total) = (progress.done, progress.total.max(progress.done));
    let filled = u128::from(done) * BAR_WIDTH as u128 / u128::from(total);
    let bar = "=".repeat(usize::try_from(filled).unwrap_or(BAR_WIDTH));
    format!(
        "[{bar:BAR_WIDTH$}] {}/{} {activity}",
        HumanBytes(done),
        HumanBytes(total)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_is_shown_only_for_a_known_size() {
        assert_eq!(progress_line("Stopping", None), "Stopping");
        for (done, total, line) in [
            (0, 0, "Copying"),
            (80, 0, "Copying"),
            (
                50,
                100,
                "[===============               ] 50 B/100 B Copying",
            ),
            (
                120,
                100,
                "[==============================] 120 B/120 B Copying",
            ),
        ] {
            let progress = wire::VolumeProgress {
                done,
                total,
                ..wire::VolumeProgress::default()
            };
            assert_eq!(progress_line("Copying", Some(&progress)), line);
        }
    }
}
