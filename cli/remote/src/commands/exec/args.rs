//! The arguments of the commands that run a program in a container.

use std::path::PathBuf;

use clap::Args;

use crate::args::read;

/// Arguments of `exec` commands.
#[derive(Args, Debug)]
pub(crate) struct ExecArgs {
    /// Keep standard input open.
    #[arg(long, short)]
    pub interactive: bool,
    /// Allocate a pseudo-TTY.
    #[arg(long, short)]
    pub tty: bool,
    /// Run the command in the background.
    #[arg(long, short, conflicts_with_all = ["interactive", "tty"])]
    pub detach: bool,
    /// Set an environment variable; NAME alone takes the value from your environment.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub env: Vec<String>,
    /// Read environment variables from a file.
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<std::path::PathBuf>,
    /// Working directory [default: the container's].
    #[arg(long, short, value_name = "DIR")]
    pub workdir: Option<String>,
    /// User: NAME|UID[:NAME|GID] [default: the container's].
    #[arg(long, short, value_name = "USER")]
    pub user: Option<String>,
    /// Grant all capabilities.
    #[arg(long)]
    pub privileged: bool,
    /// Key sequence for detaching from a TTY.
    #[arg(long, default_value = "ctrl-p,ctrl-q", value_name = "KEYS", value_parser = read::keys)]
    pub detach_keys: read::Keys,
    /// ID, ID prefix or name.
    pub object: String,
    /// Command and arguments.
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "COMMAND"
    )]
    pub command: Vec<String>,
}

/// How the program of `service run` or `task debug` is run.
#[derive(Args, Debug)]
pub(crate) struct ProcessArgs {
    /// Keep standard input open.
    #[arg(long, short)]
    pub(crate) interactive: bool,
    /// Allocate a pseudo-TTY.
    #[arg(long, short)]
    pub(crate) tty: bool,
    /// Set an environment variable; NAME alone takes the value from your environment.
    #[arg(long, short, value_name = "NAME=VALUE")]
    pub(crate) env: Vec<String>,
    /// Read environment variables from a file.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Working directory.
    #[arg(long, short, value_name = "DIR")]
    pub(crate) workdir: Option<String>,
    /// User: NAME|UID[:NAME|GID].
    #[arg(long, short, value_name = "USER")]
    pub(crate) user: Option<String>,
}
