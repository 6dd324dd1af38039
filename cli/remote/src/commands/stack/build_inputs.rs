//! Opens what the build of a service reads.

use skep_deploy::stack::ServiceBuild;

use crate::commands::build::context;

/// Returns the Dockerfile and the context of a build.
pub(super) fn open(build: &ServiceBuild) -> anyhow::Result<context::Inputs> {
    let Some(text) = &build.dockerfile_inline else {
        return context::open(&build.context, build.dockerfile().as_deref());
    };
    Ok(context::Inputs {
        dockerfile: "dockerfile_inline".to_owned(),
        dockerfile_text: Some(text.clone().into_bytes()),
        ..context::of_files(&build.context)?
    })
}
