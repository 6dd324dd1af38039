//! Decides which nodes keep the images that a failover needs. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::host_problem::HostProblem;
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::image::{BUILT_IN, Digest};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::task::TaskState;

pub(crate) use crate::plan::own_images::cluster_only;
use crate::plan::suitability;
use crate::plan::{Liveness, SessionState};
use crate::state::State;

/// The copies that the cluster keeps of such an image.
pub const COPIES: usize = 2;

/// Returns the images that get a second copy, each with its services. Those from a registry get one too, because the
/// registry may be down or the login may have expired when a node fails.
pub(crate) fn for_failover(state: &State) -> BTreeMap<Digest, Vec<ServiceId>> {
    let mut found = cluster_only(state);
    for service in state.services().filter(|service| service.removed.is_none()) {
        let container = &service.spec.task.container;
        let fails_over =
            service.spec.mode.replicas() > Some(0) && service.spec.options().has_spare_image;
        if let Some(digest) = container
            .image
            .digest
            .filter(|_| fails_over && container.image.name != BUILT_IN)
        {
            let users = found.entry(digest).or_default();
            if !users.contains(&service.id) {
                users.push(service.id);
            }
        }
    }
    found
}

/// Returns the images that services would roll back to, and that were built, loaded or imported. They get no spare copy,
/// but no registry could replace a pruned one.
pub(crate) fn cluster_only_rollbacks(state: &State) -> BTreeSet<Digest> {
    let named: BTreeSet<Digest> = state.images().map(|image| image.digest).collect();
    let services = state.services().filter(|service| service.removed.is_none());
    let targets = services.filter_map(|service| service.previous_version());

    let mut found = BTreeSet::new();
    for image in targets.map(|revision| &revision.spec.task.container.image) {
        let is_own = |digest: &Digest| named.contains(digest) || state.image(&image.name).is_some();
        found.extend(image.digest.filter(is_own));
    }
    found
}

/// The leader's attempt to copy an image to a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Attempt {
    Running,
    Failed,
    /// It failed long enough ago to be repeated, unless another node has not been tried.
    Due,
}

/// One image, and where it is.
pub struct Placement<'a> {
    pub state: &'a State,
    pub seen: &'a Liveness,
    pub image: Digest,
    /// The services that use it.
    pub services: &'a [ServiceId],
}

/// A drained node is about to be shut down or removed, so its copy counts only if no other node can have one.
fn is_drained(node: &Node) -> bool {
    matches!(
        node.spec.availability,
        Availability::Drain | Availability::Surge
    )
}

impl Placement<'_> {
    fn up(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.state.nodes().map(|it| &**it);
        nodes.filter(|it| it.status.state == NodeState::Up)
    }

    fn holds(&self, node: &Node) -> bool {
        let heard = self.seen.nodes.get(&node.id);
        heard.is_some_and(|it| it.images.contains(&self.image))
    }

    fn image_count(&self, node: &Node) -> usize {
        self.seen
            .nodes
            .get(&node.id)
            .map_or(0, |it| it.images.len())
    }

    /// Returns the nodes that need the image anyway.
    fn with_tasks(&self) -> BTreeSet<NodeId> {
        let tasks = self.services.iter().flat_map(|it| self.state.tasks_of(*it));
        let tasks = tasks.filter(|it| it.desired == TaskState::Running);
        tasks.filter_map(|it| it.node).collect()
    }

    /// Returns the holders that must keep their copy. Every node gets the same result, so several can prune at once.
    pub fn keepers(&self) -> Vec<&Node> {
        let busy = self.with_tasks();
        let mut holders: Vec<&Node> = self.up().filter(|it| self.holds(it)).collect();
        holders.sort_by_key(|it| (is_drained(it), !busy.contains(&it.id), it.id));
        holders.truncate(COPIES);
        holders
    }

    /// Returns whether `node` must keep its copy, even if the leader has not heard of that yet.
    pub fn is_kept_on(&self, node: NodeId) -> bool {
        let keepers = self.keepers();
        keepers.len() < COPIES || keepers.iter().any(|it| it.id == node)
    }

    /// Returns whether every node that is up has reported its images; each has at least the built-in one.
    pub fn is_known(&self) -> bool {
        self.up().all(|it| self.image_count(it) > 0)
    }

    /// Whether a node could run one of the services, and has the disk space for a copy that a registry could replace.
    pub(crate) fn is_useful_on(&self, node: &Node) -> bool {
        let mut services = self
            .services
            .iter()
            .filter_map(|id| self.state.service(*id));
        !is_drained(node)
            && !node
                .description
                .labels
                .contains_key(HostProblem::DiskSpace.label())
            && services.any(|service| suitability::unsuitable(&service.spec.task, node).is_none())
    }

    /// Returns the nodes that are to fetch the image.
    pub fn targets(&self, attempt: &dyn Fn(NodeId) -> Option<Attempt>) -> Vec<NodeId> {
        let mut lasting = self.up().filter(|it| self.holds(it) && !is_drained(it));
        if lasting.nth(COPIES - 1).is_some() || !self.up().any(|it| self.holds(it)) {
            return Vec::new();
        }
        let can_fetch = |node: &Node| {
            let heard = self.seen.nodes.get(&node.id);
            heard.is_some_and(|it| it.session == SessionState::Open)
                && !suitability::is_outdated(node)
                && attempt(node.id) != Some(Attempt::Failed)
        };
        let busy = self.with_tasks();
        let mut nodes = Vec::from_iter(self.up().filter(|it| self.holds(it) || can_fetch(it)));
        nodes.sort_by_cached_key(|it| {
            let effort = (
                !self.holds(it),
                attempt(it.id) != Some(Attempt::Running),
                attempt(it.id) == Some(Attempt::Due),
                !busy.contains(&it.id),
                !self.is_useful_on(it),
            );
            (is_drained(it), effort, self.image_count(it), it.id)
        });
        let chosen = nodes.into_iter().take(COPIES);
        chosen
            .filter(|it| !self.holds(it))
            .map(|it| it.id)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::image::Image;
    use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};

    use super::*;
    use crate::builders;
    use crate::state::{Change, Entry};

    const IMAGE: Digest = Digest([1; 32]);
    const OTHER: Digest = Digest([2; 32]);

    fn state_of(changes: Vec<Change>) -> State {
        let mut state = State::default();
        let entry = Entry {
            changes,
            ..Entry::default()
        };
        state.apply(1, &entry);
        state
    }

    /// Each word is a node: it `h`olds the image, is `d`rained, is down (`x`), is `o`ld, has `f`ailed, may `r`etry, or
    /// is `c`opying.
    fn decide(nodes: &str) -> (Vec<u128>, Vec<u128>) {
        let nodes = Vec::from_iter((1..).map(NodeId::new).zip(nodes.split(' ')));
        let (mut seen, mut changes) = (Liveness::default(), Vec::new());
        for (id, marks) in &nodes {
            let mut node = builders::node(*id);
            node.description.level = if marks.contains('o') { 8 } else { 9 };
            if marks.contains('d') {
                node.spec.availability = Availability::Drain;
            }
            if marks.contains('x') {
                node.status.state = NodeState::Down;
            }
            let heard = seen.nodes.entry(*id).or_default();
            heard.session = SessionState::Open;
            heard.images = Arc::new([if marks.contains('h') { IMAGE } else { OTHER }].into());
            changes.push(Change::PutNode(Arc::new(node)));
        }
        let placement = Placement {
            state: &state_of(changes),
            seen: &seen,
            image: IMAGE,
            services: &[],
        };
        let attempt = |node| match *nodes.iter().find(|it| it.0 == node)? {
            (_, "f") => Some(Attempt::Failed),
            (_, "r") => Some(Attempt::Due),
            (_, "c") => Some(Attempt::Running),
            _ => None,
        };
        let holders = nodes.iter().filter(|it| it.1.contains('h'));
        let kept = holders.filter(|it| placement.is_kept_on(it.0));
        let targets = placement.targets(&attempt).into_iter();
        (
            targets.map(|it| it.bits()).collect(),
            kept.map(|it| it.0.bits()).collect(),
        )
    }

    #[test]
    fn two_nodes_that_stay_keep_an_image() {
        let cases: [(&str, &[u128], &[u128]); 13] = [
            ("h", &[], &[1]),
            ("h - -", &[2], &[1]),
            ("h h h", &[], &[1, 2]),
            ("h hx -", &[3], &[1, 2]),
            ("hx - -", &[], &[1]),
            ("hd h -", &[3], &[1, 2]),
            ("hd - -", &[2, 3], &[1]),
            ("hd h h", &[], &[2, 3]),
            ("h d", &[2], &[1]),
            ("h o f x -", &[5], &[1]),
            ("h r -", &[3], &[1]),
            ("h f r", &[3], &[1]),
            ("h - c", &[3], &[1]),
        ];
        for (nodes, targets, kept) in cases {
            assert_eq!(decide(nodes), (targets.to_vec(), kept.to_vec()), "{nodes}");
        }
    }

    #[test]
    fn an_image_from_a_registry_gets_a_spare_copy_unless_its_service_declines() {
        for (value, expected) in [(None, true), (Some("keep"), true), (Some("none"), false)] {
            let mut container = ContainerSpec::new("localhost/web:1");
            container.image.digest = Some(IMAGE);
            let mut spec = ServiceSpec::new("web", TaskSpec::new(container));
            spec.labels
                .extend(value.map(|value| ("skep.spare-image".to_owned(), value.to_owned())));
            let service = builders::service(ServiceId::new(1), spec);

            let state = state_of(vec![Change::PutService(Arc::new(service))]);
            assert_eq!(
                for_failover(&state).contains_key(&IMAGE),
                expected,
                "{value:?}"
            );
        }
    }

    #[test]
    fn an_image_is_the_clusters_own_by_its_name_or_its_digest() {
        for (used, named, digest, expected) in [
            ("web:1", "web:1", IMAGE, true),
            ("web:1", "web:1", OTHER, true),
            ("web:1", "copy:1", IMAGE, true),
            ("web:1", "web:2", OTHER, false),
            (BUILT_IN, BUILT_IN, IMAGE, false),
        ] {
            let mut container = ContainerSpec::new(used);
            container.image.digest = Some(IMAGE);
            let spec = ServiceSpec::new("web", TaskSpec::new(container));
            let image = Image {
                name: named.to_owned(),
                digest,
                size: 1,
                named_by: None,
            };
            let state = state_of(vec![
                Change::PutService(Arc::new(builders::service(ServiceId::new(1), spec))),
                Change::PutImage(Arc::new(image)),
            ]);
            assert_eq!(
                cluster_only(&state).contains_key(&IMAGE),
                expected,
                "{named}"
            );
        }
    }
}
