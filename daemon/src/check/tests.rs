mod firewalls;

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
        assert_eq!(it.fix.is_some(), it.state != State::Ok, "{it:?}");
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
    assert!(found.fix.unwrap().contains("root"));
    let full = io::Error::from_raw_os_error(libc::ENOSPC);
    let found = syscalls::namespace("network", "NET_NS", Err(full));
    assert_eq!(
        found.fix.unwrap(),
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
        found.fix.unwrap(),
        "modprobe veth, or boot a kernel with CONFIG_VETH"
    );
}

#[test]
fn a_missing_file_system_fails_the_check_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let found = overlay::finding(directory.path(), "skep-no-such-system");
    assert_eq!(found.state, State::Missing);
    assert_eq!(found.fix.unwrap(), "modprobe overlay");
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
    assert!(found[0].fix.as_ref().unwrap().contains("--control-port"));
    assert!(found[1].fix.as_ref().unwrap().contains("ss -lnup"));

    let _lock = crate::lock::take(directory.path()).unwrap();
    let found = machine::ports(directory.path(), control, path);
    assert!(found.iter().all(|it| it.state == State::Ok), "{found:?}");
}

#[test]
fn host_features_are_evaluated() {
    use State::{Degraded, Missing, Ok as Good};
    let gib = 1u64 << 30;
    let place = Path::new("/x");
    let named = |name: &str, mtu| vec![(name.to_owned(), mtu)];
    let found = [
        (machine::release_of("6.1.0-56-cloud-amd64"), Good),
        (machine::release_of("5.15.0-91-generic"), Good),
        (machine::release_of("5.14.0-427.el9.x86_64"), Degraded),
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
