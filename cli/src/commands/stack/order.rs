//! Creates and updates the services of a stack in dependency order.
//!
//! Tasks are replaced for three reasons: the Compose files changed, an image tag resolves to a new digest, or a secret
//! or config has new content. `depends_on` applies in all three cases.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use skep_deploy::rollout::RolloutResult;
use skep_deploy::stack::{ExistingService, FileStep, Plan, Step};
use skep_proto::rollout::RequestKind;
use skep_proto::wire::v1;

use super::args::OriginArgs;
use super::cluster::{self, ApplyMode};
use super::wait::{Waiter, WatchedService};
use super::{origin, stored};
use crate::commands::client::Client;
use crate::commands::service;
use crate::output;

/// The number of services checked concurrently: a manager may have to query a registry for each.
pub const CONCURRENCY: usize = 8;
/// The revision of a new service.
const FIRST_REVISION: u64 = 1;

/// The service changes of a deploy, to apply in dependency order.
pub struct OrderedDeploy<'a> {
    /// The client, deadline and progress display.
    pub waiting: &'a Waiter<'a>,
    /// The plan; each service comes after its dependencies.
    pub plan: &'a Plan,
    /// The image resolution options.
    pub origin: &'a OriginArgs,
    /// The rotated secrets and configs, whose new content the services of [`Plan::in_turn`] do not have yet.
    pub renewed: &'a [FileStep],
    /// Names of the services that use them.
    pub rotated: &'a BTreeSet<String>,
}

impl OrderedDeploy<'_> {
    /// Applies all changes, and returns the changed services by name.
    ///
    /// # Errors
    /// Fails with an [`RolloutResult`] if a change is rejected or a dependency does not become ready; its dependents are left
    /// unchanged.
    pub async fn apply_all(&self) -> anyhow::Result<BTreeMap<String, WatchedService>> {
        let (client, before) = (self.waiting.client, existing_services(self.plan));
        let (moved, mut held) = (self.moved().await?, self.plan.in_turn());
        let mut changed = BTreeMap::new();
        for step in &self.plan.services {
            let name = &step.wanted.spec.name;
            let (moved, rotated) = (moved.contains(name), self.rotated.contains(name));
            if step.same && !moved && !rotated {
                continue;
            }
            for needed in self.plan.needed_by(name) {
                if let Some(there) = changed.get(&needed.service).or(before.get(&needed.service)) {
                    self.waiting.until(there, needed.condition).await?;
                }
            }
            let Some(mut watched) = before.get(name).filter(|_| step.same).cloned() else {
                changed.insert(name.clone(), self.apply(step).await?);
                continue;
            };
            // A new image must not start with the old content.
            let run = if rotated {
                ApplyMode::Change
            } else {
                ApplyMode::Look
            };
            if moved
                && let Some((_, answer)) =
                    refresh_image(client, self.plan, step, self.origin, run).await?
            {
                self.waiting.board.said("Updating", "service", name)?;
                watched.revision = answer.revision;
            }
            if rotated && held.contains(&watched.id) {
                held.retain(|id| *id != watched.id);
                for file in self.renewed {
                    stored::renew(client, file, &held).await?;
                }
                let now = service::read(client, &watched.id.to_string()).await?;
                watched.revision = watched.revision.max(now.asked_for_last());
            }
            watched.kind = RequestKind::Change;
            changed.insert(name.clone(), watched);
        }
        Ok(changed)
    }

    /// Returns the names of the services that match their files, but whose image tag has a new digest or that lack a
    /// login.
    async fn moved(&self) -> anyhow::Result<BTreeSet<String>> {
        let client = self.waiting.client;
        let same = self.plan.services.iter().filter(|step| step.same);
        let looks =
            same.map(|step| refresh_image(client, self.plan, step, self.origin, ApplyMode::Try));
        let found: Vec<_> = stream::iter(looks)
            .buffered(CONCURRENCY)
            .try_collect()
            .await?;
        let moved = found
            .into_iter()
            .flatten()
            .filter(|(_, answer)| !answer.unchanged);
        Ok(moved
            .map(|(present, _)| present.spec.name.clone())
            .collect())
    }

    /// Creates a service, or updates it to match its files.
    async fn apply(&self, step: &Step) -> anyhow::Result<WatchedService> {
        let Waiter { client, board, .. } = *self.waiting;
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
        origin::follow_tag(self.origin, step, &mut spec);
        let origin = origin::of(self.origin, &spec)?;
        let made = match &step.present {
            None => {
                board.said("Creating", "service", &name)?;
                let id = cluster::create_service(client, &spec, origin).await;
                id.map(|id| (id, FIRST_REVISION))
            }
            Some(present) => {
                board.said("Updating", "service", &name)?;
                let answer =
                    cluster::update_service(client, present, &spec, origin, ApplyMode::Change)
                        .await;
                answer.map(|answer| (present.id, answer.revision))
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
    watched.map(|it| (it.name.clone(), it)).collect()
}

/// Resolves the image and login again for a service that matches its files; `None` if the flags do not ask for that. An
/// unreachable registry changes nothing.
///
/// # Errors
/// Fails if no manager responds or the service was changed concurrently.
pub async fn refresh_image<'a>(
    client: &Client,
    plan: &Plan,
    step: &'a Step,
    args: &OriginArgs,
    run: ApplyMode,
) -> anyhow::Result<Option<(&'a ExistingService, v1::UpdateServiceAnswer)>> {
    let bound = plan.bind(&step.wanted, step.present.as_ref());
    let (Some(present), Some(mut spec)) = (&step.present, bound) else {
        return Ok(None);
    };
    if !origin::needs_refresh(args, step) {
        return Ok(None);
    }
    origin::follow_tag(args, step, &mut spec);
    let origin = origin::of(args, &spec)?;
    match cluster::update_service(client, present, &spec, origin, run).await {
        Ok(answer) => Ok(Some((present, answer))),
        Err(error) => match error.downcast::<RolloutResult>() {
            Ok(RolloutResult::Refused(why)) => {
                let name = &spec.name;
                output::notice(&format!("Warning: service {name} is left unchanged: {why}"));
                Ok(None)
            }
            Ok(end) => Err(end.into()),
            Err(error) => Err(error),
        },
    }
}
