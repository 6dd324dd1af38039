//! Registry credentials, stored in Docker's configuration file or its credential helpers so that skep and Docker share
//! them.

mod command;
mod credential_helper;
mod file;

use skep_image::registry::{Reference, normal};
use skep_proto::image::RegistryAuth;
use skep_proto::spec::PullPolicy;
use skep_proto::wire::v1;

use crate::commands::image::args::{OriginArgs, PullArg};

pub use command::{log_in, log_out};
use file::Logins;

/// Returns the credentials for an image's registry, if any.
///
/// # Errors
/// Fails if the image name is invalid, or the file or helper cannot be read.
pub fn of_image(image: &str) -> anyhow::Result<Option<RegistryAuth>> {
    let reference = Reference::parse(image)?;
    Logins::open()?.get(&reference.registry)
}

/// Returns the credentials to send with a service's image in `service create` and `service update`. As in Docker, a
/// registry without stored credentials is accessed anonymously.
///
/// # Errors
/// Fails if the image name is invalid, or the credentials cannot be read.
pub fn for_image(image: &str, origin: &OriginArgs) -> anyhow::Result<Option<v1::RegistryAuth>> {
    if !origin.with_registry_auth {
        return Ok(None);
    }
    Ok(of_image(image)?.as_ref().map(v1::RegistryAuth::from))
}

/// Converts `--pull` to a pull policy; the default is Docker's.
pub fn policy(pull: Option<PullArg>) -> PullPolicy {
    match pull {
        None | Some(PullArg::Missing) => PullPolicy::Missing,
        Some(PullArg::Always) => PullPolicy::Always,
        Some(PullArg::Never) => PullPolicy::Never,
    }
}

/// Normalizes a registry given by the user, removing the scheme and path.
fn registry(typed: Option<&str>) -> String {
    let bare = typed.unwrap_or("docker.io");
    let bare = bare
        .strip_prefix("https://")
        .or_else(|| bare.strip_prefix("http://"))
        .unwrap_or(bare);
    normal(bare.split('/').next().unwrap_or(bare)).to_owned()
}

#[cfg(test)]
mod tests;
