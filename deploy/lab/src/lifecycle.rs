//! Operations on the machines of a running lab: kill, start, cut, heal and status.

use std::fs;
use std::io;
use std::time::Duration;

use rustix::process::Signal;

use super::control::InitRequest;
use super::error::LabError;
use super::record::{Kind, LabPaths, Machine, Record};
use super::running::{alive, ask, is_on, node};
use super::status::{Cable, DaemonStatus, NodeStatus, Power};
use super::{cgroups, disks, links, procs, up};

/// SIGKILL ends a namespace in milliseconds; a daemon that flushes its log on SIGTERM takes seconds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn statuses(paths: &LabPaths, record: &Record) -> Vec<NodeStatus> {
    record.linked().map(|m| status(paths, m)).collect()
}

fn status(paths: &LabPaths, m: &Machine) -> NodeStatus {
    let on = is_on(paths, m);
    let daemon = match ask(paths, m, &InitRequest::Status) {
        Ok(response) if on && matches!(m.kind, Kind::Node(_)) => match response.daemon {
            Some(pid) => DaemonStatus::Running(pid),
            None => DaemonStatus::Stopped(response.last_end),
        },
        _ => DaemonStatus::Absent,
    };
    NodeStatus {
        name: m.name.clone(),
        role: if let Kind::Node(role) = m.kind {
            Some(role)
        } else {
            None
        },
        address: m.address,
        power: if on { Power::On } else { Power::Off },
        cable: m.cable,
        cut_to: m.cut_to.iter().filter(|_| on).cloned().collect(),
        hung: on && m.hung,
        daemon,
    }
}

pub(crate) fn kill(paths: &LabPaths, name: &str) -> Result<(), LabError> {
    let _lock = paths.lock()?;
    let record = paths.read()?;
    let m = node(&record, name)?;
    let init = alive(paths, m)?;
    // Disconnect first: peers must see silence, not connections closed by dying processes.
    links::detach(alive(paths, record.switch()?)?, name)?;
    disks::thaw(paths, m);
    cgroups::thaw(&record.hierarchies, &record.name, name);
    init.kill(EXIT_TIMEOUT)
        .map_err(LabError::io(format!("kill PID 1 of {name}")))?;
    remove_leftovers(paths, &record, m)
}

/// Removes what a dead machine leaves besides its data: its cgroups and the files of its PID 1.
fn remove_leftovers(paths: &LabPaths, record: &Record, m: &Machine) -> Result<(), LabError> {
    cgroups::clear(&record.hierarchies, &record.name, Some(&m.name))?;
    let run = paths.run_of(&m.name);
    match fs::remove_dir_all(&run) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(LabError::io(format!("remove {}", run.display()))(e))
        }
        _ => Ok(()),
    }
}

pub(crate) fn start(paths: &LabPaths, name: &str) -> Result<(), LabError> {
    let _lock = paths.lock()?;
    let mut record = paths.read()?;
    let m = node(&record, name)?.clone();
    if is_on(paths, &m) {
        let io_error = LabError::io(format!("query PID 1 of {name}"));
        if ask(paths, &m, &InitRequest::Status)
            .map_err(io_error)?
            .daemon
            .is_some()
        {
            return Err(LabError::Running { node: name.into() });
        }
        return up::start_daemon(paths, &m);
    }
    // It may have died without `kill`, which would have removed its link.
    links::detach(alive(paths, record.switch()?)?, name)?;
    remove_leftovers(paths, &record, &m)?;
    up::finish(paths, up::begin(paths, &record, &m)?, &m)?;
    up::connect(paths, &record, &m)?;
    disks::mount(paths, &m)?;
    clear_faults(paths, &mut record, name)?;
    up::start_daemon(paths, &m)
}

/// Restarts a node's daemon with an empty disk as its data root.
pub(crate) fn add_disk(paths: &LabPaths, name: &str) -> Result<(), LabError> {
    let record = paths.read()?;
    let m = node(&record, name)?;
    disks::create(paths, name)?;
    signal_daemon(paths, name, Signal::KILL)?;
    disks::mount(paths, m)?;
    start(paths, name)
}

pub(crate) fn signal_daemon(paths: &LabPaths, name: &str, signal: Signal) -> Result<(), LabError> {
    // It changes no record, and the lock would make it wait for other labs to start or stop.
    let record = paths.read()?;
    let m = node(&record, name)?;
    alive(paths, m)?;
    let io_error = || LabError::io(format!("query PID 1 of {name}"));
    let request = InitRequest::SignalDaemon(signal.as_raw());
    if ask(paths, m, &request)
        .map_err(io_error())?
        .refused
        .is_some()
    {
        return Err(LabError::NoDaemon { node: name.into() });
    }
    let ended =
        || ask(paths, m, &InitRequest::Status).is_ok_and(|response| response.daemon.is_none());
    if procs::wait_until(EXIT_TIMEOUT, ended) {
        return Ok(());
    }
    Err(LabError::Late {
        what: format!("the daemon of {name} to exit"),
        seconds: EXIT_TIMEOUT.as_secs(),
    })
}

pub(crate) fn set_cable(paths: &LabPaths, name: &str, cable: Cable) -> Result<(), LabError> {
    let _lock = paths.lock()?;
    let mut record = paths.read()?;
    let m = record.machine(name)?;
    if m.kind == Kind::Switch {
        return Err(LabError::NotANode { node: name.into() });
    }
    alive(paths, m)?;
    let switch = alive(paths, record.switch()?)?;
    if cable == Cable::Plugged {
        links::heal(switch, name)?;
        disks::thaw(paths, m);
        return clear_faults(paths, &mut record, name);
    }
    links::cut(switch, name)?;
    record.edit(name, |m| m.cable = cable);
    paths.write(&record)
}

/// Drops what `from` sends to `to`.
pub(crate) fn cut_one_way(paths: &LabPaths, from: &str, to: &str) -> Result<(), LabError> {
    let _lock = paths.lock()?;
    let mut record = paths.read()?;
    let (sender, receiver) = (record.machine(from)?, record.machine(to)?);
    if let Some(switch) = [sender, receiver]
        .into_iter()
        .find(|m| m.kind == Kind::Switch)
    {
        let node = switch.name.clone();
        return Err(LabError::NotANode { node });
    }
    if from == to {
        return Err(LabError::SameMachine { node: from.into() });
    }
    links::divert(alive(paths, sender)?, receiver.address, true)?;
    record.edit(from, |m| m.cut_to.extend([to.to_owned()]));
    paths.write(&record)
}

/// Ends the cuts between a machine and single others, and records that it has no fault.
fn clear_faults(paths: &LabPaths, record: &mut Record, name: &str) -> Result<(), LabError> {
    for sender in record.linked() {
        let Ok(init) = alive(paths, sender) else {
            continue;
        };
        for to in sender
            .cut_to
            .iter()
            .filter(|to| sender.name == name || *to == name)
        {
            links::divert(init, record.machine(to)?.address, false)?;
        }
    }
    for m in &mut record.machines {
        m.cut_to.retain(|to| m.name != name && to != name);
    }
    record.edit(name, |m| (m.cable, m.hung) = (Cable::Plugged, false));
    paths.write(record)
}
