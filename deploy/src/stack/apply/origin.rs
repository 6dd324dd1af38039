//! Decides when the image tags of a stack are resolved, and with which registry logins.

use skep_proto::image::RegistryAuth;
use skep_proto::spec::ServiceSpec;
use skep_proto::wire;

use crate::stack::plan::Step;

/// When a manager resolves an image tag to a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResolveImage {
    /// At each deploy.
    Always,
    /// When the service is new or its image name has changed.
    Changed,
    /// Never; each node resolves the tag itself.
    Never,
}

/// Returns the login for the registry of the named image, if there is one.
pub type LoginLookup<'a> = dyn Fn(&str) -> anyhow::Result<Option<RegistryAuth>> + Sync + 'a;

/// How the images of a stack are resolved.
#[derive(Clone, Copy)]
pub struct ImageOptions<'a> {
    /// When tags are resolved.
    pub resolve: ResolveImage,
    /// The source of the logins to send to the nodes; `None` sends none.
    pub logins: Option<&'a LoginLookup<'a>>,
}

/// How the image of one service is resolved.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The login for its registry.
    pub auth: Option<wire::RegistryAuth>,
    /// Whether each node resolves the tag itself.
    pub no_resolve_image: bool,
}

/// Returns the resolution options for the image of `spec`. As in Docker, a registry without a stored login is queried
/// anonymously: a stack may mix public and private images.
///
/// # Errors
/// Fails if the image name is invalid or the logins cannot be read.
pub fn of(images: ImageOptions<'_>, spec: &ServiceSpec) -> anyhow::Result<Origin> {
    let auth = match images.logins {
        Some(login_of) => login_of(&spec.task.container.image.name)?,
        None => None,
    };
    Ok(Origin {
        auth: auth.as_ref().map(wire::RegistryAuth::from),
        no_resolve_image: images.resolve == ResolveImage::Never,
    })
}

/// Returns whether an unchanged service needs its tag resolved or its login sent again.
pub fn needs_refresh(images: ImageOptions<'_>, step: &Step) -> bool {
    images.logins.is_some() || follows_tag(images, step)
}

/// Clears the image's digest if its tag is to be resolved again.
pub fn follow_tag(images: ImageOptions<'_>, step: &Step, spec: &mut ServiceSpec) {
    if follows_tag(images, step) {
        spec.task.container.image.digest = None;
    }
}

fn follows_tag(images: ImageOptions<'_>, step: &Step) -> bool {
    let image = &step.wanted.spec.task.container.image;
    let pinned = image.digest.is_some() || image.name.contains('@');
    images.resolve == ResolveImage::Always && !pinned
}
