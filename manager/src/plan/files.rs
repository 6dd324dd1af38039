//! Lets old contents of secrets and configs go once no task has them and no rollback may return to them. Pure.

use super::draft::Draft;
use crate::state::Change;

pub(super) fn drop_unused(draft: &mut Draft<'_>) {
    let unused: Vec<_> = draft
        .state
        .superseded()
        .filter(|(file, revision)| {
            let restorable = draft
                .state
                .file(*file)
                .is_some_and(|it| it.restorable(*revision));
            // Check the base too: a task that this pass stops keeps its content until that is committed.
            !restorable
                && !draft.base.content_used(*file, *revision)
                && !draft.state.content_used(*file, *revision)
        })
        .collect();
    for (file, revision) in unused {
        draft.change(Change::DropContent { file, revision });
    }
}
