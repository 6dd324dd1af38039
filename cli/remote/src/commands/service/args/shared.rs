//! The options that `service create` and `service update` have with the same syntax.
//!
//! The doc comments are the help of `create`. There is a struct for each place in the help where these options appear.

use std::time::Duration;

use clap::{Arg, Args, ValueEnum};
use skep_proto::spec::{Autoscale, EndpointMode, RestartCondition};

use super::isolation::{CgroupArgs, NamespaceArgs};
use crate::args::read;

/// The defaults that `create` shows and applies. In `update`, an option that is not given changes nothing.
const CREATE_DEFAULTS: &[(&str, &str)] = &[
    ("restart_condition", "any"),
    ("restart_delay", "5s"),
    ("restart_window", "0s"),
    ("oom_score_adj", "0"),
    ("endpoint_mode", "vip"),
    ("on_partition", "keep"),
];

/// The help of `update`, where it differs.
const UPDATE_HELP: &[(&str, &str)] = &[
    ("hostname", "Container host name; \"\" restores the default"),
    ("limit_cpu", "CPU limit, in cores; 0 is unlimited"),
    ("limit_memory", "Memory limit, such as 64m; 0 is unlimited"),
    (
        "limit_pids",
        "Limit on processes and threads; 0 is unlimited",
    ),
    (
        "restart_max_attempts",
        "Maximum number of restart attempts; 0 is unlimited",
    ),
    (
        "entrypoint",
        "Override the image's entrypoint; \"\" restores it",
    ),
    (
        "user",
        "User: USER, UID, USER:GROUP or UID:GID; \"\" restores the image's",
    ),
    ("workdir", "Working directory; \"\" restores the image's"),
    (
        "shm_size",
        "Size of /dev/shm; 0 restores the default of 64m",
    ),
    (
        "lost_after",
        "Replace tasks after their node has been silent for this long; 0s restores the cluster's setting",
    ),
];

/// The shared placement options.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct SharedPlacementArgs {
    /// Maximum number of tasks per node; 0 is unlimited.
    #[arg(long, value_name = "NUMBER")]
    pub replicas_max_per_node: Option<u32>,
    /// Replace tasks after their node has been silent for this long [default: the cluster's --down-after, or with
    /// a local volume its --stateful-lost-after].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub lost_after: Option<Duration>,
    /// What happens to a task whose node cannot reach the managers.
    #[arg(long, value_enum, value_name = "ACTION")]
    pub on_partition: Option<PartitionArg>,
    /// Scale by CPU use: min=NUMBER,max=NUMBER,cpu=PERCENT and optionally window=DURATION; or off.
    #[arg(long, value_name = "SETTINGS", value_parser = autoscale)]
    pub autoscale: Option<AutoscaleArg>,
    /// How clients find the service on its networks.
    #[arg(long, value_enum)]
    pub endpoint_mode: Option<EndpointArg>,
}

/// The values of `--on-partition`.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionArg {
    /// It keeps running, also beside its replacement.
    Keep,
    /// It is killed after 15 s, before its replacement may start.
    Stop,
}

/// The value of `--autoscale`; `None` for `off`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AutoscaleArg(pub Option<Autoscale>);

fn autoscale(text: &str) -> Result<AutoscaleArg, String> {
    let settings = (text != "off").then(|| text.parse());
    settings.transpose().map(AutoscaleArg)
}

/// The shared options for a task's name, resources and restarts.
#[derive(Args, Debug, Default)]
pub(crate) struct SharedTaskArgs {
    /// Container host name.
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// CPU limit, in cores.
    #[arg(long, value_name = "CORES", value_parser = read::cpus)]
    pub limit_cpu: Option<u64>,
    /// Memory limit, such as 64m; a task that exceeds it is killed.
    #[arg(long, value_name = "BYTES", value_parser = read::bytes)]
    pub limit_memory: Option<u64>,
    /// Limit on processes and threads.
    #[arg(long, value_name = "NUMBER")]
    pub limit_pids: Option<u64>,
    /// CPU to reserve, in cores.
    #[arg(long, value_name = "CORES", value_parser = read::cpus)]
    pub reserve_cpu: Option<u64>,
    /// Memory to reserve, such as 64m.
    #[arg(long, alias = "memory-reservation", value_name = "BYTES", value_parser = read::bytes)]
    pub reserve_memory: Option<u64>,
    /// When to restart a task.
    #[arg(long, value_enum)]
    pub restart_condition: Option<ConditionArg>,
    /// Delay between restart attempts.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub restart_delay: Option<Duration>,
    /// Maximum number of restart attempts [default: unlimited].
    #[arg(long, value_name = "NUMBER")]
    pub restart_max_attempts: Option<u32>,
    /// Window in which restart attempts are counted; 0s is unlimited.
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub restart_window: Option<Duration>,
}

/// The shared container options.
#[derive(Args, Debug, Default)]
pub(crate) struct SharedContainerArgs {
    /// Override the image's entrypoint; split into words as by a shell.
    #[arg(long, value_name = "COMMAND", value_parser = read::container::command)]
    pub entrypoint: Option<read::container::Words>,
    /// User: USER, UID, USER:GROUP or UID:GID [default: the image's, then root].
    #[arg(long, short, value_name = "USER")]
    pub user: Option<String>,
    /// Working directory [default: the image's].
    #[arg(long, short, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Adjust the OOM score, from -1000 to 1000.
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pub oom_score_adj: Option<i32>,
    /// Size of /dev/shm [default: 64m].
    #[arg(long, value_name = "BYTES", value_parser = read::bytes)]
    pub shm_size: Option<u64>,
    /// CPU, swap and block I/O options.
    #[command(flatten)]
    pub cgroup: CgroupArgs,
    /// Namespace options.
    #[command(flatten)]
    pub namespaces: NamespaceArgs,
}

/// The restart condition of a service.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConditionArg {
    /// Never.
    None,
    /// After a failure.
    OnFailure,
    /// After any exit.
    Any,
}

impl From<ConditionArg> for RestartCondition {
    fn from(typed: ConditionArg) -> Self {
        match typed {
            ConditionArg::None => Self::None,
            ConditionArg::OnFailure => Self::OnFailure,
            ConditionArg::Any => Self::Any,
        }
    }
}

/// The endpoint mode of a service.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointArg {
    /// One virtual IP address.
    Vip,
    /// DNS round robin over the tasks' addresses.
    Dnsrr,
}

impl From<EndpointArg> for EndpointMode {
    fn from(typed: EndpointArg) -> Self {
        match typed {
            EndpointArg::Vip => Self::Vip,
            EndpointArg::Dnsrr => Self::Dnsrr,
        }
    }
}

/// Gives a flag of `create` its default.
pub(super) fn for_create(flag: Arg) -> Arg {
    match entry(CREATE_DEFAULTS, &flag) {
        Some(default) => flag.default_value(default),
        None => flag,
    }
}

/// Gives a flag of `update` its help.
pub(super) fn for_update(flag: Arg) -> Arg {
    match entry(UPDATE_HELP, &flag) {
        Some(help) => flag.help(help),
        None => flag,
    }
}

fn entry(table: &[(&str, &'static str)], flag: &Arg) -> Option<&'static str> {
    let found = table.iter().find(|(id, _)| flag.get_id().as_str() == *id);
    found.map(|(_, value)| *value)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::grammar::CommandLine;

    fn flag(verb: &str, id: &str) -> Arg {
        let skep = CommandLine::command();
        let service = skep.find_subcommand("service").unwrap();
        let mut flags = service.find_subcommand(verb).unwrap().get_arguments();
        flags
            .find(|it| it.get_id().as_str() == id)
            .expect(id)
            .clone()
    }

    #[test]
    fn only_create_has_defaults() {
        for (id, default) in CREATE_DEFAULTS {
            assert_eq!(flag("create", id).get_default_values(), [*default], "{id}");
            assert!(flag("update", id).get_default_values().is_empty(), "{id}");
        }
    }

    #[test]
    fn only_update_has_its_own_help() {
        for (id, help) in UPDATE_HELP {
            let shown = |verb| flag(verb, id).get_help().unwrap().to_string();
            assert_eq!(shown("update"), *help);
            assert_ne!(shown("create"), *help);
        }
    }
}
