//! Compares a stack with the cluster. Nothing is changed.

use futures_util::future::BoxFuture;

use super::call::RejectReason;
use super::origin::ImageOptions;
use super::session::Session;
use super::submission::Submission;
use super::{cluster, missing, turn};
use crate::rollout::RolloutResult;
use crate::stack::desired::DesiredStack;
use crate::stack::plan::{ExistingObjects, Plan, plan};
use crate::stack::{ambiguity, blanks, renames};

/// The error for `--prune` with a deploy token.
pub(super) const PRUNE_DENIED: &str =
    "--prune: a deploy token may not remove services or list the leftover ones; remove the option";

/// Plans the changes from the current to the desired state, and has the leader check them.
///
/// # Errors
/// Fails if the stack conflicts with the cluster, the token does not permit it, or no manager responds.
pub fn compare<'a>(
    session: Session<'a>,
    desired: &'a DesiredStack,
    prunes_first: bool,
    images: ImageOptions<'a>,
) -> BoxFuture<'a, anyhow::Result<Plan>> {
    Box::pin(async move {
        turn::check_level(&turn::history(session.client, &desired.stack).await?)?;
        let mut draft = Draft::new(session, desired, prunes_first, images).await?;
        match draft.check(session, desired).await {
            // A read token may compare all but contents and images.
            Err(error)
                if error.downcast_ref() == Some(&RejectReason::Denied)
                    && draft.needs_no_leader() => {}
            checked => checked?,
        }
        Ok(draft.plan)
    })
}

/// A plan, with its messages for the leader.
pub(super) struct Draft {
    pub plan: Plan,
    pub submission: Submission,
    is_for_deploy_token: bool,
}

impl Draft {
    pub async fn new(
        session: Session<'_>,
        desired: &DesiredStack,
        prunes_first: bool,
        images: ImageOptions<'_>,
    ) -> anyhow::Result<Self> {
        let present = cluster::present(session.client).await;
        let is_for_deploy_token = present
            .as_ref()
            .is_err_and(|error| error.downcast_ref() == Some(&RejectReason::Denied));
        let plan = if !is_for_deploy_token {
            let present = present?;
            if let Some(text) = missing::lacking_rights(session, desired, &present, images).await {
                return Err(RolloutResult::Refused(text).into());
            }
            whole_plan(session, desired, &present, prunes_first).await?
        } else if prunes_first {
            return Err(RolloutResult::Refused(PRUNE_DENIED.to_owned()).into());
        } else {
            plan_of_updates(session, desired).await?
        };
        Ok(Self {
            submission: Submission::new(desired, &plan, prunes_first, images)?,
            plan,
            is_for_deploy_token,
        })
    }

    /// Completes the plan with what only the leader knows.
    pub async fn check(
        &mut self,
        session: Session<'_>,
        desired: &DesiredStack,
    ) -> anyhow::Result<()> {
        self.submission.check(session, &mut self.plan).await?;
        for step in self
            .plan
            .files
            .iter()
            .filter(|step| step.present && !step.same)
        {
            blanks::check_file(&desired.blanks, &step.wanted)?;
        }
        Ok(())
    }

    fn needs_no_leader(&self) -> bool {
        !self.is_for_deploy_token && !self.plan.files.iter().any(|step| step.present)
    }
}

async fn whole_plan(
    session: Session<'_>,
    desired: &DesiredStack,
    present: &ExistingObjects,
    prunes_first: bool,
) -> anyhow::Result<Plan> {
    let plan = plan(desired, present)?;
    ambiguity::check(desired, present)?;
    if !prunes_first {
        renames::check(&plan)?;
    }
    let candidates = Vec::from_iter(renames::candidates(&plan));
    if !candidates.is_empty() {
        for data in turn::history(session.client, &desired.stack)
            .await?
            .anonymous_data
        {
            for (new, old) in candidates.iter().filter(|(_, old)| *old == data.service) {
                renames::check_anonymous(new, old, &data.volume)?;
            }
        }
    }
    Ok(plan)
}

/// Plans for a deploy token, which can only update existing services.
async fn plan_of_updates(session: Session<'_>, desired: &DesiredStack) -> anyhow::Result<Plan> {
    let present = cluster::present_of(session.client, desired).await?;
    let mut plan = plan(desired, &present)?;
    if let Some(what) = plan.first_creation() {
        let text = format!(
            "a deploy token can only update existing services, and {what} does not exist: first deploy the stack \
             with the role admin, or on a manager"
        );
        return Err(RolloutResult::Refused(text).into());
    }

    let mut kept = Vec::new();
    for step in &mut plan.files {
        step.same = true;
        kept.push(format!("{} \"{}\"", step.kind, step.wanted.name));
    }
    if !kept.is_empty() {
        session.observer.notice(&format!(
            "Warning: a deploy token cannot change the content of secrets and configs; left unchanged: {}",
            kept.join(", ")
        ));
    }
    Ok(plan)
}
