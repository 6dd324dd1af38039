//! Creates a lab: record, cgroups, switch, machines, links and daemons, in that order.
//!
//! If it is interrupted, everything created so far is in cgroups and directories derived from the lab's name, and
//! `down` removes it.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use procfs_core::FromRead;
use procfs_core::net::RouteEntries;

use super::control::InitRequest;
use super::error::LabError;
use super::links::{self, LinkSpec};
use super::options::LabOptions;
use super::record::{DATA_ROOT, Kind, LabPaths, Machine, OUTSIDE, Record, SWITCH};
use super::status::Cable;
use super::{cgroups, down, ranges, running};

/// A machine boots in about 20 ms; many at once on a slow disk take longer.
const BOOT_TIMEOUT: Duration = Duration::from_secs(20);
/// A manager gets the CPU share of one worker for each this many machines.
const MACHINES_PER_WEIGHT: usize = 5;
/// The last octet of the address of `outside`, which is also the nodes' gateway.
pub(crate) const OUTSIDE_OCTET: u8 = 254;

pub(crate) fn up(options: &LabOptions) -> Result<LabPaths, LabError> {
    options.check()?;
    check_machine()?;
    let paths = LabPaths::new(&options.roots, &options.name)?;
    let _root_lock = paths.lock_root()?;
    // A `down` may be under way.
    drop(paths.lock()?);
    check_free(&paths)?;
    match build(&paths, options) {
        Ok(()) => Ok(paths),
        Err(e) => {
            // Report the first error; `down` finds anything that could not be cleaned up.
            let _ = paths.lock().and_then(|_lock| down::clear(&paths));
            down::remove_roots(&paths);
            Err(e)
        }
    }
}

fn check_machine() -> Result<(), LabError> {
    if !nix::unistd::geteuid().is_root() {
        return Err(LabError::NotRoot);
    }
    for space in ["net", "mnt", "pid", "uts", "ipc", "cgroup"] {
        if !Path::new("/proc/self/ns").join(space).exists() {
            return Err(LabError::Missing {
                feature: format!("{space} namespaces"),
                advice: "use a kernel that has them (5.15 or newer with its usual configuration)"
                    .into(),
            });
        }
    }
    Ok(())
}

fn check_free(paths: &LabPaths) -> Result<(), LabError> {
    let name = paths.name.clone();
    match paths.read() {
        Ok(record) if record.whole && record.machines.iter().any(|m| running::is_on(paths, m)) => {
            Err(LabError::AlreadyUp { name })
        }
        Ok(record) => {
            let what = if record.whole {
                "none of its machines is running"
            } else {
                "`up` was interrupted"
            };
            Err(LabError::HalfDead {
                name,
                what: what.into(),
            })
        }
        Err(LabError::NoLab { .. }) if !paths.store.exists() => Ok(()),
        Err(LabError::NoLab { .. }) => Err(LabError::HalfDead {
            name,
            what: format!("{} still exists", paths.store.display()),
        }),
        Err(e) => Err(e),
    }
}

fn build(paths: &LabPaths, options: &LabOptions) -> Result<(), LabError> {
    let mut record = plan(paths, options)?;
    let act = |path: &Path| LabError::io(format!("create {}", path.display()));
    fs::create_dir_all(&paths.run).map_err(act(&paths.run))?;
    let _lock = paths.lock()?;
    paths.write(&record)?;
    fs::create_dir_all(&paths.store).map_err(act(&paths.store))?;
    cgroups::make_lab(&record.hierarchies, &record.name)?;
    let children: Vec<Child> = record
        .machines
        .iter()
        .map(|m| begin(paths, &record, m))
        .collect::<Result<_, _>>()?;
    for (child, m) in children.into_iter().zip(&record.machines) {
        finish(paths, child, m)?;
    }
    let switch = running::alive(paths, record.switch()?)?;
    links::create_switch(switch)?;
    record
        .linked()
        .try_for_each(|m| connect(paths, &record, m))?;
    record.linked().try_for_each(|m| start_daemon(paths, m))?;
    record.whole = true;
    paths.write(&record)
}

fn plan(paths: &LabPaths, options: &LabOptions) -> Result<Record, LabError> {
    let routes = RouteEntries::from_file("/proc/net/route").map_err(std::io::Error::other);
    let routes = routes.map_err(LabError::io("read the routes"))?;
    let mut taken = Vec::new();
    for name in super::record::names(&options.roots)? {
        let other = LabPaths::new(&options.roots, &name)?;
        taken.extend(other.read().map(|record| record.third));
    }
    let third = ranges::choose(&routes.0, &taken).ok_or(LabError::NoRange)?;
    let at = |name: String, kind, last| Machine {
        name,
        kind,
        address: ranges::address(third, last),
        cable: Cable::Plugged,
        cut_to: Default::default(),
        hung: false,
    };
    let mut machines = vec![at(SWITCH.into(), Kind::Switch, 0)];
    for (role, last) in options.nodes.iter().zip(1..) {
        machines.push(at(format!("node-{last}"), Kind::Node(*role), last));
    }
    machines.push(at(OUTSIDE.into(), Kind::Outside, OUTSIDE_OCTET));
    let find = |path: &Path| {
        path.canonicalize()
            .map_err(LabError::io(format!("find the program {}", path.display())))
    };
    Ok(Record {
        version: Record::VERSION,
        name: options.name.clone(),
        third,
        program: find(&options.program)?,
        daemon: find(&options.daemon.program)?,
        daemon_args: options.daemon.args.clone(),
        store: paths.store.clone(),
        hierarchies: cgroups::mounted()?,
        machines,
        whole: false,
    })
}

/// Starts creating a machine without waiting, so that machines are created in parallel.
pub(crate) fn begin(paths: &LabPaths, record: &Record, m: &Machine) -> Result<Child, LabError> {
    cgroups::make_machine(&record.hierarchies, &record.name, &m.name)?;
    if m.kind == Kind::Node(crate::NodeRole::Manager) {
        // The leader has work for every node.
        let weight = (record.machines.len() / MACHINES_PER_WEIGHT).max(1);
        cgroups::set_weight(&record.hierarchies, &record.name, &m.name, weight);
    }
    let run = paths.run_of(&m.name);
    fs::create_dir_all(&run).map_err(LabError::io(format!("create {}", run.display())))?;
    if m.kind != Kind::Switch {
        let data = paths.store_of(&m.name).join(DATA_ROOT);
        fs::create_dir_all(&data).map_err(LabError::io(format!("create {}", data.display())))?;
    }
    Command::new(&record.program)
        .args([running::SUBCOMMAND, "make"])
        .arg(&paths.run)
        .arg(&m.name)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(LabError::io(format!("run {}", record.program.display())))
}

/// Waits until a machine's PID 1 responds.
pub(crate) fn finish(paths: &LabPaths, child: Child, m: &Machine) -> Result<(), LabError> {
    let io_error = LabError::io(format!("wait for {}", m.name));
    let output = child.wait_with_output().map_err(io_error)?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr).trim().to_string();
        return Err(LabError::Machine {
            node: m.name.clone(),
            why,
        });
    }
    let answers = || running::ask(paths, m, &InitRequest::Status).is_ok();
    if super::procs::wait_until(BOOT_TIMEOUT, || answers() || !running::is_on(paths, m))
        && answers()
    {
        return Ok(());
    }
    let text =
        fs::read_to_string(paths.run_of(&m.name).join(running::INIT_LOG)).unwrap_or_default();
    let why = if text.trim().is_empty() {
        "its PID 1 does not answer"
    } else {
        text.trim()
    };
    Err(LabError::Machine {
        node: m.name.clone(),
        why: why.into(),
    })
}

/// Connects a machine to the switch.
pub(crate) fn connect(paths: &LabPaths, record: &Record, m: &Machine) -> Result<(), LabError> {
    let switch = running::alive(paths, record.switch()?)?;
    let gateway = ranges::address(record.third, OUTSIDE_OCTET);
    let link = LinkSpec {
        name: &m.name,
        address: m.address,
        gateway,
    };
    links::attach(switch, running::alive(paths, m)?, &link)
}

/// Tells a node's PID 1 to start the daemon; other machines have none.
pub(crate) fn start_daemon(paths: &LabPaths, m: &Machine) -> Result<(), LabError> {
    if !matches!(m.kind, Kind::Node(_)) {
        return Ok(());
    }
    let io_error = LabError::io(format!("query PID 1 of {}", m.name));
    let response = running::ask(paths, m, &InitRequest::StartDaemon).map_err(io_error)?;
    match response.refused {
        Some(why) => Err(LabError::Machine {
            node: m.name.clone(),
            why,
        }),
        None => Ok(()),
    }
}
