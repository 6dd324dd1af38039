//! Submits a stack to the leader in its turn, and follows the release.

use futures_util::future::BoxFuture;

use super::call::{RejectReason, result_of_failure};
use super::cluster;
use super::compare::{Draft, PRUNE_DENIED, compare};
use super::options::{DeployOptions, ReleaseOptions};
use super::session::{DeployAction, Session};
use super::turn::{self, Turn};
use super::wait::Follower;
use crate::rollout::RolloutResult;
use crate::stack::desired::DesiredStack;
use crate::stack::plan::Plan;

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

#[derive(Clone, Copy)]
struct Deploy<'a> {
    session: Session<'a>,
    desired: &'a DesiredStack,
    options: DeployOptions<'a>,
    release: &'a ReleaseOptions,
}

impl<'a> Deploy<'a> {
    async fn run(self, turn: Option<Turn<'a>>) -> anyhow::Result<RolloutResult> {
        let mut draft = None;
        let turn = match turn {
            Some(turn) => turn,
            None => {
                // Plans first if it can, so that a deploy which is refused or has nothing to do writes nothing.
                let last = turn::settled_release(self.session, &self.desired.stack).await?;
                if last.is_some() {
                    let plan = &draft.insert(self.plan().await?).plan;
                    if self.is_empty(plan) {
                        return Ok(self.follower(plan).unchanged().await);
                    }
                }
                let turn =
                    Turn::take(self.session, self.desired, self.options, self.release).await?;
                draft = draft.filter(|_| last.is_some_and(|last| turn.follows(last)));
                turn
            }
        };

        let submitting: BoxFuture<'_, _> = Box::pin(async {
            let mut draft = match draft {
                Some(draft) => draft,
                None => self.plan().await?,
            };
            draft
                .submission
                .submit(self.session, &draft.plan, turn.id())
                .await?;
            Ok(draft.plan)
        });
        match turn.hold(submitting).await {
            Ok(plan) => {
                self.announce(&plan)?;
                self.follower(&plan)
                    .release(&turn, self.release.is_atomic())
                    .await
            }
            Err(error) => Ok(turn
                .finish(result_of_failure(error), self.release.is_atomic())
                .await),
        }
    }

    /// A removed service cannot be rolled back, so the managers prune an atomic release once it has succeeded.
    fn prunes_first(self) -> bool {
        self.options.prune && !self.release.asks_for_rollback()
    }

    fn is_empty(self, plan: &Plan) -> bool {
        plan.is_empty() && (!self.options.prune || plan.left_over.is_empty())
    }

    fn follower(self, plan: &'a Plan) -> Follower<'a> {
        Follower::new(
            self.session,
            self.options,
            plan,
            self.desired.optional_services(),
            self.is_empty(plan),
        )
    }

    async fn plan(self) -> anyhow::Result<Draft> {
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

        let checked = async {
            let mut draft =
                Draft::new(session, desired, self.prunes_first(), options.images).await?;
            draft.check(session, desired).await?;
            Ok(draft)
        };
        match checked.await.map_err(result_of_failure) {
            Err(RolloutResult::Refused(why))
                if prunes_last
                    && compare(session, desired, true, options.images)
                        .await
                        .is_ok() =>
            {
                Err(RolloutResult::Refused(format!("{why}; {PRUNE_DEFERRED}")).into())
            }
            draft => Ok(draft?),
        }
    }

    /// Reports what the submission itself has done.
    fn announce(self, plan: &Plan) -> anyhow::Result<()> {
        let session = self.session;
        for left in plan.left_over.iter().filter(|_| self.prunes_first()) {
            session.announce("Removing", "service", &left.spec.name)?;
        }
        for network in &plan.networks {
            session.announce("Creating", "network", &network.name)?;
        }
        for step in plan.files.iter().filter(|step| !step.same) {
            let (act, details) = match (step.present, &step.users[..]) {
                (false, _) => ("Creating", String::new()),
                (true, []) => ("Rotating", " (no service uses it)".to_owned()),
                (true, users) => (
                    "Rotating",
                    format!(" (being updated: {})", users.join(", ")),
                ),
            };
            let action = DeployAction {
                act,
                kind: &step.kind.to_string(),
                name: &step.wanted.name,
            };
            session.observer.action(action, &details)?;
        }
        Ok(())
    }
}
