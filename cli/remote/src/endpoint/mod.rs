//! Selects where commands are sent: to the local daemon, to a node over SSH, or to a remote cluster with a token.
//!
//! As in Docker, flags take precedence over the environment, and a host over a context. Tokens are stored in files that
//! only this user can read, and are never printed.

pub(crate) mod access;
pub(crate) mod failover;
pub(crate) mod ssh;
mod store;
pub(crate) mod sudo;

use std::path::PathBuf;

use anyhow::{Context, bail};
use skep_proto::channel::{AccessToken, Managers};

use crate::args::DEFAULT_HOST;
use skep_machine::daemon::socket_of;

pub(crate) use store::{DEFAULT, KnownManagers, Store, StoredContext};

/// The default manager port.
const PORT: u16 = 2377;

/// The flags and environment variables that select the target.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct TargetOptions {
    /// `--context`.
    pub context: Option<String>,
    /// `--host`, or `SKEP_HOST`.
    pub host: Option<String>,
    /// `SKEP_TOKEN`.
    pub token: Option<String>,
    /// `SKEP_CONTEXT`.
    pub usual: Option<String>,
}

/// Where commands are sent.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// The local daemon on this socket.
    Socket(PathBuf),
    /// Any of these remote managers that responds, using this token.
    Outside(Managers, AccessToken),
}

impl TargetOptions {
    /// Combines the flags with the environment variables.
    pub(crate) fn of(context: Option<String>, host: Option<String>) -> Self {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        Self {
            context,
            host: host.filter(|host| !host.is_empty()),
            token: variable("SKEP_TOKEN"),
            usual: variable("SKEP_CONTEXT"),
        }
    }

    /// Returns the name of the selected context, or `None` if a host is used instead.
    ///
    /// # Errors
    /// Fails if the context files cannot be read.
    pub(crate) fn context(&self) -> anyhow::Result<Option<String>> {
        match (&self.context, &self.host, &self.usual) {
            (Some(name), _, _) => Ok(Some(name.clone())),
            (None, Some(_), _) => Ok(None),
            (None, None, Some(name)) => Ok(Some(name.clone())),
            (None, None, None) => match Store::open() {
                Ok(store) => Ok(Some(store.current()?)),
                // A user without a home directory has no contexts.
                Err(_) => Ok(Some(DEFAULT.to_owned())),
            },
        }
    }

    /// Returns the node that is reached over SSH, if one is selected.
    pub(crate) fn ssh(&self) -> anyhow::Result<Option<ssh::Destination>> {
        let host = match self.context()? {
            Some(name) if name == DEFAULT => None,
            Some(name) => Some(Store::open()?.describe(&name)?.host),
            None => self.host.clone(),
        };
        host.filter(|it| it.starts_with(ssh::SCHEME))
            .map(|it| it.parse())
            .transpose()
    }

    /// Names the selected target, unless it is a daemon of this machine.
    pub(crate) fn remote_name(&self) -> Option<String> {
        match self.context().ok()? {
            Some(name) if name == DEFAULT => None,
            Some(name) => Some(format!("the host of context \"{name}\"")),
            None => self
                .host
                .clone()
                .filter(|host| !host.starts_with("unix://")),
        }
    }

    /// Resolves a target that is not reached over SSH.
    ///
    /// # Errors
    /// Fails if the context, host or token is unusable.
    pub(crate) fn reach(&self) -> anyhow::Result<Target> {
        match self.context()? {
            Some(name) if name == DEFAULT => Ok(Target::Socket(socket_of(DEFAULT_HOST)?)),
            Some(name) => {
                let kept = Store::open()?.read(&name)?;
                let managers = addresses(&kept.host)
                    .with_context(|| format!("context \"{name}\" is corrupt"))?;
                Ok(Target::Outside(Managers::new(managers), kept.token))
            }
            None => self.host(),
        }
    }

    fn host(&self) -> anyhow::Result<Target> {
        let host = self.host.as_deref().unwrap_or(DEFAULT_HOST);
        if !host.starts_with("tcp://") {
            let path = socket_of(host).map_err(|_| {
                anyhow::anyhow!(
                    "host \"{host}\": expected unix:///PATH for a local daemon, ssh://USER@HOST for a remote one, or \
                     tcp://MANAGER[:PORT],… for a cluster"
                )
            })?;
            return Ok(Target::Socket(path));
        }
        let managers = addresses(host)?;
        let Some(token) = &self.token else {
            bail!(
                "host \"{host}\": remote access to a cluster needs a token: set SKEP_TOKEN to the output of \"skep \
                 token create\", or save the host and token with: skep context create"
            );
        };
        let token = token.parse().context("SKEP_TOKEN")?;
        Ok(Target::Outside(Managers::new(managers), token))
    }
}

/// Parses `tcp://HOST[:PORT],…` into `HOST:PORT` addresses.
///
/// # Errors
/// Fails with the part that is not an address.
pub(crate) fn addresses(text: &str) -> anyhow::Result<Vec<String>> {
    let wrong = |part: &str| {
        anyhow::anyhow!(
            "--host \"{text}\": \"{part}\" is not a valid address; expected tcp://HOST[:PORT], with more addresses \
             separated by commas"
        )
    };
    let Some(list) = text.strip_prefix("tcp://") else {
        return Err(wrong(text));
    };
    list.split(',')
        .map(|part| {
            let part = part.trim();
            let bare = part.trim_prefix("tcp://");
            address(bare).ok_or_else(|| wrong(part))
        })
        .collect()
}

fn address(text: &str) -> Option<String> {
    if text.is_empty() || text.contains(['/', '@', ' ']) {
        return None;
    }
    if let Ok(ip) = text.parse::<std::net::IpAddr>() {
        return Some(std::net::SocketAddr::new(ip, PORT).to_string());
    }
    match text.rsplit_once(':') {
        None => Some(format!("{text}:{PORT}")),
        Some((host, port)) => {
            let port = port.parse::<u16>().ok().filter(|port| *port > 0)?;
            let bracketed = host.starts_with('[') && host.ends_with(']');
            (!host.is_empty() && (bracketed || !host.contains(':')))
                .then(|| format!("{host}:{port}"))
        }
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
