//! The feature levels of the cluster and of its nodes: when the cluster's level rises, and which nodes are too old. Pure.

use std::sync::Arc;

use skep_proto::cluster::Cluster;
use skep_proto::level::{KNOWN, MINIMUM, MINIMUM_VERSION};
use skep_proto::node::Node;

use super::draft::Draft;
use super::suitability::is_outdated;
use crate::state::{Change, Entry, State, VolumeOperation};

/// Why a state that an old release has stored cannot be changed yet.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UpgradePending {
    /// These managers would misread what this release writes, or have not reported otherwise.
    #[error(
        "the cluster accepts no changes until all managers run skep {MINIMUM_VERSION} or later: upgrade and start {}",
        .0.join(", ")
    )]
    Managers(Vec<String>),
    /// The leader is about to upgrade the state.
    #[error("the cluster's state is being upgraded; try again")]
    Soon,
}

/// Checks that this release may change `state`. An empty state needs no upgrade.
///
/// # Errors
/// Fails until the entry of [`upgrade`] has been applied.
pub fn check(state: &State) -> Result<(), UpgradePending> {
    let is_current =
        |cluster: &Arc<Cluster>| cluster.feature_level >= MINIMUM && state.records_volumes();
    if state.cluster().is_none_or(is_current) {
        return Ok(());
    }

    let old = state
        .voices()
        .filter(|node| !node.description.is_supported());
    let old = Vec::from_iter(old.map(|node| name_with_release(node)));
    if old.is_empty() {
        Err(UpgradePending::Soon)
    } else {
        Err(UpgradePending::Managers(old))
    }
}

/// Returns the entry that brings the state of an old release to a supported level, once all managers can read it.
pub fn upgrade(state: &State) -> Option<Entry> {
    if check(state) != Err(UpgradePending::Soon) {
        return None;
    }
    Some(Entry::atomic(Vec::from_iter(raised(state))).with(migrations(state)))
}

/// Returns the changes that go with raising the level of `state` to a supported one.
pub(crate) fn migrations(state: &State) -> Vec<Change> {
    let enable = VolumeOperation::Enable(None);
    Vec::from_iter((!state.records_volumes()).then(|| enable.into()))
}

pub(super) fn raise(draft: &mut Draft<'_>) {
    if let Some(change) = raised(&draft.state) {
        draft.change(change);
    }
}

/// Returns the change to the highest level that all managers support. The level never goes down: once it is raised, a
/// manager with a lower level cannot join.
fn raised(state: &State) -> Option<Change> {
    let cluster = state
        .cluster()
        .filter(|cluster| cluster.feature_level < KNOWN)?;
    let levels = state.voices().map(|node| node.description.level);
    let feature_level = levels.min()?.min(KNOWN);
    (feature_level > cluster.feature_level).then(|| {
        Change::PutCluster(Arc::new(Cluster {
            feature_level,
            ..Cluster::clone(cluster)
        }))
    })
}

/// Returns why a node that supports only `level` cannot join a cluster, if so.
pub fn too_old_to_join(level: u32) -> Option<String> {
    (level < MINIMUM).then(|| {
        format!("the skep release on that node is too old for this cluster: upgrade it to skep {MINIMUM_VERSION} or later")
    })
}

/// Returns why a node that supports only `level` cannot become a manager of `cluster`, if so: it would halt at the
/// first change that it does not understand.
pub fn too_old_to_manage(cluster: &Cluster, level: u32) -> Option<String> {
    let at = cluster.feature_level;
    too_old_to_join(level).or_else(|| {
        (level < at).then(|| {
            format!(
                "the cluster is at feature level {at}, but the skep release on that node supports at most {level}: it can \
                 be a worker; to make it a manager, first upgrade it to the release of the other managers"
            )
        })
    })
}

/// Returns the refusal for work on a node that [`is_outdated`].
pub(crate) fn outdated_reason(node: &Node) -> Option<String> {
    let host = &node.description.hostname;
    is_outdated(node)
        .then(|| format!("node {host} runs a release older than {MINIMUM_VERSION}; upgrade it"))
}

fn name_with_release(node: &Node) -> String {
    let description = &node.description;
    let release = match description.engine.as_str() {
        "" => "not heard of yet",
        release => release,
    };
    format!("{} ({release})", description.hostname)
}
