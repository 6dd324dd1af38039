//! `skep check`: checks that this machine meets the requirements of a node.
//!
//! Each probe tries the real operation, on a thread with its own namespaces or on descriptors that are then closed, so
//! nothing remains however it ends. The check never changes the machine: it prints fixes but does not apply them.

pub mod args;
mod cgroups;
mod finding;
mod firewall;
mod incoming;
mod kernel;
mod machine;
mod namespace;
mod network;
mod overlay;
mod syscalls;
pub mod warning;

use std::path::Path;
use std::process::ExitCode;

use crate::args::objects::ListArgs;
use crate::output::{self, Column, Format};
use args::CheckArgs;
use skep_daemon::config;
use skep_daemon::config::DaemonArgs;

#[doc(hidden)]
pub use crate::compat::in_check::*;
pub use finding::{Finding, State};
pub use syscalls::{USERNS_PROBE_ARG, user_namespace_main};

/// The table columns; fixes are printed below the table.
const COLUMNS: &[Column<Finding>] = &[
    ("CHECK", |it, _| it.check.clone()),
    ("STATE", |it, _| it.state.word().to_owned()),
    ("FOUND", |it, _| it.found.clone()),
];

/// Checks this machine and prints the findings.
///
/// # Errors
/// Fails if the configuration or the template is invalid.
pub fn run(args: CheckArgs) -> anyhow::Result<ExitCode> {
    let settings = DaemonArgs {
        config: args.config,
        data_root: args.data_root,
        ..DaemonArgs::default()
    };
    let settings = config::read(settings, None)?;
    let findings = findings(&settings.data_root, args.control_port, args.data_path_port);
    let table = args.format == Format::Table;
    let form = ListArgs {
        format: args.format,
        filter: Vec::new(),
        quiet: false,
        no_trunc: true,
    };
    output::list(&findings, COLUMNS, |it| &it.check, &form)?;
    if table {
        for text in fix_lines(&findings) {
            output::line(&text)?;
        }
    }
    Ok(code(&findings))
}

/// Runs all checks.
fn findings(data_root: &Path, control: u16, data_path: u16) -> Vec<Finding> {
    let mut all = machine::privileges();
    all.push(machine::release());
    all.extend(syscalls::findings());
    all.push(overlay::finding(data_root, "overlay"));
    all.extend(cgroups::findings());
    all.extend(network::findings());
    all.extend(firewall_findings(control, data_path));
    all.extend(machine::ports(data_root, control, data_path));
    all.push(machine::clock());
    all.push(machine::mtu());
    all.push(machine::disk_space(data_root));
    all
}

/// Checks the firewall for forwarded and for incoming traffic.
fn firewall_findings(control: u16, data_path: u16) -> Vec<Finding> {
    let legacy = firewall::has_legacy_filter();
    let rules = firewall::read(&[control, data_path]);
    let incoming = incoming::judge(&rules, legacy, control, data_path);
    vec![firewall::judge(rules, legacy), incoming]
}

fn fix_lines(findings: &[Finding]) -> Vec<String> {
    let misses = findings.iter().filter_map(|it| {
        let fix = it.mend.as_deref()?;
        Some(format!("{} is {}: {fix}", it.check, it.state.word()))
    });
    let mut lines: Vec<String> = misses.collect();
    if !lines.is_empty() {
        lines.insert(0, String::new());
    }
    lines
}

/// Returns success unless a requirement is missing.
fn code(findings: &[Finding]) -> ExitCode {
    if findings.iter().any(|it| it.state == State::Missing) {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
