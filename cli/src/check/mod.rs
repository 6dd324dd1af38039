//! `skep check`: prints whether this machine meets the requirements of a node, and applies the fix for its firewall.

use std::process::ExitCode;

use crate::args::objects::ListArgs;
use crate::output::{self, Column, Format};
use skep_daemon::check::{findings, fix};
use skep_daemon::config;
use skep_daemon::config::DaemonArgs;

pub(crate) use skep_daemon::check::{
    Finding, State, USERNS_PROBE_ARG, user_namespace_main, warning,
};
use skep_remote::node::check::CheckArgs;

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
pub(crate) fn run(args: CheckArgs) -> anyhow::Result<ExitCode> {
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

/// Runs `skep check --fix`.
pub(crate) fn fix_firewall() -> anyhow::Result<ExitCode> {
    let steps = fix::steps()?;
    for step in &steps {
        output::line(&step.to_string())?;
        step.apply()?;
    }
    fix::verify()?;
    output::line(if steps.is_empty() {
        "Nothing to do: no firewall drops the traffic of containers."
    } else {
        "The firewall now passes the traffic of containers. For the ports between nodes, see: skep check"
    })?;
    Ok(ExitCode::SUCCESS)
}

fn fix_lines(findings: &[Finding]) -> Vec<String> {
    let misses = findings.iter().filter_map(|it| {
        let fix = it.fix.as_deref()?;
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
mod tests {
    use super::*;

    #[test]
    fn only_missing_requirements_fail_the_check() {
        let finding = |check: &str, state, fix: Option<&str>| Finding {
            check: check.to_owned(),
            state,
            found: String::new(),
            fix: fix.map(str::to_owned),
        };
        let good = finding("a", State::Ok, None);
        let less = finding("c", State::Degraded, Some("e"));
        let bad = finding("f", State::Missing, Some("h"));
        assert_eq!(code(&[good.clone(), less.clone()]), ExitCode::SUCCESS);
        assert_eq!(code(&[good.clone(), bad.clone()]), ExitCode::FAILURE);
        assert!(fix_lines(std::slice::from_ref(&good)).is_empty());
        assert_eq!(
            fix_lines(&[good, less, bad]),
            ["", "c is degraded: e", "f is missing: h"]
        );
    }
}
