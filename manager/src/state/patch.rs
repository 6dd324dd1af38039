//! Writes a service as a patch of the stored one, so that the size of a change does not depend on its history. Pure.

use std::collections::BTreeMap;

use skep_proto::service::{Revision, Service};

/// A service without the revisions and templates that are stored already.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServicePatch {
    /// The service, with only its new revisions and templates.
    pub service: Service,
    /// Numbers of the stored revisions that it keeps.
    pub kept_revisions: Vec<u64>,
    /// Those of them that it marks as abandoned.
    pub abandoned_revisions: Vec<u64>,
    /// Numbers of the stored templates that it keeps.
    pub kept_templates: Vec<u64>,
}

impl ServicePatch {
    pub(super) fn between(old: Option<&Service>, mut service: Service) -> Self {
        service.condition = None;
        let (mut kept_revisions, mut kept_templates) = (Vec::new(), Vec::new());
        // A patch of an outdated version is rejected as stale. Keep it small, because a size error would not be
        // retried.
        let stale = old.map_or(service.version != 0, |old| old.version > service.version);
        let mut abandoned_revisions = Vec::new();
        service.history.retain(|revision| {
            let before = old.and_then(|old| old.kept(revision.number));
            let marked = before
                .filter(|it| revision.abandoned && !it.abandoned)
                .map(|it| Revision {
                    abandoned: true,
                    ..it.clone()
                });
            let marked = marked.as_ref() == Some(revision);
            let stored = stale || marked || before == Some(revision);
            abandoned_revisions.extend(marked.then_some(revision.number));
            kept_revisions.extend(stored.then_some(revision.number));
            !stored
        });
        service.templates.retain(|number, spec| {
            let stored = stale || old.and_then(|old| old.templates.get(number)) == Some(spec);
            kept_templates.extend(stored.then_some(*number));
            !stored
        });
        Self {
            service,
            kept_revisions,
            abandoned_revisions,
            kept_templates,
        }
    }

    /// The whole service, with what the patch keeps of `old`.
    pub(super) fn applied_to(&self, old: Option<&Service>) -> Service {
        let mut new = self.service.clone();
        let Some(old) = old else { return new };
        let revisions = self.kept_revisions.iter().filter_map(|it| old.kept(*it));
        new.history.extend(revisions.map(|it| Revision {
            abandoned: it.abandoned || self.abandoned_revisions.contains(&it.number),
            ..it.clone()
        }));
        new.history.sort_by_key(|revision| revision.number);
        let kept = self.kept_templates.iter();
        let kept = kept.filter_map(|number| Some((*number, old.templates.get(number)?.clone())));
        new.templates.append(&mut kept.collect::<BTreeMap<_, _>>());
        if new.spec == old.spec {
            // Share it with the revision that holds it.
            new.spec = old.spec.clone();
        }
        new
    }
}
