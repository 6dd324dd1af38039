//! Returns the services of a stack to earlier versions, each after its dependencies. Pure.
//!
//! Work that runs once is left as it is: its earlier version would run again, on data that has moved on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::file::FileId;
use skep_proto::rollout::{Request, RequestKind};
use skep_proto::service::{Revision, Service};
use skep_proto::spec::{FailureAction, STACK_LABEL, UpdateConfig};

use super::{Batch, Failure, Pass, Verdict, entry, files, history};
use crate::decision::Call;
use crate::plan::routes::requested;
use crate::plan::{self, Author, version};
use crate::state::routes::collide;
use crate::state::stacks::{Phase, Release, Version, Versions};
use crate::state::{Change, Entry, State, uses};

/// Why a stack or one of its services cannot be rolled back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("no earlier release has succeeded")]
    NoneBefore,
    #[error("release {0} is not in its history")]
    Unknown(u64),
    #[error("release {0} did not succeed")]
    Unsuccessful(u64),
    #[error("its service {0} has been removed since, even if another has that name now")]
    Removed(String),
    #[error("service {0} no longer keeps revision {1}")]
    Forgotten(String, u64),
    #[error("{file}, which service {service} needs, has been removed since")]
    FileRemoved { service: String, file: String },
    #[error("the route {0} has moved to service {1} since, and a rollback moves no route")]
    RouteMoved(String, String),
    #[error(
        "{0} keeps its new version, because {1}; to take it back too: skep service rollback {0}"
    )]
    Unsafe(String, &'static str),
    /// It may end with the change of another service.
    #[error("{0}: {1}")]
    Conflict(String, String),
}

/// Returns the release with this number, or for 0 the last success before the release that is in force.
pub(crate) fn target<'a>(
    state: &'a State,
    stack: &str,
    number: u64,
) -> Result<&'a Release, Obstacle> {
    let releases = history::of(state, stack);
    let number = if number == 0 {
        previous(&releases).ok_or(Obstacle::NoneBefore)?
    } else {
        number
    };
    match releases
        .into_iter()
        .find(|release| release.number == number)
    {
        Some(release) if release.phase == Phase::Succeeded => Ok(release),
        Some(_) => Err(Obstacle::Unsuccessful(number)),
        None => Err(Obstacle::Unknown(number)),
    }
}

/// Each rollback goes further back, and never to the release that the one before it has left. One that has not succeeded is
/// repeated.
fn previous(releases: &[&Release]) -> Option<u64> {
    // A refresh has changed no version.
    let releases = releases
        .iter()
        .filter(|release| release.spec.refreshes.is_none());
    let releases = Vec::from_iter(releases);
    let last = releases
        .iter()
        .rfind(|release| release.phase != Phase::RolledBack)?;
    if last.phase != Phase::Succeeded && last.spec.rollback_to.is_some() {
        return last.spec.rollback_to;
    }

    let mut in_force = last.number;
    for release in releases.iter().rev() {
        if release.number == in_force {
            in_force = release.spec.rollback_to.unwrap_or(in_force);
        } else if release.number < in_force && release.phase == Phase::Succeeded {
            return Some(release.number);
        }
    }
    None
}

/// Finds a service, and its revision at `version`.
pub(crate) fn find<'a>(
    state: &'a State,
    release: &Release,
    name: &str,
    version: &Version,
) -> Result<(&'a Service, &'a Revision), Obstacle> {
    let service = history::service(state, release, name).filter(|service| service.id == version.id);
    let service = service.ok_or_else(|| Obstacle::Removed(name.to_owned()))?;
    let revision = service.kept(version.revision);
    let revision =
        revision.ok_or_else(|| Obstacle::Forgotten(name.to_owned(), version.revision))?;

    let mut task = revision.spec.task.clone();
    version::rebind(state, &mut task);
    let secrets = task
        .container
        .secrets
        .iter()
        .map(|used| (FileId::from(used.id), &used.name));
    let configs = task
        .container
        .configs
        .iter()
        .map(|used| (FileId::from(used.id), &used.name));
    if let Some((id, file)) = secrets
        .chain(configs)
        .find(|(id, _)| state.file(*id).is_none())
    {
        return Err(Obstacle::FileRemoved {
            service: name.to_owned(),
            file: format!("{} {file}", id.kind()),
        });
    }
    Ok((service, revision))
}

/// Returns the services that a user's rollback to `target` changes, each with the revision whose version it gets.
pub(crate) fn changes<'a>(
    state: &'a State,
    target: &Release,
) -> Result<Vec<(&'a Service, &'a Revision)>, Obstacle> {
    let mut found = Vec::new();
    for (name, version) in target
        .services
        .iter()
        .filter(|(_, version)| !version.runs_once)
    {
        let (service, revision) = find(state, target, name, version)?;
        check_routes(state, &target.spec.stack, service, revision)?;
        if !version::is_running(state, &service.spec, &revision.spec) {
            found.push((service, revision));
        }
    }
    Ok(found)
}

/// The service that has taken a route over would be removed, or would return to a version that does not serve it.
fn check_routes(
    state: &State,
    stack: &str,
    service: &Service,
    revision: &Revision,
) -> Result<(), Obstacle> {
    let kept = requested(state, &service.spec);
    let mut lost = requested(state, &revision.spec);
    lost.retain(|route| !kept.iter().any(|own| collide(own, route)));

    for route in lost {
        let has_it = |other: &&Arc<Service>| {
            requested(state, &other.spec)
                .iter()
                .any(|own| collide(own, &route))
        };
        if let Some(holder) = state.stack_services(stack).find(has_it) {
            return Err(Obstacle::RouteMoved(route.url(), holder.spec.name.clone()));
        }
    }
    Ok(())
}

/// Returns the name of a service whose rollback, by itself or with its stack, would need a secret or config.
pub(crate) fn needs_file(state: &State, id: FileId) -> Option<&String> {
    let has_it = |revision: &Revision| uses(&revision.spec.task).any(|(used, _)| used == id);
    let released = |service: &Service| {
        let release = target(state, service.spec.labels.get(STACK_LABEL)?, 0).ok()?;
        let version = release.services.get(&service.spec.name)?;
        (version.id == service.id && !version.runs_once).then_some(version.revision)
    };

    let mut former_users = state
        .services()
        .filter(|service| service.removed.is_none() && service.history.iter().any(has_it))
        // A job is not rolled back with its service or its stack.
        .filter(|service| state.owner(service).is_none());
    let user = former_users.find(|service| {
        version::target(state, service, None).is_ok_and(has_it)
            || released(service)
                .and_then(|number| service.kept(number))
                .is_some_and(has_it)
    })?;
    Some(&user.spec.name)
}

/// Names the secrets and configs that a rollback has taken back so far.
pub(crate) fn notes(state: &State, release: &Release) -> Vec<String> {
    let mut notes = BTreeSet::new();
    for (name, number) in &release.restored {
        let revisions = history::service(state, release, name)
            .zip(
                release
                    .before
                    .get(name)
                    .map(|before| before.revision)
                    .or(number.checked_sub(1)),
            )
            .and_then(|(service, before)| service.kept(before).zip(service.kept(*number)));
        if let Some((old, new)) = revisions {
            notes.extend(version::taken_back(state, &old.spec, &new.spec));
        }
    }
    Vec::from_iter(notes)
}

/// Returns the services that deploys have created since the stack had `versions`.
pub(crate) fn added_since(state: &State, release: &Release, versions: &Versions) -> Versions {
    let first = release
        .spec
        .rollback_to
        .map_or(release.number, |number| number.saturating_add(1));
    let mut later = history::of(state, &release.spec.stack);
    later.retain(|other| other.number >= first);

    let mut added = history::versions(state, release);
    added.retain(|name, version| {
        let member = later.iter().rev().find_map(|other| other.member(name));
        !versions.contains_key(name)
            && !release.kept.contains(name)
            && !version.runs_once
            && member.is_some_and(|member| !member.is_migration)
    });
    added
}

/// Returns why a service of a failed release must keep its new version, if so.
fn risk(state: &State, service: &Service, target: &Revision) -> Option<&'static str> {
    if service.spec.update.failure_action == FailureAction::Rollback {
        return None;
    }
    plan::rollback_risk(state, service, &target.spec)
        .or_else(|| plan::interruption_risk(state, service))
}

/// The services that have not returned.
#[derive(Default)]
struct Remaining<'a> {
    /// Those whose rollout goes on, and their dependents.
    waiting: BTreeSet<&'a String>,
    conflicts: Vec<String>,
    failures: Vec<String>,
}

/// The services that return with one entry.
struct Returning {
    /// The state with their changes.
    draft: State,
    batch: Batch,
    /// Their new revisions.
    revisions: BTreeMap<String, u64>,
}

fn uses_changed_file(state: &State, release: &Release, name: &str) -> bool {
    history::service(state, release, name).is_some_and(|service| {
        uses(&service.spec.task).any(|(file, _)| files::is_changed(state, release, file))
    })
}

impl Pass<'_> {
    /// Takes the next step of a rollback, if one is due.
    pub(super) fn roll_back(&mut self, release: &Release) -> Option<Entry> {
        // A content may fill an entry, so the record is not in it.
        let restorations = files::restore_next(self.state, release, self.observed.wall);
        if !restorations.is_empty() {
            return Some(Entry::new(restorations));
        }

        let versions = match release
            .spec
            .rollback_to
            .map(|number| target(self.state, &release.spec.stack, number))
        {
            None => &release.before,
            Some(Ok(target)) => &target.services,
            Some(Err(obstacle)) => {
                return Some(self.end_rollback(release, &[obstacle.to_string()]));
            }
        };
        let members = release
            .spec
            .members
            .iter()
            .map(|member| (&member.name, &member.depends_on[..]));
        // A failed release has changed a service outside its files only by a secret or config.
        let names = BTreeSet::from_iter(members.clone().map(|(name, _)| name));
        let others = versions.keys().filter(|name| {
            !names.contains(name)
                && (release.spec.rollback_to.is_some()
                    || uses_changed_file(self.state, release, name))
        });

        let mut remaining = Remaining::default();
        let mut returning = Returning {
            draft: self.state.clone().at(self.observed.now),
            batch: Batch::default(),
            revisions: BTreeMap::new(),
        };
        for (name, dependencies) in members.chain(others.map(|name| (name, &[][..]))) {
            if dependencies
                .iter()
                .any(|needed| remaining.waiting.contains(&needed.name))
            {
                remaining.waiting.insert(name);
            } else if let Some(version) = versions.get(name).filter(|version| !version.runs_once) {
                self.roll_back_service(release, name, version, &mut remaining, &mut returning);
            }
            if returning.batch.is_full() {
                break;
            }
        }
        if !returning.revisions.is_empty() {
            let mut release = release.clone();
            release.restored.extend(returning.revisions);
            return Some(entry(release, returning.batch.changes));
        }
        if !remaining.waiting.is_empty() {
            return None;
        }
        self.finish_rollback(release, versions, remaining)
    }

    /// Removes what is new since `versions`, and then ends the rollback.
    fn finish_rollback(
        &mut self,
        release: &Release,
        versions: &Versions,
        remaining: Remaining<'_>,
    ) -> Option<Entry> {
        // The new services go last, because the new versions of the others may need them.
        let added = added_since(self.state, release, versions);
        if !added.is_empty() && remaining.failures.is_empty() {
            return self.remove_added(release, added);
        }
        // They keep their ports until they are deleted.
        let is_own = |service: &Arc<Service>| {
            service.spec.labels.get(STACK_LABEL) == Some(&release.spec.stack)
        };
        let is_removing = self.state.removed_services().any(is_own);
        if !remaining.conflicts.is_empty() && is_removing {
            return None;
        }
        if release.spec.rollback_to.is_none() && remaining.failures.is_empty() {
            let mut draft = self.state.clone();
            let mut batch = Batch::default();
            let mut is_blocked = false;
            for deletion in files::deletions_of_added(self.state, release) {
                let index = draft.applied().saturating_add(1);
                if draft
                    .try_change(index, self.observed.now, &deletion)
                    .is_err()
                {
                    is_blocked = true;
                } else if !batch.add(self.state, deletion) {
                    break;
                }
            }
            if !batch.changes.is_empty() {
                return Some(Entry::new(batch.changes));
            }
            if is_blocked && is_removing {
                return None;
            }
        }
        Some(self.end_rollback(release, &[remaining.failures, remaining.conflicts].concat()))
    }

    fn roll_back_service<'a>(
        &mut self,
        release: &Release,
        name: &'a String,
        version: &Version,
        remaining: &mut Remaining<'a>,
        returning: &mut Returning,
    ) {
        let service =
            history::service(self.state, release, name).filter(|service| service.id == version.id);
        if let Some((service, revision)) = service.zip(release.restored.get(name)) {
            match self.judge_service(service, Request::new(*revision, RequestKind::Repeat)) {
                Verdict::Pending => remaining.waiting.extend([name]),
                Verdict::Succeeded => {}
                Verdict::Failed(Failure { text, .. }) | Verdict::Incomplete(text) => {
                    remaining.failures.push(text)
                }
            }
        } else if service.is_none_or(|service| service.revision != version.revision) {
            match self.restore(release, name, version, returning) {
                Ok(()) if returning.revisions.contains_key(name) => {
                    remaining.waiting.extend([name])
                }
                Ok(()) => {}
                Err(conflict @ Obstacle::Conflict(..)) => {
                    remaining.conflicts.push(conflict.to_string())
                }
                Err(obstacle) => remaining.failures.push(obstacle.to_string()),
            }
        }
    }

    /// Adds a service to `returning`, unless it runs that version already or the entry is full.
    fn restore(
        &self,
        release: &Release,
        name: &str,
        version: &Version,
        returning: &mut Returning,
    ) -> Result<(), Obstacle> {
        let draft = &returning.draft;
        let (old, mut revision) = find(self.state, release, name, version)?;
        if release.spec.rollback_to.is_none() {
            // An earlier deploy may have left a version that never ran.
            let has_run = |earlier: &&Revision| {
                earlier.number <= version.revision && !old.is_abandoned(earlier)
            };
            revision = old.history.iter().rfind(has_run).unwrap_or(revision);
            if let Some(risk) = risk(self.state, old, revision) {
                return Err(Obstacle::Unsafe(name.to_owned(), risk));
            }
        } else if version::is_running(self.state, &old.spec, &revision.spec) {
            return Ok(());
        }

        let author = Author {
            by: release.spec.by.clone(),
            why: match release.spec.rollback_to {
                Some(number) => format!("rollback of the stack to release {number}"),
                None => format!("release {} of the stack failed", release.number),
            },
            at: self.observed.wall,
        };
        let conflict = |reason: String| Obstacle::Conflict(name.to_owned(), reason);
        // A failed release is undone whole. A later rollback leaves the settings.
        let new = match release.spec.rollback_to {
            Some(_) => plan::rolled_back(draft, old, Some(revision.number), author),
            None => plan::reverted(draft, old, Some(revision.number), author),
        };
        let mut new = new.map_err(|error| conflict(error.to_string()))?;

        if new.spec == old.spec {
            returning.revisions.insert(name.to_owned(), old.revision);
            return Ok(());
        }
        use_update_order(draft, old, &mut new);
        plan::routes::check_service(draft, &new.spec, Some(&old.spec)).map_err(conflict)?;
        plan::volumes::check_update(draft, old, &new).map_err(conflict)?;

        let revision = new.revision;
        let change = Change::PutService(Arc::new(new));
        let mut next = draft.clone();
        let tried = next.try_change(next.applied().saturating_add(1), self.observed.now, &change);
        tried.map_err(|error| conflict(error.to_string()))?;
        if returning.batch.add(self.state, change) {
            returning.draft = next;
            returning.revisions.insert(name.to_owned(), revision);
        }
        Ok(())
    }

    /// An anonymous volume would go with its service, so that service stays. Only the nodes know the volumes of an image.
    fn remove_added(&mut self, release: &Release, added: Versions) -> Option<Entry> {
        for version in added.values() {
            self.decisions.run(Call::FindImageVolumes(version.id));
        }

        let mut release = release.clone();
        let mut stateless = Vec::new();
        for (name, version) in added {
            let mut inspected = self.observed.calls.image_volumes();
            let (_, may_have_data) = inspected.find(|(service, _)| *service == version.id)?;
            if may_have_data? {
                release.kept.push(name);
            } else {
                stateless.push(name);
            }
        }
        let removals = self.remove(&mut release, stateless);
        Some(entry(release, removals))
    }

    fn end_rollback(&self, release: &Release, failures: &[String]) -> Entry {
        let mut release = release.clone();
        let is_requested = release.spec.rollback_to.is_some();
        if is_requested {
            release.services = history::versions(self.state, &release);
        }

        let phase = match failures.first() {
            Some(failure) => {
                let separator = if release.error.is_empty() { "" } else { "; " };
                release.error = format!(
                    "{}{separator}the rollback is incomplete: {failure}",
                    release.error
                );
                Phase::Failed
            }
            None if is_requested => Phase::Succeeded,
            None => {
                let warning = self.mixed_versions(&release);
                release.error.extend(warning);
                Phase::RolledBack
            }
        };
        self.close(release, phase, Vec::new())
    }

    /// An atomic release undoes only its own changes. The last success may be many migrations old, so the user decides on that.
    fn mixed_versions(&self, release: &Release) -> Option<String> {
        let stack = &release.spec.stack;
        let before = history::of(self.state, stack)
            .into_iter()
            .rfind(|other| other.number < release.number && other.phase != Phase::RolledBack)?;
        (before.phase != Phase::Succeeded).then(|| {
            format!(
                "; warning: release {} did not succeed either, so the services may have mixed versions; to return to the last \
                 success: skep stack rollback {stack}",
                before.number
            )
        })
    }
}

/// Most services that return with their stack are healthy. The default of a rollback, stop-first, would take down one whose
/// updates lose no request.
fn use_update_order(state: &State, old: &Service, new: &mut Service) {
    if old.spec.rollback != UpdateConfig::default() {
        return;
    }
    let forward = plan::revised(state, old, new.spec.as_ref().clone(), Author::default());
    if let Some((update, forward)) = new.update.as_mut().zip(forward.update)
        && update.to == new.revision
    {
        update.config.order = forward.config.order;
    }
}
