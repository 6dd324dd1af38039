//! `skep login` and `skep logout`.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::{Context, bail};
use skep_client::{Code, RpcError, rpc};
use skep_proto::image::RegistryAuth;
use skep_proto::limits::INPUT_LINE;
use skep_proto::wire;

use crate::commands::client::Client;
use crate::commands::image::args::{LoginArgs, LogoutArgs};
use crate::login::{Logins, registry};
use crate::output;
use crate::terminal::NoEcho;
use skep_fs::input;

/// Logs in to a registry and stores the credentials.
///
/// # Errors
/// Fails if the registry rejects them, or they cannot be stored.
pub(crate) async fn log_in(client: &Client, args: LoginArgs) -> anyhow::Result<ExitCode> {
    let registry = registry(args.server.as_deref());
    let mut logins = Logins::open()?;
    let kept = logins.get(&registry)?;
    let taken = match kept.filter(|_| args.username.is_none() && args.password.is_none()) {
        None => authenticate(client, &registry, read_credentials(&args)?).await,
        // Without a user name, check whether the stored credentials are still valid.
        Some(kept) => match authenticate(client, &registry, kept).await {
            // Prompt for new ones; otherwise every `skep login` would retry the rejected credentials.
            Err(error) if error.code == Code::FailedPrecondition && is_at_terminal() => {
                output::notice(&error.to_string());
                authenticate(client, &registry, read_credentials(&args)?).await
            }
            other => other,
        },
    };
    let auth = taken?;
    logins.put(&registry, &auth)?;
    output::line(&format!(
        "Login Succeeded: {registry}, credentials stored in {}",
        logins.place(&registry)
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Checks credentials against a registry, and returns the credentials to store.
async fn authenticate(
    client: &Client,
    registry: &str,
    mut auth: RegistryAuth,
) -> Result<RegistryAuth, RpcError> {
    let message = wire::LoginRequest {
        registry: registry.to_owned(),
        auth: Some(wire::RegistryAuth::from(&auth)),
    };
    let response = client.call(rpc::LOGIN, &message).await?;
    if !response.identity_token.is_empty() {
        auth.identity_token = response.identity_token;
        auth.password.clear();
    }
    Ok(auth)
}

fn is_at_terminal() -> bool {
    std::io::stdin().is_terminal()
}

/// Removes the stored credentials for a registry.
///
/// # Errors
/// Fails if the credential store cannot be changed.
pub(crate) fn log_out(args: &LogoutArgs) -> anyhow::Result<ExitCode> {
    let registry = registry(args.server.as_deref());
    let known = Logins::open()?.remove(&registry)?;
    output::line(&match known {
        true => format!("Removed the login for {registry}"),
        false => format!("Not logged in to {registry}"),
    })?;
    Ok(ExitCode::SUCCESS)
}

fn read_credentials(args: &LoginArgs) -> anyhow::Result<RegistryAuth> {
    let username = match &args.username {
        Some(name) => name.clone(),
        None => prompt("Username: ")?,
    };
    let password = match &args.password {
        Some(password) => {
            output::notice(
                "Warning: --password is visible to other users of this machine; use --password-stdin",
            );
            password.clone()
        }
        None if args.password_stdin => from_stdin()?,
        None => {
            if !is_at_terminal() {
                bail!(
                    "cannot prompt for a password: the standard input is not a terminal; use --password-stdin"
                );
            }
            let _silent = NoEcho::begin()?;
            let password = prompt("Password: ")?;
            output::notice("");
            password
        }
    };
    if username.is_empty() || password.is_empty() {
        bail!("a user name and a password are required");
    }
    Ok(RegistryAuth {
        username,
        password,
        identity_token: String::new(),
    })
}

fn from_stdin() -> anyhow::Result<String> {
    let read = input::text(std::io::stdin().lock(), INPUT_LINE);
    let text = read.context("cannot read the password from the standard input")?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

fn prompt(words: &str) -> anyhow::Result<String> {
    output::ask(words)?;
    let line = input::line().context("cannot read the standard input")?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
