//! Reads Docker's `Mount`. Pure.

use anyhow::{Context, Result};
use skep_proto::spec::{Mount, MountSource, Propagation, VolumeUse};
use skep_proto::validate;

use super::{Reader, choice, finish_strictly, nonzero};
use crate::{DockerFields, docker_root_warning, propagation};

#[derive(Clone, Copy)]
enum Kind {
    Bind,
    Volume,
    Tmpfs,
}

/// Reads a mount. What the request does not decide comes from the mount in `current` of the same volume, or else
/// with the same target.
pub(super) fn read(
    reader: &mut Reader,
    mut fields: DockerFields,
    current: &[Mount],
) -> Result<Mount> {
    let target = fields.text("Target").unwrap_or_default();
    let name = fields.text("Source");
    let is_same_volume = |it: &&Mount| matches!(&it.source, MountSource::Volume(volume) if name.is_some() && volume.name == name);
    let volumes = || current.iter().filter(is_same_volume);
    let at_target = |it: &&Mount| it.target == target;
    let current =
        (volumes().find(at_target).or(volumes().next())).or(current.iter().find(at_target));
    let current = current.map(|it| &it.source);
    let kinds = [
        ("bind", Kind::Bind),
        ("volume", Kind::Volume),
        ("tmpfs", Kind::Tmpfs),
    ];
    let source = choice(&mut fields, "Type", &kinds).and_then(|kind| match kind {
        Kind::Bind => bind(reader, &mut fields, name.clone(), current),
        Kind::Volume => volume(reader, &mut fields, name.clone(), current),
        Kind::Tmpfs => tmpfs(reader, fields.below("TmpfsOptions"), current),
    });
    let source = source.with_context(|| format!("the mount at {target}"))?;
    let read_only = fields.flag("ReadOnly");
    // Docker ignores it on Linux too.
    fields.forget(&["Consistency"]);
    finish_strictly("Mounts", fields)?;
    Ok(Mount {
        source,
        target,
        read_only,
    })
}

fn bind(
    reader: &mut Reader,
    mount: &mut DockerFields,
    path: Option<String>,
    current: Option<&MountSource>,
) -> Result<MountSource> {
    use Propagation::{Private, Rprivate, Rshared, Rslave, Shared, Slave};
    let modes = [Rprivate, Private, Shared, Rshared, Slave, Rslave].map(|it| (propagation(it), it));
    let mut options = mount.below("BindOptions");
    reader
        .warnings
        .extend(path.as_deref().and_then(docker_root_warning));
    let source = MountSource::Bind {
        path: path.unwrap_or_default(),
        propagation: choice(&mut options, "Propagation", &modes)?,
        recursive: match current {
            Some(MountSource::Bind { recursive, .. })
                if !reader.decides(&options, "NonRecursive", 40) =>
            {
                *recursive
            }
            _ => !options.flag("NonRecursive"),
        },
    };
    // A read-only mount always includes its submounts.
    options.forget(&["ReadOnlyForceRecursive"]);
    reader.finish("BindOptions", options)?;
    Ok(source)
}

fn volume(
    reader: &mut Reader,
    mount: &mut DockerFields,
    name: Option<String>,
    current: Option<&MountSource>,
) -> Result<MountSource> {
    let mut volume = match current {
        Some(MountSource::Volume(current)) if current.name == name => current.clone(),
        _ => VolumeUse::default(),
    };
    let mut options = mount.below("VolumeOptions");
    let mut driver = options.below("DriverConfig");
    volume.name = name;
    volume.no_copy = options.flag("NoCopy");
    volume.labels = options.table("Labels");
    volume.driver = driver.text("Name");
    volume.options = driver.table("Options");
    if reader.decides(&options, "Subpath", 45) {
        volume.subpath = options.text("Subpath");
    }
    if options.has("Sticky") {
        volume.sticky = options.flag("Sticky");
    }
    reader.finish("DriverConfig", driver)?;
    reader.finish("VolumeOptions", options)?;
    Ok(MountSource::Volume(volume))
}

fn tmpfs(
    reader: &mut Reader,
    mut fields: DockerFields,
    current: Option<&MountSource>,
) -> Result<MountSource> {
    let mut options = match current {
        Some(MountSource::Tmpfs { options, .. }) if !reader.decides(&fields, "Options", 46) => {
            options.clone()
        }
        _ => Vec::new(),
    };
    for word in fields.joined("Options", "=") {
        validate::add_tmpfs_option(&mut options, &word).map_err(anyhow::Error::msg)?;
    }
    let source = MountSource::Tmpfs {
        size: nonzero(&mut fields, "SizeBytes")?,
        mode: nonzero(&mut fields, "Mode")?.unwrap_or(0o1777),
        options,
    };
    reader.finish("TmpfsOptions", fields)?;
    Ok(source)
}
