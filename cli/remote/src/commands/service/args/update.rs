//! `skep service update`. Settings without a flag are unchanged.

use std::time::Duration;

use clap::{Arg, ArgAction, Args};
use skep_proto::constraint::Constraint;

use super::rollout::{EXIT_CODES, RolloutArgs};
use super::shared::SharedTaskArgs;
use super::update_container::UpdateContainerArgs;
use super::update_placement::UpdatePlacementArgs;
use crate::args::options::OptionArgs;
use crate::args::read;
use crate::commands::image::args::{AuthFromArg, OriginArgs};
use crate::commands::logs::args::LogDriverArgs;
use crate::commands::watch::args::WaitArgs;

/// The arguments that a rollback takes. It would drop any other.
const WITH_ROLLBACK: [&str; 8] = [
    "service", "rollback", "reason", "plan", "detach", "quiet", "timeout", "output",
];

fn not_with_rollback(arg: Arg) -> Arg {
    match WITH_ROLLBACK.contains(&arg.get_id().as_str()) {
        true => arg,
        false => arg.conflicts_with("rollback"),
    }
}

/// Arguments of `skep service update`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES, mut_args = not_with_rollback)]
#[command(mut_args = super::shared::for_update)]
#[command(mut_args = super::headings::group)]
pub(crate) struct UpdateArgs {
    /// Service ID, ID prefix or name.
    pub service: String,
    /// Image.
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Image pull options.
    #[command(flatten)]
    pub origin: OriginArgs,
    /// Login to use without --with-registry-auth: the current or the previous one [default: spec].
    #[arg(
        long,
        value_enum,
        value_name = "WHOSE",
        conflicts_with = "with_registry_auth"
    )]
    pub registry_auth_from: Option<AuthFromArg>,
    /// Command and arguments, as one string; "" restores the image's.
    #[arg(long, value_name = "COMMAND", allow_hyphen_values = true, value_parser = read::container::command)]
    pub args: Option<read::container::Words>,
    /// Number of tasks.
    #[arg(long, value_name = "NUMBER")]
    pub replicas: Option<u32>,
    /// Replace the tasks even if nothing has changed.
    #[arg(long)]
    pub force: bool,
    /// Add or update an environment variable; NAME alone takes the value from your environment.
    #[arg(long, value_name = "NAME=VALUE")]
    pub env_add: Vec<String>,
    /// Remove an environment variable.
    #[arg(long, value_name = "NAME", value_parser = read::remove::name)]
    pub env_rm: Vec<String>,
    /// Add or update a service label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub label_add: Vec<String>,
    /// Remove a service label.
    #[arg(long, value_name = "NAME", value_parser = read::remove::name)]
    pub label_rm: Vec<String>,
    /// Add or update a container label.
    #[arg(long, value_name = "NAME=VALUE")]
    pub container_label_add: Vec<String>,
    /// Remove a container label.
    #[arg(long, value_name = "NAME", value_parser = read::remove::name)]
    pub container_label_rm: Vec<String>,
    /// The options that create and update share.
    #[command(flatten)]
    pub shared: SharedTaskArgs,
    /// Add or update a published port; same forms as --publish.
    #[arg(long, value_name = "PORT", value_parser = read::ports)]
    pub publish_add: Vec<read::Ports>,
    /// Remove a published port: TARGET[/udp] for all ports of that target, or as --publish-add.
    #[arg(long, value_name = "PORT", value_parser = read::remove::ports)]
    pub publish_rm: Vec<read::remove::Ports>,
    /// Attach to a network: NAME, or name=NAME,alias=ALIAS.
    #[arg(long, value_name = "NETWORK", value_parser = read::network)]
    pub network_add: Vec<read::NetworkArg>,
    /// Detach from a network.
    #[arg(long, value_name = "NETWORK", value_parser = read::remove::network)]
    pub network_rm: Vec<String>,
    /// Add a placement constraint.
    #[arg(long, value_name = "EXPRESSION", value_parser = Constraint::from_any_case)]
    pub constraint_add: Vec<Constraint>,
    /// Remove a placement constraint.
    #[arg(long, value_name = "EXPRESSION", value_parser = Constraint::from_any_case)]
    pub constraint_rm: Vec<Constraint>,
    /// Signal that stops a task; "" restores the image's.
    #[arg(long, value_name = "SIGNAL", value_parser = read::container::stop_signal)]
    pub stop_signal: Option<read::container::StopSignal>,
    /// Time to wait after the stop signal before SIGKILL.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub stop_grace_period: Option<Duration>,
    /// Container options.
    #[command(flatten)]
    pub container: UpdateContainerArgs,
    /// Logging options; `--log-driver ""` restores the default.
    #[command(flatten)]
    pub log: LogDriverArgs,
    /// Placement options.
    #[command(flatten)]
    pub placement: UpdatePlacementArgs,
    /// Update and rollback options.
    #[command(flatten)]
    pub rollout: RolloutArgs,
    /// Replace only this many tasks, monitor them, then wait for rollout promote or rollout abort.
    #[arg(long, value_name = "NUMBER")]
    pub canary: Option<u32>,
    /// First run COMMAND (one string; "" is the image's) in IMAGE as the job SERVICE.before, with the service's
    /// environment, secrets, networks and mounts. Tasks are replaced only if it succeeds.
    #[arg(long, num_args = 2, value_names = ["IMAGE", "COMMAND"], action = ArgAction::Set, allow_hyphen_values = true)]
    pub before_update: Option<Vec<String>>,
    /// Go back to the last version that ran, as service rollback; not with options that change the service.
    #[arg(long, hide = true)]
    pub rollback: bool,
    /// Reason to record in the rollout history.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Show what would change, without changing it.
    #[arg(long)]
    pub plan: bool,
    /// Wait options.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// The service options, which are stored as labels.
    #[command(flatten)]
    pub options: OptionArgs,
}
