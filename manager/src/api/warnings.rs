//! Warnings about a service or network that is created or changed. Pure.

use std::sync::Arc;

use skep_proto::host_problem::HostProblem;
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::log::LogConfig;
use skep_proto::login::Logins;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, ServiceSpec};

use super::labels;
use crate::plan::{Author, lacks_encryption, new_service, revoked, silent_peers, volumes};
use crate::state::State;

const UNMONITORED: &str = "with an update monitor of 0s, a task that crashes after its start goes unnoticed and the \
                           rollout succeeds; set --update-monitor (update_config.monitor in a stack)";

/// The number of nodes that one message names.
const MAX_NAMED: usize = 5;

/// Warnings about a new service.
pub(super) fn of_new(state: &State, spec: &ServiceSpec) -> Vec<String> {
    let service = new_service(
        ServiceId::new(u128::MAX),
        Arc::new(spec.clone()),
        Logins::default(),
        Author::default(),
    );
    let mut warnings = labels::warnings(spec, None);
    warnings.extend(of_spec(state, &service));
    warnings.extend(volumes::left_behind(state, &service));
    warnings.extend(volumes::writer_on_each_node(state, &service));
    warnings.extend(of_backups(state, &service));
    warnings.extend(silent_peers::warning(state, &service));
    warnings.extend(crate::routes::warnings(state, &service));
    warnings.extend(crate::routes::withdrawal_warnings(state, spec, None));
    warnings.extend(of_hosts(state));
    warnings
}

fn of_spec(state: &State, service: &Service) -> Vec<String> {
    let spec = &*service.spec;
    let unmonitored = spec.update.monitor.is_zero() && !spec.mode.is_job();
    let log = LogConfig::of(spec.task.log.as_ref());
    let mut warnings = log.map(|it| it.warnings).unwrap_or_default();
    warnings.extend(unmonitored.then(|| UNMONITORED.to_owned()));
    warnings.extend(volumes::warnings(state, service));
    warnings
}

fn of_backups(state: &State, service: &Service) -> Vec<String> {
    let schedule = service.spec.options().backup.schedule.as_ref();
    schedule.map_or_else(Vec::new, |_| {
        crate::backups::sources::warnings(state, service)
    })
}

/// Warns that an autoscaled service did not get the requested replica count.
pub(super) fn of_count(requested: Mode, spec: &ServiceSpec) -> Option<String> {
    let (autoscale, replicas) = (spec.autoscale?, spec.mode.replicas()?);
    let name = &spec.name;
    (requested != spec.mode)
        .then(|| format!("{name} is autoscaled ({autoscale}), so it has {replicas} replicas"))
}

/// Warnings about the change from `old` to `new`.
pub(super) fn of_change(state: &State, old: &Service, new: &Service) -> Vec<String> {
    let replaces = !old.spec.same_tasks(&new.spec);
    let mut warnings = labels::warnings(&new.spec, Some(&old.spec));
    if replaces || old.spec.update.monitor != new.spec.update.monitor {
        warnings.extend(of_spec(state, new));
    } else if new.spec.mode.replicas() > old.spec.mode.replicas() {
        warnings.extend(volumes::empty_namesake(state, new));
    }
    warnings.extend(volumes::left_behind(state, new));
    if replaces || old.spec.labels != new.spec.labels {
        warnings.extend(volumes::writer_on_each_node(state, new));
        warnings.extend(of_backups(state, new));
    }
    warnings.extend(crate::routes::warnings(state, new));
    warnings.extend(crate::routes::withdrawal_warnings(
        state,
        &new.spec,
        Some(&old.spec),
    ));
    if replaces || new.spec.mode.replicas() > old.spec.mode.replicas() {
        warnings.extend(silent_peers::warning(state, new));
    }
    if replaces {
        warnings.extend(revoked(state, old, &new.spec));
        warnings.extend(volumes::hidden_image_files(state, old, new));
    }
    warnings.extend(of_hosts(state));
    warnings
}

/// Returns one warning for each problem that machines have. Any node that is up may publish a service's ports.
fn of_hosts(state: &State) -> Vec<String> {
    let warning = |kind: &HostProblem| {
        let up = state.nodes().filter(|it| !state.is_down(it.id));
        let affected = up.map(|it| &it.description);
        let affected =
            affected.filter_map(|it| Some((&*it.hostname, it.labels.get(kind.label())?)));
        let mut affected: Vec<(&str, &String)> = affected.collect();
        affected.sort();
        let ((first, found), others) = affected.split_first()?;
        let others = match others.len() {
            0 => String::new(),
            count => format!(" (and {count} more; see skep node ls)"),
        };
        Some(format!(
            "node {first}{others}: {kind}: {found}; for the fix, run there: skep check"
        ))
    };
    HostProblem::ALL.iter().filter_map(warning).collect()
}

/// Warnings about a new network.
pub(super) fn of_network(state: &State, network: NetworkId) -> Vec<String> {
    let nodes = state
        .is_encrypted(network)
        .then(|| nodes_without_encryption(state).1);
    let warning = nodes
        .flatten()
        .map(|nodes| format!("tasks on this network will not run on {nodes}"));
    warning.into_iter().collect()
}

/// Returns the number of nodes that cannot run encrypted networks, and a list of them with the reasons. A node that has
/// not described itself yet does not count.
pub(super) fn nodes_without_encryption(state: &State) -> (usize, Option<String>) {
    let described = state
        .nodes()
        .filter(|node| !node.description.engine.is_empty());
    let named = described.filter_map(|node| {
        let reason = lacks_encryption(node)?.text();
        Some(format!("{} ({reason})", node.description.hostname))
    });
    let mut named: Vec<String> = named.collect();
    let count = named.len();
    named.sort();
    if count > MAX_NAMED {
        named.truncate(MAX_NAMED);
        named.push(format!("and {} more", count.saturating_sub(MAX_NAMED)));
    }
    (count, (count > 0).then(|| named.join(", ")))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::ids::NodeId;
    use skep_proto::option::VOLUME_WRITERS;
    use skep_proto::spec::{ContainerSpec, Mount, MountSource, TaskSpec, VolumeUse};

    use super::*;
    use crate::plan::routes::fixture::state_with;
    use crate::state::{Change, Entry};

    #[test]
    fn one_writer_warns_that_it_does_not_protect_the_share_of_a_global_service() {
        let state = state_with(&[], &[]);
        let warns = |warnings: Vec<String>| warnings.join("\n").contains("one writer on each node");
        for (mode, is_share, expected) in [
            (Mode::Global, true, true),
            (Mode::GlobalJob, true, true),
            (Mode::Global, false, false),
            (Mode::Replicated { replicas: 1 }, true, false),
        ] {
            let mut volume = VolumeUse {
                name: Some("rows".to_owned()),
                ..VolumeUse::default()
            };
            if is_share {
                volume.options.insert("device".into(), ":/rows".into());
            }
            let mut spec = ServiceSpec::new("db", TaskSpec::new(ContainerSpec::new("image")));
            spec.mode = mode;
            spec.task.container.mounts.push(Mount {
                source: MountSource::Volume(volume),
                target: "/data".to_owned(),
                read_only: false,
            });
            let old = crate::builders::service(ServiceId::new(1), spec.clone());
            assert!(!warns(of_new(&state, &spec)), "{mode:?}");

            spec.labels
                .insert(VOLUME_WRITERS.label.to_owned(), "one".to_owned());
            assert_eq!(warns(of_new(&state, &spec)), expected, "{mode:?}");
            let new = crate::builders::service(ServiceId::new(1), spec);
            assert_eq!(warns(of_change(&state, &old, &new)), expected, "{mode:?}");
        }
    }

    #[test]
    fn nodes_that_cannot_encrypt_are_named_once_they_are_described() {
        let nodes = [("a", "1", true), ("b", "1", false), ("c", "", false)];
        let changes = (1..).zip(nodes).map(|(id, (name, engine, wireguard))| {
            let mut node = crate::builders::node(NodeId::new(id));
            let it = &mut node.description;
            (it.hostname, it.engine) = (name.to_owned(), engine.to_owned());
            it.network.wireguard = wireguard;
            Change::PutNode(Arc::new(node))
        });
        let mut state = State::default();
        state.apply(
            1,
            &Entry {
                changes: changes.collect(),
                ..Entry::default()
            },
        );
        let named = "b (kernel lacks WireGuard for encrypted networks)";
        assert_eq!(
            nodes_without_encryption(&state),
            (1, Some(named.to_owned()))
        );
    }
}
