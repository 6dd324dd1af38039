//! Checks bridges, tunnels and nftables rules by creating them with the daemon's own code in a temporary network
//! namespace.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use nix::mount::{MsFlags, mount};
use nix::sched::CloneFlags;
use skep_netd::names::{Mac, Ns};
use skep_netd::nft::{
    Base, Ct, Edit, Expr, Family, Header, Hook, Key, Kind, Policy, Reg, Side, Table, Value,
};
use skep_netd::step::{Peer, Port, Step, Tunnel};
use skep_netd::{Kernel, KernelError, LinuxKernel};

use super::finding::{Finding, State};
use super::namespace::in_namespaces;

const BRIDGE: &str = "check0";
const MTU: u32 = 1400;
const IP: Table = Table {
    family: Family::Ip,
    name: "skep-check",
};
const BRIDGE_TABLE: Table = Table {
    family: Family::Bridge,
    name: "skep-check",
};
const RULES: &str = "rules";

/// A kernel feature: its name, its config option, its module, and what fails without it.
type KernelFeature = (&'static str, &'static str, &'static str, &'static str);

pub(super) fn findings() -> Vec<Finding> {
    let flags = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
    in_namespaces(flags, attempts).unwrap_or_else(|error| {
        vec![Finding::missing(
            "networks",
            format!("{error}: no network feature could be checked"),
            "run as root, outside of a container",
        )]
    })
}

/// Runs all network probes in this thread's namespaces.
pub(super) fn attempts() -> io::Result<Vec<Finding>> {
    let nowhere = None::<&str>;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    mount(nowhere, "/", nowhere, private, nowhere)?;
    // Namespaces are pinned by mounts. These mounts are private and go away with this thread.
    let directory = PathBuf::from("/run");
    mount(
        Some("tmpfs"),
        &directory,
        Some("tmpfs"),
        MsFlags::empty(),
        nowhere,
    )?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let kernel = LinuxKernel::open(&directory).map_err(io::Error::other)?;
        let far = Ns::Named("far".to_owned());
        kernel
            .make_namespace(&far)
            .await
            .map_err(io::Error::other)?;
        let mut all = Vec::new();
        for (subject, ns, steps) in links(&far) {
            all.push(finding(subject, kernel.run(&ns, steps).await));
        }
        all.push(macvlan(&kernel, far).await);
        for (subject, edits) in rules() {
            let tried = kernel.run(&Ns::Host, vec![Step::Rules(edits)]).await;
            all.push(finding(subject, tried));
        }
        all.push(egress(&kernel).await);
        Ok(all)
    })
}

pub(super) fn finding(subject: KernelFeature, tried: Result<(), KernelError>) -> Finding {
    let (name, option, module, without) = subject;
    match tried {
        Ok(()) => Finding::ok(name, "can be created"),
        Err(error) => {
            let denied = error.source.kind() == io::ErrorKind::PermissionDenied;
            let fix = if denied {
                "run as root, outside of a container".to_owned()
            } else {
                format!("modprobe {module}, or boot a kernel with {option}")
            };
            let why = format!("{:#}", anyhow::Error::from(error));
            Finding::missing(name, format!("{why}; without it {without}"), fix)
        }
    }
}

/// Only a node with many containers needs macvlan.
async fn macvlan(kernel: &LinuxKernel, ns: Ns) -> Finding {
    let peer = Peer {
        ns,
        name: "check4".to_owned(),
        mac: Mac::of_address(Ipv4Addr::new(10, 0, 0, 3)),
    };
    let steps = vec![
        Step::AddSharedPort { mtu: MTU },
        Step::AddMacvlan { mtu: MTU, peer },
    ];
    let without = "a node runs at most 256 containers";
    let subject = ("macvlan", "CONFIG_MACVLAN", "macvlan", without);
    let mut found = finding(subject, kernel.run(&Ns::Host, steps).await);
    if found.state == State::Missing {
        found.state = State::Degraded;
    }
    found
}

fn links(far: &Ns) -> Vec<(KernelFeature, Ns, Vec<Step>)> {
    let mac = Mac::of_address(Ipv4Addr::new(10, 0, 0, 2));
    let bridge = Step::AddBridge {
        name: BRIDGE.to_owned(),
        mac,
        mtu: MTU,
    };
    let veth = Step::AddVeth {
        name: "check1".to_owned(),
        port: Port::Isolated {
            bridge: BRIDGE.to_owned(),
        },
        mtu: MTU,
        mac: None,
        peer: Peer {
            ns: far.clone(),
            name: "check2".to_owned(),
            mac,
        },
    };
    let tunnel = Step::AddVxlan {
        name: "check3".to_owned(),
        bridge: BRIDGE.to_owned(),
        underlay: Ns::Host,
        tunnel: Tunnel {
            vni: 4096,
            port: 4789,
            local: Ipv4Addr::LOCALHOST.into(),
        },
        mtu: MTU,
    };
    let no_network = "containers have no network";
    vec![
        (
            ("bridge", "CONFIG_BRIDGE", "bridge", no_network),
            Ns::Host,
            vec![bridge.clone()],
        ),
        (
            ("veth", "CONFIG_VETH", "veth", no_network),
            Ns::Host,
            vec![veth],
        ),
        (
            (
                "vxlan",
                "CONFIG_VXLAN",
                "vxlan",
                "overlay networks cannot span nodes",
            ),
            far.clone(),
            vec![bridge, tunnel],
        ),
    ]
}

/// Returns one probe for each nftables feature, so that the missing one can be named.
fn rules() -> Vec<(KernelFeature, Vec<Edit>)> {
    let mut all = of_services();
    all.extend(of_ports());
    all.push(of_bridges());
    all
}

/// The probe for filtering between containers on a network.
fn of_bridges() -> (KernelFeature, Vec<Edit>) {
    let subject = (
        "nftables on bridges",
        "CONFIG_NF_TABLES_BRIDGE",
        "nf_tables",
        "containers have no network",
    );
    let forward = (Kind::Filter, Hook::Forward);
    (
        subject,
        single_rule_table(BRIDGE_TABLE, forward, vec![Expr::Accept]),
    )
}

/// The probes for VIPs and egress.
fn of_services() -> Vec<(KernelFeature, Vec<Edit>)> {
    let no_service = "services have no VIP";
    let no_egress = "containers have no external access";
    let forward = (Kind::Filter, Hook::Forward);
    let arriving = || (Kind::Nat, Hook::Prerouting);
    let leaving = (Kind::Nat, Hook::Postrouting);
    let address = Expr::Immediate {
        to: Reg(0),
        bytes: vec![10, 0, 0, 2],
    };
    let dnat = Expr::Dnat {
        address: Reg(0),
        port: None,
    };
    let numgen = Expr::Random {
        modulus: 3,
        to: Reg(0),
    };
    vec![
        (
            (
                "nf_tables",
                "CONFIG_NF_TABLES_IPV4",
                "nf_tables",
                no_service,
            ),
            single_rule_table(IP, forward, vec![Expr::Accept]),
        ),
        (
            ("nftables nat", "CONFIG_NFT_NAT", "nft_nat", no_service),
            single_rule_table(IP, arriving(), vec![address, dnat]),
        ),
        (
            (
                "nftables masquerade",
                "CONFIG_NFT_MASQ",
                "nft_masq",
                no_egress,
            ),
            single_rule_table(IP, leaving, vec![Expr::Masquerade]),
        ),
        (
            (
                "nftables numgen",
                "CONFIG_NFT_NUMGEN",
                "nft_numgen",
                no_service,
            ),
            single_rule_table(IP, arriving(), vec![numgen]),
        ),
        (
            ("nftables maps", "CONFIG_NF_TABLES", "nf_tables", no_service),
            mapped(),
        ),
    ]
}

/// The additional probes for published ports.
fn of_ports() -> Vec<(KernelFeature, Vec<Edit>)> {
    let no_port = "no port can be published";
    let fib = Expr::AddressKind {
        of: Side::Destination,
        to: Reg(0),
    };
    let mark = Expr::Ct {
        what: Ct::Mark,
        to: Reg(0),
    };
    vec![
        (
            (
                "nftables fib",
                "CONFIG_NFT_FIB_IPV4",
                "nft_fib_ipv4",
                no_port,
            ),
            single_rule_table(IP, (Kind::Nat, Hook::Prerouting), vec![fib]),
        ),
        (
            ("connection tracking", "CONFIG_NFT_CT", "nft_ct", no_port),
            single_rule_table(IP, (Kind::Filter, Hook::Prerouting), vec![mark]),
        ),
    ]
}

/// Returns edits that replace `table` with one that has one chain and one rule.
fn single_rule_table(table: Table, (kind, hook): (Kind, Hook), rule: Vec<Expr>) -> Vec<Edit> {
    let base = Base {
        kind,
        hook,
        priority: 0,
        policy: Policy::Accept,
    };
    vec![
        Edit::AddTable(table),
        Edit::DropTable(table),
        Edit::AddTable(table),
        Edit::AddChain {
            table,
            name: RULES.to_owned(),
            base: Some(base),
        },
        Edit::AddRule {
            table,
            chain: RULES.to_owned(),
            rule,
        },
    ]
}

fn mapped() -> Vec<Edit> {
    const MAP: &str = "verdicts";
    let load = Expr::Load {
        header: Header::Network,
        offset: 16,
        len: 4,
        to: Reg(0),
    };
    let follow = Expr::Follow {
        map: MAP,
        key: Reg(0),
    };
    let mut edits = single_rule_table(IP, (Kind::Nat, Hook::Prerouting), vec![load, follow]);
    let map = Edit::AddMap {
        table: IP,
        name: MAP,
        key: Key::Address,
        value: Value::Verdict,
    };
    // After the table, and before the rule that refers to the map.
    edits.insert(3, map);
    edits
}

/// The return path of published ports is written into outgoing frames, by nftables or else by a tc filter.
async fn egress(kernel: &LinuxKernel) -> Finding {
    let name = "nftables egress";
    let options =
        "CONFIG_NETFILTER_EGRESS (Linux 5.16), or CONFIG_NET_CLS_BPF and CONFIG_NET_SCH_INGRESS";
    let subject = (name, options, "cls_bpf", "no port can be published");
    match kernel.has_egress_hook(&Ns::Host).await {
        Ok(false) => match kernel.add_reply_filter(&Ns::Host, "lo").await {
            Ok(_) => Finding::ok(name, "not in this kernel; a tc filter replaces it"),
            Err(error) => finding(subject, Err(error)),
        },
        tried => finding(subject, tried.map(drop)),
    }
}
