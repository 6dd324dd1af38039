//! Sends the desired state of a stack to the leader, for a dry run or to be carried out.

use anyhow::Context;
use skep_client::rpc;
use skep_proto::file::{FileId, FileSpec};
use skep_proto::ids::NetworkId;
use skep_proto::spec::{RestartCondition, RestartPolicy, ServiceSpec};
use skep_proto::wire::planned_change::Change;
use skep_proto::wire::{self, WireId};

use super::call::rejected;
use super::origin::{ImageOptions, ResolveImage};
use super::session::Session;
use crate::rollout::RolloutResult;
use crate::stack::desired::{Condition, DesiredStack};
use crate::stack::plan::{Effect, Plan, Step};

/// For `on-failure` without a number: as many as make any other task count as failing.
const MAX_RETRIES: u32 = 4;

/// What a message comes from.
enum Source {
    /// The position in the plan.
    Service(usize),
    File(usize),
    /// The start of an error about it.
    Other(String),
}

/// The messages for a plan.
pub(super) struct Submission {
    pub start: wire::PlannedStack,
    parts: Vec<(Source, Change)>,
}

impl Submission {
    /// Leaves out the secrets and configs that the plan has as up to date.
    ///
    /// # Errors
    /// Fails if a login cannot be read.
    pub fn new(
        desired: &DesiredStack,
        plan: &Plan,
        prunes_first: bool,
        images: ImageOptions<'_>,
    ) -> anyhow::Result<Self> {
        let mut start = wire::PlannedStack {
            stack: desired.stack.clone(),
            images_from: images.source.unwrap_or_default().to_owned(),
            build_tags: (images.builds.iter())
                .flat_map(|build| build.tags.iter().chain([&build.image]).cloned())
                .collect(),
            build_networks: (images.builds.iter())
                .filter_map(|build| build.network.clone())
                .filter(|name| !["", "default", "bridge", "none"].contains(&name.as_str()))
                .collect(),
            build_bases: images.bases.to_vec(),
            ..Default::default()
        };
        let mut parts = Vec::new();
        for left in plan.left_over.iter().filter(|_| prunes_first) {
            start.references.push(left.spec.name.clone());
            parts.push((
                Source::Other(format!("service {}", left.spec.name)),
                Change::RemoveService(left.id.to_bytes()),
            ));
        }

        let mut draft = plan.clone();
        for spec in &plan.networks {
            let id = NetworkId::new(rand::random());
            draft.record_network(&spec.name, id);
            start.references.push(spec.name.clone());
            let wanted = desired
                .networks
                .iter()
                .find(|network| network.spec == *spec);
            let at = wanted
                .map(|network| format!("{}: ", network.at))
                .unwrap_or_default();
            let network = wire::PlannedNetwork {
                id: id.to_bytes(),
                spec: Some(spec.into()),
            };
            parts.push((
                Source::Other(format!("{at}network {}", spec.name)),
                Change::Network(network),
            ));
        }

        for (position, step) in plan.files.iter().enumerate().filter(|(_, step)| !step.same) {
            let (kind, wanted) = (step.kind, &step.wanted);
            let id = plan
                .file_id(kind, &wanted.name)
                .unwrap_or_else(|| FileId::new(kind, rand::random()));
            draft.record_file(&wanted.name, id);
            let spec = FileSpec {
                name: wanted.name.clone(),
                labels: wanted.labels.clone(),
                template: wanted.template,
            };
            let file = wire::PlannedFile {
                id: Some(id.into()),
                spec: Some((&spec).into()),
                content: wanted.content.clone().unwrap_or_default(),
            };
            parts.push((Source::File(position), Change::File(file)));
        }

        for (position, step) in plan.services.iter().enumerate() {
            let service = planned_service(&draft, step, images)?;
            parts.push((
                Source::Service(position),
                Change::Service(Box::new(service)),
            ));
        }
        Ok(Self { start, parts })
    }

    /// Has the leader try the changes, and writes into `plan` what they would do.
    ///
    /// # Errors
    /// Fails with the first change that the cluster would refuse, or if no manager responds.
    pub async fn check(&mut self, session: Session<'_>, plan: &mut Plan) -> anyhow::Result<()> {
        let response = session
            .client
            .upload_all(rpc::CHECK_CHANGES, &self.messages());
        let response = response.await.map_err(rejected)?;
        self.accepted(plan, response.refusal)?;
        for warning in &response.warnings {
            session.observer.notice(&format!("Warning: {warning}"));
        }

        plan.files.iter_mut().for_each(|step| step.same = true);
        for effect in response.effects {
            match self
                .source(effect.index)
                .context("the response has an unknown change")?
            {
                Source::Service(position) => {
                    let step = &mut plan.services[*position];
                    step.effect = Some(Effect {
                        image: wire::message(effect.image, "image")?,
                        platforms: effect.platforms.into_iter().map(Into::into).collect(),
                        is_only_rotated: effect.is_only_rotated,
                        runs_again: effect.runs_again,
                    });
                    self.start.references.push(step.wanted.spec.name.clone());
                }
                Source::File(position) => {
                    let step = &mut plan.files[*position];
                    (step.same, step.users) = (false, effect.users);
                    self.start.references.push(step.wanted.name.clone());
                }
                Source::Other(_) => {}
            }
        }
        self.parts.retain(
            |(source, _)| !matches!(source, Source::File(position) if plan.files[*position].same),
        );
        Ok(())
    }

    /// Has the leader try the changes. Returns its reason if it refuses the whole stack, as it does for the token's rights.
    pub async fn refusal_of_stack(&self, session: Session<'_>) -> Option<String> {
        let messages = self.messages();
        let response = session.client.upload_all(rpc::CHECK_CHANGES, &messages);
        let refusal = response.await.ok()?.refusal?;
        (refusal.index == 0).then_some(refusal.reason)
    }

    /// Hands the changes to the leader, which carries them out as the release `id`.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub async fn submit(
        &mut self,
        session: Session<'_>,
        plan: &Plan,
        id: Vec<u8>,
    ) -> anyhow::Result<()> {
        self.start.release = id;
        let response = session
            .client
            .upload_all(rpc::SUBMIT_RELEASE, &self.messages());
        self.accepted(plan, response.await.map_err(rejected)?.refusal)
    }

    fn messages(&self) -> Vec<wire::PlannedChange> {
        let parts = self.parts.iter().map(|(_, change)| change.clone());
        let changes = [Change::Start(self.start.clone())].into_iter().chain(parts);
        changes
            .map(|change| wire::PlannedChange {
                change: Some(change),
            })
            .collect()
    }

    fn source(&self, index: u32) -> Option<&Source> {
        let (source, _) = self.parts.get((index as usize).checked_sub(1)?)?;
        Some(source)
    }

    fn accepted(&self, plan: &Plan, refusal: Option<wire::ChangeRefusal>) -> anyhow::Result<()> {
        let Some(wire::ChangeRefusal {
            index,
            field,
            reason,
        }) = refusal
        else {
            return Ok(());
        };
        let text = match self.source(index) {
            Some(Source::Service(position)) => {
                let step = &plan.services[*position];
                if field == "IMAGE" && keeps_image_name(plan, step) {
                    format!(
                        "cannot tell whether service {} runs its newest image: {reason}; to keep the images whose names have \
                         not changed, add --resolve-image changed",
                        step.wanted.spec.name
                    )
                } else {
                    // The managers name the flag of `service create`.
                    let reason = reason.replace("--no-resolve-image", "--resolve-image never");
                    step.wanted.refusal(&field, &reason).to_string()
                }
            }
            Some(Source::File(position)) => {
                let step = &plan.files[*position];
                format!(
                    "{}: {} {}: {reason}",
                    step.wanted.at, step.kind, step.wanted.name
                )
            }
            Some(Source::Other(source)) => format!("{source}: {reason}"),
            None => reason,
        };
        Err(RolloutResult::Refused(text).into())
    }
}

fn keeps_image_name(plan: &Plan, step: &Step) -> bool {
    let name = |spec: &ServiceSpec| spec.task.container.image.name.clone();
    let present = step.present.as_ref();
    present.is_some_and(|old| {
        plan.bind(&step.wanted, present)
            .is_some_and(|new| name(&new) == name(&old.spec))
    })
}

/// As in Docker, a registry without a stored login is queried anonymously: a stack may mix public and private images.
fn planned_service(
    plan: &Plan,
    step: &Step,
    images: ImageOptions<'_>,
) -> anyhow::Result<wire::PlannedService> {
    let wanted = &step.wanted;
    let name = &wanted.spec.name;
    let spec = plan.bind(wanted, step.present.as_ref()).ok_or_else(|| {
        RolloutResult::Refused(format!(
            "service {name}: a network, secret or config is missing"
        ))
    })?;

    let resolve = if images.unbuilt.contains(name) {
        ResolveImage::Never
    } else {
        images.resolve
    };
    let image = &wanted.spec.task.container.image;
    let is_pinned = image.digest.is_some() || image.name.contains('@');
    let login = images
        .logins
        .map(|login_of| login_of(&spec.task.container.image.name))
        .transpose()?;
    let awaited = wanted
        .after
        .iter()
        .filter(|needed| needed.condition == Condition::Completed);
    Ok(wire::PlannedService {
        spec: Some((&spec).into()),
        registry_auth: login.flatten().as_ref().map(Into::into),
        no_resolve_image: resolve == ResolveImage::Never,
        is_unbuilt: images.unbuilt.contains(name),
        revision: step.present.as_ref().map(|present| present.revision),
        follows_tag: resolve == ResolveImage::Always && !is_pinned,
        awaits: awaited.map(|needed| needed.service.clone()).collect(),
        migration: plan
            .migrations
            .contains(name)
            .then(|| migration(&wanted.spec.task.restart)),
        ..Default::default()
    })
}

/// A failed run may have done half of its work, so only the file can ask for another.
fn migration(policy: &RestartPolicy) -> wire::PlannedMigration {
    wire::PlannedMigration {
        retries: match policy.condition {
            RestartCondition::None => 0,
            RestartCondition::OnFailure => policy.max_attempts.unwrap_or(MAX_RETRIES),
            RestartCondition::Any => policy.max_attempts.unwrap_or(0),
        },
        retry_delay_ms: wire::millis(policy.delay),
    }
}
