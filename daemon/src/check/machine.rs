//! Checks privileges, the kernel version, ports, the clock, the MTU and free disk space.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use rustix::thread::CapabilitySet;
use skep_proto::network::OVERLAY_MTU;

use super::finding::Finding;
use super::overlay::existing;
use super::{firewall, kernel};
use crate::address;
use crate::address::Candidate;

/// The first kernel with `MOVE_MOUNT_SET_GROUP`, which shared bind mounts need.
const MIN_KERNEL: (u32, u32) = (5, 15);
/// The bytes that VXLAN encapsulation over IPv4 adds to a packet.
const VXLAN_OVERHEAD: u16 = 50;
/// With less free space, images cannot be pulled and managers soon stop writing.
pub(super) const MIN_FREE_BYTES: u64 = 1 << 30;
/// Enough free space for several images.
const RECOMMENDED_FREE_BYTES: u64 = 5 << 30;

/// The capabilities that the daemon needs, plus Docker's default set, which it grants to containers.
const REQUIRED_CAPS: [(&str, CapabilitySet); 17] = [
    ("CAP_SYS_ADMIN", CapabilitySet::SYS_ADMIN),
    ("CAP_NET_ADMIN", CapabilitySet::NET_ADMIN),
    ("CAP_SYS_PTRACE", CapabilitySet::SYS_PTRACE),
    ("CAP_CHOWN", CapabilitySet::CHOWN),
    ("CAP_DAC_OVERRIDE", CapabilitySet::DAC_OVERRIDE),
    ("CAP_FOWNER", CapabilitySet::FOWNER),
    ("CAP_FSETID", CapabilitySet::FSETID),
    ("CAP_KILL", CapabilitySet::KILL),
    ("CAP_SETGID", CapabilitySet::SETGID),
    ("CAP_SETUID", CapabilitySet::SETUID),
    ("CAP_SETPCAP", CapabilitySet::SETPCAP),
    ("CAP_NET_BIND_SERVICE", CapabilitySet::NET_BIND_SERVICE),
    ("CAP_NET_RAW", CapabilitySet::NET_RAW),
    ("CAP_SYS_CHROOT", CapabilitySet::SYS_CHROOT),
    ("CAP_MKNOD", CapabilitySet::MKNOD),
    ("CAP_AUDIT_WRITE", CapabilitySet::AUDIT_WRITE),
    ("CAP_SETFCAP", CapabilitySet::SETFCAP),
];

pub(super) fn privileges() -> Vec<Finding> {
    let root = if rustix::process::geteuid().is_root() {
        Finding::ok("root", "yes")
    } else {
        Finding::missing("root", "no: the daemon cannot run", "sudo skep check")
    };
    let held = rustix::thread::capabilities(None).map(|sets| sets.permitted);
    vec![root, capabilities(held.unwrap_or(CapabilitySet::empty()))]
}

pub(super) fn capabilities(held: CapabilitySet) -> Finding {
    let lacking: Vec<&str> = REQUIRED_CAPS
        .into_iter()
        .filter(|(_, capability)| !held.contains(*capability))
        .map(|(name, _)| name)
        .collect();
    let outside = "run as root, outside of a container or with all capabilities (--privileged)";
    if !lacking.is_empty() {
        let found = format!("without {}", lacking.join(", "));
        return Finding::missing("capabilities", found, outside);
    }
    if !held.contains(CapabilitySet::SYS_RESOURCE) {
        let found = "without CAP_SYS_RESOURCE: a --ulimit above the host's limits is rejected";
        return Finding::degraded("capabilities", found, outside);
    }
    Finding::ok("capabilities", "all required ones are present")
}

pub(super) fn release() -> Finding {
    release_of(&rustix::system::uname().release().to_string_lossy())
}

pub(super) fn release_of(release: &str) -> Finding {
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(|number| number.parse().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if version >= MIN_KERNEL {
        return Finding::ok("kernel", release);
    }
    let (major, minor) = MIN_KERNEL;
    Finding::degraded(
        "kernel",
        format!(
            "{release}: skep supports {major}.{minor} and newer; its features are checked below"
        ),
        format!("boot Linux {major}.{minor} or newer"),
    )
}

pub(super) fn ports(data_root: &Path, control: u16, data_path: u16) -> Vec<Finding> {
    let running = is_running(data_root);
    let daemon = daemon_in_this_network();
    let our_tcp = running || daemon.as_deref().is_some_and(|it| listens(it, control));
    // A tunnel's socket belongs to the kernel. A daemon has tunnels only while it has rules.
    let our_udp = running || (daemon.is_some() && has_skep_rules());
    let any = Ipv4Addr::UNSPECIFIED;
    let tcp = TcpListener::bind((any, control)).map(drop);
    let udp = UdpSocket::bind((any, data_path)).map(drop);
    vec![
        port("tcp", control, "--control-port", tcp, our_tcp),
        port("udp", data_path, "--data-path-port", udp, our_udp),
    ]
}

fn port(kind: &str, number: u16, option: &str, tried: io::Result<()>, ours: bool) -> Finding {
    let check = format!("port {number}/{kind}");
    match tried {
        Ok(()) => Finding::ok(check, "free"),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && ours => {
            Finding::ok(check, "in use, and a skep daemon is running here")
        }
        Err(error) => {
            let short = &kind[..1];
            Finding::missing(
                check,
                error.to_string(),
                format!(
                    "find the process with: ss -ln{short}p sport = :{number}; stop it, or use: skep swarm init \
                     {option} OTHER"
                ),
            )
        }
    }
}

/// Whether a daemon holds the lock of this data root.
fn is_running(data_root: &Path) -> bool {
    let Ok(file) = File::open(data_root.join("lock")) else {
        return false;
    };
    Flock::lock(file, FlockArg::LockSharedNonblock).is_err()
}

fn has_skep_rules() -> bool {
    let chains = firewall::read(&[]).unwrap_or_default().names;
    chains
        .iter()
        .any(|(table, _)| table == skep_netd::names::TABLE)
}

/// Whether the process with this directory in `/proc` listens on a TCP port.
fn listens(process: &Path, port: u16) -> bool {
    const LISTEN: &str = "0A";
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten();
    let open: Vec<PathBuf> = descriptors
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .collect();
    let sockets = ["net/tcp", "net/tcp6"]
        .map(|table| fs::read_to_string(process.join(table)).unwrap_or_default())
        .concat();
    sockets.lines().any(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, LISTEN, _, _, _, _, _, inode, ..] = fields[..] else {
            return false;
        };
        local.ends_with(&format!(":{port:04X}"))
            && open.contains(&PathBuf::from(format!("socket:[{inode}]")))
    })
}

/// Returns the directory in `/proc` of a daemon in this network namespace, whatever its data root.
fn daemon_in_this_network() -> Option<PathBuf> {
    let namespace = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let own = namespace(Path::new("/proc/self"));
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.map(|entry| entry.path()).find(|process| {
        let command = fs::read(process.join("cmdline")).unwrap_or_default();
        let mut words = command.split(|byte| *byte == 0);
        let program = words
            .next()
            .and_then(|path| path.rsplit(|byte| *byte == b'/').next());
        program.is_some_and(|name| name.starts_with(b"skep"))
            && words.any(|word| word == b"daemon")
            && namespace(process) == own
    })
}

pub(super) fn clock() -> Finding {
    clock_of(kernel::is_synchronised())
}

pub(super) fn clock_of(synced: io::Result<bool>) -> Finding {
    match synced {
        Ok(true) => Finding::ok("clock", "synchronised"),
        Ok(false) => Finding::degraded(
            "clock",
            "not synchronised: certificates of other nodes may appear expired or not yet valid",
            "timedatectl set-ntp true, or: apt-get install chrony",
        ),
        Err(error) => Finding::degraded("clock", error.to_string(), "check with: timedatectl"),
    }
}

pub(super) fn mtu() -> Finding {
    let found = address::candidates().unwrap_or_default();
    let mtus = found.iter().filter_map(|Candidate { interface, .. }| {
        let path = Path::new("/sys/class/net").join(interface).join("mtu");
        let mtu = fs::read_to_string(path).ok()?.trim().parse().ok()?;
        Some((interface.clone(), mtu))
    });
    mtu_of(&mtus.collect::<Vec<_>>())
}

/// `mtus` are the MTUs of the interfaces that can reach other machines.
pub(super) fn mtu_of(mtus: &[(String, u32)]) -> Finding {
    let needed = u32::from(OVERLAY_MTU.saturating_add(VXLAN_OVERHEAD));
    match mtus.iter().min_by_key(|(_, mtu)| *mtu) {
        None => Finding::missing(
            "mtu",
            "no interface can reach other machines",
            "give this machine an address and bring its interface up: ip link set DEVICE up",
        ),
        Some((name, mtu)) if *mtu < needed => Finding::degraded(
            "mtu",
            format!(
                "{name} has an MTU of {mtu}; if it carries the tunnels, all overlay networks get an MTU below {OVERLAY_MTU}"
            ),
            format!(
                "ip link set {name} mtu {needed}, and likewise on every link between the nodes"
            ),
        ),
        Some((name, mtu)) => Finding::ok("mtu", format!("{mtu} on {name}")),
    }
}

pub(super) fn disk_space(data_root: &Path) -> Finding {
    let place = existing(data_root);
    let free =
        rustix::fs::statvfs(place).map(|at| (at.f_bavail.saturating_mul(at.f_frsize), at.f_favail));
    disk_space_of(place, free.map_err(io::Error::from))
}

/// `free` is the available bytes and inodes.
pub(super) fn disk_space_of(path: &Path, free: io::Result<(u64, u64)>) -> Finding {
    let at = path.display();
    let fix = format!(
        "free up space on {at}, or choose another --data-root; show the usage with: du -xh -d1 {at}"
    );
    let (bytes, files) = match free {
        Ok(free) => free,
        Err(error) => return Finding::degraded("room", format!("{at}: {error}"), fix),
    };
    let mebibytes = bytes >> 20;
    let found = format!("{mebibytes} MiB on {at}");
    // File systems without an inode limit report 0.
    let few = (1..10_000).contains(&files);
    if bytes < MIN_FREE_BYTES {
        Finding::missing("room", format!("{found}: images cannot be pulled"), fix)
    } else if few {
        Finding::missing(
            "room",
            format!("{found}, but only {files} free inodes"),
            fix,
        )
    } else if bytes < RECOMMENDED_FREE_BYTES {
        Finding::degraded(
            "room",
            format!("{found}: enough for only a few images"),
            fix,
        )
    } else {
        Finding::ok("room", found)
    }
}
