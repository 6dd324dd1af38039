//! `skep swarm unlock`, `skep swarm unlock-key` and what is said where managers begin to be locked.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::{Context, bail};
use skep_proto::unlock::UnlockKey;
use skep_proto::wire::v1;

use crate::args::swarm::UnlockKeyArgs;
use crate::commands::client::{Client, persist, request, said};
use crate::input;
use crate::output;
use crate::terminal::Silent;

/// Unlocks this node's manager with the key that is typed or piped in.
pub async fn unlock(client: &Client) -> anyhow::Result<ExitCode> {
    let status = client.local.clone().status(v1::StatusRequest {}).await;
    let status = status.map_err(|status| said(&status))?.into_inner();
    match status.state() {
        v1::LocalState::Locked => {}
        v1::LocalState::Inactive => bail!("this node is in no cluster"),
        _ => bail!("this node is not locked"),
    }
    let key = tokio::task::spawn_blocking(read).await??;
    let message = v1::UnlockRequest {
        key: key.to_string(),
    };
    let answer = client.local.clone().unlock(message).await;
    answer.map_err(|status| said(&status))?;
    Ok(ExitCode::SUCCESS)
}

/// The key is never an argument: those are seen by everybody on the machine.
fn read() -> anyhow::Result<UnlockKey> {
    let silent = if io::stdin().is_terminal() {
        output::ask("Enter unlock key: ")?;
        Some(Silent::begin()?)
    } else {
        None
    };
    let read = input::line();
    if silent.is_some() {
        output::notice("");
    }
    let line = read.context("cannot read the unlock key from the standard input")?;
    Ok(line.parse()?)
}

/// Prints the key, made anew first if that is asked for.
pub async fn key(client: &Client, args: &UnlockKeyArgs) -> anyhow::Result<ExitCode> {
    let answer = ask(client, args.rotate).await?;
    if answer.key.is_empty() {
        bail!(
            "there is no unlock key: managers are not locked; turn autolock on with: skep swarm update --autolock=true"
        );
    }
    if args.rotate {
        warn_of(&answer.away);
    }
    if args.quiet {
        output::line(&answer.key)?;
        return Ok(ExitCode::SUCCESS);
    }
    if args.rotate {
        output::line("Successfully rotated manager unlock key.\n")?;
    }
    tell(&answer.key)?;
    Ok(ExitCode::SUCCESS)
}

async fn ask(client: &Client, rotate: bool) -> anyhow::Result<v1::UnlockKeyAnswer> {
    let message = v1::UnlockKeyRequest {
        request: request(),
        rotate,
    };
    persist(|| {
        let (mut control, message) = (client.control.clone(), message.clone());
        async move { control.unlock_key(message).await }
    })
    .await
}

/// Says what an update of autolock led to. An older manager passes over what it does not know.
pub async fn turned(client: &Client, asked: bool, is: bool) -> anyhow::Result<()> {
    if asked != is {
        bail!("the manager that leads knows no autolock: it is of an older release; upgrade it");
    }
    let answer = ask(client, false).await?;
    warn_of(&answer.away);
    if asked {
        output::line("")?;
        tell(&answer.key)?;
    }
    Ok(())
}

fn warn_of(away: &[String]) {
    if !away.is_empty() {
        output::notice(&format!(
            "Managers that are down follow when they are back: {}. Until then they start as they were locked last.",
            away.join(", ")
        ));
    }
}

/// Says what the key is for.
pub fn tell(key: &str) -> anyhow::Result<()> {
    output::line(&format!(
        "A manager is locked when its daemon starts. To let it take part again, run 'skep swarm unlock' on it and\n\
         enter this key:\n\n    {key}\n\n\
         Keep it where passwords are kept: while no manager is unlocked, nobody can show it again."
    ))?;
    Ok(())
}
