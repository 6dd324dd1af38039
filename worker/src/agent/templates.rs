//! Expands a task's templates just before its container is created. Pure.

use std::borrow::Cow;
use std::sync::Arc;

use skep_proto::assignment::AssignedTask;
use skep_proto::expand::TemplateContext;
use skep_proto::spec::TaskSpec;
use skep_proto::validate::{self, Invalid};

/// Returns the task with its templates expanded. The result is validated like user input.
pub(super) fn expand_templates(task: &AssignedTask) -> Result<Cow<'_, AssignedTask>, Invalid> {
    let Some(filling) = TemplateContext::of(task) else {
        return Ok(Cow::Borrowed(task));
    };
    let container = filling.container(&task.spec.container)?;
    validate::container(&container)?;
    Ok(Cow::Owned(AssignedTask {
        spec: Arc::new(TaskSpec {
            container,
            ..TaskSpec::clone(&task.spec)
        }),
        ..task.clone()
    }))
}
