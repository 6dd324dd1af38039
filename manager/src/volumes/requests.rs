//! Lists what the leader has to ask of nodes for the records to be complete. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::volume_plugin::{self, Scope};

use crate::decision::VolumeRequest;
use crate::plan::volume_home::{Home, Subject};
use crate::state::State;
use crate::state::legacy::Release;
use crate::state::volumes::{Presence, aside_name};

/// Volumes that one request asks about.
const MAX_NAMES: usize = 500;

/// Returns the copies on a node whose plugin has another scope now than when they were reported.
fn copies_with_another_scope<'a>(
    state: &'a State,
    node: &'a Node,
) -> impl Iterator<Item = &'a String> {
    let labels = &node.description.labels;
    // An outdated worker may report the scope at the volume's last use, so it would be asked again and again.
    let has_plugins =
        node.description.is_supported() && volume_plugin::on_node(labels).next().is_some();

    let names = has_plugins.then(|| state.volumes_on(node.id));
    names.into_iter().flatten().filter(move |name| {
        let copy = state
            .volume(name)
            .and_then(|volume| volume.copies.get(&node.id));
        copy.filter(|copy| copy.presence == Presence::Listed)
            .is_some_and(|copy| {
                let scope = copy
                    .plugin
                    .as_ref()
                    .and_then(|plugin| volume_plugin::scope_on(labels, plugin));
                scope.is_some_and(|scope| (scope == Scope::Global) != copy.shared)
            })
    })
}

/// Returns the next request for each node that is up and has one.
pub fn requests(state: &State) -> BTreeMap<NodeId, VolumeRequest> {
    let responds = |id: &NodeId| {
        let node = state.node(*id);
        node.is_some_and(|it| it.status.state == NodeState::Up && Release::of(it).reports_volumes())
    };
    // A restore or a promotion renames its copy itself, and what the node says until then is about the former one.
    let is_due = |(node, name): &&(NodeId, String)| {
        responds(node)
            && !skep_proto::backup::is_bind(name)
            && state.restore_into(*node, name).is_none()
            && state.promotion_into(*node, name).is_none()
    };
    let mut found = BTreeMap::new();
    for (node, name) in state.copies_to_set_aside().filter(is_due) {
        let copy = state.volume(name).and_then(|it| it.copies.get(node));
        if let Some(number) = copy.and_then(|it| it.set_aside) {
            let (name, new_name) = (name.clone(), aside_name(name, number));
            found.entry(*node).or_insert(VolumeRequest::SetAside {
                name,
                number,
                new_name,
            });
        }
    }
    let mut names: BTreeMap<NodeId, BTreeSet<String>> = BTreeMap::new();
    for (node, name) in state.unchecked_copies().filter(is_due) {
        names.entry(*node).or_default().insert(name.clone());
    }
    for node in state.nodes().filter(|node| responds(&node.id)) {
        for name in copies_with_another_scope(state, node) {
            names.entry(node.id).or_default().insert(name.clone());
        }
    }
    // A copy that was empty may have been filled since.
    for subject in state
        .pending()
        .filter_map(|task| Subject::of_task(state, task))
    {
        let Home::Ambiguous(name, nodes) = subject.home() else {
            continue;
        };
        let checked = |node: NodeId| state.volume(&name)?.copies.get(&node)?.checked;
        for node in nodes
            .iter()
            .filter(|it| responds(&it.id) && checked(it.id) < Some(subject.since))
        {
            names.entry(node.id).or_default().insert(name.clone());
        }
    }
    for (node, names) in names {
        let request = VolumeRequest::Inspect(names.into_iter().take(MAX_NAMES).collect());
        found.entry(node).or_insert(request);
    }
    let restored = state
        .volume_restore()
        .into_iter()
        .flat_map(|it| &it.pending);
    found.extend(
        restored
            .filter(|it| responds(it))
            .map(|it| (*it, VolumeRequest::InspectAll)),
    );
    found
}
