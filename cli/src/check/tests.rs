use std::ffi::OsStr;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use nix::mount::{MsFlags, mount};
use nix::sched::CloneFlags;
use rustix::thread::{CapabilitySet, CapabilitySets};
use skep_netd::names::Ns;
use skep_netd::nft::{Base, Edit, Expr, Family, Hook, Kind, Policy, Table};
use skep_netd::step::Step;
use skep_netd::{Kernel, LinuxKernel};
use skep_runtime::cgroup::Hierarchies;

use super::namespace::in_namespaces;
use super::*;

fn states(findings: &[Finding]) -> Vec<(&str, State)> {
    findings
        .iter()
        .map(|it| (it.check.as_str(), it.state))
        .collect()
}

/// Asserts that exactly the findings that are not ok have a fix.
fn all_have_a_fix(findings: &[Finding]) {
    for it in findings {
        assert_eq!(it.mend.is_some(), it.state != State::Ok, "{it:?}");
        assert!(!it.found.is_empty(), "{it:?}");
    }
}

/// What is mounted and linked here now.
fn traces() -> (String, Vec<String>) {
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
    let links = fs::read_dir("/sys/class/net").unwrap();
    let mut links: Vec<String> = links
        .map(|link| link.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.starts_with("check"))
        .collect();
    links.sort();
    (mounts, links)
}

#[test]
fn a_machine_that_runs_containers_passes_and_nothing_is_left() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("not/yet/made");
    // A network of its own: no mount is made meanwhile by other tests, no link, no rule.
    let flags = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
    let found = in_namespaces(flags, || {
        let (nowhere, private) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
        mount(nowhere, "/", nowhere, private, nowhere)?;
        let before = traces();
        let mut found = syscalls::findings();
        found.push(overlay::finding(&missing, "overlay"));
        found.extend(network::findings());
        found.extend(firewall_findings(2377, 4789));
        found.extend(cgroups::findings());
        found.extend(machine::ports(&missing, 2377, 4789));
        assert_eq!(before, traces());
        Ok(found)
    });
    let found = found.unwrap();
    all_have_a_fix(&found);
    // The tests' own program knows nothing of the word it is called with.
    let bad: Vec<&Finding> = found
        .iter()
        .filter(|it| it.state == State::Missing && it.check != "user namespace")
        .collect();
    assert!(bad.is_empty(), "{bad:#?}");
    assert!(found.len() > 20, "{found:#?}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn network_probes_report_missing_privileges() {
    let flags = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
    let refused = in_namespaces(flags, || {
        rustix::thread::set_capabilities(
            None,
            CapabilitySets {
                effective: CapabilitySet::empty(),
                permitted: CapabilitySet::empty(),
                inheritable: CapabilitySet::empty(),
            },
        )?;
        network::attempts()
    });
    assert_eq!(refused.unwrap_err().raw_os_error(), Some(libc::EPERM));

    // Mounts are allowed, networks are not.
    let found = in_namespaces(flags, || {
        let denied = io::Error::from_raw_os_error(libc::EPERM);
        Ok(syscalls::namespace("network", "NET_NS", Err(denied)))
    });
    let found = found.unwrap();
    assert_eq!(found.state, State::Missing);
    assert!(found.mend.unwrap().contains("root"));
    let full = io::Error::from_raw_os_error(libc::ENOSPC);
    let found = syscalls::namespace("network", "NET_NS", Err(full));
    assert_eq!(
        found.mend.unwrap(),
        "sysctl -w user.max_net_namespaces=10000"
    );
}

#[test]
fn an_existing_device_fails_the_check_and_names_its_module() {
    let subject = ("veth", "CONFIG_VETH", "veth", "containers have no network");
    let tried = in_namespaces(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS, || {
        let directory = tempfile::tempdir()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let kernel = LinuxKernel::open(directory.path()).map_err(io::Error::other)?;
        let step = Step::SetUp {
            name: "no-such".to_owned(),
        };
        Ok(runtime.block_on(kernel.run(&Ns::Host, vec![step])))
    });
    let found = network::finding(subject, tried.unwrap());
    assert_eq!(found.state, State::Missing);
    assert!(found.found.contains("no-such"), "{found:?}");
    assert_eq!(
        found.mend.unwrap(),
        "modprobe veth, or boot a kernel with CONFIG_VETH"
    );
}

#[test]
fn a_missing_file_system_fails_the_check_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let found = overlay::finding(directory.path(), "skep-no-such-system");
    assert_eq!(found.state, State::Missing);
    assert_eq!(found.mend.unwrap(), "modprobe overlay");
    let left = directory.path().join(".skep-check-4194999/upper");
    fs::create_dir_all(&left).unwrap();
    assert_eq!(
        overlay::finding(directory.path(), "overlay").state,
        State::Ok
    );
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    // Nothing can be written here.
    assert_eq!(
        overlay::finding("/proc/self".as_ref(), "overlay").state,
        State::Missing
    );
}

#[test]
fn missing_system_calls_are_reported() {
    let unknown = || io::Error::from_raw_os_error(libc::ENOSYS);
    let found = [
        syscalls::seccomp(Err(unknown())),
        syscalls::clone3(Err(unknown())),
        syscalls::clone3(Ok(false)),
        syscalls::user_namespace(OsStr::new("/bin/false")),
        syscalls::user_namespace(OsStr::new("/no/such/program")),
    ];
    all_have_a_fix(&found);
    let found: Vec<State> = found.iter().map(|it| it.state).collect();
    use State::{Degraded, Missing};
    assert_eq!(found, [Missing, Missing, Degraded, Degraded, Degraded]);
    assert!(kernel::has_clone_into_cgroup().unwrap());
}

#[test]
fn missing_cgroup_controllers_are_reported() {
    let found = cgroups::of(&Hierarchies {
        unified: None,
        unified_controllers: vec!["cpu".into(), "pids".into(), "cpuset".into()],
        legacy: [("memory".to_owned(), "/no/such/cgroup".into())].into(),
    });
    all_have_a_fix(&found);
    assert_eq!(
        states(&found),
        [
            ("cgroups", State::Degraded),
            ("io controller", State::Degraded),
            ("groups in /no/such/cgroup", State::Missing),
        ]
    );
    let found = cgroups::of(&Hierarchies::default());
    let controllers: Vec<&str> = found
        .iter()
        .filter(|it| it.state == State::Missing)
        .map(|it| it.check.as_str())
        .collect();
    assert_eq!(
        controllers,
        ["memory controller", "cpu controller", "pids controller"]
    );
}

#[test]
fn ports_in_use_fail_the_check() {
    let directory = tempfile::tempdir().unwrap();
    let any = Ipv4Addr::UNSPECIFIED;
    let tcp = TcpListener::bind((any, 0)).unwrap();
    let udp = UdpSocket::bind((any, 0)).unwrap();
    let (control, path) = (
        tcp.local_addr().unwrap().port(),
        udp.local_addr().unwrap().port(),
    );
    let found = machine::ports(directory.path(), control, path);
    all_have_a_fix(&found);
    assert!(
        found.iter().all(|it| it.state == State::Missing),
        "{found:?}"
    );
    assert!(found[0].mend.as_ref().unwrap().contains("--control-port"));
    assert!(found[1].mend.as_ref().unwrap().contains("ss -lnup"));

    let _lock = skep_daemon::lock::take(directory.path()).unwrap();
    let found = machine::ports(directory.path(), control, path);
    assert!(found.iter().all(|it| it.state == State::Ok), "{found:?}");
}

fn chain(name: &str, table: &str, policy: Policy, rule: Option<Vec<Expr>>) -> Vec<Edit> {
    chain_at(Hook::Forward, name, table, policy, rule)
}

fn chain_at(
    hook: Hook,
    name: &str,
    table: &str,
    policy: Policy,
    rule: Option<Vec<Expr>>,
) -> Vec<Edit> {
    let table = Table {
        family: Family::Ip,
        name: if table == "filter" { "filter" } else { "other" },
    };
    let mut edits = vec![
        Edit::AddTable(table),
        Edit::AddChain {
            table,
            name: name.to_owned(),
            base: Some(Base {
                kind: Kind::Filter,
                hook,
                priority: 0,
                policy,
            }),
        },
    ];
    edits.extend(rule.map(|rule| Edit::AddRule {
        table,
        chain: name.to_owned(),
        rule,
    }));
    edits
}

fn forwarding(batches: Vec<Vec<Edit>>) -> Finding {
    found_with(batches).swap_remove(0)
}

/// What is found in a network where these rules are: of what is forwarded, and of what other nodes send.
fn found_with(batches: Vec<Vec<Edit>>) -> Vec<Finding> {
    let found = in_namespaces(CloneFlags::CLONE_NEWNET, || {
        let directory = tempfile::tempdir()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let kernel = LinuxKernel::open(directory.path()).map_err(io::Error::other)?;
        let steps = batches.into_iter().map(Step::Rules).collect();
        runtime
            .block_on(kernel.run(&Ns::Host, steps))
            .map_err(io::Error::other)?;
        let rules = firewall::read(&[2377, 4789]);
        let incoming = incoming::judge(&rules, false, 2377, 4789);
        Ok(vec![firewall::judge(rules, false), incoming])
    });
    found.unwrap()
}

/// A rule that compares something with a port, as each that lets it in does.
fn names(port: u16) -> Vec<Expr> {
    vec![
        Expr::Meta {
            what: skep_netd::nft::Meta::InterfaceIn,
            to: skep_netd::nft::Reg(0),
        },
        Expr::Compare {
            reg: skep_netd::nft::Reg(0),
            test: skep_netd::nft::Test::Equal,
            with: port.to_be_bytes().to_vec(),
        },
        Expr::Accept,
    ]
}

#[test]
fn a_chain_that_drops_cluster_traffic_is_detected() {
    let incoming = |batches| found_with(batches).swap_remove(1);
    let drops = |rule| chain_at(Hook::Input, "INPUT", "filter", Policy::Drop, rule);
    let open = chain_at(Hook::Input, "INPUT", "filter", Policy::Accept, None);
    assert_eq!(incoming(vec![open]).state, State::Ok);
    assert_eq!(found_with(vec![drops(None)])[0].state, State::Ok);

    let last = |rule| chain_at(Hook::Input, "INPUT", "filter", Policy::Accept, Some(rule));
    assert_eq!(incoming(vec![last(names(22))]).state, State::Ok);
    let found = incoming(vec![last(vec![Expr::Drop])]);
    assert_eq!(found.state, State::Degraded, "its last rule drops all");

    let found = incoming(vec![drops(None)]);
    assert_eq!(found.state, State::Degraded);
    assert!(found.found.contains("2377/tcp and 4789/udp"), "{found:?}");
    let fix = found.mend.unwrap();
    assert!(
        fix.starts_with("iptables -I INPUT -s RANGE -p tcp --dport 2377"),
        "{fix}"
    );

    let more = |port| {
        let add = drops(Some(names(port))).pop();
        add.into_iter().collect::<Vec<_>>()
    };
    let half = incoming(vec![drops(None), more(2377)]);
    assert!(!half.found.contains("2377") && half.found.contains("4789/udp"));
    let both = incoming(vec![drops(None), more(2377), more(4789)]);
    assert_eq!(both.state, State::Ok, "{both:?}");
}

#[test]
fn ufw_and_firewalld_get_their_own_fix_commands() {
    let rules = |family, table: &str, name: &str, drops| firewall::Rules {
        incoming: vec![firewall::Chain {
            family,
            table: table.into(),
            name: name.into(),
            drops,
        }],
        names: vec![("filter".into(), "ufw-user-input".into())],
        ..Default::default()
    };
    let judge = |rules, legacy| incoming::judge(&Ok(rules), legacy, 2377, 4789);
    let fix = |rules| judge(rules, false).mend.unwrap();
    let ufw = fix(rules("ip", "filter", "INPUT", true));
    let allow = "ufw allow from RANGE to any port 2377 proto tcp && \
                 ufw allow from RANGE to any port 4789 proto udp (RANGE: ";
    assert!(ufw.starts_with(allow), "{ufw}");
    let firewalld = fix(rules("inet", "firewalld", "filter_INPUT", false));
    let rule = "'rule family=ipv4 source address=RANGE port port=4789 protocol=udp accept' && \
                firewall-cmd --reload";
    assert!(firewalld.contains(rule), "{firewalld}");
    assert!(fix(rules("inet", "own", "input", true)).starts_with("nft insert rule inet own"));
    let mut sets = rules("inet", "own", "input", true);
    sets.with_sets.push("own".into());
    assert!(judge(sets, false).found.contains("a set holds the ports"));
    let unread = judge(firewall::Rules::default(), true);
    assert_eq!(unread.state, State::Degraded, "old iptables is not read");
}

#[test]
fn a_chain_that_drops_forwarded_traffic_is_detected() {
    assert_eq!(forwarding(Vec::new()).state, State::Ok);
    let open = chain("FORWARD", "filter", Policy::Accept, None);
    assert_eq!(forwarding(vec![open]).state, State::Ok);

    let found = forwarding(vec![chain("FORWARD", "filter", Policy::Drop, None)]);
    assert_eq!(found.state, State::Missing);
    assert!(
        found.found.contains("chain FORWARD of table ip filter"),
        "{found:?}"
    );
    assert!(
        found
            .mend
            .unwrap()
            .starts_with("iptables -I FORWARD -i skep+")
    );

    let found = forwarding(vec![chain("gate", "other", Policy::Drop, None)]);
    assert!(
        found
            .mend
            .unwrap()
            .starts_with("nft insert rule ip other gate")
    );

    // A rule for interfaces that start with `skep`, as the suggested fix adds it.
    let ours = vec![
        Expr::Meta {
            what: skep_netd::nft::Meta::InterfaceIn,
            to: skep_netd::nft::Reg(0),
        },
        Expr::Compare {
            reg: skep_netd::nft::Reg(0),
            test: skep_netd::nft::Test::Equal,
            with: b"skep".to_vec(),
        },
        Expr::Accept,
    ];
    let found = forwarding(vec![chain("FORWARD", "filter", Policy::Drop, Some(ours))]);
    assert_eq!(found.state, State::Ok, "{found:?}");
}

#[test]
fn other_firewalls_are_recognised() {
    let rules = |table: &str, name: &str, drops| firewall::Rules {
        chains: vec![firewall::Chain {
            family: "inet",
            table: table.into(),
            name: name.into(),
            drops,
        }],
        ..Default::default()
    };
    for drops in [false, true] {
        let rules = rules("firewalld", "filter_FORWARD", drops);
        let found = firewall::judge(Ok(rules), false);
        assert!(found.mend.unwrap().starts_with("firewall-cmd"));
    }
    let mut docker = rules("filter", "FORWARD", true);
    docker.names.push(("filter".into(), "DOCKER-USER".into()));
    let found = firewall::judge(Ok(docker), false);
    assert!(found.mend.unwrap().contains("-I DOCKER-USER"));
    let found = firewall::judge(Ok(firewall::Rules::default()), true);
    assert_eq!(found.state, State::Degraded);
    let found = firewall::judge(Err(io::Error::from_raw_os_error(libc::EPERM)), false);
    assert_eq!(found.state, State::Degraded);
}

#[test]
fn host_features_are_evaluated() {
    use State::{Degraded, Missing, Ok as Good};
    let gib = 1u64 << 30;
    let place = Path::new("/x");
    let named = |name: &str, mtu| vec![(name.to_owned(), mtu)];
    let found = [
        (machine::release_of("6.1.0-56-cloud-amd64"), Good),
        (machine::release_of("5.15.0-91-generic"), Degraded),
        (machine::release_of("4.19"), Degraded),
        (machine::capabilities(CapabilitySet::all()), Good),
        (
            machine::capabilities(CapabilitySet::all() - CapabilitySet::SYS_RESOURCE),
            Degraded,
        ),
        (
            machine::capabilities(CapabilitySet::all() - CapabilitySet::NET_ADMIN),
            Missing,
        ),
        (machine::clock_of(Ok(true)), Good),
        (machine::clock_of(Ok(false)), Degraded),
        (machine::mtu_of(&named("eth0", 1500)), Good),
        (
            machine::mtu_of(&[named("eth0", 9000), named("wg0", 1420)].concat()),
            Degraded,
        ),
        (machine::mtu_of(&[]), Missing),
        (
            machine::disk_space_of(place, Ok((100 * gib, 1 << 20))),
            Good,
        ),
        (machine::disk_space_of(place, Ok((100 * gib, 0))), Good),
        (
            machine::disk_space_of(place, Ok((2 * gib, 1 << 20))),
            Degraded,
        ),
        (
            machine::disk_space_of(place, Ok((gib / 2, 1 << 20))),
            Missing,
        ),
        (machine::disk_space_of(place, Ok((100 * gib, 12))), Missing),
    ];
    for (it, state) in found {
        assert_eq!(it.state, state, "{it:?}");
        all_have_a_fix(&[it]);
    }
}

#[test]
fn only_missing_requirements_fail_the_check() {
    let good = Finding::ok("a", "b");
    let less = Finding::degraded("c", "d", "e");
    let bad = Finding::missing("f", "g", "h");
    let same = |left: ExitCode, right: ExitCode| format!("{left:?}") == format!("{right:?}");
    assert!(same(code(&[good.clone(), less.clone()]), ExitCode::SUCCESS));
    assert!(same(code(&[good.clone(), bad.clone()]), ExitCode::FAILURE));
    assert!(fix_lines(std::slice::from_ref(&good)).is_empty());
    assert_eq!(
        fix_lines(&[good, less, bad]),
        ["", "c is degraded: e", "f is missing: h"]
    );
}
