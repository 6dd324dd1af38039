//! Says when the image tags of a stack are resolved, and with which registry logins.

use skep_proto::image::RegistryAuth;

use crate::stack::convert::ServiceBuild;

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
    /// The names of the services whose images do not exist yet, and are not resolved.
    pub unbuilt: &'a [String],
    /// The builds whose names and networks a dry run checks against the token.
    pub builds: &'a [ServiceBuild],
    /// The images that those builds read.
    pub bases: &'a [String],
    /// The stack whose images the services have taken.
    pub source: Option<&'a str>,
}
