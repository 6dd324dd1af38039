//! Reads Docker's `Placement` and `Resources`. Pure.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::json;
use skep_proto::constraint::Key;
use skep_proto::spec::{Platform, Swap, TaskSpec};
use skep_proto::validate::MINIMUM_NANO_CPUS;

use super::{Reader, finish_strictly, nonzero, number, parse};
use crate::DockerFields;

/// The smallest CPU limit that Docker accepts. The kernel cannot enforce one below [`MINIMUM_NANO_CPUS`].
const DOCKER_MINIMUM_NANO_CPUS: u64 = 1_000_000;

pub(super) fn resources(
    reader: &mut Reader,
    mut fields: DockerFields,
    task: &mut TaskSpec,
) -> Result<()> {
    let mut limits = fields.below("Limits");
    task.limits.nano_cpus = nonzero(&mut limits, "NanoCPUs")?;
    if let Some(small @ DOCKER_MINIMUM_NANO_CPUS..MINIMUM_NANO_CPUS) = task.limits.nano_cpus {
        task.limits.nano_cpus = Some(MINIMUM_NANO_CPUS);
        let warning = format!(
            "Limits.NanoCPUs: {small} was raised to {MINIMUM_NANO_CPUS}, the kernel's minimum"
        );
        reader.deviate(limits.pointer_to("NanoCPUs"), small.into(), warning);
    }
    task.limits.memory = nonzero(&mut limits, "MemoryBytes")?;
    if reader.decides(&limits, "Pids", 41) {
        // -1 also means no limit.
        task.limits.pids = limits.positive("Pids").map(i64::unsigned_abs);
    }
    reader.finish("Resources.Limits", limits)?;
    let mut reserved = fields.below("Reservations");
    task.reservations.nano_cpus = number(&mut reserved, "NanoCPUs")?.unwrap_or_default();
    task.reservations.memory = number(&mut reserved, "MemoryBytes")?.unwrap_or_default();
    if reader.decides(&reserved, "GenericResources", 32) {
        task.generic = generic(reader, &mut reserved)?;
    }
    reader.finish("Resources.Reservations", reserved)?;
    let options = &mut task.container.cgroup;
    if reader.decides(&fields, "SwapBytes", 52) {
        options.swap = fields.number("SwapBytes").map(Swap::from_number);
    }
    if reader.decides(&fields, "MemorySwappiness", 52) {
        let given = number::<i32>(&mut fields, "MemorySwappiness")?;
        options.swappiness = given.and_then(|it| u32::try_from(it).ok());
    }
    reader.finish("Resources", fields)
}

/// Nodes only count their resources, so a named one stands for any one of its kind.
fn generic(reader: &mut Reader, reserved: &mut DockerFields) -> Result<BTreeMap<String, u64>> {
    let (mut amounts, mut written, mut is_exact) = (BTreeMap::new(), Vec::new(), true);
    let mut add = |kind: String, amount: u64| {
        let sum: &mut u64 = amounts.entry(kind).or_default();
        *sum = sum.saturating_add(amount);
    };
    for mut item in reserved.items("GenericResources") {
        let (discrete, named) = (
            item.object("DiscreteResourceSpec"),
            item.object("NamedResourceSpec"),
        );
        finish_strictly("GenericResources", item)?;
        ensure!(
            discrete.is_some() != named.is_some(),
            "GenericResources: specify either DiscreteResourceSpec or NamedResourceSpec"
        );
        if let Some(mut fields) = discrete {
            let kind = fields.text("Kind").unwrap_or_default();
            let amount = number(&mut fields, "Value")?.unwrap_or_default();
            finish_strictly("DiscreteResourceSpec", fields)?;
            written.push(json!({ "DiscreteResourceSpec": { "Kind": kind, "Value": amount } }));
            add(kind, amount);
        }
        if let Some(mut fields) = named {
            let kind = fields.text("Kind").unwrap_or_default();
            let name = fields.text("Value").unwrap_or_default();
            finish_strictly("NamedResourceSpec", fields)?;
            reader.warnings.push(format!(
                "NamedResourceSpec: resources have no names; any one {kind} is reserved instead of \"{name}\""
            ));
            written.push(json!({ "NamedResourceSpec": { "Kind": kind, "Value": name } }));
            add(kind, 1);
            is_exact = false;
        }
    }
    if !is_exact || written.len() != amounts.len() {
        let pointer = reserved.pointer_to("GenericResources");
        reader.written.push((pointer, written.into()));
    }
    Ok(amounts)
}

pub(super) fn read(
    reader: &mut Reader,
    mut fields: DockerFields,
    task: &mut TaskSpec,
) -> Result<()> {
    let texts = fields.texts("Constraints");
    let constraints = texts.iter().map(|it| parse("Constraints", it));
    task.constraints = constraints.collect::<Result<_>>()?;
    if task
        .constraints
        .iter()
        .zip(&texts)
        .any(|(it, text)| it.to_string() != *text)
    {
        reader
            .written
            .push((fields.pointer_to("Constraints"), texts.into()));
    }
    if reader.decides(&fields, "Preferences", 27) {
        task.spread = spread(reader, &mut fields)?;
    }
    if reader.decides(&fields, "MaxReplicas", 40) {
        task.max_per_node = nonzero(&mut fields, "MaxReplicas")?;
    }
    if reader.decides(&fields, "Platforms", 30) {
        platforms(reader, fields.items("Platforms"), task)?;
    }
    reader.finish("Placement", fields)
}

/// As in Docker, the prefix of a label matches in any case, and a key that no node can have puts all nodes in one group.
fn spread(reader: &mut Reader, placement: &mut DockerFields) -> Result<Vec<Key>> {
    let (mut keys, mut written, mut is_exact) = (Vec::new(), Vec::new(), true);
    for mut preference in placement.items("Preferences") {
        let mut spread = preference.below("Spread");
        let text = spread.text("SpreadDescriptor").unwrap_or_default();
        finish_strictly("Preferences.Spread", spread)?;
        finish_strictly("Placement.Preferences", preference)?;
        let labelled = ["node.labels.", "engine.labels."]
            .into_iter()
            .find_map(|prefix| {
                let (start, name) = text.split_at_checked(prefix.len())?;
                start
                    .eq_ignore_ascii_case(prefix)
                    .then(|| format!("{prefix}{name}"))
            });
        let key = labelled.as_ref().unwrap_or(&text).parse::<Key>();
        is_exact &= key.as_ref().is_ok_and(|it| it.to_string() == text);
        match key {
            Ok(key) => keys.push(key),
            Err(reason) => reader
                .warnings
                .push(format!("SpreadDescriptor has no effect: {reason}")),
        }
        written.push(json!({ "Spread": { "SpreadDescriptor": text } }));
    }
    if !is_exact {
        let pointer = placement.pointer_to("Preferences");
        reader.written.push((pointer, written.into()));
    }
    Ok(keys)
}

fn platforms(reader: &mut Reader, items: Vec<DockerFields>, task: &mut TaskSpec) -> Result<()> {
    let mut named = Vec::new();
    for mut item in items {
        named.push(Platform {
            os: item.text("OS").unwrap_or_default(),
            arch: item.text("Architecture").unwrap_or_default(),
        });
        finish_strictly("Placement.Platforms", item)?;
    }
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
    Ok(())
}
