//! Finds the writers whose data a service only reads. Its tasks follow them. Pure.

use std::path::Path;

use skep_proto::backup::is_bind;
use skep_proto::ids::NodeId;
use skep_proto::service::Service;
use skep_proto::spec::Mount;

use super::Subject;
use crate::state::State;

/// Returns the source of a mount with the nodes of its writers, if the service expects their data there.
///
/// Replicas often mount a volume writable although they only read it. So they also expect the data of a single writer.
pub(in crate::plan) fn writers_of<'a>(
    state: &State,
    service: &Service,
    mount: &'a Mount,
) -> Option<(&'a str, Vec<NodeId>)> {
    let source = mount.data_source()?;
    // A directory is also written through one that it is in.
    let mut names = Path::new(source).ancestors().filter_map(Path::to_str);
    names.find_map(|name| writers_of_name(state, service, mount, name))
}

fn writers_of_name<'a>(
    state: &State,
    service: &Service,
    mount: &Mount,
    name: &'a str,
) -> Option<(&'a str, Vec<NodeId>)> {
    let volume = state.volume(name)?;
    let has_single_writer = || {
        let mounted = volume
            .mounts
            .iter()
            .map(|((user, _), mount)| (user, &mount.binding));
        let mut all = mounted.chain(&volume.users);
        all.any(|(user, binding)| {
            binding.writable && binding.exclusive && *user.service != service.spec.name
        })
    };
    let is_reader =
        mount.read_only || !is_bind(name) && !service.spec.is_per_slot(name) && has_single_writer();

    let nodes = is_reader.then(|| volume.writer_nodes(state, &service.spec.name, is_bind(name)))?;
    (!nodes.is_empty()).then_some((name, nodes))
}

/// Returns the first data that the tasks of a service follow, with its nodes.
pub(in crate::plan) fn followed<'a>(
    state: &State,
    service: &'a Service,
) -> Option<(&'a str, Vec<NodeId>)> {
    let mounts = service.spec.task.container.mounts.iter();
    let mut read = mounts.filter_map(|mount| writers_of(state, service, mount));
    read.find(|(_, nodes)| state.can_follow(service, nodes))
}

impl Subject<'_> {
    /// Returns the nodes of the writers, if this slot follows them for a volume.
    pub(in crate::plan) fn writer_of(&self, name: &str) -> Option<Vec<NodeId>> {
        let (_, nodes) =
            followed(self.state, self.service).filter(|(source, _)| *source == name)?;
        (!self.state.has_own_data(self.service, self.user.slot)).then_some(nodes)
    }
}
