//! Validation of container mounts. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::container::absolute;
use super::{Invalid, invalid};
use crate::spec::{Mount, MountSource, VolumeUse};
use crate::volume_plugin;

/// Maximum length of a volume name: that of a file name.
const MAX_VOLUME_NAME: usize = 255;
/// The options of the `local` driver, named as in mount(8).
const LOCAL_OPTIONS: [&str; 3] = ["type", "device", "o"];

/// Flags of a tmpfs that exclude each other: the words for the default, and the others.
const TMPFS_FLAGS: [(&[&str], &[&str]); 9] = [
    (&["noexec"], &["exec"]),
    (&["nosuid"], &["suid"]),
    (&["nodev"], &["dev"]),
    (
        &["relatime", "norelatime", "atime", "nostrictatime"],
        &["noatime", "strictatime"],
    ),
    (&["diratime"], &["nodiratime"]),
    (&["async"], &["sync"]),
    (&["defaults"], &[]),
    (&[], &["dirsync"]),
    (&[], &["noswap"]),
];

/// Adds an option of a tmpfs to those before it. It replaces its opposite, and a default is left out.
///
/// # Errors
/// Says what is accepted.
pub fn add_tmpfs_option(options: &mut Vec<String>, word: &str) -> Result<(), String> {
    let is = |words: &[&str], word: &str| words.contains(&word);
    let mut groups = TMPFS_FLAGS.iter();
    if let Some((_, others)) = groups.find(|(usual, others)| is(usual, word) || is(others, word)) {
        options.retain(|it| !is(others, it));
        options.extend(is(others, word).then(|| word.to_owned()));
        return Ok(());
    }
    let number =
        |text: &str| text.bytes().all(|it| it.is_ascii_digit()) && text.parse::<u32>().is_ok();
    let (key, value) = word.split_once('=').unwrap_or((word, ""));
    let valid = match key {
        "uid" | "gid" => number(value),
        "nr_inodes" | "nr_blocks" => number(value.trim_suffix(['k', 'm', 'g', 'K', 'M', 'G'])),
        "size" => value.strip_suffix('%').is_some_and(number),
        "mpol" | "huge" => {
            let fits = |it: char| it.is_ascii_alphanumeric() || "_-:=".contains(it);
            (1..=64).contains(&value.len()) && value.chars().all(fits)
        }
        _ => {
            return Err(format!(
                "unknown option \"{word}\" of a tmpfs; expected a flag such as exec, suid, dev or noatime, or uid, gid, \
                 nr_inodes, nr_blocks, mpol or huge with a value"
            ));
        }
    };
    if !valid {
        return Err(format!("the tmpfs option \"{word}\" has an invalid value"));
    }
    options.retain(|it| it.split('=').next() != Some(key));
    options.push(word.to_owned());
    Ok(())
}

pub(super) fn check(mounts: &[Mount]) -> Result<(), Invalid> {
    let mut targets = BTreeSet::new();
    for mount in mounts {
        absolute("--mount", &mount.target)?;
        let parts: Vec<&str> = mount.target.split('/').filter(is_name).collect();
        if parts.is_empty() {
            let reason = "the target / is the container's root; mount below it";
            return Err(invalid("--mount", reason));
        }
        if !targets.insert(parts) {
            let reason = format!("two mounts have the target {}", mount.target);
            return Err(invalid("--mount", reason));
        }
        match &mount.source {
            MountSource::Bind { path, .. } => absolute("--mount", path)?,
            MountSource::Volume(volume) => used(volume)?,
            MountSource::Tmpfs { mode, .. } if *mode > 0o7777 => {
                let reason = format!("tmpfs-mode {mode:o} has bits other than permission bits set");
                return Err(invalid("--mount", reason));
            }
            MountSource::Tmpfs { options, .. } => {
                let mut known = options.iter();
                let checked = known.try_for_each(|it| add_tmpfs_option(&mut Vec::new(), it));
                checked.map_err(|reason| invalid("--mount", reason))?;
            }
        }
    }
    Ok(())
}

/// Rejects a templated name for a sticky volume: managers need the name to find the node that has the volume.
pub(super) fn sticky_is_named(mounts: &[Mount]) -> Result<(), Invalid> {
    for mount in mounts {
        let MountSource::Volume(volume) = &mount.source else {
            continue;
        };
        if let Some(name) = volume.name.as_ref().filter(|name| name.contains("{{"))
            && volume.sticky
        {
            let reason = format!(
                "sticky needs a name that is the same for all tasks, but \"{name}\" is a template; use a fixed \
                 name, or --on-volume-loss wait instead of sticky"
            );
            return Err(invalid("--mount", reason));
        }
    }
    Ok(())
}

fn is_name(part: &&str) -> bool {
    !part.is_empty() && *part != "."
}

fn used(volume: &VolumeUse) -> Result<(), Invalid> {
    match &volume.name {
        Some(name) => volume_name("--mount", name)?,
        None if volume.sticky => {
            let reason = "sticky needs source=NAME: a volume without a name goes with its task";
            return Err(invalid("--mount", reason));
        }
        None => {}
    }
    if let Some(subpath) = &volume.subpath {
        let leads_out = subpath.split('/').any(|part| part == "..");
        if subpath.is_empty() || subpath.starts_with('/') || leads_out || subpath.contains('\0') {
            let reason = format!(
                "volume-subpath \"{subpath}\" must be relative to the volume and stay in it"
            );
            return Err(invalid("--mount", reason));
        }
    }
    volume_driver("--mount", volume.driver.as_deref(), &volume.options)
}

/// Checks a volume name by Docker's rule: at least two letters, digits, `-`, `_` or `.`, starting with a letter or
/// digit.
///
/// # Errors
/// Reports the rule that it breaks.
pub fn volume_name(field: &'static str, name: &str) -> Result<(), Invalid> {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let first = name
        .chars()
        .next()
        .is_some_and(|c| c.is_ascii_alphanumeric());
    let fits = (2..=MAX_VOLUME_NAME).contains(&name.len());
    if first && fits && name.chars().all(inner) {
        return Ok(());
    }
    let reason = if name.contains('/') {
        format!(
            "\"{name}\" is not a valid volume name; to mount a directory of the node, use type=bind"
        )
    } else {
        format!(
            "\"{name}\" is not a valid volume name: use 2 to {MAX_VOLUME_NAME} letters, digits, \"-\", \"_\" and \
             \".\", starting with a letter or digit"
        )
    };
    Err(invalid(field, reason))
}

/// Checks a volume driver and its options. A plugin checks its own options.
///
/// # Errors
/// Reports an invalid driver name, or an unknown or missing option.
pub fn volume_driver(
    field: &'static str,
    driver: Option<&str>,
    options: &BTreeMap<String, String>,
) -> Result<(), Invalid> {
    if let Some((driver, plugin)) = driver.and_then(|it| Some((it, volume_plugin::plugin_of(it)?)))
    {
        if volume_plugin::is_name(plugin) {
            return Ok(());
        }
        let reason = format!(
            "\"{driver}\" is not a valid volume driver: use local, or the name of a plugin, which has up to 64 \
             letters, digits, \"-\", \"_\" and \".\""
        );
        return Err(invalid(field, reason));
    }
    let unknown = |key: &&String| !LOCAL_OPTIONS.contains(&key.as_str());
    if let Some(key) = options.keys().find(unknown) {
        let reason = format!(
            "the local driver has no option \"{key}\"; supported options: {}",
            LOCAL_OPTIONS.join(", ")
        );
        return Err(invalid(field, reason));
    }
    let given = |key: &str| options.get(key).is_some_and(|value| !value.is_empty());
    if given("type") != given("device") {
        let missing = if given("type") { "device" } else { "type" };
        let reason =
            format!("the local driver needs both type and device to mount; {missing} is missing");
        return Err(invalid(field, reason));
    }
    if given("o") && !given("type") {
        let reason = "option o needs type and device, which say what is mounted";
        return Err(invalid(field, reason));
    }
    Ok(())
}

#[cfg(test)]
#[path = "mount_tests.rs"]
mod tests;
