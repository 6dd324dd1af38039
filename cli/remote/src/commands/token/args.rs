//! `skep token`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use skep_proto::token::{DEFAULT_LIFETIME, ImagePattern, ReplicaRange};
use skep_proto::unit;

use crate::args::objects::{InspectArgs, ListArgs, RemoveArgs};

/// Subcommands of `skep token`.
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Create an access token; it is printed only once.
    Create(CreateArgs),
    /// List access tokens.
    Ls(ListArgs),
    /// Display detailed information on access tokens; the secret is never shown.
    Inspect(InspectArgs),
    /// Renew an access token, or change what a stack token may use; its secret stays.
    Update(UpdateArgs),
    /// Revoke access tokens; this also ends commands that are running.
    Rm(RemoveArgs),
    /// Let access tokens work again that a recovery of the cluster has suspended.
    Readmit(ReadmitArgs),
}

/// Arguments of `skep token update`.
#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub(crate) struct UpdateArgs {
    /// Name or ID of the token.
    #[arg(value_name = "TOKEN")]
    pub token: String,
    /// Lifetime from now on, such as 90d or never.
    #[arg(long, value_name = "DURATION", value_parser = lifetime, group = "change")]
    pub expires: Option<TokenLifetime>,
    /// Let a stack token use something outside its stack, as for token create; repeatable.
    #[arg(long, value_name = "KIND=PATTERN", group = "change")]
    pub allow: Vec<String>,
    /// Remove an entry of --allow. The stack keeps what it has deployed with it; repeatable.
    #[arg(long, value_name = "KIND=PATTERN", group = "change")]
    pub allow_rm: Vec<String>,
}

/// Arguments of `skep token readmit`.
#[derive(Args, Debug)]
pub(crate) struct ReadmitArgs {
    /// Names or IDs of the tokens.
    #[arg(value_name = "TOKEN", required = true)]
    pub tokens: Vec<String>,
}

/// Arguments of `skep token create`.
#[derive(Args, Debug)]
#[command(after_help = "Example, for a CI job that updates one service:\n\
    \x20   skep token create --role deploy --service web --image registry.example.com/web --failure-logs --expires 90d ci > token")]
pub(crate) struct CreateArgs {
    /// Token name; events show the caller as token:NAME@ADDRESS.
    #[arg(value_name = "NAME")]
    pub name: String,
    /// Role of the token.
    #[arg(long, value_enum, default_value_t = TokenRoleArg::Read)]
    pub role: TokenRoleArg,
    /// With --role deploy: a service that it may update; repeatable.
    #[arg(long, value_name = "SERVICE")]
    pub service: Vec<String>,
    /// With --role deploy: allowed images, as REPOSITORY or REPOSITORY:TAG, where * matches anything except /;
    /// repeatable. Without it, the image cannot be changed.
    #[arg(long, value_name = "PATTERN")]
    pub image: Vec<ImagePattern>,
    /// With --role deploy: allowed replica counts. Without it, the count cannot be changed.
    #[arg(long, value_name = "MIN..MAX", value_parser = range)]
    pub replicas: Option<ReplicaRange>,
    /// With --role deploy: allow --before-update jobs, which can run any command with the service's secrets, networks
    /// and volumes.
    #[arg(long)]
    pub before_update: bool,
    /// Lifetime, such as 12h, 30d or never [default: 30d].
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    pub expires: Option<TokenLifetime>,
    /// Write the token to this new file, with mode 0600, instead of printing it.
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Write a client certificate for DOCKER_CERT_PATH instead of printing a token.
    #[arg(long, value_name = "DIR", conflicts_with = "output")]
    pub docker_certs: Option<PathBuf>,
    /// With --role deploy: allow reading the last output of the failed tasks of its services, which a failed
    /// rollout then prints.
    #[arg(long, conflicts_with = "docker_certs")]
    pub failure_logs: bool,
    /// In place of a role: allow deploys, builds, rollbacks, logs and exec in this stack, or with PREFIX* in several; repeatable.
    #[arg(long, value_name = "STACK", conflicts_with_all = ["role", "service", "image", "replicas", "before_update", "failure_logs"])]
    pub stack: Vec<String>,
    /// With --stack: something outside the stack that it may use, such as host=*.example.com; repeatable. KIND is host, port,
    /// network, alias, volume, bind, secret, config, image, build, releases, backups, service, label or setting. A refusal names the entries to add.
    #[arg(long, value_name = "KIND=PATTERN", requires = "stack")]
    pub allow: Vec<String>,
}

/// The role of an access token.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenRoleArg {
    /// Everything that is available remotely.
    Admin,
    /// Read everything except secrets.
    Read,
    /// Update the named services and watch their rollouts.
    Deploy,
}

/// The lifetime of a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TokenLifetime {
    /// Expires after this time.
    For(Duration),
    /// Never expires.
    Always,
}

impl TokenLifetime {
    pub(super) fn duration(self) -> Option<Duration> {
        match self {
            Self::For(lasts) => Some(lasts),
            Self::Always => None,
        }
    }
}

impl Default for TokenLifetime {
    fn default() -> Self {
        Self::For(DEFAULT_LIFETIME)
    }
}

/// Parses `30d`, `1d12h`, `90m` or `never`.
fn lifetime(text: &str) -> Result<TokenLifetime, String> {
    if text == "never" {
        return Ok(TokenLifetime::Always);
    }
    let invalid = || format!("\"{text}\" is not a lifetime such as 12h, 30d or never");
    let total = unit::duration(text).ok();
    let total = total.filter(|total| *total >= Duration::from_secs(1));
    total.map(TokenLifetime::For).ok_or_else(invalid)
}

/// Parses the inclusive range `MIN..MAX`.
fn range(text: &str) -> Result<ReplicaRange, String> {
    let invalid = || format!("\"{text}\" is not a range of replicas such as 2..10");
    let (least, max) = text.split_once("..").ok_or_else(invalid)?;
    let (least, max) = (least.parse().ok(), max.parse().ok());
    match (least, max) {
        (Some(least), Some(max)) if least <= max => Ok(ReplicaRange { least, most: max }),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_with_days() {
        let hours = |hours: u64| Ok(TokenLifetime::For(Duration::from_secs(hours * 3600)));
        assert_eq!(lifetime("30d"), hours(720));
        assert_eq!(lifetime("1d12h"), hours(36));
        assert_eq!(lifetime("1.5d"), hours(36));
        assert_eq!(lifetime("12h"), hours(12));
        assert_eq!(lifetime("never"), Ok(TokenLifetime::Always));
        assert_eq!(Ok(TokenLifetime::default()), hours(720));
        for text in ["", "0", "0d", "d", "-1d", "30", "10ms", "4294967295d9"] {
            assert!(lifetime(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ranges_must_ascend() {
        assert_eq!(range("2..4"), Ok(ReplicaRange { least: 2, most: 4 }));
        assert_eq!(range("0..0"), Ok(ReplicaRange { least: 0, most: 0 }));
        for text in ["", "3", "4..2", "..", "1..", "a..b", "-1..2", "1...2"] {
            assert!(range(text).is_err(), "{text}");
        }
    }
}
