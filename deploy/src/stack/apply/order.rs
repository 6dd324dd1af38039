//! Creates and updates the services of a stack in dependency order.
//!
//! Tasks are replaced for three reasons: the Compose files changed, an image tag resolves to a new digest, or a secret
//! or config has new content. `depends_on` applies in all three cases.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use skep_proto::image::familiar;
use skep_proto::rollout::RequestKind;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire;

use super::call::RejectReason;
use super::cluster::{self, ApplyMode};
use super::digests::{Digests, unresolved_name};
use super::migrations;
use super::origin::{self, ImageOptions, Origin};
use super::session::Session;

use super::turn::Turn;
use super::wait::{Waiter, WatchedService};
use crate::query;
use crate::rollout::RolloutResult;
use crate::stack::desired::Condition;
use crate::stack::plan::{ExistingService, Plan, Step};

/// The number of services checked concurrently: a manager may have to query a registry for each.
const CONCURRENCY: usize = 8;
/// The revision of a new service.
const FIRST_REVISION: u64 = 1;

/// The service changes of a deploy, to apply in dependency order.
pub struct OrderedDeploy<'a> {
    /// The session and the deadline.
    pub waiting: &'a Waiter<'a>,
    /// The plan; each service comes after its dependencies.
    pub plan: &'a Plan,
    /// The image resolution options.
    pub images: ImageOptions<'a>,
    /// Names of the services that use a secret or config with new content, which they do not have yet.
    pub rotated: &'a BTreeSet<String>,
    /// Names of the services that match their files, but get another image or login.
    pub moved: &'a BTreeSet<String>,
    /// Names of the services that only optional dependencies name.
    pub optional: &'a BTreeSet<String>,
    pub turn: &'a Turn<'a>,
    /// Whether only dependencies are waited for.
    pub detach: bool,
}

impl OrderedDeploy<'_> {
    /// Applies all changes, and returns the changed services by name.
    ///
    /// # Errors
    /// Fails with a [`RolloutResult`] if a change is rejected or a dependency does not become ready; its dependents are left
    /// unchanged.
    pub async fn apply_all(
        &self,
        mut digests: Digests,
    ) -> anyhow::Result<BTreeMap<String, WatchedService>> {
        let before = existing_services(self.plan);
        // The optional dependencies that have failed.
        let mut failed = BTreeSet::new();
        // The migrations that this deploy has started, and has not waited for yet.
        let mut started = BTreeMap::new();
        let mut changed = BTreeMap::new();
        for step in &self.plan.services {
            let name = &step.wanted.spec.name;
            let (moved, rotated) = (self.moved.contains(name), self.rotated.contains(name));
            if step.same && !moved && !rotated {
                continue;
            }
            for needed in self.plan.needed_by(name) {
                let other = &needed.service;
                let waited = if !needed.is_required && failed.contains(other) {
                    Ok(())
                } else if needed.condition == Condition::Completed
                    && let Some(policy) = started.remove(other)
                    && let Some(watched) = changed.get_mut(other)
                {
                    migrations::complete(self.waiting, self.turn, policy, watched).await
                } else if let Some(there) = changed.get(other).or(before.get(other)) {
                    self.waiting.until(there, needed.condition).await
                } else {
                    Ok(())
                };
                if let Err(error) = waited {
                    self.excuse(error, !needed.is_required)?;
                    failed.insert(other);
                }
            }

            self.turn.confirm().await?;
            let is_migration = self.plan.migrations.contains(name);
            if is_migration {
                started.insert(name.clone(), &step.wanted.spec.task.restart);
            }
            if !step.same || is_migration {
                changed.insert(name.clone(), self.apply(step, &mut digests).await?);
            } else if let Some(watched) = self.refresh(step, &digests).await? {
                changed.insert(name.clone(), watched);
            }
        }

        for (name, watched) in &mut changed {
            if let Some(policy) = started.get(name).filter(|_| !self.detach)
                && let Err(error) =
                    migrations::complete(self.waiting, self.turn, policy, watched).await
            {
                self.excuse(error, self.optional.contains(name))?;
            }
        }
        Ok(changed)
    }

    /// Turns the failure of an optional dependency into a warning.
    fn excuse(&self, error: anyhow::Error, is_optional: bool) -> anyhow::Result<()> {
        use RolloutResult::{Paused, RolledBack, Stuck, Unschedulable};

        match error.downcast_ref() {
            Some(Stuck(why) | Paused(why) | RolledBack(why) | Unschedulable(why))
                if is_optional =>
            {
                let observer = self.waiting.session.observer;
                observer.notice(&format!(
                    "Warning: going on without an optional dependency: {why}"
                ));
                Ok(())
            }
            _ => Err(error),
        }
    }

    /// Gives a service that matches its files its new image, login and contents, all in one update.
    async fn refresh(
        &self,
        step: &Step,
        digests: &Digests,
    ) -> anyhow::Result<Option<WatchedService>> {
        let session = self.waiting.session;
        let Some(present) = &step.present else {
            return Ok(None);
        };
        let name = &present.spec.name;
        let is_rotated = self.rotated.contains(name);
        let run = if is_rotated {
            ApplyMode::Change
        } else {
            ApplyMode::Look
        };

        let mut response = None;
        if self.moved.contains(name)
            && let Some(refresh) = Refresh::of(step, self.images)
        {
            response = refresh.send(session, self.images, digests, run).await?;
            session.announce("Updating", "service", name)?;
        }
        if response.is_none() && is_rotated {
            response = Some(
                cluster::update_service(session, present, &present.spec, Origin::default(), run)
                    .await?,
            );
        }

        Ok(response.map(|response| WatchedService {
            name: name.clone(),
            id: present.id,
            revision: response.revision,
            kind: RequestKind::Change,
        }))
    }

    /// Whether a migration that matches its files gets new tasks, and not only a login.
    async fn runs_again(&self, step: &Step, digests: &Digests) -> anyhow::Result<bool> {
        if self.rotated.contains(&step.wanted.spec.name) {
            return Ok(true);
        }
        let Some(refresh) = Refresh::of(step, self.images) else {
            return Ok(false);
        };
        let response = refresh
            .send(self.waiting.session, self.images, digests, ApplyMode::Try)
            .await?;
        Ok(response
            .as_ref()
            .and_then(resolved_spec)
            .is_some_and(|spec| !spec.same_tasks(&refresh.present.spec)))
    }

    /// Whether a manager resolves the tag of `spec` also for another service of the stack.
    fn shares_tag(&self, spec: &ServiceSpec) -> bool {
        let name = unresolved_name(spec);
        let specs = self.plan.services.iter().map(|step| &step.wanted.spec);
        name.is_some() && specs.filter(|spec| unresolved_name(spec) == name).count() > 1
    }

    /// Creates a service, or updates it to match its files.
    async fn apply(&self, step: &Step, digests: &mut Digests) -> anyhow::Result<WatchedService> {
        let session = self.waiting.session;
        let name = step.wanted.spec.name.clone();
        let spec = self.plan.bind(&step.wanted, step.present.as_ref());
        let mut spec = spec.ok_or_else(|| {
            RolloutResult::Refused(format!(
                "service {name}: a network, secret or config is missing"
            ))
        })?;
        let wrong = |error: anyhow::Error| match error.downcast::<RolloutResult>() {
            Ok(RolloutResult::Refused(why)) => {
                RolloutResult::Refused(format!("{}: {name}: {why}", step.wanted.at)).into()
            }
            Ok(end) => end.into(),
            Err(error) => error.context(format!("service {name}")),
        };
        if self.plan.migrations.contains(&name)
            && !spec.runs_once()
            && self.runs_again(step, digests).await?
        {
            spec = spec.to_run_once();
        }
        origin::follow_tag(self.images, step, &mut spec);
        digests.pin(&mut spec);
        let origin = origin::of(self.images, &spec)?;
        let made = match &step.present {
            None => {
                session.announce("Creating", "service", &name)?;
                let id = cluster::create_service(session, &spec, origin).await;
                // If this fails, the next service with that image has its tag resolved again.
                if let Ok(id) = &id
                    && self.shares_tag(&spec)
                    && let Ok(created) = query::service(session.client, &id.to_string()).await
                {
                    digests.record(&spec, &created.spec);
                }
                id.map(|id| (id, FIRST_REVISION))
            }
            Some(present) => {
                session.announce("Updating", "service", &name)?;
                let response =
                    cluster::update_service(session, present, &spec, origin, ApplyMode::Change)
                        .await;
                if let Some(resolved) = response.as_ref().ok().and_then(resolved_spec) {
                    digests.record(&spec, &resolved);
                }
                response.map(|response| (present.id, response.revision))
            }
        };
        let (id, revision) = made.map_err(wrong)?;
        Ok(WatchedService {
            name,
            id,
            revision,
            kind: RequestKind::Change,
        })
    }
}

/// Returns the planned services that already exist, by name.
pub fn existing_services(plan: &Plan) -> BTreeMap<String, WatchedService> {
    let there = plan
        .services
        .iter()
        .filter_map(|step| step.present.as_ref());
    let watched = there.map(|there| WatchedService {
        name: there.spec.name.clone(),
        id: there.id,
        revision: there.revision,
        kind: RequestKind::Repeat,
    });
    watched
        .map(|service| (service.name.clone(), service))
        .collect()
}

/// Returns the services that match their files but would get another image or login, each with its dry run's response.
/// `with_changed` adds those that change in other ways too.
pub(super) async fn outdated_images<'a>(
    session: Session<'_>,
    plan: &'a Plan,
    images: ImageOptions<'_>,
    digests: &mut Digests,
    with_changed: bool,
) -> anyhow::Result<Vec<(&'a ExistingService, wire::UpdateServiceAnswer)>> {
    // The first service with each tag goes ahead, and the others reuse its digest.
    let (mut names, mut first, mut others) = (BTreeSet::new(), Vec::new(), Vec::new());
    for (index, step) in plan.services.iter().enumerate() {
        if (step.same || with_changed)
            && let Some(refresh) = Refresh::of(step, images)
        {
            let is_first = unresolved_name(&refresh.spec).is_none_or(|name| names.insert(name));
            let round = if is_first { &mut first } else { &mut others };
            round.push((index, refresh));
        }
    }

    let mut outdated = BTreeMap::new();
    for round in [first, others] {
        // Collected first: the compiler cannot prove that a stream over a borrowing closure is `Send`.
        let mut dry_runs = Vec::new();
        for (_, refresh) in &round {
            dry_runs.push(refresh.send(session, images, digests, ApplyMode::Try));
        }
        let responses: Vec<_> = stream::iter(dry_runs)
            .buffered(CONCURRENCY)
            .try_collect()
            .await?;

        for ((index, refresh), response) in round.into_iter().zip(responses) {
            if let Some(resolved) = response.as_ref().and_then(resolved_spec) {
                digests.record(&refresh.spec, &resolved);
            }
            if let Some(response) = response.filter(|response| !response.unchanged) {
                outdated.insert(index, (refresh.present, response));
            }
        }
    }
    Ok(outdated.into_values().collect())
}

fn resolved_spec(response: &wire::UpdateServiceAnswer) -> Option<ServiceSpec> {
    ServiceSpec::try_from(response.spec.clone()?).ok()
}

/// An update that resolves the image and login again for a service that matches its files.
struct Refresh<'a> {
    present: &'a ExistingService,
    spec: ServiceSpec,
}

impl<'a> Refresh<'a> {
    /// Returns `None` if `images` does not ask for one.
    fn of(step: &'a Step, images: ImageOptions<'_>) -> Option<Self> {
        if !origin::needs_refresh(images, step) {
            return None;
        }
        let present = step.present.as_ref()?;
        let name = |spec: &ServiceSpec| familiar(&spec.task.container.image.name);
        if name(&step.wanted.spec) != name(&present.spec) {
            return None;
        }
        let mut spec = ServiceSpec::clone(&present.spec);
        origin::follow_tag(images, step, &mut spec);
        Some(Self { present, spec })
    }

    /// Returns `None` if the token may not change the image.
    ///
    /// # Errors
    /// Fails if the tag cannot be looked up, no manager responds, or the service was changed concurrently.
    async fn send(
        &self,
        session: Session<'_>,
        images: ImageOptions<'_>,
        digests: &Digests,
        run: ApplyMode,
    ) -> anyhow::Result<Option<wire::UpdateServiceAnswer>> {
        let mut spec = self.spec.clone();
        digests.pin(&mut spec);
        let origin = origin::of(images, &spec)?;
        let error = match cluster::update_service(session, self.present, &spec, origin, run).await {
            Ok(response) => return Ok(Some(response)),
            Err(error) => error,
        };

        let name = &spec.name;
        let is_denied = error.downcast_ref() == Some(&RejectReason::Denied);
        match error.downcast::<RolloutResult>()? {
            RolloutResult::Refused(why) if is_denied => {
                session.observer.notice(&format!("Warning: the image of service {name} is left unchanged: {why}"));
                Ok(None)
            }
            RolloutResult::Refused(why) => Err(RolloutResult::Refused(format!(
                "cannot tell whether service {name} runs its newest image: {why}; to keep the images whose names have \
                 not changed, add --resolve-image changed"
            ))
            .into()),
            end => Err(end.into()),
        }
    }
}
