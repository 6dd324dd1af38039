//! Finds the containers that `--pid`, `--ipc` and `--network` name.

use skep_proto::spec::{IpcMode, PidMode};
use skep_proto::standalone::{NetworkMode, StandaloneSpec};
use skep_runtime::runtime::Container;

use super::{Error, StandaloneRunner};
use crate::containers::{ContainerRequest, Joined};

/// The containers that a run joins, each with the words for an error.
pub(super) struct Owners(Vec<(String, Container)>);

impl Owners {
    /// Call it after the run is created and before it starts: the PID of a container that has exited may be another
    /// process's.
    pub(super) fn check(&self) -> Result<(), Error> {
        match self.0.iter().find(|(_, run)| run.ended().is_some()) {
            Some((what, _)) => Err(refused(what, "it is not running")),
            None => Ok(()),
        }
    }
}

fn refused(what: &str, why: &str) -> Error {
    Error::Conflict(format!("cannot join the {what}: {why}"))
}

impl StandaloneRunner {
    /// Replaces the names of the containers that a new one joins by their ids, so that a rename does not redirect it.
    pub(super) fn pin_owners(&self, spec: &mut StandaloneSpec) {
        let pin = |reference: &mut String| {
            if let Ok(entry) = self.shared.table.find_of_user(reference) {
                *reference = entry.id.to_string();
            }
        };
        let namespaces = &mut spec.task.container.namespaces;
        if let PidMode::Container(reference) = &mut namespaces.pid {
            pin(reference);
        }
        if let IpcMode::Container(reference) = &mut namespaces.ipc {
            pin(reference);
        }
        if let NetworkMode::Container(reference) = &mut spec.options.network {
            pin(reference);
        }
    }

    /// Completes `request` with the containers whose namespaces it joins.
    pub(super) fn find_owners(&self, request: &mut ContainerRequest) -> Result<Owners, Error> {
        let mut owners = Vec::new();
        let mut join = |kind: &str, reference: &str, allows: fn(&Container) -> bool| {
            let what = format!("{kind} namespace of container {reference}");
            let run = match self.shared.table.find(reference, None) {
                Ok(found) => found.last_run(),
                Err(error) => {
                    let option = format!("cannot join the {what}");
                    return Err(Error::Conflict(error.in_option(&option)));
                }
            };
            let running = run
                .filter(|it| it.ended().is_none())
                .and_then(|it| Some((it.pid()?, it)));
            let (pid, run) = running.ok_or_else(|| refused(&what, "it is not running"))?;
            if !allows(&run) {
                return Err(refused(
                    &what,
                    "it is private; create that container with --ipc shareable",
                ));
            }
            let ids = run.ids();
            owners.push((what, run));
            Ok(Some(Joined { pid, ids }))
        };
        if let PidMode::Container(reference) = &request.spec.namespaces.pid {
            request.joins.pid = join("PID", reference, |_| true)?;
        }
        if let IpcMode::Container(reference) = &request.spec.namespaces.ipc {
            request.joins.ipc = join("IPC", reference, Container::shares_ipc)?;
        }
        Ok(Owners(owners))
    }
}
