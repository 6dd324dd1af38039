//! Applies the flags of `service update` to a spec. Pure, except that it reads environment variables.

use std::collections::BTreeMap;

use skep_proto::image::ImageRef;
use skep_proto::spec::{ContainerSpec, NetworkUse, PortSpec, ServiceSpec, TaskSpec};

use super::args::UpdateArgs;
use super::shared::SharedOptions;
use super::{change_container, change_placement};
use crate::commands::environment;
use crate::commands::objects::labels;

/// The resolved networks of `--network-add` and `--network-rm`.
#[derive(Debug, Default)]
pub(super) struct Networks {
    pub(super) add: Vec<NetworkUse>,
    pub(super) remove: Vec<skep_proto::ids::NetworkId>,
}

/// Returns `spec` with the flags applied.
///
/// # Errors
/// Fails if a label is invalid or a flag conflicts with the service's mode.
pub(super) fn changed(
    spec: &ServiceSpec,
    args: &UpdateArgs,
    networks: Networks,
) -> anyhow::Result<ServiceSpec> {
    let mut new = spec.clone();
    if let Some(replicas) = args.replicas {
        new.mode = change_placement::scaled(&spec.name, spec.mode, replicas)?;
    }
    change_labels(&mut new.labels, &args.label_add, &args.label_rm)?;
    args.options.labels.apply(&mut new.labels);
    change_ports(&mut new.ports, args);
    change_container(&mut new.task.container, args)?;
    change_task(&mut new.task, args, networks);
    SharedOptions::of_update(args).apply(&mut new)?;
    change_placement::change(&mut new, &args.placement)?;
    Ok(new)
}

fn change_labels(
    labels: &mut BTreeMap<String, String>,
    add: &[String],
    remove: &[String],
) -> anyhow::Result<()> {
    for name in remove {
        labels.remove(name);
    }
    labels.extend(self::labels(add)?);
    Ok(())
}

fn change_ports(ports: &mut Vec<PortSpec>, args: &UpdateArgs) {
    for removed in args.publish_rm.iter().flatten() {
        removed.remove_from(ports);
    }
    for added in args.publish_add.iter().flatten() {
        // As in Docker, this replaces an entry with the same published port.
        let same = |port: &PortSpec| {
            let outside = port.published.is_some() && port.published == added.published;
            port.protocol == added.protocol && outside
        };
        if ports.contains(added) {
            continue;
        }
        ports.retain(|port| !same(port));
        ports.push(added.clone());
    }
}

fn change_container(spec: &mut ContainerSpec, args: &UpdateArgs) -> anyhow::Result<()> {
    if let Some(image) = &args.image {
        spec.image = ImageRef {
            name: image.clone(),
            digest: None,
        };
    }
    if let Some(text) = &args.args {
        spec.args = text.0.clone();
    }
    change_env(&mut spec.env, args);
    change_labels(
        &mut spec.labels,
        &args.container_label_add,
        &args.container_label_rm,
    )?;
    change_container::change(spec, &args.container);
    if let Some(typed) = args.stop_signal {
        spec.stop_signal = typed.0;
    }
    spec.stop_grace = args.stop_grace_period.unwrap_or(spec.stop_grace);
    Ok(())
}

fn change_env(env: &mut Vec<String>, args: &UpdateArgs) {
    let name = |entry: &str| entry.split('=').next().unwrap_or(entry).to_owned();
    let given = args.env_add.iter().cloned();
    let added: Vec<String> = given.filter_map(environment::with_value).collect();
    // A variable that is removed and added again keeps its position, or an equal value would replace the tasks.
    let is_added = |key: &String| added.iter().any(|entry| name(entry) == *key);
    let removed: Vec<&String> = args.env_rm.iter().filter(|key| !is_added(key)).collect();
    env.retain(|entry| !removed.contains(&&name(entry)));
    for added in added {
        // An env file and `--env` can both set a variable, and the last entry wins.
        let mut same = env
            .iter_mut()
            .filter(|it| name(it) == name(&added))
            .peekable();
        if same.peek().is_some() {
            same.for_each(|entry| entry.clone_from(&added));
        } else {
            env.push(added);
        }
    }
}

fn change_task(task: &mut TaskSpec, args: &UpdateArgs, networks: Networks) {
    if args.force {
        task.force = task.force.wrapping_add(1);
    }
    task.constraints
        .retain(|constraint| !args.constraint_rm.contains(constraint));
    for added in &args.constraint_add {
        if !task.constraints.contains(added) {
            task.constraints.push(added.clone());
        }
    }
    task.networks
        .retain(|used| !networks.remove.contains(&used.network));
    for added in networks.add {
        let there = task
            .networks
            .iter_mut()
            .find(|used| used.network == added.network);
        match there {
            Some(used) => *used = added,
            None => task.networks.push(added),
        }
    }
}

#[cfg(test)]
#[path = "change_tests.rs"]
mod tests;
