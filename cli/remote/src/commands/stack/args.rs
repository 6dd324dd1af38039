//! `skep stack`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::args::objects::{ListArgs, NamingArgs};
use crate::args::read;
use crate::commands::logs::args::LogsArgs;
use crate::commands::watch::args::OutputArg;

/// Subcommands of `skep stack`.
#[derive(Subcommand, Debug)]
pub(crate) enum StackCommand {
    /// Create or update a stack and wait until it runs.
    #[command(alias = "up")]
    Deploy(DeployArgs),
    /// List the last 10 releases of a stack: its deploys and rollbacks.
    History(NamedArgs),
    /// Return the tasks of a stack to an earlier release; keeps settings, runs no migration and restores no data.
    Rollback(RollbackArgs),
    /// Alias for deploy --plan.
    #[command(hide = true)]
    Diff(DeployArgs),
    /// List stacks.
    #[command(alias = "list")]
    Ls(ListArgs),
    /// List the tasks of a stack.
    Ps {
        #[command(flatten)]
        args: NamedArgs,
        #[command(flatten)]
        naming: NamingArgs,
    },
    /// List the services of a stack.
    Services(NamedArgs),
    /// Show the logs of all services of stacks.
    #[command(mut_arg("objects", |stacks| stacks.value_name("STACK").help("Names of stacks")))]
    Logs(LogsArgs),
    /// Replace the tasks of a stack's services, in the order of depends_on; runs no job.
    Restart {
        /// Name of the stack.
        #[arg(value_name = "STACK")]
        stack: String,
    },
    /// Remove stacks, with their services, networks, secrets and configs.
    #[command(aliases = ["remove", "down"])]
    Rm(RmArgs),
    /// Print the merged Compose files in canonical form.
    Config(ConfigArgs),
}

/// Arguments of `skep stack rollback`.
#[derive(Args, Debug)]
pub(crate) struct RollbackArgs {
    /// Name of the stack.
    #[arg(value_name = "STACK")]
    pub(crate) stack: String,
    /// Release to return to; services that later releases added are removed [default: the last success before the current release].
    #[arg(long, value_name = "RELEASE", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) to: Option<u64>,
    /// Show what would change, without changing it; exits with 2 if there are changes.
    #[arg(long, conflicts_with = "output")]
    pub(crate) plan: bool,
    /// Reason to record in the stack's history.
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
    /// Suppress progress output.
    #[arg(long, short)]
    pub(crate) quiet: bool,
    /// Exit with 12 this long after the command started; the rollback continues [default: no timeout].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub(crate) timeout: Option<Duration>,
    /// Progress format [default: tty on a terminal, otherwise lines].
    #[arg(long = "format", alias = "output", value_enum, value_name = "FORMAT")]
    pub(crate) output: Option<OutputArg>,
}

/// Flags in place of the keys of the top-level `x-skep`.
#[derive(Args, Debug, Default)]
pub(crate) struct BackupArgs {
    /// Back up each service with data at these times, unless it has a schedule of its own. Later deploys keep it.
    #[arg(long, value_name = "CRON")]
    pub(crate) backup: Option<String>,
    /// Which backups of those services to keep, such as last=3,daily=7.
    #[arg(long, value_name = "RULES")]
    pub(crate) backup_keep: Option<String>,
}

/// Selects the Compose files of a stack.
#[derive(Args, Debug, Clone)]
pub(crate) struct FileArgs {
    /// Compose file; later files override earlier ones, `-` is standard input [default: $COMPOSE_FILE, compose.yaml or
    /// docker-compose.yml].
    #[arg(long = "compose-file", short = 'c', value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// File with variables for interpolation [default: $COMPOSE_ENV_FILES, or .env beside the first Compose file].
    #[arg(long = "env-file", value_name = "FILE")]
    pub env_files: Vec<PathBuf>,
    /// Enable a profile; `*` enables all [default: $COMPOSE_PROFILES].
    #[arg(long = "profile", value_name = "NAME")]
    pub profiles: Vec<String>,
}

/// Arguments of `skep stack config`.
#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    /// Compose file options.
    #[command(flatten)]
    pub files: FileArgs,
    /// Only validate; print nothing.
    #[arg(long, short)]
    pub quiet: bool,
    /// Only merge the files; keep variables, env_file and profiles as written.
    #[arg(long, conflicts_with_all = ["env_files", "profiles"])]
    pub skip_interpolation: bool,
}

/// Arguments of `skep stack deploy`.
#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  skep stack deploy -c compose.yaml -c production.yaml --prune shop"
)]
pub(crate) struct DeployArgs {
    /// Stack name, used as the prefix of its objects' names [default: $COMPOSE_PROJECT_NAME, or the file's name key].
    #[arg(value_name = "STACK")]
    pub stack: Option<String>,
    /// Compose file options.
    #[command(flatten)]
    pub files: FileArgs,
    /// Build the images of all services that have a build section, or with false of none [default: those that a deploy has
    /// built before].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", conflicts_with = "images_from")]
    pub build: Option<bool>,
    /// Remove services that are no longer in the files, once the release has succeeded.
    #[arg(long)]
    pub prune: bool,
    /// Image resolution options.
    #[command(flatten)]
    pub origin: OriginArgs,
    /// Show what would change, without changing it; exits with 2 if there are changes.
    #[arg(long)]
    pub plan: bool,
    /// Do not wait until the services run; depends_on is still waited for.
    #[arg(long, short)]
    pub detach: bool,
    /// Wait until the services run; this is the default.
    #[arg(long, conflicts_with = "detach")]
    pub wait: bool,
    /// Suppress progress output.
    #[arg(long, short)]
    pub quiet: bool,
    /// Fail this long after the command started. The stack is then rolled back, which is waited for as long again, and at least
    /// a minute. Without a rollback, the rollout continues and the exit code is 12 [default: no timeout].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub timeout: Option<Duration>,
    /// Progress format [default: tty on a terminal, otherwise lines].
    #[arg(
        long = "format",
        alias = "output",
        value_enum,
        value_name = "FORMAT",
        conflicts_with = "plan"
    )]
    pub output: Option<OutputArg>,
    #[command(flatten)]
    pub backups: BackupArgs,
    /// If a service fails, roll all services back and exit with 10. With false, the others keep the new version, and --prune
    /// removes services first [default: true].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub atomic: Option<bool>,
    /// Reason to record in the stack's history.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Commit to record in the stack's history [default: $GITHUB_SHA, $CI_COMMIT_SHA or $GIT_COMMIT].
    #[arg(long, value_name = "COMMIT")]
    pub commit: Option<String>,
}

/// When a manager resolves an image tag to a digest.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResolveArg {
    /// At each deploy.
    Always,
    /// When the service is new or its image name has changed.
    Changed,
    /// Never; each node resolves the tag itself.
    Never,
}

/// The image resolution and registry login flags of a stack.
#[derive(Args, Debug, Clone)]
pub(crate) struct OriginArgs {
    /// When to resolve image tags to digests.
    #[arg(long, value_enum, value_name = "WHEN", default_value = "always")]
    pub resolve_image: ResolveArg,
    /// Use exactly the images that the services of this stack run, without a build or a registry.
    #[arg(long, value_name = "STACK")]
    pub images_from: Option<String>,
    /// Send the registry logins to the nodes that run the services.
    #[arg(long)]
    pub with_registry_auth: bool,
}

/// Arguments of `skep stack ps` and `skep stack services`.
#[derive(Args, Debug)]
pub(crate) struct NamedArgs {
    /// Name of the stack.
    #[arg(value_name = "STACK")]
    pub stack: String,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
}

/// Arguments of `skep stack rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Names of stacks.
    #[arg(required = true, value_name = "STACK")]
    pub stacks: Vec<String>,
    /// Do not wait until the last tasks have stopped; networks that are still in use remain.
    #[arg(long, short)]
    pub detach: bool,
    /// Also delete their volumes on all nodes, except those that are external or not named STACK_*; lists them first, and asks in a terminal.
    #[arg(long, conflicts_with = "detach")]
    pub volumes: bool,
}
