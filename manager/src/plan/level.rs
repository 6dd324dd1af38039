//! Raises the cluster's feature level once all managers support a higher one, and rejects features above the current
//! level. Pure.

use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::level::{FIRST, Feature, KNOWN};
use skep_proto::node::Node;

use super::draft::Draft;
#[doc(hidden)]
pub use crate::compat::in_plan_level::*;
use crate::state::{Change, State};

/// Why a feature is not available yet.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FeatureUnavailable {
    /// Some managers do not support it.
    #[error(
        "{feature} need feature level {level}, and the cluster is at {at}: {managers} run a release that does not \
         support it; upgrade them to this release and try again"
    )]
    Managers {
        /// The feature.
        feature: Feature,
        /// The level that it requires.
        level: u32,
        /// The cluster's current level.
        at: u32,
        /// The outdated managers, with their releases.
        managers: String,
    },
    /// All managers support it, and the level is about to be raised.
    #[error(
        "{0} will be available in a moment, once the cluster's feature level has been raised; try again"
    )]
    Soon(Feature),
}

/// Checks that `state` has reached the level of `feature`.
///
/// # Errors
/// Fails with the reason why it has not.
pub fn reached(state: &State, feature: Feature) -> Result<(), FeatureUnavailable> {
    let at = state.cluster().map_or(FIRST, |it| it.feature_level);
    let level = feature.level();
    if at >= level {
        return Ok(());
    }
    let old = state
        .voices()
        .filter(|node| !node.description.knows(feature));
    let old: Vec<String> = old.map(|node| name(node)).collect();
    if old.is_empty() {
        return Err(FeatureUnavailable::Soon(feature));
    }
    Err(FeatureUnavailable::Managers {
        feature,
        level,
        at,
        managers: old.join(", "),
    })
}

/// Returns why a node that supports only `level` cannot become a manager of `cluster`, if so: it would halt at the
/// first change that it does not understand.
pub fn too_old_to_manage(cluster: &Cluster, level: u32) -> Option<String> {
    let at = cluster.feature_level;
    (level.max(FIRST) < at).then(|| {
        format!(
            "the cluster is at feature level {at}, but the skep release on that node supports at most {}: it can \
             be a worker; to make it a manager, first upgrade it to the release of the other managers",
            level.max(FIRST)
        )
    })
}

/// The level never goes down: once it is raised, a manager with a lower level cannot join.
pub(super) fn raise(draft: &mut Draft<'_>) {
    let Some(cluster) = draft.state.cluster().cloned() else {
        return;
    };
    if cluster.feature_level >= KNOWN {
        return;
    }
    let level_of = |node: &Arc<Node>| node.description.level.max(FIRST);
    let all = draft.state.voices().map(level_of).min();
    let level = all.unwrap_or(FIRST).min(KNOWN);
    if level > cluster.feature_level {
        draft.change(Change::PutCluster(Arc::new(Cluster {
            feature_level: level,
            ..Cluster::clone(&cluster)
        })));
    }
}

fn name(node: &Node) -> String {
    let description = &node.description;
    let release = match description.engine.as_str() {
        "" => "not heard of yet",
        release => release,
    };
    format!("{} ({release})", description.hostname)
}
