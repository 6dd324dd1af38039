//! Formats option values in command-line syntax. Pure.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;

use skep_proto::spec::{Device, FileUse, Mount, MountSource, NetworkUse, Propagation, VolumeUse};
use skep_proto::unit::bytes_text;

use super::networks::NetworkNames;
use crate::args::read::file::MODE;
use crate::args::read::mount::{TMPFS_MODE, joined};
use crate::commands::docker;

/// `NAME=VALUE`.
pub(crate) fn pair((name, value): (impl Display, impl Display)) -> String {
    format!("{name}={value}")
}

/// Formats a command with shell quoting; `None` if it is empty.
pub(crate) fn words(words: &[String]) -> Option<String> {
    // Only NUL cannot be quoted, and arguments never contain it.
    let joined = shlex::try_join(words.iter().map(String::as_str));
    Some(joined.unwrap_or_else(|_| words.join(" "))).filter(|text| !text.is_empty())
}

/// `NAME:ADDRESS`.
pub(crate) fn host((name, address): &(String, IpAddr)) -> String {
    format!("{name}:{}", skep_proto::spec::host::address_text(*address))
}

/// `PATH:CONTAINER-PATH:rwm`.
pub(crate) fn device(device: &Device) -> String {
    format!("{}:{}:{}", device.source, device.target, device.permissions)
}

/// Its name, or `name=NAME,alias=…`.
pub(crate) fn network(used: &NetworkUse, names: &NetworkNames) -> String {
    let name = names.name(used.network);
    let aliases = used.aliases.iter().map(|alias| format!(",alias={alias}"));
    match used.aliases.is_empty() {
        true => name,
        false => format!("name={name}{}", aliases.collect::<String>()),
    }
}

/// `source=NAME,target=PATH`, plus the owner and mode if they are not the default.
pub(crate) fn file<I>(used: &FileUse<I>) -> String {
    let mut fields = vec![
        format!("source={}", used.name),
        format!("target={}", used.target),
    ];
    for (name, id) in [("uid", used.uid), ("gid", used.gid)] {
        fields.extend((id != 0).then(|| format!("{name}={id}")));
    }
    fields.extend((used.mode != MODE).then(|| format!("mode={:04o}", used.mode)));
    joined(&fields)
}

/// `type=…,source=…,target=…`, plus any non-default options.
pub(crate) fn mount(mount: &Mount) -> String {
    let Mount {
        source,
        target,
        read_only,
    } = mount;
    let mut fields = Vec::new();
    match source {
        MountSource::Bind {
            path,
            propagation,
            recursive,
        } => {
            fields.extend(["type=bind".to_owned(), format!("source={path}")]);
            let other = *propagation != Propagation::default();
            let word = docker::propagation(*propagation);
            fields.extend(other.then(|| format!("bind-propagation={word}")));
            fields.extend((!recursive).then(|| "bind-recursive=disabled".to_owned()));
        }
        MountSource::Volume(used) => volume(used, &mut fields),
        MountSource::Tmpfs {
            size,
            mode,
            options,
        } => {
            fields.push("type=tmpfs".to_owned());
            fields.extend(size.map(|size| format!("tmpfs-size={}", bytes_text(size))));
            fields.extend((*mode != TMPFS_MODE).then(|| format!("tmpfs-mode={mode:o}")));
            fields.extend(options.iter().map(|it| format!("tmpfs-opt={it}")));
        }
    }
    fields.push(format!("target={target}"));
    fields.extend(read_only.then(|| "readonly".to_owned()));
    joined(&fields)
}

fn volume(used: &VolumeUse, fields: &mut Vec<String>) {
    let VolumeUse {
        name,
        no_copy,
        subpath,
        sticky,
        driver,
        options,
        labels,
    } = used;
    fields.push("type=volume".to_owned());
    fields.extend(name.iter().map(|name| format!("source={name}")));
    fields.extend(no_copy.then(|| "volume-nocopy".to_owned()));
    fields.extend(subpath.iter().map(|path| format!("volume-subpath={path}")));
    fields.extend(sticky.then(|| "sticky".to_owned()));
    fields.extend(driver.iter().map(|name| format!("volume-driver={name}")));
    let mut each = |key: &str, pairs: &BTreeMap<String, String>| {
        fields.extend(pairs.iter().map(|it| format!("{key}={}", pair(it))));
    };
    each("volume-opt", options);
    each("volume-label", labels);
}
