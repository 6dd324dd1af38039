//! Converts an OCI bundle to the supervisor's launch plan.
//!
//! It resolves every default and rejects what this runtime does not support; the supervisor decides nothing. It
//! inspects the host only where the bundle refers to it.

use super::RuntimeError;
use super::error::PlanError;
use super::namespaces::{self, joined};
use super::paths::ContainerPaths;
use crate::bundle::{Bundle, RootSource};
use crate::cgroup::{Group, Limits};
use crate::mounts;
use crate::mounts::text;
use crate::seccomp::Filter;
use oci_spec::runtime::{Capability, Linux, LinuxNamespaceType, PosixRlimitType, Process, Spec};
use skep_proto::validate;
use skep_shim::plan::{
    Capabilities, LaunchPlan, Log, MAX_PROPAGATED_BINDS, Program, Root, StatePaths, Step, VERSION,
};
use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// The inputs of a plan other than the bundle.
pub struct PlanInputs<'s> {
    pub place: &'s ContainerPaths,
    pub group: &'s Group,
    pub supervisor_files: Vec<PathBuf>,
    pub visible_hierarchies: &'s [(String, Vec<String>)],
    pub filter: Filter,
}

/// The limits that a bundle sets.
pub fn limits(bundle: &Bundle) -> Limits {
    let linux = bundle.spec.linux().as_ref();
    let resources = linux.and_then(|linux| linux.resources().as_ref());
    Limits {
        cpu_weight: bundle.cpu_weight,
        ..resources.map(Limits::from).unwrap_or_default()
    }
}

/// Builds the complete launch plan.
pub fn plan(bundle: &Bundle, around: PlanInputs<'_>) -> Result<LaunchPlan, RuntimeError> {
    build(bundle, around).map_err(|source| RuntimeError::Plan {
        id: bundle.id.clone(),
        source,
    })
}

fn build(bundle: &Bundle, around: PlanInputs<'_>) -> Result<LaunchPlan, PlanError> {
    let spec = &bundle.spec;
    let process = spec
        .process()
        .as_ref()
        .ok_or(PlanError::Missing("process"))?;
    let linux = spec
        .linux()
        .as_ref()
        .ok_or(PlanError::Missing("linux section"))?;
    let users = namespaces::users(linux, &bundle.root)?;
    let place = around.place;
    let path = |path: &Path| path.to_string_lossy().into_owned();
    let supervisor_groups = around.supervisor_files.iter().map(text);
    let private = has(linux, LinuxNamespaceType::Cgroup);
    let mut all = Vec::new();
    // Create them before any mount, so that they land in the container's own layer and not in a volume. A directory
    // root is used unchanged.
    if matches!(bundle.root, RootSource::Overlay { .. }) {
        all.extend(mounts::dockers_files()?);
    }
    all.extend(steps(spec, linux, around.visible_hierarchies)?);
    if let Some(users) = &users {
        namespaces::check_user(process.user(), users.ids)?;
        all.iter_mut()
            .try_for_each(|step| namespaces::map_step(step, users.ids))?;
    }
    Ok(LaunchPlan {
        version: VERSION,
        id: bundle.id.clone(),
        apparmor: process.apparmor_profile().clone(),
        notes: StatePaths {
            socket: path(&place.socket()),
            created: path(&place.created()),
            ended: path(&place.ended()),
        },
        supervisor_groups: supervisor_groups.collect::<Result<_, _>>()?,
        namespaces: namespaces::clone_flags(linux)?,
        join_network: joined(linux, LinuxNamespaceType::Network)?,
        join_pid: joined(linux, LinuxNamespaceType::Pid)?,
        join_ipc: joined(linux, LinuxNamespaceType::Ipc)?,
        users,
        groups: skep_shim::plan::Groups {
            private,
            ..around.group.plan()
        },
        root: root(&bundle.root, &place.mount_point())?,
        steps: all,
        root_read_only: spec
            .root()
            .as_ref()
            .and_then(|root| root.readonly())
            .unwrap_or(false),
        root_volatile: bundle.volatile,
        program: program(process, around.filter)?,
        terminal: process.terminal().unwrap_or(false),
        input: bundle.input,
        log: bundle.log.map(|bounds| Log {
            path: path(bundle.log_path.as_ref().unwrap_or(&place.log())),
            max_bytes: bounds.max_bytes,
            max_files: bounds.max_files.max(1),
            compress: bundle.log_compress,
            attrs: (!bundle.log_attributes.is_empty())
                .then(|| serde_json::json!(bundle.log_attributes).to_string()),
        }),
    })
}

fn has(linux: &Linux, kind: LinuxNamespaceType) -> bool {
    linux
        .namespaces()
        .iter()
        .flatten()
        .any(|namespace| namespace.typ() == kind)
}

fn root(source: &RootSource, at: &Path) -> Result<Root, PlanError> {
    Ok(match source {
        RootSource::Directory(path) => Root::Directory(text(path)?),
        RootSource::Overlay { lower, upper, work } => {
            let all = lower.iter().chain([upper, work]);
            let odd = |path: &&PathBuf| path.to_string_lossy().contains([':', ',', '\\']);
            if let Some(path) = all.clone().find(odd) {
                let why = format!(
                    "a layer whose path contains one of : , \\ ({})",
                    path.display()
                );
                return Err(PlanError::Unsupported(why));
            }
            if lower.is_empty() {
                return Err(PlanError::Missing("layer"));
            }
            Root::Overlay {
                lower: lower.iter().map(text).collect::<Result<_, _>>()?,
                upper: text(upper)?,
                work: text(work)?,
                at: text(at)?,
            }
        }
    })
}

fn steps(
    spec: &Spec,
    linux: &Linux,
    hierarchies: &[(String, Vec<String>)],
) -> Result<Vec<Step>, PlanError> {
    let process = spec.process().as_ref();
    let terminal = process.is_some_and(|process| process.terminal() == Some(true));
    let mut steps = Vec::new();
    for mount in spec.mounts().iter().flatten() {
        steps.extend(mounts::steps(mount, hierarchies)?);
        if mount.destination() == Path::new("/dev") && mount.typ().as_deref() == Some("tmpfs") {
            steps.extend(mounts::standard_devices()?);
            steps.extend(terminal.then(mounts::console).transpose()?);
        }
    }
    let tied = |step: &&Step| matches!(step, Step::Bind { propagation, .. } if *propagation != libc::MS_PRIVATE);
    if steps.iter().filter(tied).count() > MAX_PROPAGATED_BINDS {
        let why =
            format!("more than {MAX_PROPAGATED_BINDS} binds with shared or slave propagation");
        return Err(PlanError::Unsupported(why));
    }
    // As in runc: a directory of the node at /dev has the devices it has, and gets no new nodes.
    let bound = |step: &Step| matches!(step, Step::Bind { target, .. } if Path::new(&*target.to_string_lossy()) == Path::new("/dev"));
    if !steps.iter().any(bound) {
        for device in linux.devices().iter().flatten() {
            steps.push(mounts::device(device)?);
        }
    }
    for (name, value) in linux.sysctl().iter().flatten() {
        steps.push(sysctl(linux, name, value)?);
    }
    for path in linux.masked_paths().iter().flatten() {
        steps.push(Step::Mask(text(path)?));
    }
    for path in linux.readonly_paths().iter().flatten() {
        steps.push(Step::ReadOnly(text(path)?));
    }
    if let Some(name) = spec.hostname() {
        steps.push(Step::Hostname(text(name)?));
    }
    if let Some(name) = spec.domainname() {
        steps.push(Step::Domainname(text(name)?));
    }
    Ok(steps)
}

/// Returns the step for a sysctl, which must belong to one of the container's own namespaces.
fn sysctl(linux: &Linux, name: &str, value: &str) -> Result<Step, PlanError> {
    let namespace = match name.starts_with("net.") {
        true => LinuxNamespaceType::Network,
        false => LinuxNamespaceType::Ipc,
    };
    if !validate::is_namespaced_sysctl(name) || !has(linux, namespace) {
        return Err(PlanError::Sysctl(name.to_owned()));
    }
    let target = text(format!("/proc/sys/{}", name.replace('.', "/")))?;
    Ok(Step::Sysctl {
        target,
        value: text(value)?,
    })
}

fn program(process: &Process, filter: Filter) -> Result<Program, PlanError> {
    let args = process.args().as_deref().unwrap_or_default();
    let env = process.env().as_deref().unwrap_or_default();
    let command = args.first().filter(|word| !word.is_empty());
    let command = command.ok_or(PlanError::Missing("command"))?;
    let user = process.user();
    let sets = process.capabilities().clone().unwrap_or_default();
    let words = |words: &[String]| words.iter().map(text).collect::<Result<Vec<_>, _>>();
    let limits = process.rlimits().iter().flatten();
    Ok(Program {
        candidates: words(&candidates(command, env))?,
        args: words(args)?,
        env: words(env)?,
        cwd: text(process.cwd())?,
        uid: user.uid(),
        gid: user.gid(),
        groups: user.additional_gids().clone().unwrap_or_default(),
        umask: user.umask().unwrap_or(0o022),
        capabilities: Capabilities {
            bounding: mask(sets.bounding().as_ref()),
            effective: mask(sets.effective().as_ref()),
            permitted: mask(sets.permitted().as_ref()),
            inheritable: mask(sets.inheritable().as_ref()),
            ambient: mask(sets.ambient().as_ref()),
        },
        limits: limits
            .map(|limit| (rlimit(limit.typ()), limit.soft(), limit.hard()))
            .collect(),
        oom_score: process.oom_score_adj().unwrap_or(0),
        no_new_privileges: process.no_new_privileges().unwrap_or(false),
        seccomp: filter.program,
        seccomp_flags: filter.flags,
    })
}

/// Returns the paths to try for a command, as in a shell's `PATH` lookup.
pub fn candidates(command: &str, env: &[String]) -> Vec<String> {
    if command.contains('/') {
        return vec![command.to_owned()];
    }
    let path = env
        .iter()
        .rev()
        .find_map(|entry| entry.strip_prefix("PATH="));
    let path = path.unwrap_or("/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
    let places = path
        .split(':')
        .map(|place| if place.is_empty() { "." } else { place });
    places.map(|place| format!("{place}/{command}")).collect()
}

fn rlimit(kind: PosixRlimitType) -> u32 {
    let resource = match kind {
        PosixRlimitType::RlimitCpu => libc::RLIMIT_CPU,
        PosixRlimitType::RlimitFsize => libc::RLIMIT_FSIZE,
        PosixRlimitType::RlimitData => libc::RLIMIT_DATA,
        PosixRlimitType::RlimitStack => libc::RLIMIT_STACK,
        PosixRlimitType::RlimitCore => libc::RLIMIT_CORE,
        PosixRlimitType::RlimitRss => libc::RLIMIT_RSS,
        PosixRlimitType::RlimitNproc => libc::RLIMIT_NPROC,
        PosixRlimitType::RlimitNofile => libc::RLIMIT_NOFILE,
        PosixRlimitType::RlimitMemlock => libc::RLIMIT_MEMLOCK,
        PosixRlimitType::RlimitAs => libc::RLIMIT_AS,
        PosixRlimitType::RlimitLocks => libc::RLIMIT_LOCKS,
        PosixRlimitType::RlimitSigpending => libc::RLIMIT_SIGPENDING,
        PosixRlimitType::RlimitMsgqueue => libc::RLIMIT_MSGQUEUE,
        PosixRlimitType::RlimitNice => libc::RLIMIT_NICE,
        PosixRlimitType::RlimitRtprio => libc::RLIMIT_RTPRIO,
        PosixRlimitType::RlimitRttime => libc::RLIMIT_RTTIME,
    };
    // It is signed in musl.
    u32::from_ne_bytes(resource.to_ne_bytes())
}

/// Returns a mask with bit `n` set for capability number `n`.
pub fn mask(set: Option<&HashSet<Capability>>) -> u64 {
    let bits = CAPABILITIES
        .iter()
        .enumerate()
        .filter(|(_, one)| set.is_some_and(|set| set.contains(one)));
    bits.fold(0, |mask, (number, _)| mask | 1 << number)
}

/// In the order of their numbers.
const CAPABILITIES: [Capability; 41] = [
    Capability::Chown,
    Capability::DacOverride,
    Capability::DacReadSearch,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Setgid,
    Capability::Setuid,
    Capability::Setpcap,
    Capability::LinuxImmutable,
    Capability::NetBindService,
    Capability::NetBroadcast,
    Capability::NetAdmin,
    Capability::NetRaw,
    Capability::IpcLock,
    Capability::IpcOwner,
    Capability::SysModule,
    Capability::SysRawio,
    Capability::SysChroot,
    Capability::SysPtrace,
    Capability::SysPacct,
    Capability::SysAdmin,
    Capability::SysBoot,
    Capability::SysNice,
    Capability::SysResource,
    Capability::SysTime,
    Capability::SysTtyConfig,
    Capability::Mknod,
    Capability::Lease,
    Capability::AuditWrite,
    Capability::AuditControl,
    Capability::Setfcap,
    Capability::MacOverride,
    Capability::MacAdmin,
    Capability::Syslog,
    Capability::WakeAlarm,
    Capability::BlockSuspend,
    Capability::AuditRead,
    Capability::Perfmon,
    Capability::Bpf,
    Capability::CheckpointRestore,
];

#[cfg(test)]
#[path = "launch_tests.rs"]
mod tests;
