//! What a stack token may do in a build. The daemon runs builds, and asks here.

use skep_proto::image::ImageRef;
use tonic::Status;

use super::Access;
use super::reach::{Kind, Reach};
use crate::state::State;

pub(super) fn network_reach(name: &str) -> Reach {
    Reach::new(Kind::Setting, format!("build.network:{name}"))
}

pub(super) fn base(name: &str) -> ImageRef {
    ImageRef {
        name: name.to_owned(),
        digest: None,
    }
}

/// The limits of a build that a stack token has requested.
pub struct BuildAccess {
    state: State,
    actor: String,
    stacks: String,
}

impl BuildAccess {
    /// Returns `None` if `actor` has no limits.
    ///
    /// # Errors
    /// Fails if its token was revoked.
    pub fn of(state: State, actor: &str) -> Result<Option<Self>, Status> {
        let stacks = Access::of(&state, actor)?
            .grant
            .map(|grant| grant.stacks.join(","));
        Ok(stacks.map(|stacks| Self {
            state,
            actor: actor.to_owned(),
            stacks,
        }))
    }

    /// Returns a name that is the same for tokens that may share a build cache.
    pub fn cache_name(&self) -> &str {
        &self.stacks
    }

    /// Checks the names of the new image.
    ///
    /// # Errors
    /// Fails if there is none, or one is not the stack's.
    pub fn check_tags(&self, tags: &[String]) -> Result<(), Status> {
        let access = Access::of(&self.state, &self.actor)?;
        access.require(
            !tags.is_empty(),
            "an image without a name; add --tag STACK_NAME",
        )?;
        tags.iter()
            .try_for_each(|tag| access.check_reach(access.build_reach(tag)))
    }

    /// Checks an image that the build reads.
    ///
    /// # Errors
    /// Fails if the token may not use it.
    pub fn check_base(&self, name: &str) -> Result<(), Status> {
        Access::of(&self.state, &self.actor)?.check_image(&base(name))
    }

    /// Checks that the build may use a network besides the default bridge, such as `host`.
    ///
    /// # Errors
    /// Fails unless the token allows it.
    pub fn check_network(&self, name: &str) -> Result<(), Status> {
        Access::of(&self.state, &self.actor)?.check_reach(Some(network_reach(name)))
    }
}
