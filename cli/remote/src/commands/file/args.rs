//! `skep secret` and `skep config`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::objects::{InspectArgs, ListArgs};
use crate::args::read;
use crate::commands::watch::args::WaitArgs;

/// Subcommands of `skep secret` and `skep config`.
#[derive(Subcommand, Debug)]
pub(crate) enum FileCommand {
    /// Create a secret or config from a file or standard input (-).
    Create(CreateArgs),
    /// List secrets or configs.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// Display detailed information; the content of a secret is never shown.
    Inspect(InspectArgs),
    /// Remove secrets or configs that no service uses.
    #[command(alias = "remove")]
    Rm(RemoveArgs),
    /// Replace the content, and wait for the updates that this starts.
    Rotate(RotateArgs),
}

/// Arguments of `create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name.
    pub name: String,
    /// File with the content; - is standard input.
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,
    /// Set a label.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub label: Vec<String>,
    /// Treat the content as a template in this language, expanded for each task.
    #[arg(long, value_name = "DRIVER", value_parser = ["golang"])]
    pub template_driver: Option<String>,
}

/// Arguments of `rm`.
#[derive(Args, Debug)]
pub(crate) struct RemoveArgs {
    /// IDs, ID prefixes or names.
    #[arg(required = true, value_name = "OBJECT")]
    pub objects: Vec<String>,
    /// Remove it although a rollback would need it.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `rotate`.
#[derive(Args, Debug)]
pub(crate) struct RotateArgs {
    /// ID, ID prefix or name.
    pub name: String,
    /// File with the new content; - is standard input.
    #[arg(value_name = "FILE|-")]
    pub file: PathBuf,
    /// Send this signal to each container's main process after its file is replaced.
    #[arg(long, value_name = "SIGNAL", value_parser = read::signal, conflicts_with = "rolling")]
    pub signal: Option<i32>,
    /// Update the services that use it, instead of replacing the file in running containers.
    #[arg(long)]
    pub rolling: bool,
    #[command(flatten)]
    pub wait: WaitArgs,
}
