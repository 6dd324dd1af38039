//! Detects AppArmor, loads the default profile, and gives a bundle its profile. All of it blocks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use parking_lot::Mutex;
use skep_proto::spec::profiles::{APPLIED_LABEL, DEFAULT, UNCONFINED};

use crate::bundle::Bundle;

const ENABLED: &str = "/sys/module/apparmor/parameters/enabled";
/// Has a line `NAME (MODE)` for each loaded profile.
const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
const PARSERS: [&str; 2] = ["/sbin/apparmor_parser", "/usr/sbin/apparmor_parser"];
const DEFAULT_TEXT: &str = include_str!("apparmor/skep-default");

/// Whether containers on this machine get the default profile.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Support {
    /// The kernel has no AppArmor, or it is turned off.
    Off,
    /// This process cannot see the policy, as in a container.
    NoAccess,
    /// The program that loads profiles is not installed.
    NoParser,
    /// They do.
    On,
}

/// Returns what this machine supports now.
pub fn support() -> Support {
    if !fs::read(ENABLED).is_ok_and(|it| it.starts_with(b"Y")) {
        Support::Off
    } else if File::open(PROFILES).is_err() {
        Support::NoAccess
    } else if parser().is_none() {
        Support::NoParser
    } else {
        Support::On
    }
}

fn parser() -> Option<&'static str> {
    PARSERS.into_iter().find(|it| Path::new(it).exists())
}

/// Compiles the default profile without loading it.
///
/// # Errors
/// Fails with the message of the parser.
pub fn check_default() -> io::Result<()> {
    run_parser("--skip-kernel-load")
}

fn run_parser(action: &str) -> io::Result<()> {
    // A later ABI denies kinds of access that the profile does not name. AppArmor 2 has no ABIs.
    let has_abi = Path::new("/etc/apparmor.d/abi/3.0").exists();
    let abi = if has_abi { "abi <abi/3.0>,\n" } else { "" };
    // The text fits the smallest pipe.
    let (input, mut writer) = io::pipe()?;
    write!(writer, "{abi}{DEFAULT_TEXT}")?;
    drop(writer);
    let output = Command::new(parser().ok_or(io::ErrorKind::NotFound)?)
        .args([action, "--skip-cache"])
        .stdin(input)
        .stdout(Stdio::null())
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "apparmor_parser failed: {}",
        message.trim()
    )))
}

/// Replaces the profile of an earlier daemon, and loads it again after something like `aa-remove-unknown`.
fn load_default() -> io::Result<()> {
    static IS_CURRENT: Mutex<bool> = Mutex::new(false);
    let mut is_current = IS_CURRENT.lock();
    if !*is_current || !is_loaded(DEFAULT)? {
        run_parser("--replace")?;
        *is_current = true;
    }
    Ok(())
}

fn is_loaded(profile: &str) -> io::Result<bool> {
    let is_named = |line: &str| line.rsplit_once(" (").is_some_and(|it| it.0 == profile);
    let loaded = fs::read(PROFILES)?;
    Ok(String::from_utf8_lossy(&loaded).lines().any(is_named))
}

fn is_off(profile: &str) -> io::Error {
    io::Error::other(format!(
        "cannot apply the AppArmor profile {profile}: AppArmor is off on this node"
    ))
}

/// Checks that a container could get a profile, as far as this process can tell.
///
/// # Errors
/// Fails if the profile is not the default one, and AppArmor is off or has not loaded it.
pub fn check(profile: &str) -> io::Result<()> {
    if [DEFAULT, UNCONFINED].contains(&profile) {
        return Ok(());
    }
    // The list does not have the names of stacked profiles, or of those in another namespace, in this form.
    let is_listable = !profile.contains(['&', ':']);
    match support() {
        Support::Off => Err(is_off(profile)),
        Support::On | Support::NoParser if is_listable && !is_loaded(profile)? => {
            Err(io::Error::other(format!(
                "cannot apply the AppArmor profile {profile}: it is not loaded on this node; load it with apparmor_parser"
            )))
        }
        _ => Ok(()),
    }
}

impl Bundle {
    /// Runs all processes of the container under an AppArmor profile. The default applies only where it is supported.
    ///
    /// # Errors
    /// Fails if the default cannot be loaded, or another is named on a machine without AppArmor.
    pub fn confine(&mut self, profile: &str) -> io::Result<()> {
        match (profile, support()) {
            (DEFAULT, Support::On) => load_default().map_err(|error| {
                io::Error::other(format!(
                    "cannot load the AppArmor profile {DEFAULT}: {error}; to run without it, use --security-opt apparmor={UNCONFINED}"
                ))
            })?,
            (DEFAULT, _) | (UNCONFINED, Support::Off) => return Ok(()),
            (_, Support::Off) => return Err(is_off(profile)),
            _ => {}
        }
        self.labels
            .insert(APPLIED_LABEL.to_owned(), profile.to_owned());
        if let Some(process) = self.spec.process_mut() {
            // A daemon that is itself confined may not leave its profile.
            process.set_apparmor_profile((profile != UNCONFINED).then(|| profile.to_owned()));
        }
        Ok(())
    }
}
