//! The changes of `skep check --fix`: they let the traffic of containers pass ufw, firewalld and Docker's rules, now and
//! after a reboot. Each can be repeated.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fmt, fs};

use anyhow::{Context, ensure};
use skep_netd::firewall::{Program, blocked_forwarding, programs};

use super::firewall::{self, Rules};
use super::ufw;

const UNIT: &str = "/etc/systemd/system/skep-forwarding.service";
const UNIT_LINK: &str = "/etc/systemd/system/multi-user.target.wants/skep-forwarding.service";

/// One change to this machine.
#[derive(Debug)]
pub struct Step(Action);

#[derive(Debug)]
enum Action {
    /// `shown` is the part of `text` that is skep's.
    Write {
        path: PathBuf,
        text: String,
        shown: String,
    },
    /// A shell command.
    Run(String),
}

/// Returns the changes for the firewalls that are active; none if there is no such firewall.
///
/// # Errors
/// Fails if the rules cannot be read.
pub fn steps() -> anyhow::Result<Vec<Step>> {
    let rules = read_rules()?;
    let mut actions = Vec::new();
    for program in programs(&rules) {
        match program {
            Program::Ufw => actions.extend(for_ufw(&rules)?),
            Program::Firewalld => actions.extend(for_firewalld()),
            Program::Docker => actions.extend(for_docker()),
        }
    }
    Ok(actions.into_iter().map(Step).collect())
}

/// Checks that no firewall blocks the traffic of containers.
///
/// # Errors
/// Fails with what blocks it, and the commands for a firewall that [`steps`] does not know.
pub fn verify() -> anyhow::Result<()> {
    match blocked_forwarding(&read_rules()?) {
        Some((found, fix)) => anyhow::bail!("{found}; allow them with: {fix}"),
        None => Ok(()),
    }
}

fn read_rules() -> anyhow::Result<Rules> {
    firewall::read(&[]).context("cannot read the nftables rules; run this as root")
}

fn for_ufw(rules: &Rules) -> anyhow::Result<[Action; 2]> {
    let read = |path| fs::read_to_string(path).with_context(|| format!("cannot read {path}"));
    let block = ufw::block(&read(ufw::USER_RULES)?, rules);
    let write = Action::Write {
        path: ufw::AFTER_RULES.into(),
        text: ufw::with_block(&read(ufw::AFTER_RULES)?, &block),
        shown: block,
    };
    Ok([write, Action::Run("ufw reload".to_owned())])
}

/// A reload would discard the changes that are not permanent, so both configurations are changed.
fn for_firewalld() -> [Action; 2] {
    ["--permanent ", ""].map(|scope| {
        Action::Run(format!(
            "firewall-cmd {scope}--zone=trusted --add-interface=skep0 --add-interface=skep-in0"
        ))
    })
}

/// Docker keeps the rules in `DOCKER-USER`, also if that chain exists before it starts. Nothing stores them.
fn for_docker() -> Vec<Action> {
    let commands = ["-i", "-o"].map(|side| {
        let rule = format!("DOCKER-USER {side} skep+ -j ACCEPT");
        format!("iptables -w -C {rule} 2>/dev/null || iptables -w -I {rule}")
    });
    let [egress, published] = &commands;
    let text = format!(
        "# Written by skep check --fix\n\
         [Unit]\n\
         Description=Let the traffic of skep's containers pass Docker's firewall\n\
         After=netfilter-persistent.service iptables.service nftables.service\n\
         Before=skep.service\n\n\
         [Service]\n\
         Type=oneshot\n\
         RemainAfterExit=yes\n\
         ExecStart=-/bin/sh -c 'iptables -w -N DOCKER-USER'\n\
         ExecStart=/bin/sh -c '{egress}'\n\
         ExecStart=/bin/sh -c '{published}'\n\n\
         [Install]\n\
         WantedBy=multi-user.target\n"
    );
    let mut actions = Vec::from(commands.map(Action::Run));
    actions.push(Action::Write {
        path: UNIT.into(),
        shown: text.clone(),
        text,
    });
    let wants = Path::new(UNIT_LINK).with_file_name("");
    actions.push(Action::Run(format!(
        "mkdir -p {} && ln -sf {UNIT} {UNIT_LINK}",
        wants.display()
    )));
    actions
}

impl Step {
    /// Makes the change.
    ///
    /// # Errors
    /// Fails with the file or the command, and the cause.
    pub fn apply(&self) -> anyhow::Result<()> {
        match &self.0 {
            Action::Write { path, text, .. } => {
                replace(path, text).with_context(|| format!("cannot write {}", path.display()))
            }
            Action::Run(command) => {
                let mut shell = Command::new("/bin/sh");
                let output = shell.args(["-c", command]).stdin(Stdio::null()).output();
                let output = output.with_context(|| format!("cannot run {command}"))?;
                let error = String::from_utf8_lossy(&output.stderr);
                ensure!(
                    output.status.success(),
                    "{command} failed: {}",
                    error.trim()
                );
                Ok(())
            }
        }
    }
}

/// Replaces a file atomically and keeps its mode. ufw would not start with half of one.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let old = fs::metadata(path).ok().map(|it| it.permissions());
    let mode = old.as_ref().map_or(0o666, PermissionsExt::mode);
    skep_fs::atomic::replace_through(
        &path.with_extension("skep-new"),
        path,
        text.as_bytes(),
        mode,
    )?;
    // The umask may have cleared some bits.
    old.map_or(Ok(()), |old| fs::set_permissions(path, old))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Action::Run(command) => write!(f, "Running: {command}"),
            Action::Write { path, shown, .. } => {
                write!(f, "Writing to {}:", path.display())?;
                shown.lines().try_for_each(|line| write!(f, "\n    {line}"))
            }
        }
    }
}
