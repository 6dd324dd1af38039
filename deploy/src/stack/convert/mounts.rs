//! Converts a container's mounts. Pure.

use std::collections::BTreeMap;
use std::path::Path;

use skep_proto::spec::{Mount, MountSource, Propagation, VolumeUse};
use skep_proto::validate::add_tmpfs_option;

use super::Names;
use super::fields::Fields;
use crate::stack::location::ComposeError;

/// Default permission bits of a tmpfs.
const TMPFS_MODE: u32 = 0o1777;

#[derive(Clone, Copy)]
enum Kind {
    Bind,
    Volume,
    Tmpfs,
}

/// Converts `volumes` and `tmpfs`, sorted so that parent directories come first.
pub fn all(fields: &Fields<'_>, names: &Names<'_>) -> Result<Vec<Mount>, ComposeError> {
    let mut mounts = BTreeMap::new();
    let place = |mount: &Mount| Path::new(&mount.target).to_owned();
    for item in fields.items("volumes")? {
        let mount = mount(&item, names)?;
        if let Some(earlier) = mounts.insert(place(&mount), mount) {
            item.warn(
                "target",
                format!("it replaces an earlier mount at {}", earlier.target),
            );
        }
    }
    for mount in fields.each("tmpfs", tmpfs)? {
        if let Some(other) = mounts.insert(place(&mount), mount) {
            return Err(fields.wrong_at(
                "tmpfs",
                format!("two of them are mounted at {}", other.target),
            ));
        }
    }
    let mut mounts: Vec<Mount> = mounts.into_values().collect();
    mounts.sort_by(|one, other| one.target.cmp(&other.target));
    Ok(mounts)
}

fn mount(item: &Fields<'_>, names: &Names<'_>) -> Result<Mount, ComposeError> {
    let kinds = [
        ("bind", Kind::Bind),
        ("volume", Kind::Volume),
        ("tmpfs", Kind::Tmpfs),
    ];
    let kind = item.word("type", &kinds)?.unwrap_or(Kind::Volume);
    let target = item.container_path("target")?;
    let target = target.ok_or_else(|| item.wrong("target is missing"))?;
    let source = match kind {
        Kind::Bind => bind(item)?,
        Kind::Volume => MountSource::Volume(volume(item, names)?),
        Kind::Tmpfs => {
            let options = item.below("tmpfs")?;
            let size = options.as_ref().map(|options| options.bytes("size"));
            let mode = options.as_ref().map(|options| options.tmpfs_mode("mode"));
            let mut extra = Vec::new();
            if let Some(options) = &options {
                for (word, _) in options.texts("options")? {
                    add_tmpfs_option(&mut extra, word)
                        .map_err(|reason| options.wrong_at("options", reason))?;
                }
            }
            MountSource::Tmpfs {
                options: extra,
                size: size.transpose()?.flatten().filter(|bytes| *bytes > 0),
                mode: mode.transpose()?.flatten().unwrap_or(TMPFS_MODE),
            }
        }
    };
    Ok(Mount {
        source,
        target,
        read_only: item.flag("read_only")?,
    })
}

fn bind(item: &Fields<'_>) -> Result<MountSource, ComposeError> {
    let path = item.needed("source")?.to_owned();
    if let Some(warning) = skep_docker::docker_root_warning(&path) {
        item.warn("source", warning);
    }
    let options = item.below("bind")?;
    let words = [
        ("private", Propagation::Private),
        ("rprivate", Propagation::Rprivate),
        ("shared", Propagation::Shared),
        ("rshared", Propagation::Rshared),
        ("slave", Propagation::Slave),
        ("rslave", Propagation::Rslave),
    ];
    let (mut propagation, mut recursive) = (Propagation::default(), true);
    if let Some(options) = options {
        propagation = options.word("propagation", &words)?.unwrap_or_default();
        let says = [
            ("enabled", true),
            ("writable", true),
            ("readonly", true),
            ("disabled", false),
        ];
        recursive = options.word("recursive", &says)?.unwrap_or(true);
    }
    Ok(MountSource::Bind {
        path,
        propagation,
        recursive,
    })
}

fn volume(item: &Fields<'_>, names: &Names<'_>) -> Result<VolumeUse, ComposeError> {
    let mut found = VolumeUse::default();
    if let Some(defined) = item
        .text("source")?
        .and_then(|name| names.volumes.get(name))
    {
        found.name = Some(defined.name.clone());
        found.driver.clone_from(&defined.driver);
        found.options.clone_from(&defined.options);
        found.labels.clone_from(&defined.labels);
    }
    if let Some(options) = item.below("volume")? {
        found.no_copy = options.flag("nocopy")?;
        found.subpath = options.owned("subpath")?;
        found.labels.extend(options.table("labels")?);
    }
    Ok(found)
}

/// Parses `PATH[:OPTION,…]`.
fn tmpfs(text: &str) -> Result<Mount, String> {
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if !target.starts_with('/') {
        return Err(format!("\"{text}\": \"{target}\" must begin with /"));
    }
    let (mut size, mut mode, mut read_only) = (None, TMPFS_MODE, false);
    let mut extra = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option.split_once('=').unwrap_or((option, "")) {
            ("size", value) if !value.ends_with('%') => {
                size = Some(skep_proto::unit::bytes(value)?)
            }
            ("mode", value) => {
                mode = u32::from_str_radix(value, 8)
                    .map_err(|_| format!("\"{value}\" is not a file mode such as 1777"))?;
            }
            ("ro", "") => read_only = true,
            ("rw", "") => read_only = false,
            _ => add_tmpfs_option(&mut extra, option)?,
        }
    }
    Ok(Mount {
        source: MountSource::Tmpfs {
            size,
            mode,
            options: extra,
        },
        target: target.to_owned(),
        read_only,
    })
}
