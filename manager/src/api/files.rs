//! Commands for secrets and configs.
//!
//! A service's reference to one is pinned to a revision when it is first added. A `rolling` rotation re-pins it one
//! service at a time, so repeating an interrupted rotation resumes it. Any rotation does so for the services that have
//! the secret as a variable.

mod changes;
mod variables;

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::expand::{self, TemplateContext};
use skep_proto::file::{
    Content, FILE_REVISIONS_KEPT, File, FileId, FileKind, FileRevision, FileSpec, Rotation,
};
use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::service::{Service, Update, UpdateState};
use skep_proto::spec::{FileUse, STACK_LABEL, ServiceSpec};
use skep_proto::template::TemplateError;
use skep_proto::time::WallTime;
use skep_proto::validate;
use tonic::{Code, Status};

pub(super) use self::changes::users;
pub(super) use self::variables::check_variables;
use super::run_mode::RunMode;
use super::{Control, routes};
use crate::access::Access;
use crate::plan::{Author, revised};
use crate::rpc::errors;
use crate::stacks::rollback;
use crate::state::owners::Owner;
use crate::state::{Answer, Change, Entry, State, take_newest, uses};
use crate::{actor, jobs};

/// Maximum number of attempts for a change that conflicts with another.
const MAX_ATTEMPTS: usize = 10;

/// The parameters of a rotation.
pub(super) struct RotateOptions {
    pub(super) request: RequestId,
    pub(super) kind: FileKind,
    pub(super) reference: String,
    pub(super) content: Content,
    pub(super) rotation: Rotation,
    /// Replaces the current labels.
    pub(super) labels: Option<BTreeMap<String, String>>,
    pub(super) run: RunMode,
    /// The services whose specs a deploy changes to match the new content.
    pub(super) changing: Vec<ServiceId>,
}

impl RotateOptions {
    /// Whether it has labels and no content, which no client can read back. A stack deploy's rotation is a rolling one.
    fn is_only_for_labels(&self) -> bool {
        self.labels.is_some()
            && self.content.bytes().is_empty()
            && self.rotation == Rotation::InPlace { signal: None }
    }
}

/// The result of a rotation.
pub(super) struct RotateOutcome {
    pub(super) file: Arc<File>,
    /// Nothing needed to change.
    pub(super) unchanged: bool,
    /// Names of the services that use it.
    pub(super) services: Vec<String>,
}

impl Control {
    /// Creates a secret or config. A repeated request returns the same id.
    pub(super) async fn create_stored(
        &self,
        request: RequestId,
        kind: FileKind,
        spec: FileSpec,
        content: Content,
    ) -> Result<FileId, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(id);
        }
        let id = FileId::new(kind, rand::random());
        let change = self.file_creation(&state, id, spec, content)?;
        self.commit(request, Answer::File(id), vec![change]).await?;
        answered(&self.store.stale(), request)?.ok_or_else(|| {
            Status::unavailable("the result is not known on this manager yet; try again")
        })
    }

    /// Removes a secret or config that no service uses. Without `force`, no rollback may need it either.
    pub(super) async fn remove_stored(
        &self,
        request: RequestId,
        kind: FileKind,
        reference: &str,
        force: bool,
    ) -> Result<FileId, Status> {
        let state = self.read().await?;
        if let Some(id) = answered(&state, request)? {
            return Ok(id);
        }
        let access = Access::current(&state)?;
        let file = access.file(kind, reference)?;
        access.check_owner(&file.spec.name, &file.spec.labels)?;
        let backups = state.backup_settings().filter(|_| kind == FileKind::Secret);
        if backups.is_some_and(|settings| settings.secrets().contains(&&file.spec.name)) {
            return Err(Status::failed_precondition(format!(
                "secret {} is used for backups; choose another, or turn them off, with: skep backup config",
                file.spec.name
            )));
        }
        // One that is in use gets the refusal of `apply`.
        if !force
            && state.users_of_file(file.id).next().is_none()
            && let Some(service) = rollback::needs_file(&state, file.id)
        {
            return Err(Status::failed_precondition(format!(
                "a rollback of service \"{service}\" would need {kind} \"{}\"; remove it after the next update, or with --force",
                file.spec.name
            )));
        }

        let change = Change::DeleteFile {
            file: file.id,
            version: file.version,
        };
        self.commit(request, Answer::File(file.id), vec![change])
            .await?;
        Ok(file.id)
    }

    /// Replaces the content of a secret or config. Identical content changes nothing, except that a rolling rotation
    /// updates the services that do not have it yet.
    pub(super) async fn rotate(&self, mut request: RotateOptions) -> Result<RotateOutcome, Status> {
        let keeps_content = request.is_only_for_labels();
        for _ in 0..MAX_ATTEMPTS {
            let state = self.read().await?;
            let file = match answered(&state, request.request)? {
                Some(id) => state.file(id).cloned(),
                None => None,
            };
            let known = file.is_some();
            let file = match file {
                Some(file) => file,
                None => Access::current(&state)?.file(request.kind, &request.reference)?,
            };
            let current = state.content(file.id, file.newest());
            if let Some(current) = current.filter(|_| keeps_content) {
                request.content = current.clone();
            }
            check_rotation(&state, &file.spec, &request)?;
            if !known {
                check_user_templates(&state, file.id, &request)?;
            }
            let same = current == Some(&request.content);
            if !known && !same {
                routes::secrets::check(&state, &file, &request.content, &request.changing)?;
                self.check_backup_password(&state, &file, &request.content)
                    .await?;
            }
            let labelled = request
                .labels
                .as_ref()
                .is_none_or(|it| *it == file.spec.labels);
            let as_asked = same && labelled;
            if request.run == RunMode::Try {
                let rolled = !behind(&state, file.id, &request).is_empty();
                return Ok(RotateOutcome {
                    unchanged: as_asked && !rolled,
                    services: users(&state, &file),
                    file,
                });
            }
            if !known {
                check_no_held_update(&state, file.id, &request)?;
            }
            if !known && !as_asked {
                let change = renewed(&state, &file, &request, same);
                let response = Answer::File(file.id);
                match self.commit(request.request, response, vec![change]).await {
                    Err(status) if status.code() == Code::Aborted => continue,
                    other => other?,
                };
            }
            let rolled = self.roll_out(file.id, &request).await?;
            let now = self.store.stale();
            let file = now.file(file.id).cloned().unwrap_or(file);
            return Ok(RotateOutcome {
                unchanged: !known && as_asked && rolled == 0,
                services: users(&now, &file),
                file,
            });
        }
        Err(Status::aborted(format!(
            "{} \"{}\" is being changed concurrently; try again",
            request.kind, request.reference
        )))
    }

    /// Updates the services that need new tasks for the newest revision. Returns their number.
    async fn roll_out(&self, id: FileId, request: &RotateOptions) -> Result<usize, Status> {
        let mut rolled = 0;
        for service in behind(&self.store.stale(), id, request) {
            for tried in 1..=MAX_ATTEMPTS {
                let state = self.read().await?.at(self.store.now());
                let old = state.service(service).filter(|it| it.removed.is_none());
                let Some(new) = old.and_then(|old| repinned(&state, old, id)) else {
                    break;
                };
                let entry = Entry {
                    atomic: true,
                    by: actor::current_actor(),
                    changes: vec![Change::PutService(Arc::new(new))],
                    ..Entry::default()
                };
                let outcome = self.store.propose(entry).await;
                let outcome = outcome.map_err(|error| errors::not_committed(&error))?;
                match errors::check(&outcome) {
                    Err(status) if status.code() == Code::Aborted && tried < MAX_ATTEMPTS => {
                        continue;
                    }
                    other => other?,
                }
                rolled += 1;
                break;
            }
        }
        Ok(rolled)
    }
}

/// Returns the change that gives the file new content, or only new labels.
fn renewed(state: &State, old: &File, request: &RotateOptions, same: bool) -> Change {
    let mut file = File {
        updated: WallTime::now(),
        ..File::clone(old)
    };
    if let Some(labels) = &request.labels {
        file.spec.labels.clone_from(labels);
    }
    if !same {
        let number = old.newest().saturating_add(1);
        // Only a stack deploy sends labels with a content.
        let deploys = request.rotation == Rotation::Rolling && request.labels.is_some();
        file.revisions.push(FileRevision {
            keeps_previous: deploys,
            ..revision(number, &request.content, request.rotation)
        });
        while file.revisions.len() > FILE_REVISIONS_KEPT {
            let oldest = file.revisions.first().map_or(0, |it| it.number);
            if state.content(old.id, oldest).is_some() {
                break;
            }
            file.revisions.remove(0);
        }
    }
    Change::PutFile {
        file: Arc::new(file),
        content: (!same).then(|| request.content.clone()),
    }
}

fn revision(number: u64, content: &Content, rotation: Rotation) -> FileRevision {
    FileRevision {
        number,
        at: WallTime::now(),
        by: actor::current_actor(),
        size: u64::try_from(content.bytes().len()).unwrap_or(u64::MAX),
        rotation,
        keeps_previous: false,
    }
}

/// Checks the caller's right to the file, and the new content and labels by themselves.
fn check_rotation(state: &State, spec: &FileSpec, request: &RotateOptions) -> Result<(), Status> {
    for labels in request.labels.iter().chain([&spec.labels]) {
        Access::current(state)?.check_owner(&spec.name, labels)?;
    }
    fits(request.kind, &spec.name, &request.content)?;
    if let Some(labels) = &request.labels {
        validate::file_labels(labels, Some(&spec.labels))
            .map_err(|error| errors::invalid(&error))?;
    }
    if spec.template {
        readable(request.kind, &spec.name, &request.content)?;
    }
    Ok(())
}

fn fits(kind: FileKind, name: &str, content: &Content) -> Result<(), Status> {
    validate::content(kind, name, content.bytes().len()).map_err(|error| errors::invalid(&error))
}

fn readable(kind: FileKind, name: &str, content: &Content) -> Result<(), Status> {
    expand::check_file_template(content).map_err(|error| wrong_template(kind, name, &error))
}

fn wrong_template(kind: FileKind, name: &str, error: &TemplateError) -> Status {
    let error = error.clone().of_file(kind);
    Status::invalid_argument(format!("{kind} \"{name}\": {error}"))
}

/// Checks that the templated secrets and configs of this service can be rendered for its tasks.
pub(super) fn check_templates(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    check_templates_with(state, spec, None)
}

/// Checks that the templates of every service that uses a file still render with the new content. Skips the services
/// that are updated next, and their jobs.
fn check_user_templates(state: &State, id: FileId, request: &RotateOptions) -> Result<(), Status> {
    let users = state.users_of_file(id);
    let mut users = users.filter(|it| !changes_next(state, it, &request.changing));
    users.try_for_each(|service| {
        let mut checked = Ok(());
        if state.may_use_template(service.id) {
            checked = check_templates_with(state, &service.spec, Some((id, &request.content)));
        }
        let checked =
            checked.and_then(|()| variables::check_content(&service.spec, id, &request.content));
        checked.map_err(|status| {
            let (name, reason) = (&service.spec.name, status.message());
            Status::invalid_argument(format!(
                "service \"{name}\" cannot use the new content: {reason}"
            ))
        })
    })
}

fn check_templates_with(
    state: &State,
    spec: &ServiceSpec,
    new: Option<(FileId, &Content)>,
) -> Result<(), Status> {
    let given = state.given(&spec.task);
    if !given.iter().any(|it| it.template) {
        return Ok(());
    }
    let filling = TemplateContext::sample(spec);
    let container = filling.container(&spec.task.container);
    let container = container.map_err(|error| errors::invalid(&error))?;
    let content = |id: FileId| {
        if let Some((_, content)) = new.filter(|(new, _)| *new == id) {
            return Some(content.clone());
        }
        let used = given.iter().find(|it| it.file == id)?;
        state.content(id, used.revision).cloned()
    };
    for used in given.iter().filter(|it| it.template) {
        let (Some(file), Some(template)) = (state.file(used.file), content(used.file)) else {
            continue;
        };
        let made = filling.file(&template, &container, &content);
        made.map_err(|error| wrong_template(used.file.kind(), &file.spec.name, &error))?;
    }
    Ok(())
}

/// Whether a service, or the service that this job belongs to, is in `changing`.
fn changes_next(state: &State, service: &Service, changing: &[ServiceId]) -> bool {
    let of = state
        .owner(service)
        .and_then(Owner::service)
        .unwrap_or(service.id);
    changing.contains(&of)
}

/// A rolling rotation also rolls out the rest of a service's newest spec. Rejects it if that would stop at an undecided
/// canary, or resume an update that a user paused.
fn check_no_held_update(state: &State, id: FileId, request: &RotateOptions) -> Result<(), Status> {
    let newest = state.file(id).map_or(0, |file| file.newest());
    let same = state.content(id, newest) == Some(&request.content);
    for service in rolled(state, id, request).filter(|it| !same || lags(state, it, id, request)) {
        let by_hand = |it: &Update| it.failed.is_empty() && it.waits_for().is_none();
        let (has, on, back) = match service.unfinished() {
            Some(it) if it.canary_of().is_some() => ("a canary", "promote", "abort"),
            Some(it) if it.state == UpdateState::Paused && by_hand(it) => {
                ("a paused update", "resume", "undo")
            }
            _ => continue,
        };
        let otherwise = if state.sets_variable(&service.spec.task, id) {
            "it needs new tasks for its secret variables"
        } else {
            "or rotate in place, without --rolling"
        };
        return Err(Status::failed_precondition(format!(
            "service \"{0}\" has {has}, and a rolling rotation cannot reach all tasks without that version; first run: \
             skep rollout {on} {0}, or skep rollout {back} {0}; {otherwise}",
            service.spec.name
        )));
    }
    Ok(())
}

/// Returns the services whose tasks a rotation replaces, except those that the caller updates next.
fn rolled<'a>(
    state: &'a State,
    id: FileId,
    request: &'a RotateOptions,
) -> impl Iterator<Item = &'a Arc<Service>> {
    let users = state.users_of_file(id);
    users
        .filter(move |it| {
            request.rotation == Rotation::Rolling || state.sets_variable(&it.spec.task, id)
        })
        .filter(move |service| jobs::follows_rotation(state, service))
        .filter(move |it| !changes_next(state, it, &request.changing))
}

/// Whether a service uses an older revision of a file. A stack deploy leaves the rollbacks of other services alone.
fn lags(state: &State, service: &Service, id: FileId, request: &RotateOptions) -> bool {
    let is_deploy = request.labels.is_some();
    !(is_deploy && (has_newest_content(state, service, id) || went_back(state, service, id)))
        && take_newest(state, &mut ServiceSpec::clone(&service.spec), Some(id))
}

/// After a failed release, the newest revision has the content of the one that the service has kept.
fn has_newest_content(state: &State, service: &Service, id: FileId) -> bool {
    let newest = state
        .file(id)
        .and_then(|file| state.content(id, file.newest()));
    let given = state.given_revisions(&service.spec.task, id).next();
    given.is_some_and(|revision| state.content(id, revision) == newest)
}

/// Returns the services that use an older revision of a file, in update order.
fn behind(state: &State, id: FileId, request: &RotateOptions) -> Vec<ServiceId> {
    let users = rolled(state, id, request).filter(|it| lags(state, it, id, request));
    let mut users: Vec<_> = users.collect();
    // Jobs come first: a service that waits for a failed job keeps waiting once the job runs again.
    users.sort_by_key(|it| !it.spec.mode.is_job());
    users.iter().map(|service| service.id).collect()
}

/// Whether a service of another stack had the newest content and was rolled back. A repeated deploy skips such a
/// service.
fn went_back(state: &State, service: &Service, id: FileId) -> bool {
    let Some(file) = state.file(id) else {
        return false;
    };
    // Ignore which contents are still stored: a pin whose content was deleted would resolve to the newest.
    let in_place = !state.sets_variable(&service.spec.task, id);
    let had_newest = |pinned| {
        pinned == Some(file.newest())
            || (in_place && file.resolve(pinned, |_| true) == file.newest())
    };
    let had = |spec: &ServiceSpec| {
        let mut uses = uses(&spec.task);
        uses.any(|(used, pinned)| used == id && had_newest(pinned))
    };
    service.spec.labels.get(STACK_LABEL) != file.spec.labels.get(STACK_LABEL)
        && service.history.iter().any(|revision| had(&revision.spec))
}

/// Returns the service with its references to the file pinned to the newest revision, or `None` if they already are.
fn repinned(state: &State, old: &Service, id: FileId) -> Option<Service> {
    let file = state.file(id)?;
    let mut spec = ServiceSpec::clone(&old.spec);
    let behind = take_newest(state, &mut spec, Some(id));
    let author = Author {
        by: actor::current_actor(),
        why: rotation_reason(file),
        at: WallTime::now(),
    };
    behind.then(|| revised(state, old, spec, author))
}

pub(super) fn rotation_reason(file: &File) -> String {
    format!("{} \"{}\" was rotated", file.id.kind(), file.spec.name)
}

/// Pins each file reference to the revision that the service had before, or else to the newest.
pub(super) fn pin(
    state: &State,
    spec: &mut ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Status> {
    check_exist(state, spec)?;
    let mut pins_before = BTreeMap::new();
    for (id, revision) in old.iter().flat_map(|old| uses(&old.task)) {
        pins_before.entry(id).or_insert(revision);
    }
    let pinned = |id: FileId| {
        let before = pins_before.get(&id).copied().flatten();
        before.or_else(|| state.file(id).map(|file| file.newest()))
    };
    let container = &mut spec.task.container;
    pin_each(&mut container.secrets, state, pinned);
    pin_each(&mut container.configs, state, pinned);
    variables::pin(state, spec, old);
    Ok(())
}

fn pin_each<I: Copy + Into<FileId>>(
    all: &mut [FileUse<I>],
    state: &State,
    pinned: impl Fn(FileId) -> Option<u64>,
) {
    for used in all {
        let id = used.id.into();
        used.revision = pinned(id);
        if let Some(file) = state.file(id) {
            used.name.clone_from(&file.spec.name);
        }
    }
}

/// Checks that every secret and config that a spec references exists.
pub(super) fn check_exist(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    let secrets = spec.task.container.secrets.iter();
    let secrets = secrets.map(|used| (FileId::from(used.id), &used.name));
    let configs = spec.task.container.configs.iter();
    let configs = configs.map(|used| (FileId::from(used.id), &used.name));
    for (id, name) in secrets.chain(configs) {
        if state.file(id).is_none() {
            let kind = id.kind();
            return Err(Status::not_found(format!(
                "--{kind}: {kind} \"{name}\" ({id}) does not exist; list the existing ones with: skep {kind} ls, \
                 or remove the reference with: --{kind}-rm {name}"
            )));
        }
    }
    Ok(())
}

fn answered(state: &State, request: RequestId) -> Result<Option<FileId>, Status> {
    match state.answered(request).map(|answered| &answered.answer) {
        None => Ok(None),
        Some(Answer::File(id)) => Ok(Some(*id)),
        Some(_) => Err(Status::invalid_argument(
            "the request id was used for another command",
        )),
    }
}
