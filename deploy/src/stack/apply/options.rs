//! What the caller of a deploy chooses.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use super::origin::ImageOptions;
use skep_proto::wire::BuildSettings;

/// The options of a deploy.
#[derive(Clone, Copy)]
pub struct DeployOptions<'a> {
    /// Whether to remove the services that are no longer in the stack.
    pub prune: bool,
    /// How images are resolved.
    pub images: ImageOptions<'a>,
    /// Whether to return once the changes are submitted; dependencies are still waited for.
    pub detach: bool,
    /// When to stop waiting; the rollout continues.
    pub deadline: Option<Instant>,
}

/// What the history records about a deploy, and what a failure does.
#[derive(Clone, Debug)]
pub struct ReleaseOptions {
    /// Roll all services back if one fails.
    atomic: bool,
    /// Why it is made.
    pub reason: String,
    /// The commit of its files.
    pub commit: String,
    /// Of the services whose images it builds, by name.
    pub builds: BTreeMap<String, BuildSettings>,
    /// The ID of the first release that was begun with these options, for `Turn::resume`.
    pub(super) begun: Arc<OnceLock<Vec<u8>>>,
    /// Whether the managers have found no working release to return to.
    pub(super) has_no_fallback: Arc<OnceLock<bool>>,
}

impl ReleaseOptions {
    /// Returns the options of a release that has not begun.
    pub fn new(atomic: bool, reason: String, commit: String) -> Self {
        Self {
            atomic,
            reason,
            commit,
            builds: BTreeMap::new(),
            begun: Arc::default(),
            has_no_fallback: Arc::default(),
        }
    }

    /// Whether the user wants a failure to be rolled back.
    pub(super) fn asks_for_rollback(&self) -> bool {
        self.atomic
    }

    /// Whether a failure is rolled back, as far as is known yet.
    pub fn is_atomic(&self) -> bool {
        self.atomic && self.has_no_fallback.get() != Some(&true)
    }
}
