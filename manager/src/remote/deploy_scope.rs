//! The changes that a deploy token may make to a service: an image that matches its patterns, and a replica count in
//! its range. Pure.

use skep_proto::image::{Digest, ImageRef, familiar};
use skep_proto::spec::{ContainerSpec, Mode, PullPolicy, ServiceSpec};
use skep_proto::token::DeployScope;

use super::spec_diff::changed;
use crate::state::State;

/// The label that holds the image of a stack's service, as written in the stack files.
const IMAGE_LABEL: &str = "com.docker.stack.image";

/// A change that the token does not allow.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BoundsError {
    /// It changes fields that the token may not change.
    #[error("may change {allowed} of service \"{service}\" and nothing else; this changes {}", changed.join(", "))]
    Fields {
        /// The fields that the token may change.
        allowed: String,
        /// The service name.
        service: String,
        /// The changed fields, as command-line options.
        changed: Vec<&'static str>,
    },
    /// The image matches none of the token's patterns.
    #[error("may roll out {allowed} and not \"{image}\"")]
    Image {
        /// The patterns.
        allowed: String,
        /// The requested image.
        image: String,
    },
    /// A pre-update job, which can run an arbitrary command.
    #[error(
        "may not run jobs before updates (--before-update); create a token that may with: skep token create \
         --before-update"
    )]
    Job,
    /// A digest that could refer to any image.
    #[error("may not roll out \"{image}\" by its digest: {reason}")]
    Digest {
        /// The requested image.
        image: String,
        /// Why the digest is not allowed.
        reason: &'static str,
    },
    /// The replica count is out of range.
    #[error("may set {allowed} replicas of service \"{service}\", not {wanted}")]
    Replicas {
        /// The range.
        allowed: String,
        /// The service name.
        service: String,
        /// The requested count.
        wanted: u32,
    },
}

/// Checks that replacing `old` with `new` is within the token's bounds.
///
/// # Errors
/// Fails with the change that is not allowed.
pub fn check_update(
    bounds: &DeployScope,
    old: &ServiceSpec,
    new: &ServiceSpec,
) -> Result<(), BoundsError> {
    // The manager ignores the count that an autoscaled service is given.
    let mut new = new.clone();
    new.keep_autoscaled_count(Some(old));
    let (mut rest, new) = (new.clone(), &new);
    if !bounds.images.is_empty() {
        rest.task.container.image = old.task.container.image.clone();
        keep_label(old, new, &mut rest);
    }
    if let (Some(_), Mode::Replicated { .. }, Mode::Replicated { .. }) =
        (bounds.replicas, old.mode, new.mode)
    {
        rest.mode = old.mode;
    }
    if rest != *old {
        return Err(BoundsError::Fields {
            allowed: allowed(bounds),
            service: old.name.clone(),
            changed: changed(old, &rest),
        });
    }
    let image = &new.task.container.image;
    if *image != old.task.container.image {
        fits(bounds, image)?;
    }
    match (bounds.replicas, new.mode) {
        (Some(range), Mode::Replicated { replicas })
            if new.mode != old.mode && !range.has(replicas) =>
        {
            Err(BoundsError::Replicas {
                allowed: range.to_string(),
                service: old.name.clone(),
                wanted: replicas,
            })
        }
        _ => Ok(()),
    }
}

fn fits(bounds: &DeployScope, image: &ImageRef) -> Result<(), BoundsError> {
    if bounds.images.iter().any(|it| it.fits(&image.name)) {
        return Ok(());
    }
    let patterns: Vec<String> = bounds.images.iter().map(ToString::to_string).collect();
    Err(BoundsError::Image {
        allowed: patterns.join(", "),
        image: image.to_string(),
    })
}

/// Checks a job that runs before an update to `new`. Only its image is restricted, not its command.
///
/// # Errors
/// Fails with the change that is not allowed.
pub(crate) fn check_job(
    bounds: &DeployScope,
    state: &State,
    new: &ServiceSpec,
    image: &str,
    check: DigestCheck,
) -> Result<(), BoundsError> {
    if !bounds.jobs {
        return Err(BoundsError::Job);
    }
    let mut job = new.clone();
    job.task.container.image = ContainerSpec::new(image).image;
    fits(bounds, &job.task.container.image)?;
    check_digest(bounds, state, &job, check)
}

/// Stacks also write the image name to a label. The label may change if it matches the new image.
fn keep_label(old: &ServiceSpec, new: &ServiceSpec, rest: &mut ServiceSpec) {
    let says = new.labels.get(IMAGE_LABEL).map(|name| familiar(name));
    let is = familiar(&new.task.container.image.name);
    if let Some(had) = old.labels.get(IMAGE_LABEL)
        && says == Some(is)
    {
        rest.labels.insert(IMAGE_LABEL.to_owned(), had.clone());
    }
}

fn allowed(bounds: &DeployScope) -> String {
    match (bounds.images.is_empty(), bounds.replicas.is_some()) {
        (false, true) => "the image and the replicas",
        (false, false) => "the image",
        (true, _) => "the replicas",
    }
    .to_owned()
}

/// Checks that an explicit digest can only belong to the image's own repository. The registry verifies that, unless the
/// cluster already knows the digest or resolution is disabled.
///
/// # Errors
/// Fails if the digest could be that of any image.
pub(crate) fn check_digest(
    bounds: &DeployScope,
    state: &State,
    new: &ServiceSpec,
    check: DigestCheck,
) -> Result<(), BoundsError> {
    let image = &new.task.container.image;
    let Some(digest) = named(image) else {
        return Ok(());
    };
    let name = familiar(&image.name);
    let beyond = |reason| {
        let image = image.to_string();
        Err(BoundsError::Digest { image, reason })
    };
    let fitting = bounds.images.iter().filter(|it| it.fits(&name));
    if fitting.clone().all(|pattern| pattern.names_tags()) {
        return beyond(
            "the token allows only certain tags, and a digest has none; refer to the image by its tag",
        );
    }
    match digest {
        None => beyond("it is not a valid digest"),
        Some(_) if check == DigestCheck::Nobody || new.task.container.pull == PullPolicy::Never => {
            beyond(
                "no registry is asked to verify that it belongs to this image; refer to the image by its tag",
            )
        }
        Some(digest) => {
            // Names reported by workers are not trusted: the registry is queried for those.
            let brought = state.images().filter(|it| it.named_by.is_none());
            let mut same = brought.filter(|it| it.digest == digest).peekable();
            let foreign = same.peek().is_some() && !same.any(|it| it.name == name);
            if foreign {
                return beyond("the digest belongs to another image in the cluster");
            }
            Ok(())
        }
    }
}

/// Whether an image name is resolved at a registry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DigestCheck {
    /// The manager queries the registry.
    Registry,
    /// Not now: each node resolves the name later.
    Nobody,
}

/// Returns the digest in an image reference; `Some(None)` if it is malformed.
fn named(image: &ImageRef) -> Option<Option<Digest>> {
    let written = image.name.split_once('@');
    match (image.digest, written) {
        (Some(digest), _) => Some(Some(digest)),
        (None, Some((_, digest))) => Some(digest.parse().ok()),
        (None, None) => None,
    }
}
