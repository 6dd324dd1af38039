//! The images that nodes keep when their disk fills up. Pure.

use std::collections::BTreeSet;

use skep_proto::image::{Digest, familiar};
use skep_proto::spec::{PullPolicy, TaskSpec};

use crate::state::State;

/// The images that services run or would roll back to, and those that users gave a name in the cluster.
#[derive(Default)]
pub(super) struct NeededImages {
    digests: BTreeSet<Digest>,
    /// Of images that a node resolves itself.
    names: BTreeSet<String>,
}

impl NeededImages {
    pub(super) fn of(state: &State) -> Self {
        let mut needed = Self::default();
        needed.digests.extend(state.images().map(|it| it.digest));
        for service in state.services().filter(|it| it.removed.is_none()) {
            let before = service.unfinished().and_then(|it| service.kept(it.from));
            let targets = [
                service.rollback_target(),
                service.previous_version(),
                before,
            ]
            .into_iter()
            .flatten();
            // Any other revision pulls its image again, unless it must not, or no registry has it.
            let unpullable = service.history.iter().filter(|revision| {
                let container = &revision.spec.task.container;
                container.pull == PullPolicy::Never || state.image(&container.image.name).is_some()
            });
            needed.add(&service.spec.task);
            for revision in targets.chain(unpullable) {
                needed.add(&revision.spec.task);
            }
        }
        needed
    }

    fn add(&mut self, spec: &TaskSpec) {
        let image = &spec.container.image;
        match image.digest {
            Some(digest) => self.digests.insert(digest),
            None => self.names.insert(familiar(&image.name)),
        };
    }

    /// Whether they include a node's image, which has `names` there.
    pub(super) fn contains(&self, digest: &Digest, names: &[String]) -> bool {
        self.digests.contains(digest) || names.iter().any(|it| self.names.contains(it))
    }
}
