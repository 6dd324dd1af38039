//! Converts the container flags of `service create` into a spec.

use skep_proto::spec::{ContainerSpec, DnsConfig, Privileges};

use super::args::ContainerArgs;
use crate::commands::environment::{read_entries, with_value};

/// Applies the flags to `spec`, which already has the `--env` variables and its labels.
///
/// # Errors
/// Fails if an environment file cannot be read.
pub(crate) fn fill(args: ContainerArgs, spec: &mut ContainerSpec) -> anyhow::Result<()> {
    let entries = read_entries("--env-file", &args.env_file)?.into_iter();
    let mut env: Vec<String> = entries.filter_map(with_value).collect();
    env.append(&mut spec.env);
    spec.env = env;
    spec.privileges = privileges(&args);
    args.security.apply(spec);
    spec.groups = args.group;
    spec.read_only = args.read_only;
    spec.init = args.init;
    spec.hosts = args.hosts;
    spec.dns = DnsConfig {
        servers: args.dns,
        search: args.dns_search,
        options: args.dns_option,
    };
    spec.ulimits = args.ulimit;
    spec.sysctls = args.sysctl.into_iter().collect();
    spec.mounts = args.mount.into_iter().chain(args.volume).collect();
    Ok(())
}

fn privileges(args: &ContainerArgs) -> Privileges {
    Privileges {
        cap_add: args.cap_add.clone(),
        cap_drop: args.cap_drop.clone(),
        privileged: args.privileged,
        devices: args.device.clone(),
        ..Privileges::default()
    }
}

#[cfg(test)]
#[path = "container_tests.rs"]
mod tests;
