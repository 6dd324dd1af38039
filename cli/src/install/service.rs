//! The daemon as a systemd service: its binary, unit, configuration and group.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use clap::{Args, FromArgMatches};
use rustix::fs::{AtFlags, CWD, Mode};
use skep_daemon::config::{self, DEFAULT_FILE, DEFAULT_GROUP, DaemonArgs, Settings};
use skep_fs::atomic;
use skep_remote::node::STAGED;

use super::proxy;

const PROGRAM: &str = "/usr/local/bin/skep";
const PACKAGED_PROGRAM: &str = "/usr/bin/skep";
const OWN_BINARY: &str = "/proc/self/exe";
const UNIT: &str = "/etc/systemd/system/skep.service";
/// A unit without this first line is the administrator's.
const UNIT_HEADER: &str =
    "# Written by skep install, which replaces it. Change it with: systemctl edit skep\n";
const UNIT_TEXT: &str = include_str!("../../../deploy/package/skep.service");
const CONFIG_TEXT: &str = include_str!("../../../deploy/package/skep.toml");

/// The installation on this machine, or the one that it would get.
pub(super) struct Service {
    pub(super) program: PathBuf,
    pub(super) is_packaged: bool,
    pub(super) settings: Settings,
    pub(super) has_unit: bool,
    /// The binary of the running daemon, which may no longer be `program`.
    running: Option<PathBuf>,
}

impl Service {
    pub(super) fn find() -> anyhow::Result<Self> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "this command needs root; run it with sudo"
        );
        ensure!(
            Path::new("/run/systemd/system").is_dir(),
            "this machine does not run systemd; start \"skep daemon\" from its own service manager"
        );
        rustix::process::umask(Mode::WGRP | Mode::WOTH);
        let shown = run(
            "systemctl",
            &["show", "-p", "ExecStart,LoadState,MainPID", "skep.service"],
        )?;
        let property = |key| {
            shown
                .lines()
                .find_map(|it| it.strip_prefix(key))
                .filter(|it| !it.is_empty())
        };
        ensure!(
            property("LoadState=") != Some("masked"),
            "skep.service is masked; run: systemctl unmask skep"
        );
        let command = property("ExecStart=").map(daemon_command).transpose()?;
        let has_unit = command.is_some();
        let (program, args) = command.unwrap_or_else(|| (PROGRAM.into(), DaemonArgs::default()));
        let settings = config::read(args, None)?;
        let running = property("MainPID=")
            .filter(|it| *it != "0")
            .map(|pid| format!("/proc/{pid}/exe").into());
        let socket = &settings.socket;
        ensure!(
            running.is_some() || UnixStream::connect(socket).is_err(),
            "a daemon that skep.service did not start listens on {}; stop it first, its containers keep running",
            socket.display()
        );
        let path = program.to_string_lossy();
        let mut queries = [("dpkg-query", "-S"), ("rpm", "-qf")].into_iter();
        let is_packaged =
            path != PROGRAM && queries.any(|(tool, flag)| run(tool, &[flag, &path]).is_ok());
        Ok(Self {
            program,
            is_packaged,
            settings,
            has_unit,
            running,
        })
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether this very binary is installed and running.
    pub(super) fn is_current(&self) -> bool {
        is_own_binary(&self.program) && self.running.as_deref().is_some_and(is_own_binary)
    }

    /// Writes the proxy variables for the daemon, if there are any. Returns whether they have changed.
    pub(super) fn set_proxy(&self) -> anyhow::Result<bool> {
        let old = fs::read_to_string(proxy::DROP_IN).ok();
        let Some(text) = proxy::drop_in().filter(|text| Some(text) != old.as_ref()) else {
            return Ok(false);
        };
        // A proxy's address may hold a password.
        write_with_mode(proxy::DROP_IN, &text, 0o600)?;
        run("systemctl", &["daemon-reload"])?;
        Ok(true)
    }

    /// Installs this binary, unless a package has, and returns once the daemon is ready. Returns whether it restarted.
    pub(super) fn install(&self, needs_restart: bool) -> anyhow::Result<bool> {
        if self.is_packaged {
            let verb = if needs_restart { "restart" } else { "start" };
            return systemctl(verb).map(|()| needs_restart);
        }
        let mut changed = needs_restart || !self.is_current();
        if !is_own_binary(&self.program) {
            // Any other file may be a user's, who could change it later.
            let may_link = std::env::current_exe().is_ok_and(|it| it == Path::new(STAGED));
            place(Path::new(OWN_BINARY), &self.program, may_link)?;
        }
        if Path::new(DEFAULT_FILE).symlink_metadata().is_err() {
            write(DEFAULT_FILE, CONFIG_TEXT)?;
        }
        // Only a first installation: the administrator may have removed the group.
        if !self.has_unit && self.settings.group.is_none() {
            run("groupadd", &["--system", "--force", DEFAULT_GROUP])?;
        }
        let (old, new) = (
            fs::read_to_string(UNIT).ok(),
            unit(&self.settings.data_root),
        );
        if old.map_or(!self.has_unit, |old| {
            old.starts_with(UNIT_HEADER) && old != new
        }) {
            write(UNIT, &new)?;
            changed = true;
        }
        // This also reloads the unit.
        systemctl("enable")?;
        if changed {
            restart()?;
        } else {
            // Waits for a start that is under way.
            systemctl("start")?;
        }
        Ok(changed)
    }

    fn saved(&self) -> PathBuf {
        self.program.with_file_name(".skep-previous")
    }

    pub(super) fn save(&self) -> anyhow::Result<()> {
        let running = self.running.as_ref().context("the daemon is not running")?;
        self.discard()?;
        place(running, &self.saved(), true)
    }

    pub(super) fn restore(&self) -> anyhow::Result<()> {
        fs::rename(self.saved(), &self.program)
            .with_context(|| format!("cannot restore {}", self.saved().display()))?;
        // A rename between two links to one file keeps both.
        self.discard()?;
        restart()
    }

    pub(super) fn discard(&self) -> anyhow::Result<()> {
        remove(&self.saved())
    }

    pub(super) fn stop(&self) -> anyhow::Result<()> {
        if self.has_unit {
            systemctl("stop")
        } else {
            Ok(())
        }
    }

    /// Removes the unit and the binary.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        if self.has_unit {
            systemctl("disable")?;
            remove(Path::new(UNIT))?;
            remove(Path::new(proxy::DROP_IN))?;
            // It stays if it holds the administrator's files.
            drop(fs::remove_dir(Path::new(proxy::DROP_IN).with_file_name("")));
            run("systemctl", &["daemon-reload"])?;
        }
        [Path::new(STAGED), &self.saved(), &self.program]
            .into_iter()
            .try_for_each(remove)
    }
}

/// Reads the binary and the flags from systemd's `{ path=… ; argv[]=… ; … }`.
fn daemon_command(shown: &str) -> anyhow::Result<(PathBuf, DaemonArgs)> {
    let field = |key| {
        shown
            .split(" ; ")
            .find_map(|it| it.strip_prefix(key))
            .unwrap_or_default()
    };
    let (program, line) = (Path::new(field("{ path=")), field("argv[]="));
    let words: Vec<&str> = line.split(' ').skip(1).collect();
    let grammar = DaemonArgs::augment_args(clap::Command::new("daemon"));
    let args = grammar
        .try_get_matches_from(&words)
        .and_then(|it| DaemonArgs::from_arg_matches(&it));
    let is_daemon =
        program.is_absolute() && program.ends_with("skep") && words.first() == Some(&"daemon");
    match args {
        Ok(args) if is_daemon && !line.contains('$') => Ok((program.to_owned(), args)),
        _ => bail!(
            "skep.service runs {line:?}; expected /PATH/skep daemon, with plain flags or the settings in {DEFAULT_FILE}"
        ),
    }
}

fn unit(data_root: &Path) -> String {
    let root = data_root.to_string_lossy().replace('%', "%%");
    let text = UNIT_TEXT.replace(PACKAGED_PROGRAM, PROGRAM);
    UNIT_HEADER.to_owned()
        + &text.replace(
            "RequiresMountsFor=/var/lib/skep",
            &format!("RequiresMountsFor={root:?}"),
        )
}

fn restart() -> anyhow::Result<()> {
    // Clears the limit on starts. It fails for a unit that has never run.
    drop(systemctl("reset-failed"));
    systemctl("restart").context("the daemon does not start (its log: journalctl -u skep)")
}

fn systemctl(verb: &str) -> anyhow::Result<()> {
    run("systemctl", &[verb, "skep.service"]).map(drop)
}

pub(super) fn run(program: &str, args: &[&str]) -> anyhow::Result<String> {
    // `su` keeps the user's PATH.
    let path =
        std::env::var("PATH").unwrap_or_else(|_| "/usr/bin:/bin".into()) + ":/usr/sbin:/sbin";
    let output = Command::new(program).args(args).env("PATH", path).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{program} {} failed: {}",
        args.join(" "),
        error.trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn is_own_binary(path: &Path) -> bool {
    let compare = || -> io::Result<bool> {
        let (one, other) = (File::open(OWN_BINARY)?, File::open(path)?);
        if one.metadata()?.size() != other.metadata()?.size() {
            return Ok(false);
        }
        let [mut one, mut other] = [one, other].map(|it| BufReader::with_capacity(1 << 20, it));
        loop {
            let (left, right) = (one.fill_buf()?, other.fill_buf()?);
            let count = left.len().min(right.len());
            if count == 0 || left[..count] != right[..count] {
                return Ok(count == 0);
            }
            one.consume(count);
            other.consume(count);
        }
    };
    compare().unwrap_or(false)
}

/// Replaces the binary `to` by one rename. A link needs no free space.
fn place(from: &Path, to: &Path, may_link: bool) -> anyhow::Result<()> {
    let (directory, new) = (to.with_file_name(""), to.with_file_name(".skep-new"));
    let replace = || {
        fs::create_dir_all(&directory)?;
        skep_fs::tree::remove(&new)?;
        if !may_link || rustix::fs::linkat(CWD, from, CWD, &new, AtFlags::SYMLINK_FOLLOW).is_err() {
            io::copy(&mut File::open(from)?, &mut File::create_new(&new)?)?;
        }
        fs::set_permissions(&new, Permissions::from_mode(0o755))?;
        File::open(&new)?.sync_all()?;
        fs::rename(&new, to)?;
        atomic::sync_directory(&directory)
    };
    let replaced = replace().inspect_err(|_| drop(fs::remove_file(&new)));
    replaced.with_context(|| format!("cannot write {}", to.display()))
}

fn write(path: &str, text: &str) -> anyhow::Result<()> {
    write_with_mode(path, text, 0o644)
}

fn write_with_mode(path: &str, text: &str, mode: u32) -> anyhow::Result<()> {
    fs::create_dir_all(Path::new(path).with_file_name(""))
        .and_then(|()| atomic::replace(Path::new(path), text.as_bytes(), mode))
        .with_context(|| format!("cannot write {path}"))
}

pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    skep_fs::tree::remove(path).with_context(|| format!("cannot remove {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_names_the_binary_and_waits_for_the_data_root() {
        let text = unit(Path::new("/srv/100% mine"));
        assert!(text.contains("\nExecStart=/usr/local/bin/skep daemon\n"));
        assert!(text.contains("\nRequiresMountsFor=\"/srv/100%% mine\"\n"));
    }

    #[test]
    fn a_wrapper_is_not_taken_for_the_binary() {
        let read = |path, rest| {
            daemon_command(&format!("{{ path={path} ; argv[]={path} {rest} ; pid=0 }}"))
        };
        let (program, args) = read("/opt/skep", "daemon --data-root /srv").unwrap();
        assert_eq!(
            (program, args.data_root),
            ("/opt/skep".into(), Some("/srv".into()))
        );
        for (path, rest) in [
            ("/usr/bin/env", "skep daemon"),
            ("/opt/wrap", "daemon"),
            ("/opt/skep", "daemon --data-root $ROOT"),
        ] {
            assert!(read(path, rest).is_err(), "{path} {rest}");
        }
    }
}
