//! Reads Docker's `Mount`. Pure.

use anyhow::{Context, Result};
use skep_proto::spec::{Mount, MountSource, Propagation, VolumeUse};
use skep_proto::validate;

use super::{Reader, finish_strictly, named};
use crate::model::{self, given, to_json};
use crate::{DockerFields, docker_root_warning, propagation};

#[derive(Clone, Copy)]
enum Kind {
    Bind,
    Volume,
    Tmpfs,
}

/// Reads a mount. What the request does not decide comes from the mount in `current` of the same volume, or else
/// with the same target.
pub(super) fn read(reader: &mut Reader, mount: model::Mount, current: &[Mount]) -> Result<Mount> {
    let (target, name, mut options) = (mount.target, given(mount.source), mount.options);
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
    let source = named("Type", &mount.kind, &kinds).and_then(|kind| match kind {
        Kind::Bind => bind(reader, name, options.bind.take(), current),
        Kind::Volume => Ok(volume(reader, name, options.volume.take(), current)),
        Kind::Tmpfs => tmpfs(reader, options.tmpfs.take(), current),
    });
    let source = source.with_context(|| format!("the mount at {target}"))?;
    // Those of the other types are left.
    finish_strictly("Mounts", DockerFields::new(to_json(&options)))?;
    Ok(Mount {
        source,
        target,
        read_only: mount.read_only,
    })
}

fn bind(
    reader: &mut Reader,
    path: Option<String>,
    options: Option<model::BindOptions>,
    current: Option<&MountSource>,
) -> Result<MountSource> {
    use Propagation::{Private, Rprivate, Rshared, Rslave, Shared, Slave};
    let modes = [Rprivate, Private, Shared, Rshared, Slave, Rslave].map(|it| (propagation(it), it));
    let (path, options) = (path.unwrap_or_default(), options.unwrap_or_default());
    reader.warnings.extend(docker_root_warning(&path));
    let mut non_recursive =
        matches!(current, Some(MountSource::Bind { recursive, .. }) if !recursive);
    reader.set(&mut non_recursive, options.non_recursive, 40);
    Ok(MountSource::Bind {
        path,
        propagation: named("Propagation", &options.propagation, &modes)?,
        recursive: !non_recursive,
    })
}

fn volume(
    reader: &Reader,
    name: Option<String>,
    options: Option<model::VolumeOptions>,
    current: Option<&MountSource>,
) -> MountSource {
    let mut volume = match current {
        Some(MountSource::Volume(current)) if current.name == name => current.clone(),
        _ => VolumeUse::default(),
    };
    let options = options.unwrap_or_default();
    volume.name = name;
    volume.no_copy = options.no_copy;
    volume.labels = options.labels;
    volume.driver = options.driver.name.and_then(given);
    volume.options = options.driver.options;
    volume.sticky = options.sticky.unwrap_or(volume.sticky);
    reader.set(&mut volume.subpath, options.subpath.map(given), 45);
    MountSource::Volume(volume)
}

fn tmpfs(
    reader: &Reader,
    written: Option<model::TmpfsOptions>,
    current: Option<&MountSource>,
) -> Result<MountSource> {
    let written = written.unwrap_or_default();
    let mut options = match current {
        Some(MountSource::Tmpfs { options, .. }) if !reader.decides(&written.options, 46) => {
            options.clone()
        }
        _ => Vec::new(),
    };
    for words in written.options.into_iter().flatten() {
        validate::add_tmpfs_option(&mut options, &words.join("=")).map_err(anyhow::Error::msg)?;
    }
    Ok(MountSource::Tmpfs {
        size: given(written.size),
        mode: given(written.mode).unwrap_or(0o1777),
        options,
    })
}
