//! The faults. Each strikes one worker or one service, and lasts until the clients have been watched.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use skep_harness::cluster::Cluster;

use crate::site::{NODE_FILES, Site, VICTIM};

const DATA_ROOT: &str = "/run/lab/store/data";
/// A flapping link is down for longer than `--down-after`, and up for long enough to open a session.
const LINK_DOWN: Duration = Duration::from_secs(5);
const LINK_UP: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    PowerLoss,
    FrozenDaemon,
    StoppedDaemon,
    BlockedControlPort,
    BlockedTunnel,
    FlappingLink,
    PacketLoss,
    FullDisk,
    TaskExits,
    TaskHangs,
    SmallMtu,
    CrashesOnNode,
    MissingImage,
}

/// A fault in progress. It also ends on drop.
pub struct Active<'scope> {
    lasts: Sender<()>,
    thread: ScopedJoinHandle<'scope, ()>,
}

impl Active<'_> {
    pub fn end(self) {
        drop(self.lasts);
        self.thread.join().unwrap();
    }
}

impl Fault {
    pub const ALL: [Self; 13] = [
        Self::PowerLoss,
        Self::FrozenDaemon,
        Self::StoppedDaemon,
        Self::BlockedControlPort,
        Self::BlockedTunnel,
        Self::FlappingLink,
        Self::PacketLoss,
        Self::FullDisk,
        Self::TaskExits,
        Self::TaskHangs,
        Self::SmallMtu,
        Self::CrashesOnNode,
        Self::MissingImage,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::PowerLoss => "power-loss",
            Self::FrozenDaemon => "frozen-daemon",
            Self::StoppedDaemon => "stopped-daemon",
            Self::BlockedControlPort => "blocked-control-port",
            Self::BlockedTunnel => "blocked-tunnel",
            Self::FlappingLink => "flapping-link",
            Self::PacketLoss => "packet-loss",
            Self::FullDisk => "full-disk",
            Self::TaskExits => "task-exits",
            Self::TaskHangs => "task-hangs",
            Self::SmallMtu => "small-mtu",
            Self::CrashesOnNode => "crashes-on-node",
            Self::MissingImage => "missing-image",
        }
    }

    /// The problem that `status` must list although no client notices it: their requests are small.
    pub fn hidden_problem(self) -> Option<&'static str> {
        (self == Self::SmallMtu).then_some("large-packets-lost")
    }

    /// Gives the victim a small file system if that is to be filled.
    pub fn prepare(self, cluster: &Cluster) {
        if self != Self::FullDisk {
            return;
        }
        cluster.lab.stop_daemon(VICTIM).unwrap();
        let script = format!(
            "cp -a {DATA_ROOT} {DATA_ROOT}.old; mount -t tmpfs -o size=1g tmpfs {DATA_ROOT}; cp -a {DATA_ROOT}.old/. {DATA_ROOT}"
        );
        cluster.shell(VICTIM, &script);
        cluster.start(VICTIM);
    }

    pub fn begin<'scope>(
        self,
        scope: &'scope Scope<'scope, '_>,
        site: &'scope Site,
    ) -> Active<'scope> {
        self.strike(site);
        let (lasts, end) = mpsc::channel();
        let thread = scope.spawn(move || {
            if self == Self::FlappingLink {
                flap(&site.cluster, &end);
            }
            end.recv().unwrap_err();
            self.repair(site);
        });
        Active { lasts, thread }
    }

    fn strike(self, site: &Site) {
        let cluster = &site.cluster;
        let shell = |script: &str| drop(cluster.shell(VICTIM, script));
        let drop_packets = |hook: &str, selector: &str| {
            shell(&format!(
                "nft 'add table inet fault; add chain inet fault wall {{ type filter hook {hook} priority -400; }}; \
                 add rule inet fault wall {selector} drop'"
            ));
        };
        match self {
            Self::PowerLoss => cluster.lab.kill(VICTIM).unwrap(),
            Self::FrozenDaemon => cluster.signal(VICTIM, "STOP"),
            Self::StoppedDaemon => cluster.lab.stop_daemon(VICTIM).unwrap(),
            Self::BlockedControlPort => drop_packets("output", "tcp dport 2377"),
            Self::BlockedTunnel => drop_packets("input", "udp dport 4789"),
            Self::FlappingLink => cluster.lab.cut(VICTIM).unwrap(),
            Self::PacketLoss => {
                drop_packets("prerouting", "iifname eth0 numgen random mod 100 < 15")
            }
            Self::FullDisk => shell(&format!("cat /dev/zero >{DATA_ROOT}/ballast || true")),
            Self::TaskExits => {
                for service in ["web", "agent", site.layout.exposed] {
                    shell(&format!("kill -KILL {}", site.pid(service, VICTIM)));
                }
            }
            Self::TaskHangs => {
                let pid = site.pid("web", VICTIM);
                shell(&format!("kill -STOP {pid} $(pgrep -P {pid})"));
            }
            Self::SmallMtu => drop_packets("input", "udp dport 4789 meta length > 1400"),
            Self::CrashesOnNode => {
                let pid = site.pid("web", VICTIM);
                shell(&format!("touch {NODE_FILES}/broken; kill -KILL {pid}"));
            }
            Self::MissingImage => site.require(
                "service update -d --no-resolve-image --image localhost:1/redis:8 --update-progress-deadline 45s cache",
            ),
        }
    }

    fn repair(self, site: &Site) {
        let cluster = &site.cluster;
        match self {
            Self::PowerLoss | Self::StoppedDaemon => cluster.start(VICTIM),
            Self::FrozenDaemon => cluster.signal(VICTIM, "CONT"),
            Self::BlockedControlPort | Self::BlockedTunnel | Self::PacketLoss | Self::SmallMtu => {
                cluster.shell(VICTIM, "nft delete table inet fault");
            }
            Self::FlappingLink => cluster.lab.heal(VICTIM).unwrap(),
            Self::FullDisk => drop(cluster.shell(VICTIM, &format!("rm {DATA_ROOT}/ballast"))),
            Self::CrashesOnNode => drop(cluster.shell(VICTIM, &format!("rm {NODE_FILES}/broken"))),
            Self::MissingImage => site.require("service update -d --image redis:7 cache"),
            Self::TaskExits | Self::TaskHangs => {}
        }
    }
}

fn flap(cluster: &Cluster, end: &Receiver<()>) {
    let lasts = |time| end.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    while lasts(LINK_DOWN) {
        cluster.lab.heal(VICTIM).unwrap();
        if lasts(LINK_UP) {
            cluster.lab.cut(VICTIM).unwrap();
        }
    }
}
