//! Reads Docker's `Placement` and `Resources`. Pure.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use skep_proto::constraint::{Constraint, Key};
use skep_proto::spec::{Platform, Swap, TaskSpec};
use skep_proto::validate::MINIMUM_NANO_CPUS;

use super::{Reader, parse};
use crate::model::{self, given, to_json};
use crate::values::texts;

/// The smallest CPU limit that Docker accepts. The kernel cannot enforce one below [`MINIMUM_NANO_CPUS`].
const DOCKER_MINIMUM_NANO_CPUS: u64 = 1_000_000;

pub(super) fn resources(
    reader: &mut Reader,
    written: model::TaskResources,
    task: &mut TaskSpec,
) -> Result<()> {
    let (limits, reserved) = (written.limits, written.reservations);
    task.limits.nano_cpus = given(limits.nano_cpus);
    if let small @ DOCKER_MINIMUM_NANO_CPUS..MINIMUM_NANO_CPUS = limits.nano_cpus {
        task.limits.nano_cpus = Some(MINIMUM_NANO_CPUS);
        reader.warnings.push(format!(
            "Limits.NanoCPUs: {small} was raised to {MINIMUM_NANO_CPUS}, the kernel's minimum"
        ));
        reader.echo("/TaskTemplate/Resources/Limits/NanoCPUs", small);
    }
    task.limits.memory = given(limits.memory);
    // -1 also means no limit.
    let pids = limits.pids.map(|it| given(it.max(0).unsigned_abs()));
    reader.set(&mut task.limits.pids, pids, 41);
    task.reservations.nano_cpus = reserved.nano_cpus;
    task.reservations.memory = reserved.memory;
    let amounts = reserved.generic.map(|it| generic(reader, &it));
    reader.set(&mut task.generic, amounts.transpose()?, 32);
    let options = &mut task.container.cgroup;
    let swap = written.swap.map(|it| Some(Swap::from_number(it)));
    reader.set(&mut options.swap, swap, 52);
    let swappiness = written.swappiness.map(|it| u32::try_from(it).ok());
    reader.set(&mut options.swappiness, swappiness, 52);
    Ok(())
}

/// Nodes only count their resources, so a named one stands for any one of its kind.
fn generic(
    reader: &mut Reader,
    written: &[model::GenericResource],
) -> Result<BTreeMap<String, u64>> {
    let mut amounts = BTreeMap::<String, u64>::new();
    for item in written {
        let (kind, amount) = match (&item.discrete, &item.named) {
            (Some(it), None) => (&it.kind, it.value),
            (None, Some(model::NamedResource { kind, value })) => {
                reader.warnings.push(format!(
                    "NamedResourceSpec: resources have no names; any one {kind} is reserved instead of \"{value}\""
                ));
                (kind, 1)
            }
            _ => {
                bail!("GenericResources: specify either DiscreteResourceSpec or NamedResourceSpec")
            }
        };
        let sum = amounts.entry(kind.clone()).or_default();
        *sum = sum.saturating_add(amount);
    }
    if written.len() != amounts.len() || written.iter().any(|it| it.named.is_some()) {
        let pointer = "/TaskTemplate/Resources/Reservations/GenericResources";
        reader.echo(pointer, to_json(&written));
    }
    Ok(amounts)
}

pub(super) fn read(
    reader: &mut Reader,
    written: model::Placement,
    task: &mut TaskSpec,
) -> Result<()> {
    let constraints = written.constraints.iter().map(|it| constraint(reader, it));
    task.constraints = constraints.collect::<Result<_>>()?;
    if texts(&task.constraints) != written.constraints {
        reader.echo("/TaskTemplate/Placement/Constraints", written.constraints);
    }
    let keys = written.preferences.map(|it| spread(reader, &it));
    reader.set(&mut task.spread, keys, 27);
    reader.set(&mut task.max_per_node, written.max_replicas.map(given), 40);
    if reader.decides(&written.platforms, 30) {
        platforms(reader, written.platforms.unwrap_or_default(), task);
    }
    Ok(())
}

/// As in Swarm, a constraint with an unknown key is accepted, and no node meets it.
fn constraint(reader: &mut Reader, text: &str) -> Result<Constraint> {
    let (key, value) = text
        .split_once("==")
        .or(text.split_once("!="))
        .unwrap_or_default();
    let is_word = |it: &str| {
        !it.is_empty()
            && it
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    match Key::from_any_case(key.trim()) {
        Ok(known) => parse("Constraints", &text.replacen(key, &known.to_string(), 1)),
        Err(reason) if is_word(key.trim()) && !value.trim().is_empty() => {
            reader
                .warnings
                .push(format!("Constraints: no node meets \"{text}\": {reason}"));
            Ok(Constraint::equal(
                Key::Id,
                format!("unknown-key-{}", key.trim()),
            ))
        }
        Err(_) => parse("Constraints", text),
    }
}

/// As in Docker, a key that no node can have puts all nodes in one group.
fn spread(reader: &mut Reader, written: &[model::Preference]) -> Vec<Key> {
    let (mut keys, mut is_exact) = (Vec::new(), true);
    for text in written.iter().map(|it| &it.spread.descriptor) {
        let key = Key::from_any_case(text);
        is_exact &= key.as_ref().is_ok_and(|it| it.to_string() == *text);
        match key {
            Ok(key) => keys.push(key),
            Err(reason) => reader
                .warnings
                .push(format!("SpreadDescriptor has no effect: {reason}")),
        }
    }
    if !is_exact {
        reader.echo("/TaskTemplate/Placement/Preferences", to_json(&written));
    }
    keys
}

fn platforms(reader: &mut Reader, written: Vec<model::Platform>, task: &mut TaskSpec) {
    let platform = |model::Platform { os, arch }| Platform { os, arch };
    let named = Vec::from_iter(written.into_iter().map(platform));
    reader.names_platforms = !named.is_empty();
    // Docker's client copies the platforms of an image as the manager does, but also lists its attestations as
    // `unknown`, and leaves out `arm`. Another list for the same image would replace the tasks.
    let essential = |platforms: &[Platform]| {
        let known = platforms.iter().filter(|it| it.os != "unknown");
        let keys = known.map(|it| {
            (
                it.os.clone(),
                Some(it.arch.clone()).filter(|it| !it.is_empty() && it != "arm"),
            )
        });
        keys.collect::<std::collections::BTreeSet<_>>()
    };
    let is_same = !task.platforms.is_empty() && essential(&named) == essential(&task.platforms);
    // `docker stack deploy` sends none unless it has asked the registry.
    let stays = task.container.image.digest.is_some() && (is_same || named.is_empty());
    if !stays {
        task.platforms = named;
    }
}
