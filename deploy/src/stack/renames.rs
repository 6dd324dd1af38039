//! Finds a new service that would write to the data of one which the files no longer name. Pure.
//!
//! Without `--prune`, a service that is renamed in the files keeps running under its old name. The node cannot tell that
//! from two services that share a volume on purpose.

use skep_proto::constraint::{Constraint, Key, Operator};
use skep_proto::expand::may_name_slot;
use skep_proto::option::{VOLUME_WRITERS, VolumeWriters};
use skep_proto::spec::{ContainerSpec, Mode, ServiceSpec};

use super::location::ComposeError;
use super::plan::Plan;

/// How a new service relates to a leftover one with the same data.
#[derive(PartialEq, Eq, Debug)]
enum Overlap {
    /// It runs the same program, so it is the same service under a new name.
    Renamed(String),
    /// It may share the data on purpose.
    Shared(String),
}

/// Returns the warnings for a deploy that leaves the leftover services running.
///
/// # Errors
/// Fails if a service was renamed, and would run twice on its data.
pub(super) fn check(plan: &Plan) -> Result<Vec<String>, ComposeError> {
    let mut warnings = Vec::new();
    for step in plan.services.iter().filter(|step| step.present.is_none()) {
        for left in &plan.left_over {
            let (new, old) = (&step.wanted.spec.name, &left.spec.name);
            match overlap(&step.wanted.spec, &left.spec) {
                Some(Overlap::Renamed(data)) => {
                    let reason = format!(
                        "{old} is no longer in the files, but still runs the same program on {data}; add --prune to \
                         replace it with {new}, or set x-skep.{}: many if both may write at once",
                        VOLUME_WRITERS.key
                    );
                    return Err(step.wanted.refusal("--mount", &reason));
                }
                Some(Overlap::Shared(data)) => warnings.push(format!(
                    "{new} writes to {data}, and so does {old}, which is no longer in the files. If {new} replaces it, \
                     remove it with --prune"
                )),
                None => {}
            }
        }
    }
    Ok(warnings)
}

fn overlap(new: &ServiceSpec, old: &ServiceSpec) -> Option<Overlap> {
    let allows_many =
        |spec: &ServiceSpec| spec.options().volume_writers == Some(VolumeWriters::Many);
    if allows_many(new) || allows_many(old) {
        return None;
    }

    let old_data = own_data(old);
    let data = own_data(new)
        .into_iter()
        .find(|data| old_data.contains(data))?;
    if is_same_program(&new.task.container, &old.task.container) && !have_separate_copies(new, old)
    {
        Some(Overlap::Renamed(data))
    } else {
        Some(Overlap::Shared(data))
    }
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

/// The tag is ignored, because a rename may come with an upgrade.
fn is_same_program(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    repository(&one.image.name) == repository(&other.image.name)
        && one.entrypoint == other.entrypoint
        && one.args == other.args
        && one.env == other.env
}

fn repository(image: &str) -> &str {
    let tagged = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(image, |(repository, _)| repository)
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{Mount, MountSource, TaskSpec, VolumeUse};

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
    fn a_renamed_service_with_its_own_copy_on_another_node_gets_a_warning() {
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
            let found = overlap(&pinned(constraint, is_share), &old).unwrap();
            assert_eq!(
                matches!(found, Overlap::Renamed(_)),
                is_refused,
                "{constraint} {is_share}"
            );
        }
    }

    #[test]
    fn a_renamed_service_does_not_run_twice_on_its_data() {
        let renamed = |name: &str| Some(Overlap::Renamed(format!("volume {name}")));
        let shared = Some(Overlap::Shared("volume rows".to_owned()));
        let per_slot = "rows-{{.Task.Slot}}";

        for (image, volume, replicas, expected) in [
            ("postgres:15", "rows", 1, renamed("rows")),
            ("postgres:16", "rows", 1, renamed("rows")),
            ("postgres:15", per_slot, 3, renamed(per_slot)),
            ("backup:1", "rows", 1, shared),
            ("postgres:15", "rows", 0, None),
            ("postgres:15", "rows", 3, None),
            ("postgres:15", "{{.Service.Name}}", 1, None),
        ] {
            let old = service("postgres:15", volume, replicas);
            let mut new = service(image, volume, 1);
            assert_eq!(overlap(&new, &old), expected, "{image} {volume} {replicas}");

            // The advice.
            new.labels
                .insert(VOLUME_WRITERS.label.to_owned(), "many".to_owned());
            assert_eq!(overlap(&new, &old), None);
        }
    }
}
