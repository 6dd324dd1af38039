//! The container runtime: creates containers from bundles and recovers those that a previous daemon left.
//!
//! Every container has a supervisor that outlives this daemon. All of the runtime's state can be rebuilt from its two
//! root directories. It fetches no images, attaches no networks and knows nothing of tasks.

mod attach;
mod container;
mod descendants;
mod ended;
mod error;
mod exec_start;
mod exit_file;
mod held;
mod launch;
mod namespaces;
mod paths;
mod pause;
mod process;
mod records;
mod run;
mod terminal;
#[cfg(test)]
mod tests;

pub use attach::Attached;
pub use container::{Container, State};
pub use ended::Ended;
pub use error::PlanError;
pub use error::RuntimeError;
pub use held::Supervisor;
pub use pause::Pause;
pub use process::{
    ExecPlan, Privileges, Process, ProcessControl, ProcessExit, Reader, Streams, TerminalSize,
    Writer,
};
pub use run::RunOutcome;

use super::bundle::Bundle;
use super::cgroup::Cgroups;
use super::seccomp::{self, Filter};
use super::shim::{Connection, Launcher, ShimError};
use exit_file::{find_exit, interrupted, lost, write_exit};
use oci_spec::runtime::LinuxSeccomp;
use parking_lot::Mutex;
pub use paths::Anchor;
pub use paths::Mounted;
use paths::{ContainerPaths, ProcessDefaults, RECORD_VERSION, Record};
use rustix::process::Pid;
use skep_proto::time::WallTime;
use skep_shim::plan::LaunchPlan;
use skep_shim::protocol::{Exit, Reply, Request, Stage};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Timeout for creating a container; a mount from a dead server hangs forever.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The runtime's directories and parent cgroup.
#[derive(Clone, Debug)]
pub struct RuntimePaths {
    /// Sockets and mount points, lost on reboot, such as `/run/skep/exec`.
    pub exec_root: PathBuf,
    /// Records, logs and exit statuses, such as `/var/lib/skep/containers`.
    pub state_root: PathBuf,
    /// The parent cgroup of all containers, such as `skep`.
    pub cgroup_parent: PathBuf,
}

/// Creates and recovers containers. Clones share one runtime.
#[derive(Clone, Debug)]
pub struct Runtime(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    paths: RuntimePaths,
    cgroups: Cgroups,
    launcher: Launcher,
    /// The last compiled seccomp filter, cached because nearly all containers have the same policy.
    last_filter: Mutex<Option<(LinuxSeccomp, Filter)>>,
}

impl Runtime {
    /// Opens the runtime and creates its directories and parent cgroups. Blocks briefly.
    ///
    /// # Errors
    /// [`RuntimeError::Open`], [`RuntimeError::Cgroup`].
    pub fn open(paths: RuntimePaths) -> Result<Self, RuntimeError> {
        for root in [&paths.exec_root, &paths.state_root] {
            let made = std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(root);
            let act = || format!("create {}", root.display());
            made.map_err(|source| RuntimeError::Open { act: act(), source })?;
        }
        let cgroups =
            Cgroups::open(&paths.cgroup_parent).map_err(|source| RuntimeError::Cgroup {
                id: "(any)".into(),
                source,
            })?;
        let act = || "load the supervisor into memory".to_owned();
        let launcher =
            Launcher::new().map_err(|source| RuntimeError::Open { act: act(), source })?;
        let last_filter = Mutex::new(None);
        Ok(Self(Arc::new(Inner {
            paths,
            cgroups,
            launcher,
            last_filter,
        })))
    }

    /// Creates a container without starting its program.
    ///
    /// If the caller is cancelled, the creation still completes and the container is then removed.
    ///
    /// # Errors
    /// [`RuntimeError`]; nothing is left behind.
    pub async fn create(&self, bundle: &Bundle) -> Result<Container, RuntimeError> {
        let (inner, bundle) = (Arc::clone(&self.0), bundle.clone());
        let id = bundle.id.clone();
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            if let Err(Ok(unwanted)) = sender.send(inner.create(bundle).await)
                && let Err(error) = unwanted.delete().await
            {
                tracing::warn!(container.id = unwanted.id(), %error, "cannot remove a container whose creation was cancelled");
            }
        });
        receiver.await.unwrap_or_else(|_| Err(shutdown_error(id)))
    }

    /// Finds what a former daemon left and reconnects to it, ordered by id.
    ///
    /// # Errors
    /// [`RuntimeError::Open`] if the state directory cannot be read. A container whose record is
    /// lost is found all the same.
    pub async fn recover(&self) -> Result<Vec<Container>, RuntimeError> {
        let inner = Arc::clone(&self.0);
        let records = tokio::task::spawn_blocking(move || inner.records()).await;
        let records = records.unwrap_or_else(|error| Err(io::Error::other(error)));
        let act = || format!("read {}", self.0.paths.state_root.display());
        let records = records.map_err(|source| RuntimeError::Open { act: act(), source })?;
        // Side by side: one whose supervisor cannot be reached takes up to its grace period.
        let found = records
            .into_iter()
            .map(|(record, place)| recover_one(record, place));
        let found = futures_util::future::join_all(found).await;
        let mut found: Vec<Container> = found.into_iter().flatten().collect();
        found.sort_by(|one, other| one.id().cmp(other.id()));
        Ok(found)
    }

    /// Returns the cgroups (v1 or v2) that containers are placed in.
    #[must_use]
    pub fn cgroups(&self) -> &Cgroups {
        &self.0.cgroups
    }
}

/// A container whose supervisor has just been started.
struct Prepared {
    record: Record,
    place: ContainerPaths,
    plan: LaunchPlan,
    supervisor: Pid,
    stream: std::os::unix::net::UnixStream,
}

impl Inner {
    async fn create(self: Arc<Self>, bundle: Bundle) -> Result<Container, RuntimeError> {
        let id = bundle.id.clone();
        let prepared = crate::blocking::run(move || self.prepare(&bundle)).await;
        let Ok(prepared) = prepared else {
            let source = io::Error::other("the daemon is shutting down");
            return Err(RuntimeError::Files {
                act: "create",
                id,
                source,
            });
        };
        let Prepared {
            record,
            place,
            plan,
            supervisor,
            stream,
        } = prepared?;
        let made = async {
            let mut connection = Connection::new(stream)?;
            let reply = connection
                .ask(&Request::Create(Box::new(plan)), CREATE_TIMEOUT)
                .await?;
            Ok((connection, reply))
        };
        let error = match made.await {
            Ok((connection, Reply::Created { pid })) => {
                let processes = (pid, Some(supervisor));
                return Ok(Container::attach(
                    record.into(),
                    place.into(),
                    processes,
                    connection,
                ));
            }
            Ok((_, Reply::Failed(failure))) => RuntimeError::start(&id, failure),
            Ok(_) => shim_error(&id, ShimError::Garbled),
            Err(source) => shim_error(&id, source),
        };
        let _ = rustix::process::kill_process(supervisor, rustix::process::Signal::KILL);
        super::shim::reap(supervisor).await;
        let gone = lost("it could not be created");
        let rest = Container::past(record.into(), place.into(), Ended::new(&gone, None));
        if let Err(error) = rest.delete().await {
            tracing::warn!(container.id = %id, %error, "cannot clean up after a failed container");
        }
        Err(error)
    }

    fn prepare(&self, bundle: &Bundle) -> Result<Prepared, RuntimeError> {
        let id = &bundle.id;
        check_id(id)?;
        let paths = ContainerPaths::new(&self.paths.exec_root, &self.paths.state_root, id);
        paths.make().map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => RuntimeError::Exists(id.clone()),
            _ => RuntimeError::Files {
                act: "create the directories of",
                id: id.clone(),
                source,
            },
        })?;
        self.fill(bundle, paths.clone()).inspect_err(|_| {
            let _ = paths.clear();
        })
    }

    /// The supervisor starts first, so that it loads while the cgroups are created.
    fn fill(&self, bundle: &Bundle, paths: ContainerPaths) -> Result<Prepared, RuntimeError> {
        let failed = |source| shim_error(&bundle.id, source);
        let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let files = self.cgroups.supervisor_files(&own);
        let starting = self.launcher.spawn(&files);
        let starting = starting.map_err(failed)?;

        match (self.set_up(bundle, &paths, files), starting.wait()) {
            (Ok((record, mut plan)), Ok(started)) => {
                if started.is_in_cgroup {
                    plan.supervisor_groups.pop();
                }
                Ok(Prepared {
                    record,
                    place: paths,
                    plan,
                    supervisor: started.pid,
                    stream: started.stream,
                })
            }
            (Ok((record, _)), Err(source)) => {
                record.group.discard();
                Err(failed(source))
            }
            (Err(error), started) => {
                if let Ok(started) = started {
                    super::shim::discard(started.pid);
                }
                Err(error)
            }
        }
    }

    /// Creates a container's cgroups and its record. A failure leaves no cgroup.
    fn set_up(
        &self,
        bundle: &Bundle,
        paths: &ContainerPaths,
        supervisor_files: Vec<PathBuf>,
    ) -> Result<(Record, LaunchPlan), RuntimeError> {
        let id = &bundle.id;
        let limits = launch::limits(bundle);
        let group = self
            .cgroups
            .make(id, &limits)
            .map_err(|source| RuntimeError::Cgroup {
                id: id.clone(),
                source,
            })?;
        let mut program = bundle.spec.process().as_ref().map(ProcessDefaults::of);
        if let Some(program) = &mut program {
            bundle.redact(&mut program.env);
        }
        let record = Record {
            version: RECORD_VERSION,
            id: id.clone(),
            labels: bundle.labels.clone(),
            stop_signal: bundle.stop_signal,
            memory_limit: limits.memory_bytes,
            group: group.clone(),
            created_ms: WallTime::now().unix_millis(),
            program,
            logless: bundle.log.is_none(),
            log_path: bundle.log_path.clone(),
            mounts: Mounted::of(bundle.spec.mounts().as_deref().unwrap_or_default()),
            stop_grace: Some(bundle.stop_grace),
            ids: bundle.spec.linux().as_ref().and_then(namespaces::ids),
            shares_ipc: bundle.shares_ipc,
            anchors: (std::iter::once(&paths.lasting).chain(&bundle.writes_to))
                .filter_map(|path| Anchor::of(path))
                .collect(),
        };
        let plan = paths
            .write(&record)
            .map_err(|source| RuntimeError::Files {
                act: "write the record of",
                id: id.clone(),
                source,
            })
            .and_then(|()| self.plan(bundle, paths, &record, supervisor_files));
        match plan {
            Ok(mut plan) => {
                let own = plan.program.oom_score;
                plan.program.oom_score =
                    self.cgroups
                        .choose_oom_score(&group, own, limits.memory_reservation);
                Ok((record, plan))
            }
            Err(error) => {
                group.discard();
                Err(error)
            }
        }
    }

    fn plan(
        &self,
        bundle: &Bundle,
        paths: &ContainerPaths,
        record: &Record,
        supervisor_files: Vec<PathBuf>,
    ) -> Result<LaunchPlan, RuntimeError> {
        let filter = self.filter(bundle).map_err(|source| RuntimeError::Plan {
            id: bundle.id.clone(),
            source: source.into(),
        })?;
        let around = launch::PlanInputs {
            place: paths,
            group: &record.group,
            supervisor_files,
            visible_hierarchies: &self.cgroups.visible(),
            filter,
        };
        launch::plan(bundle, around)
    }

    fn filter(&self, bundle: &Bundle) -> Result<Filter, seccomp::SeccompError> {
        let linux = bundle.spec.linux().as_ref();
        let Some(policy) = linux.and_then(|linux| linux.seccomp().as_ref()) else {
            return Ok(Filter::default());
        };
        let mut last = self.last_filter.lock();
        if let Some((known, filter)) = last.as_ref()
            && known == policy
        {
            return Ok(filter.clone());
        }
        let filter = seccomp::compile(policy)?;
        *last = Some((policy.clone(), filter.clone()));
        Ok(filter)
    }
}

/// Returns `None` for a container whose daemon died before the supervisor had its plan. It has not failed, and its
/// owner can create it again.
async fn recover_one(record: Record, paths: ContainerPaths) -> Option<Container> {
    let traces = [paths.socket(), paths.created(), paths.log(), paths.ended()];
    // After a restart of the machine the mount point is gone too, and missing files prove nothing.
    let never_created = paths.mount_point().exists()
        && !traces.iter().any(|file| file.exists())
        && record.group.processes().is_empty();
    let container = reconnect(record, paths).await;
    if never_created && container.ended().is_some() && container.delete().await.is_ok() {
        return None;
    }
    Some(container)
}

/// Reconnects to a container's supervisor, or reads the exit status that it left.
async fn reconnect(record: Record, paths: ContainerPaths) -> Container {
    let (record, paths) = (Arc::new(record), Arc::new(paths));
    let past = |exit: &Exit| {
        let ended = record.ended(exit);
        Container::past(Arc::clone(&record), Arc::clone(&paths), ended)
    };
    if let Some(exit) = find_exit(&paths) {
        return past(&exit);
    }
    let call = async {
        let mut connection = Connection::open(&paths.socket()).await?;
        let reply = connection.ask(&Request::State, CREATE_TIMEOUT).await?;
        Ok::<_, ShimError>((connection, reply))
    };
    match call.await {
        Ok((connection, Reply::State(Stage::Created { pid } | Stage::Running { pid }))) => {
            return Container::attach(record, paths, (pid, None), connection);
        }
        // The supervisor could not write the exit status to disk, so it waited to report it and has now exited.
        Ok((_, Reply::Ended(exit))) => {
            write_exit(&paths.ended(), &exit);
            return past(&exit);
        }
        _ => {}
    }
    if let Some(exit) = find_exit(&paths) {
        return past(&exit);
    }
    let why = "the container's supervisor is gone; it was killed or the machine restarted";
    let exit = if paths.volatile.exists() {
        lost(why)
    } else {
        interrupted(why)
    };
    // It still runs if only the socket is gone, as after the exec root was removed or changed.
    let grace = record.stop_grace.unwrap_or(skep_proto::spec::STOP_GRACE);
    record.group.request_stop(record.stop_signal, grace).await;
    if let Err(error) = record.group.kill(CREATE_TIMEOUT).await {
        tracing::warn!(container.id = %record.id, %error, "cannot kill an orphaned container");
    }
    write_exit(&paths.ended(), &exit);
    past(&exit)
}

fn shutdown_error(id: String) -> RuntimeError {
    let source = io::Error::other("the daemon is shutting down");
    RuntimeError::Files {
        act: "create",
        id,
        source,
    }
}

fn shim_error(id: &str, source: ShimError) -> RuntimeError {
    RuntimeError::Shim {
        act: "create",
        id: id.to_owned(),
        source,
    }
}

fn check_id(id: &str) -> Result<(), RuntimeError> {
    let fine = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    // A leading dot or underscore is reserved for skep, or would name the directory itself.
    let first = id
        .bytes()
        .next()
        .is_some_and(|byte| byte.is_ascii_alphanumeric());
    if first && id.len() <= 128 && id.bytes().all(fine) {
        return Ok(());
    }
    Err(RuntimeError::Id(id.to_owned()))
}

/// The directories that a runtime uses, for benchmarks and cleanup.
impl RuntimePaths {
    /// Returns paths below one directory, with the given parent cgroup.
    #[must_use]
    pub fn below(root: &Path, cgroup_parent: &Path) -> Self {
        Self {
            exec_root: root.join("exec"),
            state_root: root.join("containers"),
            cgroup_parent: cgroup_parent.to_owned(),
        }
    }
}
