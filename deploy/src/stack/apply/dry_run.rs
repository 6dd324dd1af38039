//! Has the leader try a whole plan before its first change is made.

use skep_client::{Code, rpc};
use skep_proto::file::{FileId, FileSpec};
use skep_proto::ids::NetworkId;
use skep_proto::wire::planned_change::Change;
use skep_proto::wire::{self, WireId};

use super::call::result_of_call;
use super::origin::{self, ImageOptions, Origin};
use super::session::Session;
use crate::rollout::RolloutResult;
use crate::stack::desired::{DesiredService, DesiredStack};
use crate::stack::plan::Plan;

/// What a change comes from.
enum Source<'a> {
    Service(&'a DesiredService),
    /// The start of an error about it.
    Other(String),
}

/// Checks the changes of `plan` in the order of a deploy. Without `images`, tags are not resolved.
///
/// # Errors
/// Fails with the first change that the cluster would refuse, or if no manager responds.
pub async fn check(
    session: Session<'_>,
    desired: &DesiredStack,
    plan: &Plan,
    prune: bool,
    images: Option<ImageOptions<'_>>,
) -> anyhow::Result<()> {
    if plan.is_empty() {
        return Ok(());
    }
    let (sources, changes): (Vec<_>, Vec<_>) =
        changes(desired, plan, prune, images)?.into_iter().unzip();
    let changes: Vec<_> = changes
        .into_iter()
        .map(|change| wire::PlannedChange {
            change: Some(change),
        })
        .collect();
    let response = session.client.upload_all(rpc::CHECK_CHANGES, &changes);
    let refusal = match response.await {
        Ok(response) => response.refusal,
        // A read token may compare, and can change nothing.
        Err(error) if error.code == Code::PermissionDenied => None,
        Err(error) => return Err(result_of_call(&error).into()),
    };
    let Some(wire::ChangeRefusal {
        index,
        field,
        reason,
    }) = refusal
    else {
        return Ok(());
    };
    Err(RolloutResult::Refused(match sources.get(index as usize) {
        Some(Source::Service(service)) => service.refusal(&field, &reason).to_string(),
        Some(Source::Other(source)) => format!("{source}: {reason}"),
        None => reason,
    })
    .into())
}

fn changes<'a>(
    desired: &DesiredStack,
    plan: &'a Plan,
    prune: bool,
    images: Option<ImageOptions<'_>>,
) -> anyhow::Result<Vec<(Source<'a>, Change)>> {
    let (mut changes, mut draft) = (Vec::new(), plan.clone());
    for left in plan.left_over.iter().filter(|_| prune) {
        let source = Source::Other(format!("service {}", left.spec.name));
        changes.push((source, Change::RemoveService(left.id.to_bytes())));
    }
    for spec in &plan.networks {
        let id = NetworkId::new(rand::random());
        draft.record_network(&spec.name, id);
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
        changes.push((
            Source::Other(format!("{at}network {}", spec.name)),
            Change::Network(network),
        ));
    }
    for step in plan.files.iter().filter(|step| !step.same) {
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
            changing: plan.changing().iter().map(|id| id.to_bytes()).collect(),
        };
        changes.push((
            Source::Other(format!("{}: {kind} {}", wanted.at, wanted.name)),
            Change::File(file),
        ));
    }
    for step in plan.services.iter().filter(|step| !step.same) {
        let Some(mut spec) = draft.bind(&step.wanted, step.present.as_ref()) else {
            continue;
        };
        let origin = match images {
            Some(images) => {
                origin::follow_tag(images, step, &mut spec);
                origin::of(images, &spec)?
            }
            None => Origin {
                auth: None,
                no_resolve_image: true,
            },
        };
        let service = wire::PlannedService {
            spec: Some((&spec).into()),
            registry_auth: origin.auth,
            no_resolve_image: origin.no_resolve_image,
        };
        let change = Change::Service(Box::new(service));
        changes.push((Source::Service(&step.wanted), change));
    }
    Ok(changes)
}
