//! Converts skep's description of a container to an OCI bundle, with Docker's defaults.
//!
//! Pure. It decides the defaults and never inspects the machine; [`super::runtime`] turns the bundle into a process.

mod attachment;
mod defaults;
mod namespaces;
mod resources;
mod secret_env;
mod standalone;
#[cfg(test)]
mod tests;
pub mod user;

pub use attachment::{Attachment, Bind, Device};
pub(crate) use defaults::PING_GROUPS;
pub use namespaces::{Ipc, Namespaces, Pid, Remap};
pub use resources::Tuning;
pub use skep_shim::plan::{IdMap, IdRange};
pub use user::User;

use super::seccomp::policy;
use attachment::{attachment, mount};
use oci_spec::runtime::{
    Capability, Linux, LinuxCapabilities, LinuxDeviceCgroup, LinuxSeccomp, Mount, PosixRlimit,
    Process, Root, Spec,
};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::time::Duration;

/// The desired container. [`Default`] gives Docker's defaults, without a program.
#[derive(Clone, Debug)]
pub struct ContainerPlan {
    /// 1 to 128 letters, digits, `.`, `_` and `-`.
    pub id: String,
    /// Its root file system.
    pub root: RootSource,
    /// The program and its arguments.
    pub args: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub cwd: PathBuf,
    /// The user that it runs as.
    pub user: User,
    /// Its host name; at most 64 bytes.
    pub hostname: String,
    /// Mounts in addition to the standard ones, in order.
    pub mounts: Vec<Attachment>,
    /// Its resource limits.
    pub limits: Resources,
    /// Its resource reservations.
    pub reservations: Resources,
    /// Its network namespace.
    pub network: Network,
    /// Its PID, IPC and user namespaces.
    pub namespaces: Namespaces,
    /// Its CPU, swap and block I/O settings.
    pub tuning: Tuning,
    /// Its capabilities.
    pub capabilities: HashSet<Capability>,
    /// True to make its root file system read-only.
    pub read_only: bool,
    /// True if no program in it may gain privileges.
    pub no_new_privileges: bool,
    /// True if it gets all devices, and /proc and /sys are unmasked and writable.
    pub privileged: bool,
    /// Host devices in addition to the default ones.
    pub devices: Vec<Device>,
    /// OOM killer preference, from -1000 to 1000.
    pub oom_score_adj: i32,
    /// Its seccomp policy.
    pub seccomp: Seccomp,
    /// Kernel parameters of its namespaces, such as `net.core.somaxconn`.
    pub sysctls: BTreeMap<String, String>,
    /// Resource limits of its main process.
    pub rlimits: Vec<PosixRlimit>,
    /// Size of /dev/shm in bytes.
    pub shm_bytes: u64,
    /// Stored with the container, for recovery after a daemon restart.
    pub labels: BTreeMap<String, String>,
    /// The signal that stops it.
    pub stop_signal: i32,
    /// How long it has to end after that signal.
    pub stop_grace: Duration,
    /// Directories of the node that it writes to. A later daemon checks that they were not replaced by copies.
    pub writes_to: Vec<PathBuf>,
    /// True if it gets its own pseudo-terminal, with no input attached.
    pub tty: bool,
    /// Log limits; `None` discards its output.
    pub log: Option<LogLimits>,
}

/// Where the root file system comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RootSource {
    /// An existing directory, used directly.
    Directory(PathBuf),
    /// An overlay of layers below a writable directory, mounted only inside the container's mount namespace.
    Overlay {
        /// Read-only layers, topmost first; at least one.
        lower: Vec<PathBuf>,
        /// Receives what the container writes.
        upper: PathBuf,
        /// Overlayfs' scratch directory, on the file system of `upper`.
        work: PathBuf,
    },
}

/// Resource amounts; `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Bytes.
    pub memory_bytes: Option<u64>,
    /// CPUs, in billionths.
    pub nano_cpus: Option<u64>,
    /// Processes and threads.
    pub pids: Option<u64>,
}

/// A container's network namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Network {
    /// A new one, with a loopback that is down.
    New,
    /// An existing one, by the path of its file.
    Join(PathBuf),
    /// The host's.
    Host,
}

/// A container's seccomp policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seccomp {
    /// Docker's default policy.
    Default,
    /// No restrictions.
    Unconfined,
    /// A custom policy.
    Policy(Box<LinuxSeccomp>),
}

/// Log rotation limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// Size in bytes at which the file is rotated.
    pub max_bytes: u64,
    /// Maximum number of files; at least one.
    pub max_files: u32,
}

/// An OCI bundle, plus the settings that OCI cannot express.
#[derive(Clone, Debug)]
pub struct Bundle {
    /// The container's id.
    pub id: String,
    /// As in a `config.json`; `root.path` applies only to [`RootSource::Directory`].
    pub spec: Spec,
    /// Where the root comes from.
    pub root: RootSource,
    /// Stored with the container.
    pub labels: BTreeMap<String, String>,
    /// The signal that stops it.
    pub stop_signal: i32,
    /// How long it has to end after that signal.
    pub stop_grace: Duration,
    /// As [`ContainerPlan::writes_to`].
    pub writes_to: Vec<PathBuf>,
    /// Log limits; `None` discards its output.
    pub log: Option<LogLimits>,
    /// Written with each line of the log.
    pub log_attributes: BTreeMap<String, String>,
    /// Whether rotated files of the log are compressed.
    pub log_compress: bool,
    /// A log file that outlives the container, in place of the one in its directory.
    pub log_path: Option<PathBuf>,
    /// Whether attached clients may write to its standard input, which is empty otherwise.
    pub input: bool,
    /// Whether its overlay root need not survive a power failure. Unmounting any other syncs the whole file system below it.
    pub volatile: bool,
    /// Whether other containers may join its IPC namespace.
    pub shares_ipc: bool,
    /// Its CPU weight in cgroup v2, in place of the one that its shares convert to.
    pub cpu_weight: Option<u64>,
}

impl Default for LogLimits {
    /// Three files of 10 MiB.
    fn default() -> Self {
        Self {
            max_bytes: 10 << 20,
            max_files: 3,
        }
    }
}

impl Default for ContainerPlan {
    fn default() -> Self {
        Self {
            id: String::new(),
            root: RootSource::Directory(PathBuf::new()),
            args: Vec::new(),
            env: vec![defaults::PATH.to_owned()],
            cwd: PathBuf::from("/"),
            user: User::default(),
            hostname: String::new(),
            mounts: Vec::new(),
            limits: Resources::default(),
            reservations: Resources::default(),
            network: Network::New,
            namespaces: Namespaces::default(),
            tuning: Tuning::default(),
            capabilities: defaults::CAPABILITIES.iter().copied().collect(),
            read_only: false,
            no_new_privileges: false,
            privileged: false,
            devices: Vec::new(),
            oom_score_adj: 0,
            seccomp: Seccomp::Default,
            sysctls: BTreeMap::new(),
            rlimits: Vec::new(),
            shm_bytes: 64 << 20,
            labels: BTreeMap::new(),
            stop_signal: libc::SIGTERM,
            stop_grace: skep_proto::spec::STOP_GRACE,
            writes_to: Vec::new(),
            tty: false,
            log: Some(LogLimits::default()),
        }
    }
}

impl ContainerPlan {
    /// The bundle that this plan describes.
    #[must_use]
    pub fn bundle(&self) -> Bundle {
        let mut spec = Spec::default();
        let mut root = Root::default();
        if let RootSource::Directory(path) = &self.root {
            root.set_path(path.clone());
        }
        root.set_readonly(Some(self.read_only));
        spec.set_version("1.0.2".to_owned())
            .set_root(Some(root))
            .set_mounts(Some(self.all_mounts()))
            .set_process(Some(self.process()))
            .set_linux(Some(self.linux()));
        spec.set_hostname((!self.hostname.is_empty()).then(|| self.hostname.clone()));
        Bundle {
            id: self.id.clone(),
            spec,
            root: self.root.clone(),
            labels: self.labels.clone(),
            stop_signal: self.stop_signal,
            stop_grace: self.stop_grace,
            writes_to: self.writes_to.clone(),
            log: self.log,
            log_attributes: BTreeMap::new(),
            log_compress: false,
            log_path: None,
            input: false,
            volatile: false,
            shares_ipc: !matches!(self.namespaces.ipc, Ipc::Private | Ipc::None),
            cpu_weight: self.reserved_weight(),
        }
    }

    fn all_mounts(&self) -> Vec<Mount> {
        let shm = format!("mode=1777,size={}", self.shm_bytes);
        let standard = defaults::MOUNTS.iter().map(|(kind, target, options)| {
            let options = options.replace("SHM", &shm);
            let options = options.split(',').map(str::to_owned);
            let kept = options.filter(|word| !self.privileged || word != "ro");
            mount(kind, kind.into(), target.into(), kept.collect())
        });
        let standard = standard.filter_map(|mount| self.namespaces.ipc.adapt(mount));
        let is_remapped = self.namespaces.remap.is_some();
        let own = self.mounts.iter().map(|it| attachment(it, is_remapped));
        standard.chain(own).collect()
    }

    fn process(&self) -> Process {
        let kept = |set: &HashSet<Capability>| (!set.is_empty()).then(|| set.clone());
        let none = HashSet::new();
        let mut capabilities = LinuxCapabilities::default();
        capabilities
            .set_bounding(Some(self.capabilities.clone()))
            .set_permitted(Some(self.capabilities.clone()))
            .set_effective(Some(self.capabilities.clone()))
            .set_inheritable(kept(&none))
            .set_ambient(kept(&none));
        let mut process = Process::default();
        process
            .set_terminal(Some(self.tty))
            .set_user(self.user.to_oci())
            .set_args(Some(self.args.clone()))
            .set_env(Some(self.env.clone()))
            .set_cwd(self.cwd.clone())
            .set_capabilities(Some(capabilities))
            .set_rlimits((!self.rlimits.is_empty()).then(|| self.rlimits.clone()))
            .set_no_new_privileges(Some(self.no_new_privileges))
            .set_oom_score_adj(Some(self.oom_score_adj));
        process
    }

    fn linux(&self) -> Linux {
        let mut linux = Linux::default();
        let texts = |list: &[&str]| {
            let kept = list.iter().filter(|_| !self.privileged);
            kept.map(|text| (*text).to_owned()).collect()
        };
        let devices = self.devices.iter().map(Device::node).collect::<Vec<_>>();
        linux
            .set_namespaces(Some(self.namespaces.list(&self.network)))
            .set_uid_mappings(self.namespaces.mappings(|ids| ids.users))
            .set_gid_mappings(self.namespaces.mappings(|ids| ids.groups))
            .set_resources(Some(self.resources()))
            .set_sysctl(Some(self.all_sysctls()))
            .set_devices((!devices.is_empty()).then_some(devices))
            .set_masked_paths(Some(texts(defaults::MASKED)))
            .set_readonly_paths(Some(texts(defaults::READ_ONLY)))
            .set_seccomp(match &self.seccomp {
                Seccomp::Default => Some(policy::default_policy(&self.capabilities)),
                Seccomp::Unconfined => None,
                Seccomp::Policy(policy) => Some((**policy).clone()),
            });
        linux
    }

    fn all_sysctls(&self) -> HashMap<String, String> {
        let own = self.network != Network::Host;
        let standard = defaults::SYSCTLS.iter().filter(|_| own);
        let mut all: HashMap<_, _> = standard
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        if let Some(remap) = self.namespaces.remap.filter(|_| own) {
            // The kernel refuses groups that the namespace does not have.
            let last = remap.ids.groups.count.saturating_sub(1);
            all.insert(PING_GROUPS.to_owned(), format!("0 {last}"));
        }
        all.extend(self.sysctls.clone());
        all
    }

    fn device_rules(&self) -> Vec<LinuxDeviceCgroup> {
        let rule = |&(allow, kind, major, minor, access): &defaults::Device| {
            let mut rule = LinuxDeviceCgroup::default();
            rule.set_allow(allow)
                .set_typ(Some(kind))
                .set_major(major)
                .set_minor(minor)
                .set_access(Some(access.to_owned()));
            rule
        };
        if self.privileged {
            return vec![rule(&defaults::EVERY_DEVICE)];
        }
        let standard = defaults::DEVICES.iter().map(rule);
        standard
            .chain(self.devices.iter().map(Device::rule))
            .collect()
    }
}
