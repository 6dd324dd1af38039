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
    let registry = Reference::parse(image)?.registry;
    let logins = Logins::open()?;
    let auth = logins.get(&registry)?;

    // That of Amazon ECR reports each of its failures so. The image may be public, so the command goes on.
    if auth.is_none()
        && let Some(name) = logins
            .own_program(&registry)
            .filter(|name| !name.is_empty())
    {
        crate::output::notice(&format!(
            "Warning: the credential helper docker-credential-{name} has returned no login for {registry}, and its own log may say why"
        ));
    }
    Ok(auth)
}

#[cfg(test)]
mod tests;
