//! Finds a new service that would write to the data of one which the files no longer name. Pure.
//!
//! Without `--prune`, a service that is renamed in the files keeps running under its old name. The node cannot tell that
//! from two services that share a volume on purpose.

use skep_proto::constraint::{Constraint, Key, Operator};
use skep_proto::option::{VOLUME_WRITERS, VolumeWriters};
use skep_proto::spec::{Mode, ServiceSpec};
use skep_proto::template::may_name_slot;

use super::desired::DesiredService;
use super::location::ComposeError;
use super::plan::Plan;

/// Checks a deploy that leaves the leftover services running.
///
/// # Errors
/// Fails if a new service would write beside one of them. Its image or its variables may have changed with its name.
pub(super) fn check(plan: &Plan) -> Result<(), ComposeError> {
    for step in plan.services.iter().filter(|step| step.present.is_none()) {
        for left in &plan.left_over {
            if let Some(data) = shared_data(&step.wanted.spec, &left.spec) {
                let reason = format!(
                    "{} is no longer in the files, but still writes to {data}; add --prune --atomic=false to replace it \
                     with {}, or set x-skep.{}: many if both may write at once",
                    left.spec.name, step.wanted.spec.name, VOLUME_WRITERS.key
                );
                return Err(step.wanted.refusal("--mount", &reason));
            }
        }
    }
    Ok(())
}

/// Returns each new service with a leftover one that has the same image, whatever its tag.
pub(super) fn candidates(plan: &Plan) -> impl Iterator<Item = (&DesiredService, &str)> {
    let new = plan.services.iter().filter(|step| step.present.is_none());
    new.flat_map(|step| {
        let image = repository(&step.wanted.spec.task.container.image.name);
        let old = plan.left_over.iter().map(|left| &left.spec);
        old.filter(move |old| repository(&old.task.container.image.name) == image)
            .map(|old| (&step.wanted, old.name.as_str()))
    })
}

/// Checks that `new`, which is likely to be `old` under another name, mounts the anonymous volume that has its data.
///
/// # Errors
/// Names the volume.
pub(super) fn check_anonymous(
    new: &DesiredService,
    old: &str,
    volume: &str,
) -> Result<(), ComposeError> {
    let mut sources = new.spec.task.container.written_sources();
    if sources.any(|source| source == volume) {
        return Ok(());
    }
    let reason = format!(
        "it seems to replace {old}, and would start without the data in its anonymous volume {volume}. Mount that as an \
         external volume; or, to start empty, first run: skep service rm {old}"
    );
    Err(new.refusal("--mount", &reason))
}

fn repository(image: &str) -> &str {
    let tagged = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(image, |(repository, _)| repository)
}

fn shared_data(new: &ServiceSpec, old: &ServiceSpec) -> Option<String> {
    let allows_many =
        |spec: &ServiceSpec| spec.options().volume_writers == Some(VolumeWriters::Many);
    if allows_many(new) || allows_many(old) || have_separate_copies(new, old) {
        return None;
    }

    let old_data = own_data(old);
    own_data(new)
        .into_iter()
        .find(|data| old_data.contains(data))
}

/// Whether two services write only to local volumes, and their constraints keep them on different nodes.
fn have_separate_copies(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    // A bind mount, or a volume with a driver or options, may be a share.
    let is_local = |spec: &ServiceSpec| {
        let container = &spec.task.container;
        let mut volumes = container.written_volumes();
        container.written_paths().next().is_none()
            && volumes.all(|(_, volume)| volume.plugin().is_none() && volume.options.is_empty())
    };
    let excludes_other = |own: &Constraint| {
        let mut constraints = other.task.constraints.iter();
        constraints.any(|constraint| contradict(own, constraint))
    };
    is_local(one) && is_local(other) && one.task.constraints.iter().any(excludes_other)
}

/// Whether two constraints require different values of one attribute.
fn contradict(one: &Constraint, other: &Constraint) -> bool {
    // Platforms have aliases, and an address may be in two ranges.
    let is_exact = |constraint: &Constraint| {
        matches!(
            constraint.key,
            Key::Id | Key::Hostname | Key::Role | Key::Label(_)
        ) && constraint.operator == Operator::Equal
            && constraint.or.is_empty()
            && !constraint.value.contains('*')
    };
    is_exact(one)
        && is_exact(other)
        && one.key == other.key
        && one.value.to_lowercase() != other.value.to_lowercase()
}

/// Describes the volumes and directories that each task of a service has to itself.
fn own_data(spec: &ServiceSpec) -> Vec<String> {
    let is_own = |name: &&str| {
        let is_per_task = match spec.mode {
            Mode::Replicated { replicas } => replicas == 1 || replicas > 1 && may_name_slot(name),
            Mode::Global => true,
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => false,
        };
        // Another service expands these templates to another name.
        let is_of_service = [".Service.Name", ".Service.ID", ".Task.Name", ".Task.ID"]
            .iter()
            .any(|field| name.contains(field));
        is_per_task && !is_of_service
    };

    let container = &spec.task.container;
    let volumes = container.written_volumes().map(|(name, _)| name);
    let volumes = volumes.filter(is_own).map(|name| format!("volume {name}"));
    let paths = container.written_paths().filter(is_own);
    volumes
        .chain(paths.map(|path| format!("the bind mount {path}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, Mount, MountSource, TaskSpec, VolumeUse};

    use super::*;

    fn service(image: &str, volume: &str, replicas: u32) -> ServiceSpec {
        let mut container = ContainerSpec::new(image);
        container.mounts.push(Mount {
            source: MountSource::Volume(VolumeUse {
                name: Some(volume.to_owned()),
                ..VolumeUse::default()
            }),
            target: "/data".to_owned(),
            read_only: false,
        });
        let mut spec = ServiceSpec::new("db", TaskSpec::new(container));
        spec.mode = Mode::Replicated { replicas };
        spec
    }

    #[test]
    fn a_renamed_service_with_its_own_copy_on_another_node_is_accepted() {
        let pinned = |constraint: &str, is_share: bool| {
            let mut spec = service("postgres:15", "rows", 1);
            spec.task.constraints.push(constraint.parse().unwrap());
            if is_share
                && let MountSource::Volume(volume) = &mut spec.task.container.mounts[0].source
            {
                volume.options.insert("type".to_owned(), "nfs".to_owned());
            }
            spec
        };

        for (constraint, is_share, is_refused) in [
            ("node.hostname==b", false, false),
            ("node.hostname==b", true, true),
            ("node.hostname==A", false, true),
            ("node.hostname==a*", false, true),
            ("node.hostname!=b", false, true),
            ("node.hostname==b || node.role==worker", false, true),
            ("node.labels.zone==b", false, true),
        ] {
            let old = pinned("node.hostname==a", is_share);
            let found = shared_data(&pinned(constraint, is_share), &old);
            assert_eq!(found.is_some(), is_refused, "{constraint} {is_share}");
        }
    }

    #[test]
    fn a_renamed_service_does_not_run_twice_on_its_data() {
        let renamed = |name: &str| Some(format!("volume {name}"));
        let per_slot = "rows-{{.Task.Slot}}";

        for (image, volume, replicas, expected) in [
            ("postgres:15", "rows", 1, renamed("rows")),
            ("postgres:16", "rows", 1, renamed("rows")),
            ("postgres:15", per_slot, 3, renamed(per_slot)),
            ("backup:1", "rows", 1, renamed("rows")),
            ("postgres:15", "rows", 0, None),
            ("postgres:15", "rows", 3, None),
            ("postgres:15", "{{.Service.Name}}", 1, None),
        ] {
            let old = service("postgres:15", volume, replicas);
            let mut new = service(image, volume, 1);
            assert_eq!(
                shared_data(&new, &old),
                expected,
                "{image} {volume} {replicas}"
            );

            // The advice.
            new.labels
                .insert(VOLUME_WRITERS.label.to_owned(), "many".to_owned());
            assert_eq!(shared_data(&new, &old), None);
        }
    }
}
