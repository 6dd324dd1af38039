//! Commands that change a service's spec or its update: update, rollback, pause and resume.
//!
//! A request names the revision that its spec is based on. A spec based on an older revision is rejected, never merged.
//! The planner also modifies a service while it replaces tasks; that is not a conflict, and the command is retried.

use std::sync::Arc;

use skep_proto::ids::RequestId;
use skep_proto::image::split_registry;
use skep_proto::login::Logins;
use skep_proto::service::Service;
use skep_proto::spec::{FailureAction, Mode, ServiceSpec};
use skep_proto::wire;
use tonic::{Code, Status};

use super::images::{ImageOptions, StoredLogin};
use super::pre_update::{self, PreUpdateJob, ServiceWrite};
use super::run_mode::RunMode;
use super::services::{answered, check_client, fit_to_level, validate_spec};
use super::{Control, MAX_ATTEMPTS, files, noop_revisions, warnings};
use crate::access::Access;
use crate::plan::affinity::check_consistent;
use crate::plan::{
    Author, CanaryError, aborted, no_suitable_node, paused, promoted, resumed_in, reverted,
    revised, rolled_back, stop_failed_tasks, version, volumes, with_canary,
};
use crate::state::{Answer, Change, State};

/// The parameters common to these commands.
pub(super) struct ChangeRequest {
    pub(super) request: RequestId,
    /// The name or id of the service.
    pub(super) reference: String,
    /// The revision that the client read; `None` accepts any.
    pub(super) revision: Option<u64>,
    pub(super) author: Author,
    pub(super) run: RunMode,
    /// Create a revision even if the spec is unchanged, as Swarm does.
    pub(super) always_revises: bool,
}

/// An action on the update of a service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UpdateAction {
    /// Pause the update.
    Pause,
    /// Resume the update.
    Resume,
    /// Promote the canary to the remaining slots.
    Promote,
    /// Roll back the canary.
    Abort,
}

/// Rollout options that are not part of the spec.
pub(super) struct RolloutOptions {
    /// Number of canary slots, which are updated first.
    canary: Option<u32>,
    /// A job that must succeed before any slot is updated.
    job: Option<PreUpdateJob>,
}

impl RolloutOptions {
    pub(super) fn of(canary: Option<u32>, job: Option<wire::JobBefore>) -> Self {
        Self {
            canary,
            job: job.map(PreUpdateJob::from),
        }
    }
}

/// Whether a command creates a revision.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommandEffect {
    Revision,
    /// The command only controls an update in progress.
    Nothing,
}

/// The result of a command.
pub(super) struct ChangeOutcome {
    /// The service as it is now, or as it would be for a dry run.
    pub(super) service: Arc<Service>,
    /// The revision that the command created. The service may have a newer one by now.
    pub(super) revision: u64,
    /// The service already matched the request.
    pub(super) unchanged: bool,
    /// What the user should know about it.
    pub(super) warnings: Vec<String>,
}

impl ChangeOutcome {
    fn with_warnings(mut self, warnings: Vec<String>) -> Self {
        self.warnings.extend(warnings);
        self
    }

    fn of(service: Arc<Service>, revision: u64) -> Self {
        Self {
            service,
            revision,
            unchanged: false,
            warnings: Vec::new(),
        }
    }
}

impl Control {
    /// Updates the spec of a service. Resolves the image again if its reference changed.
    pub(super) async fn update(
        &self,
        request: ChangeRequest,
        mut spec: ServiceSpec,
        image: ImageOptions,
        mut how: RolloutOptions,
        client_level: u32,
    ) -> Result<ChangeOutcome, Status> {
        let mut warnings = Vec::new();
        let read = self
            .resolve_changed(&request, &mut spec, &image, &mut how, &mut warnings)
            .await?;
        let always_revises = request.always_revises;
        self.change(
            request,
            CommandEffect::Revision,
            read,
            |state, old, author| {
                if spec.name != old.spec.name {
                    return Err(Status::invalid_argument(format!(
                        "service \"{}\" cannot be renamed; create \"{}\" and remove the old one",
                        old.spec.name, spec.name
                    )));
                }
                same_kind(old, &spec)?;
                check_client(client_level, &old.spec, &spec)?;
                let mut spec = spec.clone();
                spec.keep_autoscaled_count(Some(&old.spec));
                super::services::check_end_of_backups(&mut spec, Some(&old.spec))?;
                fit_to_level(state, &mut spec);
                files::pin(state, &mut spec, Some(&old.spec))?;
                check_consistent(state, &spec, Some(&old.spec))
                    .map_err(Status::invalid_argument)?;
                validate_spec(state, &spec, Some(&old.spec))?;
                keeps_a_node(state, old, &spec)?;
                let logins = logins(old, &spec, &image)?;
                let mut new = match (spec == *old.spec, how.canary) {
                    (true, _) if always_revises => {
                        noop_revisions::repeated(state, old, author.clone())
                    }
                    (true, _) => old.clone(),
                    (false, None) => revised(state, old, spec, author.clone()),
                    (false, Some(first)) => {
                        let new = revised(state, old, spec, author.clone());
                        with_canary(state, old, new, first).map_err(no_canary)?
                    }
                };
                new.logins = logins;
                let kept = new.history.iter().map(|revision| &*revision.spec);
                let kept = kept.chain([&*new.spec]);
                let images = kept.map(|spec| &*spec.task.container.image.name);
                new.logins.keep_for(images);
                let made = match &how.job {
                    Some(job) => pre_update::first(state, old, new, job.clone(), author)?,
                    None => new.into(),
                };
                // If only the job's command changed, the waiting service itself is unchanged.
                let differs = made.job.is_some() || made.service != *old;
                Ok(differs.then_some(made))
            },
        )
        .await
        .map(|outcome| outcome.with_warnings(warnings))
    }

    /// Resolves the changed images. Returns the state that it read, unless a registry was queried, which can be slow.
    async fn resolve_changed(
        &self,
        request: &ChangeRequest,
        spec: &mut ServiceSpec,
        image: &ImageOptions,
        how: &mut RolloutOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Option<State>, Status> {
        let state = self.read().await?;
        if answered(&state, request.request)?.is_some() {
            return Ok(Some(state));
        }
        let old = Access::current(&state)?.service(&request.reference)?;
        let logins = logins(&old, spec, image)?;
        let options = |name: &str| ImageOptions {
            auth: logins.of(name).map(|auth| auth.as_ref().clone()),
            ..*image
        };
        if let Some(job) = &mut how.job {
            let options = options(job.image());
            warnings.extend(self.resolve_job(&state, spec, job, &options).await?);
        }
        let options = options(&spec.task.container.image.name);
        let mut was_slow = how.job.is_some() || spec.options().routing.needs_image_port;
        // Clients that drop digests send the current image as a new reference with every update.
        if spec.task.container.image != old.spec.task.container.image {
            let resolution = self.resolve_image(&state, spec, &options).await?;
            warnings.extend(resolution.warning());
            was_slow |= resolution.required()?;
        }
        if spec.options().routing.needs_image_port {
            Access::current(&state)?.check_spec(spec, Some(&old))?;
        }
        self.note_image_port(&state, spec, Some(&old.spec), options.auth.as_ref())
            .await?;
        Ok((!was_slow).then_some(state))
    }

    /// Gives a service the version of an earlier revision, by default the last one that ran. Docker's clients get its whole spec.
    pub(super) async fn roll_back(
        &self,
        request: ChangeRequest,
        to: Option<u64>,
    ) -> Result<ChangeOutcome, Status> {
        let always_revises = request.always_revises;
        self.change(
            request,
            CommandEffect::Revision,
            None,
            |state, old, author| {
                let new = if always_revises {
                    reverted(
                        state,
                        old,
                        to.or_else(|| noop_revisions::rollback_target(old)),
                        author,
                    )
                } else {
                    rolled_back(state, old, to, author)
                };
                let new = new.map_err(|error| Status::failed_precondition(error.to_string()))?;
                super::services::check_rollback(state, &new.spec, &old.spec)?;
                Ok((always_revises || new.spec != old.spec).then(|| new.into()))
            },
        )
        .await
    }

    /// Pauses or resumes the update of a service, or promotes or aborts its canary.
    pub(super) async fn turn(
        &self,
        request: ChangeRequest,
        turn: UpdateAction,
    ) -> Result<ChangeOutcome, Status> {
        let makes = match turn {
            UpdateAction::Abort => CommandEffect::Revision,
            UpdateAction::Pause | UpdateAction::Resume | UpdateAction::Promote => {
                CommandEffect::Nothing
            }
        };
        self.change(request, makes, None, |state, old, author| {
            let (new, note) = match turn {
                UpdateAction::Pause => (paused(old, describe_action("paused", &author)), "in progress"),
                UpdateAction::Resume => (resumed_in(state, old, describe_action("resumed", &author)), "paused"),
                UpdateAction::Promote => {
                    let new = promoted(old, describe_action("promoted", &author)).map_err(no_canary)?;
                    return Ok(Some(new.into()));
                }
                UpdateAction::Abort => {
                    let new = aborted(state, old, author).map_err(no_canary)?;
                    if let Some(new) = &new {
                        super::services::check_rollback(state, &new.spec, &old.spec)?;
                    }
                    return Ok(new.map(ServiceWrite::from));
                }
            };
            let there = old.unfinished().is_some();
            if new.is_none() && !there {
                return Err(Status::failed_precondition(format!(
                    "service \"{0}\" has no update that is {note}; check its status with: skep rollout status {0}",
                    old.spec.name
                )));
            }
            Ok(new.map(|new| match turn {
                UpdateAction::Resume => pre_update::again(state, old, new, author),
                _ => new.into(),
            }))
        })
        .await
    }

    /// Applies a change, retrying on conflict. The first attempt reuses the state in `read`.
    async fn change(
        &self,
        request: ChangeRequest,
        makes: CommandEffect,
        mut read: Option<State>,
        make: impl Fn(&State, &Service, Author) -> Result<Option<ServiceWrite>, Status>,
    ) -> Result<ChangeOutcome, Status> {
        for _ in 0..MAX_ATTEMPTS {
            let state = match read.take() {
                Some(state) => state,
                None => self.read().await?,
            };
            let state = state.at(self.store.now());
            let mut known = answered(&state, request.request)?;
            if let Some(service) = known.and_then(|id| state.service(id).cloned()) {
                // The service may have a later revision by now, for example from a rollback.
                let made = request
                    .revision
                    .filter(|_| makes == CommandEffect::Revision);
                let made = made.map(|from| from.saturating_add(1).min(service.revision));
                let revision = made.unwrap_or_else(|| service.asked_for_last());
                return Ok(ChangeOutcome::of(service, revision));
            }
            let old = Access::current(&state)?.service(&request.reference)?;
            check_revision(&old, request.revision)?;
            let Some(made) = make(&state, &old, request.author.clone())? else {
                let revision = old.revision;
                let unchanged = true;
                return Ok(ChangeOutcome {
                    unchanged,
                    warnings: volumes::left_behind(&state, &old),
                    ..ChangeOutcome::of(old, revision)
                });
            };
            check_access(&state, &old, &made)?;
            volumes::check_update(&state, &old, &made.service)
                .map_err(Status::failed_precondition)?;
            let revision = made.service.revision;
            let mut warnings = warnings::of_change(&state, &old, &made.service);
            warnings.extend(version::taken_back(&state, &old.spec, &made.service.spec));
            let changed = |service| ChangeOutcome {
                warnings,
                ..ChangeOutcome::of(service, revision)
            };
            if request.run == RunMode::Try {
                return Ok(changed(Arc::new(made.service)));
            }
            crate::stacks::migrations::check_update(&state, &old, &made.service)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
            let paused = old.unfinished().is_some_and(|it| it.state.paused());
            let resumes =
                makes == CommandEffect::Nothing && paused && made.service.updating().is_some();
            let mut changes = written(made);
            if resumes {
                changes.extend(stop_failed_tasks(&state, &old, self.store.now()));
            }
            // Holding the state would keep alive everything that other commands replace meanwhile.
            drop(state);
            let response = Answer::Service(old.id);
            match self.commit(request.request, response, changes).await {
                Ok(_) => known = Some(old.id),
                Err(status) if status.code() == Code::Aborted => continue,
                Err(status) => return Err(status),
            }
            let service = known.and_then(|id| self.store.peek(|state| state.service(id).cloned()));
            let service = service.ok_or_else(|| {
                Status::unavailable("the service was changed concurrently; try again")
            })?;
            return Ok(changed(service));
        }
        Err(Status::aborted(format!(
            "service \"{}\" is being changed concurrently; try again",
            request.reference
        )))
    }
}

fn check_access(state: &State, old: &Service, made: &ServiceWrite) -> Result<(), Status> {
    let access = Access::current(state)?;
    access.check_spec(&made.service.spec, Some(old))?;
    // Everything else of a pre-update job comes from its service.
    made.job
        .iter()
        .try_for_each(|job| access.check_image(&job.spec.task.container.image))
}

/// Returns the changes that store a service and its job.
fn written(made: ServiceWrite) -> Vec<Change> {
    let services = made.job.into_iter().chain([made.service]);
    services
        .map(|service| Change::PutService(Arc::new(service)))
        .collect()
}

/// Returns the registry credentials for this spec: those in the request, or else ones that the service already has.
fn logins(old: &Service, spec: &ServiceSpec, options: &ImageOptions) -> Result<Logins, Status> {
    let image = &*spec.task.container.image.name;
    let mut logins = old.logins.clone();
    match (&options.auth, options.kept) {
        (Some(auth), _) => logins.give(image, auth.clone()),
        (None, StoredLogin::Now) => {}
        (None, StoredLogin::Before) if logins.turn_back(image) => {}
        (None, StoredLogin::Before) => {
            return Err(Status::failed_precondition(format!(
                "service \"{}\" has no previous credentials for {}; pass them with --with-registry-auth",
                old.spec.name,
                split_registry(image).0
            )));
        }
    }
    Ok(logins)
}

fn no_canary(error: CanaryError) -> Status {
    let text = error.to_string();
    match error {
        CanaryError::NoCanary(_) | CanaryError::NotThrough { .. } | CanaryError::NotKept(_) => {
            Status::failed_precondition(text)
        }
        _ => Status::invalid_argument(text),
    }
}

/// Rejects a change of service mode: slots do not carry over between modes.
pub(super) fn same_kind(old: &Service, new: &ServiceSpec) -> Result<(), Status> {
    if std::mem::discriminant(&old.spec.mode) == std::mem::discriminant(&new.mode) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "--mode: cannot change the mode of service \"{0}\"; remove the service and create it again",
        old.spec.name
    )))
}

/// A global service stops immediately on every node that its spec excludes. If that is all nodes, no new task can fail,
/// so a typo in a constraint would take the service down as a successful update.
pub(super) fn keeps_a_node(state: &State, old: &Service, new: &ServiceSpec) -> Result<(), Status> {
    if new.mode != Mode::Global || new.update.failure_action == FailureAction::Continue {
        return Ok(());
    }
    match (
        no_suitable_node(state, &old.spec.task),
        no_suitable_node(state, &new.task),
    ) {
        (None, Some(why)) => Err(Status::failed_precondition(format!(
            "global service \"{}\" would end on all nodes at once: {why}; if that is intended, add \
             --update-failure-action continue",
            new.name
        ))),
        _ => Ok(()),
    }
}

fn check_revision(service: &Service, made_from: Option<u64>) -> Result<(), Status> {
    match made_from {
        Some(revision) if revision != service.revision => Err(Status::aborted(format!(
            "service \"{}\" was changed meanwhile: it is at revision {}, but this change is based on revision \
             {revision}; inspect it and try again",
            service.spec.name, service.revision
        ))),
        _ => Ok(()),
    }
}

fn describe_action(what: &str, author: &Author) -> String {
    let by = if author.by.is_empty() {
        String::new()
    } else {
        format!(" by {}", author.by)
    };
    if author.why.is_empty() {
        format!("{what}{by}")
    } else {
        format!("{what}{by}: {}", author.why)
    }
}
