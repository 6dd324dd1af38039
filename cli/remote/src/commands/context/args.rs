//! `skep context`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::Format;
use crate::args::objects::ListArgs;

/// Subcommands of `skep context`.
#[derive(Subcommand, Debug)]
pub(crate) enum ContextCommand {
    /// Create a context: a node over SSH, or a remote cluster and its access token.
    Create(CreateArgs),
    /// Change the host, the token or the description of a context.
    Update(UpdateArgs),
    /// List contexts; the current one is marked.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Set the current context; "default" is the local daemon.
    Use(NameArgs),
    /// Print the name of the current context.
    Show,
    /// Display detailed information on contexts; tokens are never shown.
    Inspect(InspectArgs),
    /// Remove contexts and their tokens.
    Rm(RemoveArgs),
}

/// Arguments of `skep context create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Context name.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Manager addresses, tried in this order. The default port is 2377. Or one node as `ssh://[USER@]HOST[:PORT]`.
    #[arg(long = "host", value_name = "tcp://HOST[:PORT],…", required = true)]
    pub(crate) address: String,
    /// File with the token from "skep token create", for tcp://; - is standard input.
    #[arg(long, value_name = "FILE|-")]
    pub(crate) token: Option<PathBuf>,
    /// Description of the context.
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) description: String,
}

/// Arguments of `skep context update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Context name.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Manager addresses, tried in this order. Or one node as `ssh://[USER@]HOST[:PORT]`.
    #[arg(long = "host", value_name = "tcp://HOST[:PORT],…")]
    pub(crate) address: Option<String>,
    /// File with a new token, for tcp://; - is standard input.
    #[arg(long, value_name = "FILE|-")]
    pub(crate) token: Option<PathBuf>,
    /// Description of the context.
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
}

/// Arguments of `skep context use`.
#[derive(Args, Debug)]
pub(crate) struct NameArgs {
    /// Context name.
    #[arg(value_name = "NAME")]
    pub name: String,
}

/// Arguments of `skep context inspect`.
#[derive(Args, Debug)]
pub(crate) struct InspectArgs {
    /// Context names [default: the current context].
    #[arg(value_name = "NAME")]
    pub names: Vec<String>,
    /// `json`, `table`, or a template such as `{{.Name}}`.
    #[arg(long, short, value_name = "FORMAT", default_value = "json")]
    pub format: Format,
}

/// Arguments of `skep context rm`.
#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// Context names.
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// Also remove the current context; the local daemon becomes the current one.
    #[arg(long, short)]
    pub force: bool,
}
