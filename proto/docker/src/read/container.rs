//! Reads Docker's `ContainerSpec`. Pure.

use std::str::FromStr;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use skep_proto::file::FileKind;
use skep_proto::ids::IdError;
use skep_proto::image::{ImageRef, familiar};
use skep_proto::spec::{
    ContainerSpec, Device, FileUse, HealthCheck, HealthTest, MountSource, Privileges, STOP_GRACE,
    Seccomp, Ulimit,
};
use skep_proto::{unit, validate};

use super::{Reader, choice, finish_strictly, mount, nonzero, number, parse};
use crate::DockerFields;

/// Overwrites the settings of `spec` that the request decides.
pub(super) fn read(
    reader: &mut Reader,
    mut fields: DockerFields,
    spec: &mut ContainerSpec,
) -> Result<()> {
    let name = fields.text("Image");
    let name = name.context("ContainerSpec.Image: an image name is required")?;
    spec.image = image(&name)?;
    if spec.image.digest.is_none() || crate::container::image(&spec.image) != name {
        reader
            .written
            .push((fields.pointer_to("Image"), name.into()));
    }
    spec.labels = fields.table("Labels");
    spec.entrypoint = fields.texts("Command");
    spec.args = fields.texts("Args");
    spec.env = fields.texts("Env");
    spec.hostname = fields.text("Hostname");
    spec.workdir = fields.text("Dir");
    spec.user = fields.text("User");
    spec.groups = fields.texts("Groups");
    spec.tty = fields.flag("TTY");
    spec.read_only = fields.flag("ReadOnly");
    spec.stop_signal = stop_signal(reader, &mut fields)?;
    spec.stop_grace = reader
        .duration(&mut fields, "StopGracePeriod")?
        .unwrap_or(STOP_GRACE);
    spec.health = health(reader, fields.below("Healthcheck"), spec.health.as_ref())?;
    mounts(reader, &mut fields, spec)?;
    spec.secrets = files(FileKind::Secret, fields.items("Secrets"), &spec.secrets)?;
    spec.configs = files(FileKind::Config, fields.items("Configs"), &spec.configs)?;
    resolver(reader, &mut fields, spec)?;
    privileges(reader, &mut fields, &mut spec.privileges)?;
    if reader.decides(&fields, "Init", 37) {
        spec.init = fields.flag("Init");
    }
    if reader.decides(&fields, "Sysctls", 40) {
        spec.sysctls = fields.table("Sysctls");
    }
    if reader.decides(&fields, "Ulimits", 41) {
        ulimits(fields.items("Ulimits"), &mut spec.ulimits)?;
    }
    if reader.decides(&fields, "OomScoreAdj", 46) {
        spec.oom_score_adj = number(&mut fields, "OomScoreAdj")?.unwrap_or_default();
    }
    if fields.has("ShmSize") {
        spec.shm_size = nonzero(&mut fields, "ShmSize")?;
    }
    super::isolation::cgroup(&mut fields)?.apply(&mut spec.cgroup);
    super::isolation::namespaces(&mut fields, &mut spec.namespaces)?;
    choice(&mut fields, "Isolation", &[("default", ())])?;
    reader.finish("ContainerSpec", fields)
}

fn stop_signal(reader: &mut Reader, fields: &mut DockerFields) -> Result<Option<i32>> {
    let Some(text) = fields.text("StopSignal") else {
        return Ok(None);
    };
    let number = unit::signal(&text)
        .map_err(anyhow::Error::msg)
        .context("StopSignal")?;
    if crate::container::signal(number) != text {
        reader
            .written
            .push((fields.pointer_to("StopSignal"), text.into()));
    }
    Ok(Some(number))
}

fn mounts(reader: &mut Reader, fields: &mut DockerFields, spec: &mut ContainerSpec) -> Result<()> {
    let (mut mounts, mut plain) = (Vec::new(), Vec::new());
    for item in fields.items("Mounts") {
        let has_options = item.has("BindOptions");
        let mount = mount::read(reader, item, &spec.mounts)?;
        if !has_options
            && matches!(
                mount.source,
                MountSource::Bind {
                    recursive: true,
                    ..
                }
            )
        {
            plain.push(mount.target.clone());
        }
        mounts.push(mount);
    }
    // `docker service update` sorts them, which must replace no task.
    let reordered =
        mounts.len() == spec.mounts.len() && spec.mounts.iter().all(|it| mounts.contains(it));
    if !reordered {
        spec.mounts = mounts;
    }
    for (at, mount) in spec.mounts.iter().enumerate() {
        if plain.contains(&mount.target) {
            let pointer = fields.pointer_to(&format!("Mounts/{at}/BindOptions"));
            reader.written.push((pointer, Value::Null));
        }
    }
    Ok(())
}

fn image(text: &str) -> Result<ImageRef> {
    validate::image("Image", text)?;
    let digest = text.split_once('@').map(|(_, it)| parse("Image", it));
    Ok(ImageRef {
        name: familiar(text),
        digest: digest.transpose()?,
    })
}

pub(super) fn health(
    reader: &mut Reader,
    mut fields: DockerFields,
    current: Option<&HealthCheck>,
) -> Result<Option<HealthCheck>> {
    let words = fields.texts("Test");
    let test = match words
        .split_first()
        .map(|(kind, rest)| (kind.as_str(), rest))
    {
        None => None,
        Some(("NONE", _)) => Some(HealthTest::None),
        Some(("CMD", words)) => Some(HealthTest::Command(words.to_vec())),
        Some(("CMD-SHELL", [line])) => Some(HealthTest::Shell(line.clone())),
        Some(_) => bail!(
            "Healthcheck.Test: expected NONE, CMD and its words, or CMD-SHELL and one command line"
        ),
    };
    let check = HealthCheck {
        test,
        interval: reader.nonzero_duration(&mut fields, "Interval")?,
        timeout: reader.nonzero_duration(&mut fields, "Timeout")?,
        retries: nonzero(&mut fields, "Retries")?,
        start_period: reader.nonzero_duration(&mut fields, "StartPeriod")?,
        start_interval: match reader.decides(&fields, "StartInterval", 44) {
            true => reader.nonzero_duration(&mut fields, "StartInterval")?,
            false => current.and_then(|it| it.start_interval),
        },
    };
    reader.finish("Healthcheck", fields)?;
    Ok(Some(check).filter(|it| *it != HealthCheck::default()))
}

fn files<I>(
    kind: FileKind,
    items: Vec<DockerFields>,
    current: &[FileUse<I>],
) -> Result<Vec<FileUse<I>>>
where
    I: FromStr<Err = IdError> + PartialEq,
{
    let (path, id_key, name_key) = match kind {
        FileKind::Secret => ("Secrets", "SecretID", "SecretName"),
        FileKind::Config => ("Configs", "ConfigID", "ConfigName"),
    };
    let mut uses = Vec::new();
    for mut item in items {
        let id: I = parse(id_key, &item.text(id_key).unwrap_or_default())?;
        let name = item.text(name_key).unwrap_or_default();
        let file = item.object("File");
        let mut file =
            file.with_context(|| format!("{path}: \"{name}\" needs a File to be mounted as"))?;
        let target = file.text("Name").unwrap_or_else(|| name.clone());
        let mut owner = |key| parse::<u32>(key, file.text(key).as_deref().unwrap_or("0"));
        uses.push(FileUse {
            uid: owner("UID")?,
            gid: owner("GID")?,
            mode: number(&mut file, "Mode")?.unwrap_or(0o444),
            target: match target.starts_with('/') {
                true => target,
                false => kind.target(&target),
            },
            revision: current
                .iter()
                .find(|it| it.id == id)
                .and_then(|it| it.revision),
            id,
            name,
        });
        finish_strictly(path, file)?;
        finish_strictly(path, item)?;
    }
    Ok(uses)
}

fn resolver(
    reader: &mut Reader,
    fields: &mut DockerFields,
    spec: &mut ContainerSpec,
) -> Result<()> {
    spec.hosts.clear();
    // Lines of /etc/hosts: an address followed by its names.
    for line in fields.texts("Hosts") {
        let (address, names) = line
            .trim()
            .split_once(char::is_whitespace)
            .with_context(|| {
                format!("Hosts: \"{line}\" is not an address followed by host names")
            })?;
        let known = skep_proto::spec::host::parse_address(address);
        let address = known.map_or_else(|| parse("Hosts", address), Ok)?;
        let names = names.split_whitespace();
        spec.hosts
            .extend(names.map(|name| (name.to_owned(), address)));
    }
    let mut dns = fields.below("DNSConfig");
    let servers = dns.texts("Nameservers");
    let servers = servers.iter().map(|it| parse("Nameservers", it));
    spec.dns.servers = servers.collect::<Result<_>>()?;
    spec.dns.search = dns.texts("Search");
    spec.dns.options = dns.texts("Options");
    reader.finish("DNSConfig", dns)
}

fn privileges(
    reader: &mut Reader,
    container: &mut DockerFields,
    privileges: &mut Privileges,
) -> Result<()> {
    if reader.decides(container, "CapabilityAdd", 41) {
        privileges.cap_add = container.texts("CapabilityAdd");
    }
    if reader.decides(container, "CapabilityDrop", 41) {
        privileges.cap_drop = container.texts("CapabilityDrop");
    }
    if container.has("Privileged") {
        privileges.privileged = container.flag("Privileged");
    }
    if container.has("Devices") {
        let devices = container.items("Devices").into_iter().map(device);
        privileges.devices = devices.collect::<Result<_>>()?;
    }
    let mut fields = container.below("Privileges");
    if reader.decides(&fields, "NoNewPrivileges", 44) {
        privileges.no_new_privileges = fields.flag("NoNewPrivileges");
    }
    if reader.decides(&fields, "Seccomp", 44) {
        let mut seccomp = fields.below("Seccomp");
        let modes = [
            ("default", Seccomp::Docker),
            ("unconfined", Seccomp::Unconfined),
        ];
        privileges.seccomp = choice(&mut seccomp, "Mode", &modes).context("Seccomp")?;
        finish_strictly("Privileges.Seccomp", seccomp)?;
    }
    // Containers have no AppArmor profile and no SELinux label, so requests to go without them are met.
    if let Some(mut profile) = fields.object("AppArmor") {
        let modes = ["default", "disabled"].map(|it| (it, it));
        let mode = choice(&mut profile, "Mode", &modes).context("AppArmor")?;
        reader
            .written
            .push((profile.pointer, json!({ "Mode": mode })));
    }
    let mut selinux = fields.below("SELinuxContext");
    if selinux.flag("Disable") {
        reader
            .written
            .push((selinux.pointer_to("Disable"), true.into()));
    }
    finish_strictly("Privileges.SELinuxContext", selinux)?;
    finish_strictly("Privileges", fields)
}

pub(super) fn device(mut fields: DockerFields) -> Result<Device> {
    let source = fields.text("PathOnHost").unwrap_or_default();
    let device = Device {
        target: fields
            .text("PathInContainer")
            .unwrap_or_else(|| source.clone()),
        permissions: fields
            .text("CgroupPermissions")
            .unwrap_or_else(|| "rwm".to_owned()),
        source,
    };
    finish_strictly("Devices", fields)?;
    Ok(device)
}

pub(super) fn ulimits(items: Vec<DockerFields>, current: &mut Vec<Ulimit>) -> Result<()> {
    let mut limits = Vec::new();
    for mut item in items {
        limits.push(Ulimit {
            name: item.text("Name").unwrap_or_default(),
            soft: item.number("Soft").unwrap_or_default(),
            hard: item.number("Hard").unwrap_or_default(),
        });
        finish_strictly("Ulimits", item)?;
    }
    // `docker service update` sorts them, and another order would replace the tasks.
    if limits.len() != current.len() || !current.iter().all(|it| limits.contains(it)) {
        *current = limits;
    }
    Ok(())
}
