//! The changes of `skep check --fix`: they let the traffic of containers pass ufw, firewalld and Docker's rules, now and
//! after a reboot. Each can be repeated.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fmt, fs};

use anyhow::{Context, ensure};
use skep_netd::firewall::{Program, blocked_forwarding, programs};

use super::connectivity::Connectivity;
use super::firewall::{self, Rules};
use super::ufw;

const UNREADABLE: &str = "cannot read the nftables rules; run this as root";
const UNITS: &str = "/etc/systemd/system";
const UNIT_LINKS: &str = "/etc/systemd/system/multi-user.target.wants/";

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
    let rules = firewall::read(&[]).context(UNREADABLE)?;
    let mut actions = Vec::new();
    for program in programs(&rules) {
        match program {
            Program::Ufw => actions.extend(for_ufw(&rules)?),
            Program::Firewalld => actions.extend(for_firewalld()),
            Program::Docker => actions.extend(for_docker("iptables", "skep-forwarding.service")),
        }
    }
    if Connectivity::of_machine() != Connectivity::NoIpv6 {
        let rules = firewall::read_ipv6(&[]).context(UNREADABLE)?;
        for program in programs(&rules) {
            match program {
                Program::Ufw => {
                    actions.extend(add_to_ufw(ufw::AFTER_RULES_IPV6, ufw::ipv6_block())?)
                }
                // Its zones apply to both versions.
                Program::Firewalld => {}
                Program::Docker => {
                    actions.extend(for_docker("ip6tables", "skep-forwarding-ipv6.service"));
                }
            }
        }
    }
    Ok(actions.into_iter().map(Step).collect())
}

/// Checks that no firewall blocks the traffic of containers.
///
/// # Errors
/// Fails with what blocks it, and the commands for a firewall that [`steps`] does not know.
pub fn verify() -> anyhow::Result<()> {
    match blocked_forwarding(&firewall::read_for_containers().context(UNREADABLE)?) {
        Some((found, fix)) => anyhow::bail!("{found}; allow them with: {fix}"),
        None => Ok(()),
    }
}

fn read(path: &str) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}

fn for_ufw(rules: &Rules) -> anyhow::Result<[Action; 2]> {
    add_to_ufw(ufw::AFTER_RULES, ufw::block(&read(ufw::USER_RULES)?, rules))
}

fn add_to_ufw(path: &str, block: String) -> anyhow::Result<[Action; 2]> {
    let write = Action::Write {
        path: path.into(),
        text: ufw::with_block(&read(path)?, &block),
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
fn for_docker(iptables: &str, unit: &str) -> Vec<Action> {
    let commands = ["-i", "-o"].map(|side| {
        let rule = format!("DOCKER-USER {side} skep+ -j ACCEPT");
        format!("{iptables} -w -C {rule} 2>/dev/null || {iptables} -w -I {rule}")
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
         ExecStart=-/bin/sh -c '{iptables} -w -N DOCKER-USER'\n\
         ExecStart=/bin/sh -c '{egress}'\n\
         ExecStart=/bin/sh -c '{published}'\n\n\
         [Install]\n\
         WantedBy=multi-user.target\n"
    );
    let mut actions = Vec::from(commands.map(Action::Run));
    actions.push(Action::Write {
        path: Path::new(UNITS).join(unit),
        shown: text.clone(),
        text,
    });
    actions.push(Action::Run(format!(
        "mkdir -p {UNIT_LINKS} && ln -sf {UNITS}/{unit} {UNIT_LINKS}{unit}"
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
