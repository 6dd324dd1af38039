//! Gives the services of a submitted deploy their new specs, each once its dependencies are ready. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::login::Logins;
use skep_proto::rollout::OutcomeState;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use super::{BATCH_BYTES, Failure, Pass, Verdict, entry, history, migrations, refresh};
use crate::plan::{self, Author};
use crate::record::encode_entry;
use crate::state::stacks::{Dependency, Release, Staged, Version};
use crate::state::{Change, Entry, State, uses};

/// Why a service cannot get its staged spec.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Conflict {
    #[error("it was changed while the deploy was under way; deploy again")]
    Changed,
    #[error("{0}")]
    Refused(String),
}

/// Whether a spec that is based on `base` undoes no change of `service`. The autoscaler's count is kept anyway.
pub(crate) fn is_based_on(service: &Service, base: u64) -> bool {
    let is_only_autoscaled = || {
        let mut spec = ServiceSpec::clone(&service.kept(base)?.spec);
        spec.keep_autoscaled_count(Some(&service.spec));
        Some(spec == *service.spec)
    };
    service.revision == base || is_only_autoscaled() == Some(true)
}

/// Returns the service with its staged spec and login.
pub(crate) fn service(state: &State, staged: &Staged, author: Author) -> Result<Service, Conflict> {
    let spec = &staged.spec;
    let old = state.service_named(&spec.name);
    let mut new = match (old, staged.base) {
        (None, None) => plan::new_service(staged.id, spec.clone(), Logins::default(), author),
        (Some(old), Some(base)) if old.id == staged.id && is_based_on(old, base) => {
            let mut spec = ServiceSpec::clone(spec);
            spec.keep_autoscaled_count(Some(&old.spec));
            if spec == *old.spec {
                Service::clone(old)
            } else {
                plan::revised(state, old, spec, author)
            }
        }
        _ => return Err(Conflict::Changed),
    };

    if let Some(login) = &staged.login {
        new.logins
            .give(&spec.task.container.image.name, login.clone());
    }
    let specs = new
        .history
        .iter()
        .map(|revision| &revision.spec)
        .chain([spec]);
    new.logins
        .keep_for(specs.map(|spec| &*spec.task.container.image.name));

    let checked = match old {
        Some(old) => plan::volumes::check_update(state, old, &new),
        None => plan::volumes::check_new(state, &new).map_err(|conflict| conflict.to_string()),
    };
    checked.map_err(Conflict::Refused)?;
    Ok(new)
}

/// Applies a staged spec to `draft`. The leader has checked it at its submission, so only what may have changed since is
/// checked again.
fn apply(
    draft: &mut State,
    staged: &Staged,
    author: Author,
) -> Result<(Arc<Service>, usize), Conflict> {
    let new = Arc::new(service(draft, staged, author)?);
    let old = draft.service(new.id);
    if let Some((id, _)) = uses(&new.spec.task).find(|(id, _)| draft.file(*id).is_none()) {
        return Err(Conflict::Refused(format!(
            "a {} that it needs has been removed",
            id.kind()
        )));
    }
    plan::routes::check_service(draft, &new.spec, old.map(|old| &*old.spec))
        .map_err(Conflict::Refused)?;
    if let Some(old) = old {
        migrations::check_update(draft, old, &new)
            .map_err(|error| Conflict::Refused(error.to_string()))?;
    }

    let change = Change::PutService(new.clone());
    let written = Entry {
        changes: vec![draft.compacted(change.clone())],
        ..Entry::default()
    };
    let tried = draft.try_change(draft.applied().saturating_add(1), draft.time(), &change);
    tried.map_err(|error| Conflict::Refused(error.to_string()))?;
    Ok((new, encode_entry(&written).len()))
}

/// Returns the direct and indirect dependencies of a service, the most distant first.
fn dependencies<'a>(release: &'a Release, name: &str) -> Vec<&'a Dependency> {
    let mut names = BTreeSet::from([name]);
    let mut found = Vec::new();
    for member in release.spec.members.iter().rev() {
        if names.contains(&*member.name) {
            names.extend(member.depends_on.iter().map(|needed| &*needed.name));
            found.extend(member.depends_on.iter().rev());
        }
    }
    found.reverse();
    found
}

impl Pass<'_> {
    /// Takes the next step of a deploy, if one is due.
    pub(super) fn roll_forward(&mut self, release: &Release) -> Option<Entry> {
        if let Some(entry) = self.retry_migrations(release) {
            return Some(entry);
        }

        let state = self.state;
        let remaining = match refresh::staged(state, release) {
            Some(Ok(staged)) => staged,
            Some(Err(failure)) => return Some(self.fail(release, failure)),
            None => Vec::from_iter(
                state
                    .staged(release)
                    .skip(release.applied as usize)
                    .cloned(),
            ),
        };
        let mut draft = None;
        let mut batch: Vec<Arc<Service>> = Vec::new();
        let mut bytes = 0;
        for staged in &remaining {
            let name = &staged.spec.name;
            let failure = match self.judge_dependencies(release, name, &batch) {
                Verdict::Pending | Verdict::Incomplete(_) => break,
                Verdict::Failed(failure) => failure,
                Verdict::Succeeded => {
                    let draft = draft.get_or_insert_with(|| state.clone().at(self.observed.now));
                    match apply(draft, staged, self.author(release, &staged.why)) {
                        Ok((_, size)) if !batch.is_empty() && bytes + size > BATCH_BYTES => break,
                        Ok((service, size)) => {
                            batch.push(service);
                            bytes += size;
                            continue;
                        }
                        Err(conflict @ Conflict::Changed) => {
                            Failure::of(name, OutcomeState::Superseded, conflict)
                        }
                        Err(conflict) => Failure::plain(format!("{name}: {conflict}")),
                    }
                }
            };
            return Some(self.fail(release, failure));
        }

        let count = u32::try_from(batch.len()).ok().filter(|count| *count > 0)?;
        let advanced = Release {
            applied: release.applied.saturating_add(count),
            ..release.clone()
        };
        Some(self.put_services(advanced, batch))
    }

    /// Those in `batch` are only about to change.
    fn judge_dependencies(
        &mut self,
        release: &Release,
        name: &str,
        batch: &[Arc<Service>],
    ) -> Verdict {
        for needed in dependencies(release, name) {
            if batch.iter().any(|service| service.spec.name == needed.name) {
                return Verdict::Pending;
            }
            let Some(member) = release.member(&needed.name) else {
                continue;
            };
            match self.judge_member(release, member, needed.until) {
                Verdict::Succeeded => {}
                Verdict::Failed(Failure {
                    rollout: Some(_), ..
                }) if !needed.is_required => {}
                verdict => return verdict,
            }
        }
        Verdict::Succeeded
    }

    pub(super) fn author(&self, release: &Release, why: &str) -> Author {
        Author {
            by: release.spec.by.clone(),
            why: why.to_owned(),
            at: self.observed.wall,
        }
    }

    /// Returns the entry that stores services, and records their versions as those that the release asks for.
    pub(super) fn put_services(&self, mut release: Release, services: Vec<Arc<Service>>) -> Entry {
        for service in &services {
            if history::is_in_stack(&release, service) {
                let version = Version {
                    id: service.id,
                    revision: service.revision,
                    runs_once: history::runs_once(self.state, &release, service),
                    is_failing: false,
                };
                release.services.insert(service.spec.name.clone(), version);
            }
        }

        let changes = Vec::from_iter(services.into_iter().map(Change::PutService));
        let conditions = changes
            .iter()
            .filter_map(|change| plan::condition_after(self.state, change));
        let conditions = Vec::from_iter(conditions);
        entry(release, changes).with(conditions)
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::rollout::Until;

    use super::*;
    use crate::state::stacks::{Member, ReleaseSpec};

    #[test]
    fn a_service_waits_for_its_indirect_dependencies_first() {
        let member = |name: &str, needed: Option<&str>| Member {
            name: name.to_owned(),
            depends_on: Vec::from_iter(needed.map(|name| Dependency {
                name: name.to_owned(),
                until: Until::Started,
                is_required: true,
            })),
            is_migration: false,
            is_optional: false,
            build: None,
        };
        let spec = ReleaseSpec {
            members: vec![
                member("db", None),
                member("api", Some("db")),
                member("web", Some("api")),
            ],
            ..ReleaseSpec::default()
        };
        let release = Release::queued(skep_proto::ids::RequestId::new(1), spec, Default::default());

        let names = |name| {
            Vec::from_iter(
                dependencies(&release, name)
                    .iter()
                    .map(|needed| &*needed.name),
            )
        };
        assert_eq!(names("web"), ["db", "api"]);
        assert_eq!(names("db"), [""; 0]);
    }
}
