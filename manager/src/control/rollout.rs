//! Commands that change what a service is to be: update, rollback, pause and resume of an update.
//!
//! What a spec was made from is named by its revision: one that was made from an older revision is refused,
//! never merged. The plan touches a service while it replaces tasks; that is no conflict and is tried again.

use std::sync::Arc;

use skep_proto::ids::RequestId;
use skep_proto::image::split_registry;
use skep_proto::level::Feature;
use skep_proto::login::Logins;
use skep_proto::service::{Revision, Service};
use skep_proto::spec::{FailureAction, Mode, ServiceSpec};
use skep_proto::wire::v1;
use tonic::{Code, Status};

use super::before::{self, JobWish, Made};
use super::images::{ImageWish, KeptLogin};
use super::services::{answered, fitting};
use super::{Control, TRIES, files, resolve, warnings};
use crate::plan::level::reached;
use crate::plan::{
    Author, CanaryError, aborted, comes_first, forgiven, nowhere, paused, promoted, resumed,
    revised, rolled_back,
};
use crate::raft::{ENTRY_MOST, Replicated};
use crate::state::{Answer, Change, Entry, State};

/// What all these commands name.
pub(super) struct Asked {
    pub(super) request: RequestId,
    /// Of the service.
    pub(super) reference: String,
    /// The revision that was read; `None` takes any.
    pub(super) revision: Option<u64>,
    pub(super) author: Author,
    pub(super) run: Run,
}

/// Whether something is to happen.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Run {
    /// It is to happen.
    Change,
    /// Say what would happen.
    Try,
}

/// What becomes of the update of a service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// It stops where it is.
    Pause,
    /// It goes on.
    Resume,
    /// Its canary goes on with the rest.
    Promote,
    /// Its canary is undone.
    Abort,
}

/// How a new spec gets to the tasks, besides what it says itself.
pub(super) struct Gently {
    /// So many slots come first.
    canary: Option<u32>,
    /// Ends well before any does.
    job: Option<JobWish>,
    /// Tasks get what is in secrets and configs now.
    newest_files: bool,
}

impl Gently {
    pub(super) fn of(canary: Option<u32>, job: Option<v1::JobBefore>, newest_files: bool) -> Self {
        Self {
            canary,
            job: job.map(JobWish::from),
            newest_files,
        }
    }
}

/// Whether a command makes a revision.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Makes {
    Revision,
    /// It says how an update goes on.
    Nothing,
}

/// What came of a command.
pub(super) struct Changed {
    /// As it is now, or would be.
    pub(super) service: Arc<Service>,
    /// The revision that the command made. The service may have another one by now.
    pub(super) revision: u64,
    /// The service was as asked for.
    pub(super) unchanged: bool,
    /// What the user should know about it.
    pub(super) warnings: Vec<String>,
}

impl Changed {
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
    /// Gives a service another spec. An image that was named anew is resolved anew.
    pub(super) async fn update(
        &self,
        asked: Asked,
        mut spec: ServiceSpec,
        image: ImageWish,
        mut how: Gently,
    ) -> Result<Changed, Status> {
        let read = self
            .resolve_changed(&asked, &mut spec, &image, &mut how)
            .await?;
        self.change(asked, Makes::Revision, read, |state, old, author| {
            if spec.name != old.spec.name {
                return Err(Status::invalid_argument(format!(
                    "service \"{}\" cannot be renamed; create \"{}\" and remove the old one",
                    old.spec.name, spec.name
                )));
            }
            same_kind(old, &spec)?;
            let mut spec = spec.clone();
            files::pin(state, &mut spec, Some(&old.spec))?;
            if how.newest_files {
                files::take_newest(state, &mut spec, None);
            }
            fitting(state, &spec, Some(&old.spec))?;
            keeps_a_node(state, old, &spec)?;
            let logins = logins(old, &spec, &image)?;
            let mut new = match (spec == *old.spec, how.canary) {
                (true, _) => old.clone(),
                (false, None) => revised(state, old, spec, author.clone()),
                (false, Some(first)) => {
                    self.known(state, Feature::Canaries)?;
                    let new = revised(state, old, spec, author.clone());
                    comes_first(state, old, new, first).map_err(no_canary)?
                }
            };
            new.logins = logins;
            let kept = new.history.iter().map(|revision| &*revision.spec);
            let kept = kept.chain([&*new.spec]);
            let images = kept.map(|spec| &*spec.task.container.image.name);
            new.logins.keep_for(images);
            let made = match &how.job {
                Some(job) => before::first(state, old, new, job.clone(), author)?,
                None => new.into(),
            };
            // One that waits for another command of the same job is itself as it was.
            let differs = made.job.is_some() || made.service != *old;
            Ok(differs.then_some(made))
        })
        .await
    }

    /// Gives what it read, unless a registry was asked: that takes its time.
    async fn resolve_changed(
        &self,
        asked: &Asked,
        spec: &mut ServiceSpec,
        image: &ImageWish,
        how: &mut Gently,
    ) -> Result<Option<State>, Status> {
        let state = self.read().await?;
        if answered(&state, asked.request)?.is_some() {
            return Ok(Some(state));
        }
        let old = resolve::service(&state, &asked.reference)?;
        let logins = logins(&old, spec, image)?;
        let wish = |name: &str| ImageWish {
            auth: logins.of(name).map(|auth| auth.as_ref().clone()),
            ..*image
        };
        if let Some(job) = &mut how.job {
            let wish = wish(job.image());
            self.resolve_job(&state, spec, job, &wish).await?;
        }
        if spec.task.container.image == old.spec.task.container.image {
            return Ok(how.job.is_none().then_some(state));
        }
        let wish = wish(&spec.task.container.image.name);
        // Clients that keep no digests name the image that is there anew with each change.
        let registry = self.resolve_image(&state, spec, &wish).await?;
        Ok((how.job.is_none() && !registry).then_some(state))
    }

    /// Gives a service the spec of an earlier revision, by default the last one that ran.
    pub(super) async fn roll_back(&self, asked: Asked, to: Option<u64>) -> Result<Changed, Status> {
        self.change(asked, Makes::Revision, None, |state, old, author| {
            let new = rolled_back(state, old, to, author)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
            files::there(state, &new.spec)?;
            Ok((new.spec != old.spec).then(|| new.into()))
        })
        .await
    }

    /// Pauses or resumes the update of a service, or says how its canary goes on.
    pub(super) async fn turn(&self, asked: Asked, turn: Turn) -> Result<Changed, Status> {
        let makes = match turn {
            Turn::Abort => Makes::Revision,
            Turn::Pause | Turn::Resume | Turn::Promote => Makes::Nothing,
        };
        self.change(asked, makes, None, |state, old, author| {
            let (new, said) = match turn {
                Turn::Pause => (paused(old, said("paused", &author)), "going on"),
                Turn::Resume => (resumed(old, said("resumed", &author)), "paused"),
                Turn::Promote => {
                    let new = promoted(old, said("promoted", &author)).map_err(no_canary)?;
                    return Ok(Some(new.into()));
                }
                Turn::Abort => {
                    let new = aborted(state, old, author).map_err(no_canary)?;
                    if let Some(new) = &new {
                        files::there(state, &new.spec)?;
                    }
                    return Ok(new.map(Made::from));
                }
            };
            let there = old.unfinished().is_some();
            if new.is_none() && !there {
                return Err(Status::failed_precondition(format!(
                    "service \"{0}\" has no update that is {said}; see what it does with: skep rollout \
                     status {0}",
                    old.spec.name
                )));
            }
            Ok(new.map(|new| match turn {
                Turn::Resume => before::again(state, old, new, author),
                _ => new.into(),
            }))
        })
        .await
    }

    /// Tries first with what the same command has `read` already.
    async fn change(
        &self,
        asked: Asked,
        makes: Makes,
        mut read: Option<State>,
        make: impl Fn(&State, &Service, Author) -> Result<Option<Made>, Status>,
    ) -> Result<Changed, Status> {
        for _ in 0..TRIES {
            let state = match read.take() {
                Some(state) => state,
                None => self.read().await?,
            };
            let state = state.at(self.ring.now());
            let mut known = answered(&state, asked.request)?;
            let found = match known {
                Some(id) => state.service(id).cloned(),
                None => None,
            };
            if let Some(service) = found {
                // What came of it meanwhile, a rollback for instance, is another revision.
                let made = asked.revision.filter(|_| makes == Makes::Revision);
                let made = made.map(|from| from.saturating_add(1).min(service.revision));
                let revision = made.unwrap_or_else(|| service.asked_for_last());
                return Ok(Changed::of(service, revision));
            }
            let old = resolve::service(&state, &asked.reference)?;
            check_revision(&old, asked.revision)?;
            let Some(made) = make(&state, &old, asked.author.clone())? else {
                let revision = old.revision;
                let unchanged = true;
                return Ok(Changed {
                    unchanged,
                    ..Changed::of(old, revision)
                });
            };
            let revision = made.service.revision;
            let warnings = warnings::of_change(&state, &old, &made.service);
            let changed = |service| Changed {
                warnings,
                ..Changed::of(service, revision)
            };
            if asked.run == Run::Try {
                return Ok(changed(Arc::new(made.service)));
            }
            let paused = old.unfinished().is_some_and(|it| it.state.paused());
            let resumes = makes == Makes::Nothing && paused && made.service.updating().is_some();
            let mut changes = written(&state, &old, made);
            if resumes {
                changes.extend(forgiven(&state, &old, self.ring.now()));
            }
            let answer = Answer::Service(old.id);
            match self.commit(asked.request, answer, changes).await {
                Ok(_) => known = Some(old.id),
                Err(status) if status.code() == Code::Aborted => continue,
                Err(status) => return Err(status),
            }
            let service = known.and_then(|id| self.ring.stale().service(id).cloned());
            let service = service.ok_or_else(|| Status::unavailable("it changed; repeat"))?;
            return Ok(changed(service));
        }
        Err(Status::aborted(format!(
            "service \"{}\" changes too fast just now; repeat",
            asked.reference
        )))
    }
}

/// The changes from `old` to what was `made`, without the revisions that stay where all managers know how to read that:
/// they are most of a service.
///
/// A large one is put whole, and refused where it does not fit in an entry: so does the plan write it, and who removes it.
fn written(state: &State, old: &Service, made: Made) -> Vec<Change> {
    let (job, mut new) = (made.job, made.service);
    let job = job.map(|job| Change::PutService(Arc::new(job)));
    let put = Change::PutService(Arc::new(new.clone()));
    let whole = Entry {
        changes: job.iter().cloned().chain([put]).collect(),
        ..Entry::default()
    };
    if reached(state, Feature::ServicePatches).is_ok() {
        // It is proposed as a patch.
        return whole.changes;
    }
    let is_large = State::encode_entry(&whole).is_ok_and(|it| it.len() > ENTRY_MOST / 2);
    if is_large || reached(state, Feature::Revisions).is_err() {
        return whole.changes;
    }
    let stays = |it: &Revision| old.kept(it.number) == Some(it);
    let (kept, fresh) = new.history.drain(..).partition::<Vec<_>, _>(stays);
    new.history = fresh;
    let revised = Change::Revised {
        service: Arc::new(new),
        kept: kept.iter().map(|it| it.number).collect(),
    };
    job.into_iter().chain([revised]).collect()
}

/// What a service shows registries once it has this spec: the login that came with it, else one that it has.
fn logins(old: &Service, spec: &ServiceSpec, wish: &ImageWish) -> Result<Logins, Status> {
    let image = &*spec.task.container.image.name;
    let mut logins = old.logins.clone();
    match (&wish.auth, wish.kept) {
        (Some(auth), _) => logins.give(image, auth.clone()),
        (None, KeptLogin::Now) => {}
        (None, KeptLogin::Before) if logins.turn_back(image) => {}
        (None, KeptLogin::Before) => {
            return Err(Status::failed_precondition(format!(
                "service \"{}\" had no other login for {} before; give it one with --with-registry-auth",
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

/// Slots of one mode mean nothing to another.
fn same_kind(old: &Service, new: &ServiceSpec) -> Result<(), Status> {
    if std::mem::discriminant(&old.spec.mode) == std::mem::discriminant(&new.mode) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "--mode: service \"{0}\" cannot become another kind of service; remove it and create it anew",
        old.spec.name
    )))
}

/// A global service leaves at once every node that its spec is not for. Where that is all of them no new task could fail,
/// and a slip in a constraint would end the service as an update that went well.
fn keeps_a_node(state: &State, old: &Service, new: &ServiceSpec) -> Result<(), Status> {
    if new.mode != Mode::Global || new.update.failure_action == FailureAction::Continue {
        return Ok(());
    }
    match (nowhere(state, &old.spec.task), nowhere(state, &new.task)) {
        (None, Some(why)) => Err(Status::failed_precondition(format!(
            "global service \"{}\" would end on all nodes at once: {why}; if that is meant, add \
             --update-failure-action continue",
            new.name
        ))),
        _ => Ok(()),
    }
}

fn check_revision(service: &Service, made_from: Option<u64>) -> Result<(), Status> {
    match made_from {
        Some(revision) if revision != service.revision => Err(Status::aborted(format!(
            "service \"{}\" was changed meanwhile: it is at revision {}, and this was made from revision \
             {revision}; look at it again and repeat",
            service.spec.name, service.revision
        ))),
        _ => Ok(()),
    }
}

fn said(what: &str, author: &Author) -> String {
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
