//! The arguments of `skep notify`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::args::objects::ListArgs;
use crate::args::read;

/// Subcommands of `skep notify`.
#[derive(Subcommand, Debug)]
pub(crate) enum NotifyCommand {
    /// Send the start and the end of each problem to a webhook.
    Add(AddArgs),
    /// List webhooks, and how their deliveries go.
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Send a test message from the leader.
    Test(NamesArgs),
    /// Remove webhooks, with the messages that they have not received.
    #[command(visible_alias = "remove")]
    Rm(NamesArgs),
}

#[derive(Args, Debug)]
#[command(after_help = "Example:\n  skep notify add --format slack team - < slack-url.txt")]
pub(crate) struct AddArgs {
    /// Name of the webhook.
    pub(crate) name: String,
    /// URL for the POST requests, or `-` to read it from standard input. It is stored like a secret.
    pub(crate) url: String,
    /// Format of the messages.
    #[arg(long, value_enum, default_value = "json")]
    pub(crate) format: FormatArg,
    /// Send a problem only once it has lasted this long.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = read::duration)]
    pub(crate) after: Duration,
    /// Send no problems, but a request at this interval while the cluster has a quorum.
    #[arg(long, value_name = "INTERVAL", value_parser = read::duration, conflicts_with_all = ["format", "after"])]
    pub(crate) ping: Option<Duration>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub(crate) enum FormatArg {
    Json,
    Slack,
    Ntfy,
    Discord,
}

#[derive(Args, Debug)]
pub(crate) struct NamesArgs {
    /// Names of webhooks.
    #[arg(required = true, value_name = "NAME")]
    pub(crate) names: Vec<String>,
}
