//! Finds the secrets and configs that a rollback cannot restore. Pure.

use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use crate::state::{State, uses};

/// One warning for each secret and config whose content is not the one that `spec` ran with when the service last had it.
pub fn revoked(state: &State, old: &Service, spec: &ServiceSpec) -> Vec<String> {
    let newest_first = old.history.iter().rev();
    let until = newest_first
        .take_while(|it| it.spec.task != spec.task)
        .last();
    let returns = old.history.iter().any(|it| it.spec.task == spec.task);
    let Some(until) = until.filter(|_| returns) else {
        return Vec::new();
    };
    let lost = uses(&spec.task).filter_map(|(id, pinned)| {
        let (file, given) = (state.file(id)?, state.resolved_in(&spec.task, id, pinned)?);
        let dropped = Some(given) != pinned && file.resolve(pinned, |_| true) != given;
        let made = file.revisions.iter().find(|it| it.number == given)?.at;
        let overwritten = pinned.is_some_and(|it| it != given) && made > until.at;
        (dropped || overwritten).then(|| {
            format!(
                "{} \"{}\" keeps its new content (revision {given}): the content that this version ran with was \
                 revoked by a rotation or is no longer stored",
                id.kind(),
                file.spec.name
            )
        })
    });
    lost.collect()
}
