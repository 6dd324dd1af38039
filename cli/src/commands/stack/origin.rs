//! Implements `--resolve-image` and `--with-registry-auth` for the images of a stack.

use skep_deploy::stack::Step;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire::v1;

use super::args::{OriginArgs, ResolveArg};
use crate::login;

/// How the image of one service is resolved.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The login for its registry.
    pub auth: Option<v1::RegistryAuth>,
    /// Whether each node resolves the tag itself.
    pub no_resolve_image: bool,
}

/// Returns the resolution options for the image of `spec`. As in Docker, a registry without a stored login is queried
/// anonymously: a stack may mix public and private images.
///
/// # Errors
/// Fails if the image name is invalid or the logins cannot be read.
pub fn of(args: &OriginArgs, spec: &ServiceSpec) -> anyhow::Result<Origin> {
    let auth = match args.with_registry_auth {
        true => login::of_image(&spec.task.container.image.name)?,
        false => None,
    };
    Ok(Origin {
        auth: auth.as_ref().map(v1::RegistryAuth::from),
        no_resolve_image: args.resolve_image == ResolveArg::Never,
    })
}

/// Returns whether an unchanged service needs its tag resolved or its login sent again.
pub fn needs_refresh(args: &OriginArgs, step: &Step) -> bool {
    args.with_registry_auth || follows_tag(args, step)
}

/// Clears the image's digest if its tag is to be resolved again.
pub fn follow_tag(args: &OriginArgs, step: &Step, spec: &mut ServiceSpec) {
    if follows_tag(args, step) {
        spec.task.container.image.digest = None;
    }
}

fn follows_tag(args: &OriginArgs, step: &Step) -> bool {
    let image = &step.wanted.spec.task.container.image;
    let pinned = image.digest.is_some() || image.name.contains('@');
    args.resolve_image == ResolveArg::Always && !pinned
}
