//! Converts the container flags of `service create` into a spec.

use anyhow::Context;
use skep_proto::limits::INPUT_FILE;
use skep_proto::spec::{ContainerSpec, DnsConfig, Privileges};

use super::args::ContainerArgs;
use crate::args::read::container::env_file;
use crate::output;
use skep_fs::input;

/// Reads the `NAME=VALUE` lines of the files that `flag` names.
pub(crate) fn read_entries(
    flag: &str,
    paths: &[std::path::PathBuf],
) -> anyhow::Result<Vec<String>> {
    let mut entries = Vec::new();
    for path in paths {
        let shown = path.display();
        let text = input::text_file(path, INPUT_FILE);
        let text = text.with_context(|| format!("{flag}: cannot read {shown}"))?;
        entries.extend(env_file(&text).map_err(|reason| anyhow::anyhow!("{shown}: {reason}"))?);
        for line in lines_with_open_quote(&text) {
            output::notice(&format!(
                "Warning: {shown}: line {line} opens a quote, but its value ends with the line; {flag} takes each line literally"
            ));
        }
    }
    Ok(entries)
}

/// Returns where the author of a file may expect a value to continue on the next line.
fn lines_with_open_quote(text: &str) -> impl Iterator<Item = usize> {
    skep_proto::env_file::literal(text).filter_map(|statement| {
        let mut chars = statement.value?.chars();
        let quote = chars.next().filter(|first| matches!(first, '"' | '\''))?;
        (!chars.as_str().contains(quote)).then_some(statement.line)
    })
}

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

/// As in Docker, a bare name takes its value from this environment, and is omitted if unset.
pub(crate) fn with_value(entry: String) -> Option<String> {
    if entry.contains('=') {
        return Some(entry);
    }
    let value = std::env::var(&entry).ok()?;
    Some(format!("{entry}={value}"))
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
