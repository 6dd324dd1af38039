//! The size of a spec, as limits count it. Pure.
//!
//! It is the length of all texts plus a fixed amount for each entry, which covers the entry's encoding. Numbers, the
//! image and its platforms are left out: scaling, a forced update or another image never takes a spec past the limit.

use std::collections::BTreeMap;

use crate::constraint::{Constraint, Key};
use crate::spec::{ContainerSpec, FileUse, HealthTest, Mount, MountSource, ServiceSpec, TaskSpec};

/// Counted for each text, besides its length.
const TEXT: usize = 8;
/// Counted for each published port.
const PORT: usize = 16;
/// Counted for each entry that holds IDs, addresses or numbers.
const ENTRY: usize = 48;

/// The size of a service spec in bytes.
pub fn spec_size(spec: &ServiceSpec) -> usize {
    let echoes = spec.echoes.iter();
    let echoes = echoes.map(|(pointer, it)| texts([pointer, &it.written, &it.applied]));
    map(&spec.labels) + spec.ports.len() * PORT + task_size(&spec.task) + echoes.sum::<usize>()
}

/// The size of a task spec in bytes.
pub fn task_size(spec: &TaskSpec) -> usize {
    let networks = spec.networks.iter().map(|it| ENTRY + texts(&it.aliases));
    let log = spec.log.iter();
    let log = log.map(|it| texts([&it.name]) + map(&it.options));
    let rest: usize = (spec.constraints.iter().map(constraint))
        .chain(spec.spread.iter().map(key))
        .chain(spec.generic.keys().map(|kind| ENTRY + kind.len()))
        .chain(networks)
        .chain(log)
        .sum();
    container(&spec.container) + rest
}

fn container(spec: &ContainerSpec) -> usize {
    let (dns, privileges) = (&spec.dns, &spec.privileges);
    let lists = [
        &spec.entrypoint,
        &spec.args,
        &spec.env,
        &spec.groups,
        &dns.search,
        &dns.options,
        &privileges.cap_add,
        &privileges.cap_drop,
    ];
    let single = [&spec.hostname, &spec.user, &spec.workdir];
    let health = match spec.health.as_ref().and_then(|it| it.test.as_ref()) {
        Some(HealthTest::Command(words)) => texts(words),
        Some(HealthTest::Shell(line)) => texts([line]),
        Some(HealthTest::None) | None => 0,
    };
    let devices = privileges.devices.iter();
    let devices = devices.map(|it| texts([&it.source, &it.target, &it.permissions]));
    let hooks = spec.hooks().map(|(_, hook)| {
        texts(hook.command.iter().chain(&hook.env)) + texts(hook.user.iter().chain(&hook.workdir))
    });
    let entries: usize = (spec.mounts.iter().map(mount))
        .chain(hooks)
        .chain(spec.secrets.iter().map(file))
        .chain(spec.configs.iter().map(file))
        .chain(spec.hosts.iter().map(|(name, _)| ENTRY + name.len()))
        .chain(spec.ulimits.iter().map(|it| ENTRY + it.name.len()))
        .chain(devices)
        .chain(spec.cgroup.disks.keys().map(|(_, path)| ENTRY + path.len()))
        .chain([spec.cgroup.cpuset_cpus.len(), spec.cgroup.cpuset_mems.len()])
        .sum();
    texts(lists.into_iter().flatten())
        + texts(single.into_iter().flatten())
        + map(&spec.labels)
        + map(&spec.sysctls)
        + dns.servers.len() * ENTRY
        + health
        + entries
}

fn mount(mount: &Mount) -> usize {
    let source = match &mount.source {
        MountSource::Bind { path, .. } => path.len(),
        MountSource::Volume(it) => {
            let named = [&it.name, &it.subpath, &it.driver];
            texts(named.into_iter().flatten()) + map(&it.options) + map(&it.labels)
        }
        MountSource::Tmpfs { options, .. } => texts(options),
    };
    ENTRY + mount.target.len() + source
}

fn file<I>(used: &FileUse<I>) -> usize {
    ENTRY + texts([&used.name, &used.target])
}

fn constraint(it: &Constraint) -> usize {
    key(&it.key) + texts([&it.value]) + it.or.iter().map(constraint).sum::<usize>()
}

fn key(key: &Key) -> usize {
    match key {
        Key::Label(name) | Key::EngineLabel(name) => TEXT + name.len(),
        _ => TEXT,
    }
}

fn map(map: &BTreeMap<String, String>) -> usize {
    texts(map.keys().chain(map.values()))
}

fn texts<'a>(texts: impl IntoIterator<Item = &'a String>) -> usize {
    texts.into_iter().map(|text| TEXT + text.len()).sum()
}
