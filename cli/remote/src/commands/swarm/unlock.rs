//! `skep swarm unlock`, `skep swarm unlock-key` and the output when autolock is enabled.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::{Context, bail};
use skep_client::rpc;
use skep_proto::unlock::UnlockKey;
use skep_proto::wire;

use super::args::UnlockKeyArgs;
use crate::commands::client::Client;
use crate::output;
use crate::terminal::NoEcho;
use skep_fs::input;

/// Unlocks this manager with a key from the terminal or standard input.
pub(crate) async fn unlock(client: &Client) -> anyhow::Result<ExitCode> {
    let status = client.query(rpc::STATUS).await?;
    match status.state() {
        wire::LocalState::Locked => {}
        wire::LocalState::Inactive => bail!("this node is not in a cluster"),
        _ => bail!("this node is not locked"),
    }
    let key = tokio::task::spawn_blocking(read).await??;
    let message = wire::UnlockRequest {
        key: key.to_string(),
    };
    client.call(rpc::UNLOCK, &message).await?;
    Ok(ExitCode::SUCCESS)
}

/// Reads the unlock key. It is never an argument, because all users of the machine can see those.
fn read() -> anyhow::Result<UnlockKey> {
    let silent = if io::stdin().is_terminal() {
        output::ask("Enter unlock key: ")?;
        Some(NoEcho::begin()?)
    } else {
        None
    };
    let read = input::line();
    if silent.is_some() {
        output::notice("");
    }
    let line = read.context("cannot read the unlock key from standard input")?;
    Ok(line.parse()?)
}

/// Prints the unlock key, after rotating it if requested.
pub(crate) async fn key(client: &Client, args: &UnlockKeyArgs) -> anyhow::Result<ExitCode> {
    let response = fetch_key(client, args.rotate).await?;
    if response.key.is_empty() {
        bail!(
            "there is no unlock key: managers are not locked; turn autolock on with: skep swarm update --autolock=true"
        );
    }
    if args.rotate {
        warn_of(&response.away);
    }
    if args.quiet {
        output::line(&response.key)?;
        return Ok(ExitCode::SUCCESS);
    }
    if args.rotate {
        output::line("Successfully rotated manager unlock key.\n")?;
    }
    print_key(&response.key)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn fetch_key(
    client: &Client,
    rotate: bool,
) -> anyhow::Result<wire::UnlockKeyAnswer> {
    let message = wire::UnlockKeyRequest {
        rotate,
        ..Default::default()
    };
    Ok(client.call(rpc::UNLOCK_KEY, &message).await?)
}

/// Reports the result of changing autolock.
pub(crate) async fn report_autolock(client: &Client, enabled: bool) -> anyhow::Result<()> {
    let response = fetch_key(client, false).await?;
    warn_of(&response.away);
    if enabled {
        output::line("")?;
        print_key(&response.key)?;
    }
    Ok(())
}

fn warn_of(away: &[String]) {
    if !away.is_empty() {
        output::notice(&format!(
            "Managers that are down apply the change when they return: {}. Until then they start with their \
             previous autolock setting and key.",
            away.join(", ")
        ));
    }
}

/// Prints the unlock key with instructions.
pub(crate) fn print_key(key: &str) -> anyhow::Result<()> {
    output::line(&format!(
        "A manager is locked when its daemon starts. To unlock it, run 'skep swarm unlock' on it and\nenter this \
         key:\n\n    {key}\n\nStore it in a password manager: it cannot be shown again while all managers are \
         locked."
    ))?;
    Ok(())
}
