//! One row of the table: a container with its owner, its record and its run.

use std::sync::{Arc, OnceLock};

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use skep_proto::ids::TaskId;
use skep_runtime::runtime::{Attached, Container, TerminalSize};
use tokio::sync::{MutexGuard, oneshot, watch};

use super::error::{Error, NotFound};
use super::record::Record;

/// Who decides what may be done to a container, and what follows its exit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// It runs once, and its service replaces it.
    Task,
    /// It is a standalone container, which can be started again.
    User,
}

impl Owner {
    pub(crate) fn of(id: TaskId) -> Self {
        if id.is_standalone() {
            Self::User
        } else {
            Self::Task
        }
    }
}

/// Where a container is in its life cycle.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    /// It has never run, or it has exited.
    Stopped,
    Running(Container),
    /// It has exited, and its policy will start it.
    Restarting,
    /// Its removal has begun and can only be finished.
    Removing,
    Removed,
}

/// A snapshot of a container's state.
#[derive(Clone, Debug)]
pub(crate) struct Status {
    pub(crate) record: Arc<Record>,
    pub(crate) phase: Phase,
    /// Its address on the bridge, while it runs.
    pub(crate) address: Option<Ipv4Net>,
    /// Counts its exits and failed starts, so that a waiter notices one that a restart has overtaken.
    pub(crate) exits: u64,
    /// Whether netd may hold a namespace for it.
    pub(crate) has_network: bool,
    /// A user restarts it. Its exit neither removes it nor completes its task.
    pub(crate) is_restarted: bool,
    /// Runs in a row that ended quickly.
    pub(crate) short_runs: u32,
    /// The run that exists of it, also before its start and after its exit.
    pub(super) held: Option<Container>,
    /// Whether `record` has its settings. That of a task has only the name, until a user changes the container.
    pub(super) is_recorded: bool,
    /// The exit of a task's container is reported as a stop.
    pub(super) is_stopping: bool,
}

impl Status {
    pub(crate) fn record_mut(&mut self) -> &mut Record {
        Arc::make_mut(&mut self.record)
    }
}

/// A run and the streams of its main process.
pub(crate) type Connected = Result<(Container, Attached), Error>;

/// A client that waits for the next run.
pub(crate) struct Client {
    size: Option<TerminalSize>,
    pub(crate) sender: oneshot::Sender<Connected>,
}

impl Client {
    pub(crate) async fn connect(self, run: &Container) {
        if let Some(size) = self.size {
            // The terminal may have just closed.
            drop(run.resize(size).await);
        }
        let attached = run.attach_streams().await.map_err(Error::failed);
        drop(self.sender.send(attached.map(|it| (run.clone(), it))));
    }
}

/// A container of this node.
pub(crate) struct Entry {
    pub(crate) id: TaskId,
    pub(super) damage: OnceLock<String>,
    status: watch::Sender<Status>,
    /// Held by the operation that changes it.
    turn: tokio::sync::Mutex<()>,
    pub(crate) clients: Mutex<Vec<Client>>,
}

impl Entry {
    pub(crate) fn new(id: TaskId, record: Record) -> Arc<Self> {
        let status = Status {
            record: Arc::new(record),
            phase: Phase::Stopped,
            address: None,
            exits: 0,
            has_network: false,
            is_restarted: false,
            short_runs: 0,
            held: None,
            is_recorded: false,
            is_stopping: false,
        };
        Arc::new(Self {
            id,
            damage: OnceLock::new(),
            status: watch::Sender::new(status),
            turn: tokio::sync::Mutex::new(()),
            clients: Mutex::default(),
        })
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    pub(crate) fn owner(&self) -> Owner {
        Owner::of(self.id)
    }

    pub(crate) fn record(&self) -> Arc<Record> {
        Arc::clone(&self.status.borrow().record)
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.status.borrow().is_recorded
    }

    /// Whether users see it. A task's container exists as long as its run, and any other as long as its record.
    pub(super) fn is_listed(&self) -> bool {
        let status = self.status.borrow();
        match self.owner() {
            Owner::Task => status.held.is_some() && !matches!(status.phase, Phase::Removed),
            Owner::User => status.is_recorded,
        }
    }

    /// Returns the run that exists of it, whether or not that runs.
    pub(crate) fn held(&self) -> Option<Container> {
        self.status.borrow().held.clone()
    }

    /// Returns its run while it is running. That of a user's container counts until its exit has been handled.
    pub(crate) fn run(&self) -> Option<Container> {
        match &self.status.borrow().phase {
            Phase::Running(run) if self.owner() == Owner::User || run.ended().is_none() => {
                Some(run.clone())
            }
            _ => None,
        }
    }

    /// Like [`Self::run`], but a task keeps its run after the exit.
    pub(crate) fn last_run(&self) -> Option<Container> {
        match self.owner() {
            Owner::Task => self.held(),
            Owner::User => self.run(),
        }
    }

    /// Returns why its record cannot be read, and what to do about it.
    pub(crate) fn damage(&self) -> Option<&String> {
        self.damage.get()
    }

    /// Fails with the way to repair or remove the container if its record is damaged.
    pub(crate) fn check_intact(&self) -> Result<(), Error> {
        let damage = self.damage().cloned();
        damage.map_or(Ok(()), |text| Err(Error::Conflict(text)))
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_modify(change);
    }

    /// Waits until no other operation changes it.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Like [`Self::turn`], but fails once its removal has begun, or if its record is damaged.
    pub(crate) async fn live_turn(&self) -> Result<MutexGuard<'_, ()>, Error> {
        let turn = self.turn().await;
        let Status { phase, record, .. } = self.status();
        match phase {
            Phase::Removed => Err(NotFound::None(record.name.clone()).into()),
            Phase::Removing => Err(Error::Conflict(format!(
                "container {0} is partly removed; finish that with: skep rm {0}",
                record.name
            ))),
            _ => self.check_intact().map(|()| turn),
        }
    }

    /// Waits until `is_reached` holds or the container is removed.
    pub(crate) async fn until(&self, is_reached: impl Fn(&Status) -> bool) -> Status {
        let mut statuses = self.status.subscribe();
        loop {
            let status = statuses.borrow_and_update().clone();
            let is_over = is_reached(&status) || matches!(status.phase, Phase::Removed);
            if is_over || statuses.changed().await.is_err() {
                return status;
            }
        }
    }

    /// Connects a client to the main process, now or at the next start. The sender is dropped if the container is removed.
    pub(crate) async fn attach(
        &self,
        size: Option<TerminalSize>,
    ) -> Result<oneshot::Receiver<Connected>, Error> {
        let _turn = self.live_turn().await?;
        let (sender, receiver) = oneshot::channel();
        let client = Client { size, sender };
        match self.run() {
            Some(run) => client.connect(&run).await,
            None => {
                let mut clients = self.clients.lock();
                clients.retain(|it| !it.sender.is_closed());
                clients.push(client);
            }
        }
        Ok(receiver)
    }
}
