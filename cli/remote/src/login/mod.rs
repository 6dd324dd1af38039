//! Registry credentials, stored in Docker's configuration file or its credential helpers so that skep and Docker share
//! them.

mod file;

use skep_image::registry::Reference;
use skep_proto::image::RegistryAuth;

pub(crate) use file::{Logins, registry};

/// Returns the credentials for an image's registry, if any.
///
/// # Errors
/// Fails if the image name is invalid, or the file or helper cannot be read.
pub(crate) fn of_image(image: &str) -> anyhow::Result<Option<RegistryAuth>> {
    let reference = Reference::parse(image)?;
    Logins::open()?.get(&reference.registry)
}

#[cfg(test)]
mod tests;
