//! The stored form of releases and of the grants of stack tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::file::FileKind;
use skep_proto::rollout::Until;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::{self, WireError, WireId};

use super::{stored, unknown_kind};
use crate::state::stacks::{
    Dependency, FailedRollout, Grant, Member, Phase, Release, ReleaseSpec, StackRecord, Staged,
    Version, Versions,
};

pub(super) fn write(record: &StackRecord) -> stored::StackRecord {
    let mut written = stored::StackRecord::default();
    match record {
        StackRecord::Release(release) => written.release = Some(write_release(release)),
        StackRecord::DeletedRelease(stack, id) => {
            written.deleted_release = Some(stored::StackRelease {
                stack: stack.clone(),
                id: id.to_bytes(),
                ..Default::default()
            });
        }
        StackRecord::Grant(token, grant) => {
            written.grant = Some(stored::StackGrant {
                token: token.to_bytes(),
                stacks: grant.stacks.clone(),
                allowed: grant.allowed.clone(),
            });
        }
        StackRecord::Staged((release, position), staged) => {
            written.staged = Some(stored::StagedService {
                release: release.to_bytes(),
                position: *position,
                id: staged.id.to_bytes(),
                base: staged.base,
                spec: Some(staged.spec.as_ref().into()),
                login: staged.login.as_ref().map(Into::into),
                why: staged.why.clone(),
                retries: staged.retries,
                retry_delay_ms: wire::millis(staged.retry_delay),
            });
        }
    }
    written
}

pub(super) fn read(record: stored::StackRecord) -> Result<StackRecord, WireError> {
    if let Some(release) = record.release {
        return Ok(StackRecord::Release(Arc::new(read_release(release)?)));
    }
    if let Some(deleted) = record.deleted_release {
        let id = wire::id(&deleted.id, "release.id")?;
        return Ok(StackRecord::DeletedRelease(deleted.stack, id));
    }
    if let Some(record) = record.staged {
        let key = (
            wire::id(&record.release, "staged.release")?,
            record.position,
        );
        let staged = Staged {
            id: wire::id(&record.id, "staged.id")?,
            base: record.base,
            spec: Arc::new(wire::message(record.spec, "staged.spec")?),
            login: record.login.map(Into::into),
            why: record.why,
            retries: record.retries,
            retry_delay: Duration::from_millis(record.retry_delay_ms),
        };
        return Ok(StackRecord::Staged(key, Arc::new(staged)));
    }
    let stored::StackGrant {
        token,
        stacks,
        allowed,
    } = record.grant.ok_or_else(|| unknown_kind("stack"))?;
    let token = wire::id(&token, "grant.token")?;
    Ok(StackRecord::Grant(
        token,
        Arc::new(Grant { stacks, allowed }),
    ))
}

fn write_release(release: &Release) -> stored::StackRelease {
    let spec = release.spec.clone();
    stored::StackRelease {
        stack: spec.stack,
        id: release.id.to_bytes(),
        version: release.version,
        number: release.number,
        phase: write_phase(release.phase).into(),
        by: spec.by,
        created_ms: spec.created.unix_millis(),
        why: spec.why,
        commit: spec.commit,
        atomic: spec.atomic,
        prune: spec.prune,
        rollback_to: spec.rollback_to,
        refreshes: spec.refreshes,
        requested_ms: release.requested.millis(),
        renewed_ms: release.renewed.millis(),
        deadline_ms: spec.deadline.map(ClusterTime::millis),
        submitted: release.submitted,
        staged: release.staged,
        applied: release.applied,
        failure: release.failure.as_ref().map(write_failure),
        members: spec.members.into_iter().map(write_member).collect(),
        before: write_versions(&release.before),
        secrets_before: write_files(release, FileKind::Secret),
        configs_before: write_files(release, FileKind::Config),
        services: write_versions(&release.services),
        restored: release.restored.clone(),
        removed: release.removed.clone(),
        kept: release.kept.clone(),
        volumes: release.volumes.iter().cloned().collect(),
        error: release.error.clone(),
    }
}

fn read_release(record: stored::StackRelease) -> Result<Release, WireError> {
    Ok(Release {
        id: wire::id(&record.id, "release.id")?,
        version: record.version,
        number: record.number,
        phase: read_phase(record.phase())?,
        spec: ReleaseSpec {
            stack: record.stack,
            by: record.by,
            created: WallTime::from_unix_millis(record.created_ms),
            why: record.why,
            commit: record.commit,
            atomic: record.atomic,
            prune: record.prune,
            deadline: record.deadline_ms.map(ClusterTime::from_millis),
            rollback_to: record.rollback_to,
            refreshes: record.refreshes,
            members: record.members.into_iter().map(read_member).collect(),
        },
        requested: ClusterTime::from_millis(record.requested_ms),
        renewed: ClusterTime::from_millis(record.renewed_ms),
        submitted: record.submitted,
        staged: record.staged,
        applied: record.applied,
        failure: record.failure.map(read_failure).transpose()?,
        before: read_versions(record.before)?,
        files_before: read_files(FileKind::Secret, record.secrets_before)
            .chain(read_files(FileKind::Config, record.configs_before))
            .collect(),
        services: read_versions(record.services)?,
        restored: record.restored,
        removed: record.removed,
        kept: record.kept,
        volumes: record.volumes.into_iter().collect(),
        error: record.error,
    })
}

fn write_member(member: Member) -> wire::ReleaseMember {
    let mut written = wire::ReleaseMember {
        name: member.name,
        is_migration: member.is_migration,
        is_optional: member.is_optional,
        build: member.build.map(|hashes| wire::BuildSettings { hashes }),
        ..Default::default()
    };
    for (position, needed) in (0..).zip(member.depends_on) {
        match needed.until {
            Until::Started => {}
            Until::There | Until::Stays => written.healthy.push(position),
            Until::Completed => written.completed.push(position),
        }
        if !needed.is_required {
            written.optional.push(position);
        }
        written.depends_on.push(needed.name);
    }
    written
}

pub(crate) fn read_member(member: wire::ReleaseMember) -> Member {
    let needed = member.depends_on.into_iter().map(|name| Dependency {
        name,
        until: Until::Started,
        is_required: true,
    });
    let mut depends_on = Vec::from_iter(needed);
    let mut edit = |positions: Vec<u32>, change: fn(&mut Dependency)| {
        for position in positions {
            if let Some(needed) = depends_on.get_mut(position as usize) {
                change(needed);
            }
        }
    };
    edit(member.healthy, |needed| needed.until = Until::There);
    edit(member.completed, |needed| needed.until = Until::Completed);
    edit(member.optional, |needed| needed.is_required = false);

    Member {
        name: member.name,
        depends_on,
        is_migration: member.is_migration,
        is_optional: member.is_optional,
        build: member.build.map(|build| build.hashes),
    }
}

pub(crate) fn write_failure(failure: &FailedRollout) -> wire::ReleaseFailure {
    wire::ReleaseFailure {
        service: failure.service.clone(),
        state: wire::RolloutState::from(failure.state).into(),
    }
}

fn read_failure(failure: wire::ReleaseFailure) -> Result<FailedRollout, WireError> {
    Ok(FailedRollout {
        service: failure.service,
        state: wire::enumeration::<wire::RolloutState, _>(failure.state, "release.failure")?,
    })
}

fn write_files(release: &Release, kind: FileKind) -> BTreeMap<String, u64> {
    let of_kind = release
        .files_before
        .iter()
        .filter(|((own, _), _)| *own == kind);
    of_kind
        .map(|((_, name), revision)| (name.clone(), *revision))
        .collect()
}

fn read_files(
    kind: FileKind,
    revisions: BTreeMap<String, u64>,
) -> impl Iterator<Item = ((FileKind, String), u64)> {
    revisions
        .into_iter()
        .map(move |(name, revision)| ((kind, name), revision))
}

fn write_versions(versions: &Versions) -> Vec<stored::ReleasedService> {
    let services = versions
        .iter()
        .map(|(name, version)| stored::ReleasedService {
            name: name.clone(),
            id: version.id.to_bytes(),
            revision: version.revision,
            runs_once: version.runs_once,
            is_failing: version.is_failing,
        });
    services.collect()
}

fn read_versions(services: Vec<stored::ReleasedService>) -> Result<Versions, WireError> {
    let mut versions = Versions::new();
    for service in services {
        let version = Version {
            id: wire::id(&service.id, "release.services")?,
            revision: service.revision,
            runs_once: service.runs_once,
            is_failing: service.is_failing,
        };
        versions.insert(service.name, version);
    }
    Ok(versions)
}

pub(crate) fn write_phase(phase: Phase) -> wire::ReleasePhase {
    match phase {
        Phase::Queued => wire::ReleasePhase::Queued,
        Phase::Applying => wire::ReleasePhase::Applying,
        Phase::Verifying => wire::ReleasePhase::Verifying,
        Phase::RollingBack => wire::ReleasePhase::RollingBack,
        Phase::Succeeded => wire::ReleasePhase::Succeeded,
        Phase::Failed => wire::ReleasePhase::Failed,
        Phase::RolledBack => wire::ReleasePhase::RolledBack,
        Phase::Superseded => wire::ReleasePhase::Superseded,
        Phase::Unchanged => wire::ReleasePhase::Unchanged,
    }
}

fn read_phase(phase: wire::ReleasePhase) -> Result<Phase, WireError> {
    Ok(match phase {
        wire::ReleasePhase::Queued => Phase::Queued,
        wire::ReleasePhase::Applying => Phase::Applying,
        wire::ReleasePhase::Verifying => Phase::Verifying,
        wire::ReleasePhase::RollingBack => Phase::RollingBack,
        wire::ReleasePhase::Succeeded => Phase::Succeeded,
        wire::ReleasePhase::Failed => Phase::Failed,
        wire::ReleasePhase::RolledBack => Phase::RolledBack,
        wire::ReleasePhase::Superseded => Phase::Superseded,
        wire::ReleasePhase::Unchanged => Phase::Unchanged,
        _ => return Err(unknown_kind("release.phase")),
    })
}
