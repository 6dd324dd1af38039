//! Compares a stack with the cluster, applies the plan, and waits for the services.

use std::collections::BTreeSet;

use anyhow::Context;
use futures_util::future::BoxFuture;
use skep_proto::level::{Feature, UpgradeNeeded};
use skep_proto::spec::ServiceSpec;

use super::call::{RejectReason, result_of_failure};
use super::digests::Digests;
use super::options::{DeployOptions, ReleaseOptions};
use super::order::{OrderedDeploy, existing_services, outdated_images};
use super::origin::ImageOptions;
use super::session::{DeployAction, Session};
use super::turn::{self, Turn};
use super::wait::{Waiter, WatchedService};
use super::{cluster, dry_run, migrations, scoped, stored};
use crate::rollout::{RolloutResult, worst};
use crate::stack::desired::DesiredStack;
use crate::stack::plan::{FileStep, Plan, plan};
use crate::stack::{ambiguity, blanks, renames};

/// The error for `--prune` with a deploy token.
const PRUNE_DENIED: &str =
    "--prune: a deploy token may not remove services or list the leftover ones; remove the option";

const PRUNE_DEFERRED: &str = "--prune removes services only once the release has succeeded, because a rollback cannot bring \
                              them back; to remove them first, add --atomic=false";

/// Creates or updates a stack, and returns the worst result of its services. A caller that builds images takes its `turn`
/// first, so that no other deploy moves their names.
pub fn deploy<'a>(
    session: Session<'a>,
    desired: &'a DesiredStack,
    options: DeployOptions<'a>,
    release: &'a ReleaseOptions,
    turn: Option<Turn<'a>>,
) -> BoxFuture<'a, RolloutResult> {
    let deploy = Deploy {
        session,
        desired,
        options,
        release,
    };
    Box::pin(async move { deploy.run(turn).await.unwrap_or_else(result_of_failure) })
}

/// Returns the current and the new spec of each service that keeps its image name, but would get another image or login.
///
/// # Errors
/// Fails if no manager responds or a service was changed concurrently.
pub fn image_changes<'a>(
    session: Session<'a>,
    plan: &'a Plan,
    images: ImageOptions<'a>,
) -> BoxFuture<'a, anyhow::Result<Vec<(&'a ServiceSpec, ServiceSpec)>>> {
    Box::pin(async move {
        let mut changes = Vec::new();
        let mut digests = Digests::for_caller(session.client).await;
        for (present, response) in
            outdated_images(session, plan, images, &mut digests, true).await?
        {
            let spec = response.spec.context("the response has no spec")?;
            changes.push((&*present.spec, ServiceSpec::try_from(spec)?));
        }
        Ok(changes)
    })
}

/// Plans the changes from the current to the desired state. Only the cluster knows the content of secrets, so it
/// compares them. The leader checks the whole plan, and nothing is changed.
///
/// # Errors
/// Fails if the stack conflicts with the cluster, the token does not permit it, or no manager responds.
pub fn compare<'a>(
    session: Session<'a>,
    desired: &'a DesiredStack,
    prune: bool,
    images: Option<ImageOptions<'a>>,
) -> BoxFuture<'a, anyhow::Result<Plan>> {
    Box::pin(build_plan(session, desired, prune, images, Stage::Before))
}

/// Whether a deploy has made changes already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Before,
    Started,
}

async fn build_plan(
    session: Session<'_>,
    desired: &DesiredStack,
    prune: bool,
    images: Option<ImageOptions<'_>>,
    stage: Stage,
) -> anyhow::Result<Plan> {
    // A leader of the previous release would drop the hooks without a word.
    let mut containers = desired
        .services
        .iter()
        .map(|service| &service.spec.task.container);
    if containers.any(|container| container.hooks().next().is_some())
        && !turn::history(session.client, &desired.stack)
            .await?
            .has_hooks
    {
        return Err(RolloutResult::Refused(UpgradeNeeded(Feature::Hooks).to_string()).into());
    }

    let present = match cluster::present(session.client).await {
        Err(error) if error.downcast_ref() == Some(&RejectReason::Denied) => {
            return match prune {
                true => Err(RolloutResult::Refused(PRUNE_DENIED.to_owned()).into()),
                false => scoped::compared(session, desired, images).await,
            };
        }
        present => present?,
    };
    let mut plan = plan(desired, &present)?;
    migrations::plan_reruns(session.client, &desired.stack, &mut plan).await?;
    let changing = plan.changing();
    for step in plan.files.iter_mut().filter(|step| step.present) {
        step.same = !stored::differs(session.client, step, &changing).await?;
        if !step.same {
            blanks::check_file(&desired.blanks, &step.wanted)?;
        }
    }
    if stage == Stage::Before {
        ambiguity::check(desired, &present)?;
        if !prune {
            renames::check(&plan)?;
        }
        for (new, old) in Vec::from_iter(renames::candidates(&plan)) {
            for volume in cluster::anonymous_data(session.client, old).await? {
                renames::check_anonymous(new, old, &volume)?;
            }
        }
        dry_run::check(session, desired, &plan, prune, images).await?;
    }
    Ok(plan)
}

#[derive(Clone, Copy)]
struct Deploy<'a> {
    session: Session<'a>,
    desired: &'a DesiredStack,
    options: DeployOptions<'a>,
    release: &'a ReleaseOptions,
}

/// All that a deploy is going to change.
struct Changes {
    plan: Plan,
    /// The services that match their files, but get another image or login.
    moved: BTreeSet<String>,
    digests: Digests,
    is_empty: bool,
}

impl<'a> Deploy<'a> {
    async fn run(self, turn: Option<Turn<'a>>) -> anyhow::Result<RolloutResult> {
        let (turn, changes) = match turn {
            Some(turn) => (turn, None),
            None => self.take_turn().await?,
        };
        let work: BoxFuture<'_, _> = Box::pin(async {
            let changes = match changes {
                Some(changes) => changes,
                None => self.plan().await?,
            };
            self.apply(&turn, changes).await
        });
        let seen = turn.hold(work).await.unwrap_or_else(result_of_failure);
        Ok(turn.finish(seen, self.release.is_atomic()).await)
    }

    /// Plans first if it can, so that a deploy which is refused or has nothing to do writes nothing.
    async fn take_turn(self) -> anyhow::Result<(Turn<'a>, Option<Changes>)> {
        let Self {
            session,
            desired,
            options,
            release,
        } = self;
        let Some(last) = turn::settled_release(session, &desired.stack).await? else {
            return Ok((Turn::take(session, desired, options, release).await?, None));
        };
        let changes = self.plan().await?;
        if changes.is_empty {
            return Ok((
                Turn::unrecorded(session, &desired.stack, options.deadline),
                Some(changes),
            ));
        }
        let turn = Turn::take(session, desired, options, release).await?;
        let changes = turn.follows(last).then_some(changes);
        Ok((turn, changes))
    }

    /// A removed service cannot be rolled back, so the managers prune an atomic release once it has succeeded.
    fn prunes_first(self) -> bool {
        self.options.prune && !self.release.asks_for_rollback()
    }

    async fn plan(self) -> anyhow::Result<Changes> {
        let Self {
            session,
            desired,
            options,
            ..
        } = self;
        let prunes_last = options.prune && !self.prunes_first();
        if prunes_last
            && let Err(error) = cluster::networks(session.client).await
            && error.downcast_ref() == Some(&RejectReason::Denied)
        {
            return Err(RolloutResult::Refused(PRUNE_DENIED.to_owned()).into());
        }

        let images = Some(options.images);
        let plan = match compare(session, desired, self.prunes_first(), images)
            .await
            .map_err(result_of_failure)
        {
            Err(RolloutResult::Refused(why))
                if prunes_last && compare(session, desired, true, images).await.is_ok() =>
            {
                return Err(RolloutResult::Refused(format!("{why}; {PRUNE_DEFERRED}")).into());
            }
            plan => plan?,
        };

        let mut digests = Digests::for_caller(session.client).await;
        let outdated = outdated_images(session, &plan, options.images, &mut digests, false).await?;
        let moved = BTreeSet::from_iter(
            outdated
                .iter()
                .map(|(present, _)| present.spec.name.clone()),
        );
        let is_empty =
            plan.is_empty() && moved.is_empty() && (!options.prune || plan.left_over.is_empty());
        Ok(Changes {
            plan,
            moved,
            digests,
            is_empty,
        })
    }

    async fn apply(self, turn: &Turn<'_>, changes: Changes) -> anyhow::Result<RolloutResult> {
        let session = self.session;
        let (detach, images) = (self.options.detach, self.options.images);
        let prune = self.prunes_first();
        let replan = || {
            Box::pin(build_plan(
                session,
                self.desired,
                prune,
                Some(images),
                Stage::Started,
            ))
        };
        let waiting = Waiter {
            session,
            deadline: self.options.deadline,
            is_atomic: self.release.is_atomic() && turn.is_recorded(),
        };

        let mut plan = changes.plan;
        turn.confirm().await?;
        prepare(session, &mut plan, prune).await?;
        let renewed = plan.files.iter().filter(|step| step.present && !step.same);
        let renewed: Vec<FileStep> = renewed.cloned().collect();
        let rotated = apply_files(session, &mut plan).await?;
        if !rotated.is_empty() {
            // Services may have been changed meanwhile, and must be updated from their newest revisions.
            plan = replan().await?;
        }
        plan.rerun_awaited(&(&rotated | &changes.moved));

        let optional = self.desired.optional_services();
        let ordered = OrderedDeploy {
            waiting: &waiting,
            plan: &plan,
            images,
            optional: &optional,
            rotated: &rotated,
            moved: &changes.moved,
            turn,
            detach,
        };
        let mut changed = ordered.apply_all(changes.digests).await?;
        let mut known = existing_services(&plan);
        known.extend(changed.clone());
        if stored::update_outdated(session.client, &renewed).await? {
            let now = replan().await?;
            let mut later = existing_services(&now);
            later.retain(|name, watched| {
                known
                    .get(name)
                    .is_none_or(|was| was.revision < watched.revision)
            });
            changed.extend(later);
        }
        turn.submit().await?;

        let touched = !changes.is_empty || !changed.is_empty();
        if detach {
            let goes_on = touched || known.values().any(|watched| is_unsettled(&plan, watched));
            return Ok(if goes_on {
                RolloutResult::Begun
            } else {
                RolloutResult::NothingToDo
            });
        }
        // The request is the whole stack: what an earlier deploy asked for may have failed, or still be going on.
        known.extend(changed);
        // The managers judge the optional services, whose failure must not end the wait for the others.
        known.retain(|name, _| !optional.contains(name));
        let ends = waiting.all(known.into_values().collect()).await;
        if !touched && ends.iter().all(|end| *end == RolloutResult::NothingToDo) {
            return Ok(RolloutResult::NothingToDo);
        }
        Ok(worst(ends))
    }
}

/// Removes the services that are no longer in the files if `prunes` is set, and creates networks.
async fn prepare(session: Session<'_>, plan: &mut Plan, prunes: bool) -> anyhow::Result<()> {
    for left in plan.left_over.iter().filter(|_| prunes) {
        session.announce("Removing", "service", &left.spec.name)?;
        cluster::remove_service(session.client, &left.id.to_string()).await?;
    }
    for network in plan.networks.clone() {
        session.announce("Creating", "network", &network.name)?;
        let id = cluster::create_network(session, &network).await?;
        plan.record_network(&network.name, id);
    }
    Ok(())
}

/// Creates secrets and configs, and rotates the existing ones that changed. Returns the names of the services that
/// use those.
async fn apply_files(session: Session<'_>, plan: &mut Plan) -> anyhow::Result<BTreeSet<String>> {
    let mut updated = BTreeSet::new();
    for step in plan.files.clone().iter().filter(|step| !step.same) {
        let (kind, name) = (step.kind, &step.wanted.name);
        let wrong = |error: anyhow::Error| match error.downcast::<RolloutResult>() {
            Ok(RolloutResult::Refused(why)) => {
                RolloutResult::Refused(format!("{}: {kind} {name}: {why}", step.wanted.at)).into()
            }
            Ok(end) => end.into(),
            Err(error) => error.context(format!("{kind} {name}")),
        };
        if step.present {
            let renewed = stored::renew(session.client, step, &plan.in_turn()).await;
            let services = renewed.map_err(wrong)?;
            let users = match services.is_empty() {
                true => "no service uses it".to_owned(),
                false => format!("being updated: {}", services.join(", ")),
            };
            let act = DeployAction {
                act: "Rotating",
                kind: &kind.to_string(),
                name,
            };
            session.observer.action(act, &format!(" ({users})"))?;
            updated.extend(services);
        } else {
            session.announce("Creating", &kind.to_string(), name)?;
            let id = stored::create(session.client, kind, &step.wanted).await;
            plan.record_file(name, id.map_err(wrong)?);
        }
    }
    Ok(updated)
}

fn is_unsettled(plan: &Plan, watched: &WatchedService) -> bool {
    let there = plan
        .services
        .iter()
        .filter_map(|step| step.present.as_ref());
    let mut there = there.filter(|there| there.id == watched.id);
    there.any(|there| there.unsettled)
}
