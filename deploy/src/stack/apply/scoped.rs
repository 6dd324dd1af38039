//! Deploys a stack with a deploy token, which can only update existing services within its limits.

use super::cluster::{self, ApplyMode};
use super::origin::{self, ImageOptions, Origin};
use super::session::Session;
use crate::rollout::RolloutResult;
use crate::stack::desired::DesiredStack;
use crate::stack::plan::{Plan, plan};

/// Plans the service updates. Anything that the token does not permit is rejected before any service changes.
pub async fn compared(
    session: Session<'_>,
    desired: &DesiredStack,
    images: Option<ImageOptions<'_>>,
) -> anyhow::Result<Plan> {
    let present = cluster::present_of(session.client, desired).await?;
    let mut plan = plan(desired, &present)?;
    if let Some(what) = plan.first_creation() {
        let text = format!(
            "a deploy token can only update existing services, and {what} does not exist: first deploy the stack \
             with the role admin, or on a manager"
        );
        return Err(RolloutResult::Refused(text).into());
    }
    super::migrations::plan_reruns(session.client, &desired.stack, &mut plan).await?;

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
    for step in plan.services.iter().filter(|step| !step.same) {
        let bound = plan.bind(&step.wanted, step.present.as_ref());
        let (Some(present), Some(spec)) = (&step.present, bound) else {
            continue;
        };
        // Include the logins of the real update: they may be what is rejected.
        let origin =
            images.map_or_else(|| Ok(Origin::default()), |images| origin::of(images, &spec))?;
        let tried = cluster::update_service(session, present, &spec, origin, ApplyMode::Try);
        tried
            .await
            .map_err(|error| match error.downcast::<RolloutResult>() {
                Ok(RolloutResult::Refused(why)) => {
                    let (at, name) = (&step.wanted.at, &step.wanted.spec.name);
                    RolloutResult::Refused(format!("{at}: {name}: {why}")).into()
                }
                Ok(end) => end.into(),
                Err(error) => error,
            })?;
    }
    Ok(plan)
}
