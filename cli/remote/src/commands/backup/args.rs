//! The arguments of `skep backup` and `skep drill restore`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::args::objects::ListArgs;
use crate::args::read;

/// Subcommands of `skep backup`.
#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Set the restic repository and test it; without flags, show the settings.
    ///
    /// A repository that does not exist yet is created. Flags that are left out keep their values.
    Config(ConfigArgs),
    /// Back up services or the cluster's state, and wait for the result.
    Now(NowArgs),
    /// Stop the backups that are running or waiting.
    Cancel(NowArgs),
    /// Check the repository for damage, and wait for the result.
    ///
    /// It checks the structure of all backups, and reads the next thirtieth of their data.
    Check(CheckArgs),
    /// List the backups in the repository, oldest first.
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Remove backups from the repository.
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
    /// Restore a service's data as a new copy, and switch the service over to it.
    ///
    /// The service keeps running until the new copy is verified. The former copy stays, as an outdated one.
    Restore(RestoreArgs),
    /// Alias for swarm restore --repository.
    #[command(hide = true)]
    RestoreCluster(crate::commands::swarm::args::RestoreArgs),
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  skep backup config --repository s3:https://s3.example.com/backups \\\n    --password-secret backup-key --env-secret s3-keys"
)]
pub(crate) struct ConfigArgs {
    /// s3:URL, sftp:HOST:PATH, rest:URL, or the path of a directory that all nodes have.
    #[arg(long, value_name = "LOCATION")]
    pub(crate) repository: Option<String>,
    /// Secret with the repository's password. Keep a copy outside the cluster: nothing can be restored without it.
    #[arg(long, value_name = "SECRET")]
    pub(crate) password_secret: Option<String>,
    /// Secret with lines of NAME=VALUE for restic, such as AWS_ACCESS_KEY_ID; "" for none.
    #[arg(long, value_name = "SECRET")]
    pub(crate) env_secret: Option<String>,
    /// Secret with the PEM certificate of the CA that signed the server's; "" for the system's CAs.
    #[arg(long, value_name = "SECRET")]
    pub(crate) cacert_secret: Option<String>,
    /// Never remove anything from the repository, whose server forbids that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) append_only: Option<bool>,
    /// When to check the repository, in UTC [default: 30 3 * * *].
    #[arg(long, value_name = "CRON")]
    pub(crate) check_schedule: Option<String>,
    /// When to back up the cluster's own state, in UTC [default: @hourly].
    #[arg(long, value_name = "CRON")]
    pub(crate) cluster_schedule: Option<String>,
    /// Which backups of the cluster's state to keep [default: last=5,hourly=24,daily=7,weekly=4,monthly=6].
    #[arg(long, value_name = "RULES")]
    pub(crate) cluster_keep: Option<String>,
    /// Memory that restic may use on each node [default: 1g].
    #[arg(long, value_name = "BYTES", value_parser = read::bytes)]
    pub(crate) limit_memory: Option<u64>,
    /// Bytes per second that a backup may read from the disk and upload [default: 100m].
    #[arg(long, value_name = "BYTES", value_parser = read::bytes)]
    pub(crate) limit_io: Option<u64>,
    /// Let a cluster that was rebuilt from a backup write to the repository. The original cluster must be gone.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Remove the settings. The repository is not changed.
    #[arg(long, conflicts_with_all = [
        "repository", "password_secret", "env_secret", "cluster_schedule", "cluster_keep", "limit_memory", "limit_io",
        "cacert_secret", "append_only", "check_schedule", "take_over"
    ])]
    pub(crate) disable: bool,
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct NowArgs {
    /// Names or IDs of services.
    #[arg(value_name = "SERVICE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) services: Vec<String>,
    /// Each service of this stack that has data.
    #[arg(long, value_name = "STACK")]
    pub(crate) stack: Option<String>,
    /// The cluster's own state.
    #[arg(long)]
    pub(crate) cluster: bool,
}

#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Read all data.
    #[arg(long)]
    pub(crate) all: bool,
    /// Stop the check that is running.
    #[arg(long, conflicts_with = "all")]
    pub(crate) cancel: bool,
}

#[derive(Args, Debug)]
pub(crate) struct LsArgs {
    /// Name of a service, which may have been removed [default: all backups].
    pub(crate) service: Option<String>,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// IDs of backups, or their prefixes.
    #[arg(required = true, value_name = "ID")]
    pub(crate) ids: Vec<String>,
    /// Also remove the newest backup of a service that exists, or of the cluster's state.
    #[arg(long, short)]
    pub(crate) force: bool,
}

/// What is restored, and where.
#[derive(Args, Debug)]
pub(crate) struct TargetArgs {
    /// A service, or one of its slots such as db.2.
    pub(crate) service: String,
    /// Node for the new copy [default: the node that has the data now].
    #[arg(long)]
    pub(crate) node: Option<String>,
    /// ID of a backup, or its prefix [default: the newest].
    #[arg(long, value_name = "ID")]
    pub(crate) backup: Option<String>,
    /// Use a backup of this other service, for example to fill a staging stack. A restore then runs the stack's migrations,
    /// and restarts its other services.
    #[arg(long, value_name = "SERVICE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) from: Option<String>,
    /// Fail if the task is not healthy this long after its start.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = read::duration)]
    pub(crate) start_timeout: Duration,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  skep backup restore db --node node-2\n  skep backup restore staging_db --from prod_db -- sh /scrub.sh"
)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Show the backup, its age and the node, and change nothing.
    #[arg(long, alias = "dry-run")]
    pub(crate) plan: bool,
    /// Take the data of another service without a command, although it may hold that service's passwords.
    #[arg(long, requires = "from", conflicts_with = "command")]
    pub(crate) as_is: bool,
    /// Stop the service's restore drills, and its restores that are still downloading.
    #[arg(long, conflicts_with_all = ["node", "backup", "from", "start_timeout", "plan", "command"])]
    pub(crate) cancel: bool,
    /// Run this on the restored data before the service gets it, in a task without a network. It is repeated until it succeeds,
    /// for up to --start-timeout.
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  skep drill restore db -- psql -U postgres -c 'select count(*) from orders'"
)]
pub(crate) struct DrillArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Check a clone of the service's standby copy, on the node of that copy.
    #[arg(long, conflicts_with_all = ["node", "backup", "from"])]
    pub(crate) standby: bool,
    /// Run this in the task until it succeeds [default: the service's --backup-drill-command, or its health check].
    #[arg(last = true)]
    pub(crate) command: Vec<String>,
}
