//! A service patch as a message, in which the spec is written once.

use std::sync::Arc;

use skep_proto::service::Service;
use skep_proto::wire::{self, WireError, message, with_auth};

use crate::state::ServicePatch;

pub(super) fn write(patch: &ServicePatch) -> wire::ServicePatch {
    let mut service = with_auth(&patch.service);
    for revision in &mut service.history {
        revision
            .spec
            .take_if(|it| Some(&*it) == service.spec.as_ref());
    }
    let templates = patch.service.templates.iter();
    let same = templates.filter(|(_, spec)| ***spec == patch.service.spec.task);
    let templates_from_spec: Vec<u64> = same.map(|(number, _)| *number).collect();
    for number in &templates_from_spec {
        service.templates.remove(number);
    }
    wire::ServicePatch {
        service: Some(service),
        kept_revisions: patch.kept_revisions.clone(),
        abandoned_revisions: patch.abandoned_revisions.clone(),
        kept_templates: patch.kept_templates.clone(),
        templates_from_spec,
    }
}

pub(super) fn read(mut from: wire::ServicePatch) -> Result<ServicePatch, WireError> {
    if let Some(service) = &mut from.service {
        for revision in service.history.iter_mut().filter(|it| it.spec.is_none()) {
            revision.spec.clone_from(&service.spec);
        }
    }
    let mut service: Service = message(from.service, "patch_service.service")?;
    for revision in service.history.iter_mut() {
        if revision.spec == service.spec {
            revision.spec = service.spec.clone();
        }
    }
    let task = Arc::new(service.spec.task.clone());
    let templates = from.templates_from_spec.into_iter();
    service
        .templates
        .extend(templates.map(|number| (number, task.clone())));
    Ok(ServicePatch {
        service,
        kept_revisions: from.kept_revisions,
        abandoned_revisions: from.abandoned_revisions,
        kept_templates: from.kept_templates,
    })
}
