//! Converts the namespaces of an OCI bundle for the launch plan, and its ids to those of the host. Pure.

use std::ffi::CString;

use oci_spec::runtime::{Linux, LinuxIdMapping, LinuxNamespaceType, User};
use skep_shim::plan::{IdMap, IdRange, Step, Users};

use super::error::PlanError;
use crate::bundle::{PING_GROUPS, RootSource};
use crate::mounts::text;

/// Returns the flags for the namespaces that the main process is created in.
pub fn clone_flags(linux: &Linux) -> Result<u64, PlanError> {
    use LinuxNamespaceType::{Cgroup, Ipc, Mount, Network, Pid, User, Uts};
    let mut flags = 0;
    for namespace in linux.namespaces().iter().flatten() {
        flags |= match (namespace.typ(), namespace.path()) {
            (Mount, None) => libc::CLONE_NEWNS,
            (Uts, None) => libc::CLONE_NEWUTS,
            (Ipc, None) => libc::CLONE_NEWIPC,
            (Pid, None) => libc::CLONE_NEWPID,
            (Network, None) => libc::CLONE_NEWNET,
            // These are entered in later steps.
            (Cgroup, None) | (User, _) | (Network | Ipc | Pid, Some(_)) => 0,
            (kind, None) => return Err(PlanError::Unsupported(format!("a {kind} namespace"))),
            (kind, Some(path)) => {
                let wanted = format!("the {kind} namespace at {}", path.display());
                return Err(PlanError::Unsupported(wanted));
            }
        };
    }
    if flags & libc::CLONE_NEWNS == 0 {
        return Err(PlanError::Missing("mount namespace of its own"));
    }
    Ok(flags.unsigned_abs().into())
}

/// Returns the path of the namespace of this kind, if an existing one is joined.
pub fn joined(linux: &Linux, kind: LinuxNamespaceType) -> Result<Option<CString>, PlanError> {
    let namespace = linux
        .namespaces()
        .iter()
        .flatten()
        .find(|it| it.typ() == kind);
    Ok(namespace
        .and_then(|it| it.path().as_ref())
        .map(text)
        .transpose()?)
}

/// Returns the ids of a user namespace, if they are one range of users and one of groups, each from 0.
pub fn ids(linux: &Linux) -> Option<IdMap> {
    let range = |mappings: &Option<Vec<LinuxIdMapping>>| match mappings.as_deref()? {
        [only] if only.container_id() == 0 => Some(IdRange {
            first: only.host_id(),
            count: only.size(),
        }),
        _ => None,
    };
    Some(IdMap {
        users: range(linux.uid_mappings())?,
        groups: range(linux.gid_mappings())?,
    })
}

/// Returns the user namespace, unless it is the host's.
pub fn users(linux: &Linux, root: &RootSource) -> Result<Option<Users>, PlanError> {
    let kind = LinuxNamespaceType::User;
    if linux
        .namespaces()
        .iter()
        .flatten()
        .all(|it| it.typ() != kind)
    {
        return Ok(None);
    }
    let unsupported = |what: &str| PlanError::Unsupported(format!("a user namespace {what}"));
    let mut layers = Vec::new();
    if let RootSource::Overlay { lower, upper, work } = root {
        // Overlayfs needs both on one mount.
        let writable = upper.parent().filter(|it| work.starts_with(it));
        layers.extend(lower.iter().map(|it| it.as_path()));
        layers
            .push(writable.ok_or_else(|| unsupported("with writable layers in two directories"))?);
    }
    Ok(Some(Users {
        ids: ids(linux).ok_or_else(|| unsupported("that is not one range of ids"))?,
        join: joined(linux, kind)?,
        layers: layers.into_iter().map(text).collect::<Result<_, _>>()?,
    }))
}

fn to_host(range: IdRange, id: u32) -> Result<u32, PlanError> {
    let count = range.count;
    range.to_host(id).ok_or(PlanError::Unmapped { id, count })
}

/// Checks that the namespace has the program's user and groups.
pub fn check_user(user: &User, ids: IdMap) -> Result<(), PlanError> {
    to_host(ids.users, user.uid())?;
    let mut groups = user
        .additional_gids()
        .iter()
        .flatten()
        .copied()
        .chain([user.gid()]);
    groups.try_for_each(|gid| to_host(ids.groups, gid).map(drop))
}

/// Replaces the container's ids in a step, which runs before the user namespace is entered.
pub fn map_step(step: &mut Step, ids: IdMap) -> Result<(), PlanError> {
    match step {
        Step::Mount { options, .. } => {
            for (key, value) in options {
                let range = match key.to_bytes() {
                    b"uid" => ids.users,
                    b"gid" => ids.groups,
                    _ => continue,
                };
                if let Some(id) = value.as_ref().and_then(|it| it.to_str().ok()?.parse().ok()) {
                    *value = Some(text(to_host(range, id)?.to_string())?);
                }
            }
        }
        // What the supervisor creates belongs to the container's root already.
        Step::Node { uid, gid, .. } if (*uid, *gid) != (0, 0) => {
            *uid = ids.users.to_host(*uid).unwrap_or(ids.users.first);
            *gid = ids.groups.to_host(*gid).unwrap_or(ids.groups.first);
        }
        Step::Sysctl { target, value }
            if target
                .to_string_lossy()
                .replace('/', ".")
                .ends_with(PING_GROUPS) =>
        {
            let last = ids.groups.count.saturating_sub(1);
            let words = value.to_string_lossy().into_owned();
            let groups = words.split_whitespace().map(|word| {
                let gid = word
                    .parse::<u32>()
                    .ok()
                    .and_then(|it| ids.groups.to_host(it.min(last)));
                // The kernel takes no group above this one.
                gid.map_or_else(
                    || word.to_owned(),
                    |it| it.min(i32::MAX.unsigned_abs()).to_string(),
                )
            });
            *value = text(Vec::from_iter(groups).join(" "))?;
        }
        _ => {}
    }
    Ok(())
}
