//! Implements `--with-registry-auth` and `--pull`.

use skep_proto::spec::PullPolicy;
use skep_proto::wire;

use super::args::{OriginArgs, PullArg};
use crate::login::of_image;

/// Returns the credentials to send with a service's image in `service create` and `service update`. As in Docker, a
/// registry without stored credentials is accessed anonymously.
///
/// # Errors
/// Fails if the image name is invalid, or the credentials cannot be read.
pub(crate) fn for_image(
    image: &str,
    origin: &OriginArgs,
) -> anyhow::Result<Option<wire::RegistryAuth>> {
    if !origin.with_registry_auth {
        return Ok(None);
    }
    Ok(of_image(image)?.as_ref().map(wire::RegistryAuth::from))
}

/// Converts `--pull` to a pull policy; the default is Docker's.
pub(crate) fn policy(pull: Option<PullArg>) -> PullPolicy {
    match pull {
        None | Some(PullArg::Missing) => PullPolicy::Missing,
        Some(PullArg::Always) => PullPolicy::Always,
        Some(PullArg::Never) => PullPolicy::Never,
    }
}
