//! Applies the mode and placement flags of `service update`. Pure.

use skep_proto::spec::{Mode, ServiceSpec, TaskSpec};

use super::args::{ModeArg, UpdatePlacementArgs};

/// Returns the mode of service `name` with a new number of replicas.
///
/// # Errors
/// Fails if the service is global.
pub(super) fn scaled(name: &str, mode: Mode, replicas: u32) -> anyhow::Result<Mode> {
    match mode {
        Mode::Replicated { .. } => Ok(Mode::Replicated { replicas }),
        Mode::ReplicatedJob { max_concurrent, .. } => Ok(Mode::ReplicatedJob {
            total: replicas,
            max_concurrent,
        }),
        Mode::Global | Mode::GlobalJob => anyhow::bail!(
            "service \"{name}\" cannot be scaled: it is global and has one task on each node that meets its \
             constraints; change those, or create it with --mode replicated"
        ),
    }
}

/// Returns `mode` if it is of the requested kind. Otherwise returns a mode of that kind, so that the manager rejects
/// the change with its reason.
fn of_kind(mode: Mode, typed: ModeArg) -> Mode {
    match (mode, typed) {
        (Mode::Replicated { .. }, ModeArg::Replicated)
        | (Mode::ReplicatedJob { .. }, ModeArg::ReplicatedJob) => mode,
        (_, ModeArg::Replicated) => Mode::Replicated { replicas: 1 },
        (_, ModeArg::ReplicatedJob) => Mode::ReplicatedJob {
            total: 1,
            max_concurrent: 1,
        },
        (_, ModeArg::Global) => Mode::Global,
        (_, ModeArg::GlobalJob) => Mode::GlobalJob,
    }
}

/// Applies the flags to `spec`.
///
/// # Errors
/// Fails if a flag conflicts with the service's mode.
pub(super) fn change(spec: &mut ServiceSpec, args: &UpdatePlacementArgs) -> anyhow::Result<()> {
    if let Some(mode) = args.mode {
        spec.mode = of_kind(spec.mode, mode);
    }
    if let Some(max) = args.max_concurrent {
        let Mode::ReplicatedJob { total, .. } = spec.mode else {
            anyhow::bail!(
                "--max-concurrent: service \"{}\" is not a replicated job",
                spec.name
            );
        };
        let max_concurrent = if max == 0 { total.max(1) } else { max };
        spec.mode = Mode::ReplicatedJob {
            total,
            max_concurrent,
        };
    }
    change_task(&mut spec.task, args);
    Ok(())
}

fn change_task(task: &mut TaskSpec, args: &UpdatePlacementArgs) {
    task.spread
        .retain(|key| !args.placement_pref_rm.contains(key));
    for added in &args.placement_pref_add {
        if !task.spread.contains(added) {
            task.spread.push(added.clone());
        }
    }
    for kind in &args.generic_resource_rm {
        task.generic.remove(kind);
    }
    task.generic.extend(args.generic_resource_add.clone());
}
