//! The worker's persistent state: its last assignment, how tasks ended, and the managers' addresses.
//!
//! What a supervisor already records (that a container runs, how it exited) is not duplicated here.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use skep_proto::ids::TaskId;

use crate::agent::step::{Local, Moment};
pub use error::DbError;
use error::{FILE, failed, unreadable};
pub(crate) use record::{DrillRecord, UndoneRecord};
use record::{Format, ManagersRecord, Record, TaskRecord};

mod assignment;
mod error;
mod positional;
mod record;
mod recover;
mod writer;

/// The first byte of the records that have only ever had one format.
const VERSION: u8 = Format::Positional as u8;

const SINGLE: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("single");
const TASKS: TableDefinition<'_, u128, &[u8]> = TableDefinition::new("tasks");

/// Records are read only at startup. The default cache would keep up to 1 GiB of old assignments.
const CACHE_SIZE: usize = 2 << 20;

/// How long to wait for the last writes when closing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

const ASSIGNMENT: &str = "assignment";
const MANAGERS: &str = "managers";
const DRILL: &str = "drill";
const MOVED: &str = "moved";
/// Present once the records are in the tagged format. Without it, release 0.4 writes the positional one.
const MIGRATED: &str = "tagged";

/// The worker database; clones share the same handle.
#[derive(Clone, Debug)]
pub struct Db(Arc<DbInner>);

/// A database that is reopened after a failed write, because redb rejects every operation until then.
#[derive(Debug)]
struct DbInner {
    path: PathBuf,
    open: RwLock<OpenDatabase>,
    queue: writer::Queue,
    /// `None` unless the last write of the journal is known to have succeeded. A cancelled one may still reach the disk.
    journal_tail: Mutex<Option<assignment::Tail>>,
}

#[derive(Debug)]
struct OpenDatabase {
    /// How many times it has been opened.
    times: u64,
    /// `None` while it cannot be reopened.
    database: Option<Database>,
}

fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_SIZE);
    builder
}

impl DbInner {
    fn open(path: PathBuf) -> Result<Self, redb::Error> {
        // Each check syncs several times, and a node that needs too long after a crash counts as down.
        let is_repaired = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_repaired);
        let mut database = builder()
            .set_repair_callback(move |_| flag.store(true, Ordering::Relaxed))
            .create(&path)?;
        // A repair has verified all checksums.
        if !is_repaired.load(Ordering::Relaxed) {
            database.check_integrity()?;
        }
        let database = Some(database);
        Ok(Self {
            path,
            open: RwLock::new(OpenDatabase { times: 1, database }),
            queue: writer::Queue::default(),
            journal_tail: Mutex::default(),
        })
    }

    fn with<T>(
        &self,
        work: impl Fn(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, redb::Error> {
        let times = {
            let open = self.open.read();
            match open.database.as_ref().map(&work) {
                None | Some(Err(redb::Error::PreviousIo)) => open.times,
                Some(done) => return done,
            }
        };
        let mut open = self.open.write();
        if open.times == times {
            // Drop the old handle first, because it holds the file lock.
            open.database = None;
            open.database = Some(builder().create(&self.path)?);
            open.times += 1;
            tracing::info!("reopened the worker database after a failed write");
        }
        open.database
            .as_ref()
            .map_or(Err(redb::Error::PreviousIo), work)
    }
}

impl Db {
    /// Deletes the worker database below `root`, if there is one.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn forget(root: &Path) -> Result<(), DbError> {
        match std::fs::remove_file(root.join(FILE)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(failed("delete the cluster state")(redb::Error::Io(error)))
            }
            _ => Ok(()),
        }
    }

    /// Whether there is a database below `root`.
    pub fn exists(root: &Path) -> bool {
        root.join(FILE).exists()
    }

    /// Opens or creates the database below `root`. A damaged one is set aside and replaced by an empty one: managers
    /// send its content again, and containers keep running until then.
    pub fn open(root: &Path) -> Result<Self, DbError> {
        recover::open(root, Self::open_checked)
    }

    /// Opens the file, reads every record once, and migrates those in the positional format.
    fn open_checked(root: &Path) -> Result<Self, DbError> {
        let held = DbInner::open(root.join(FILE)).map_err(failed("open"))?;
        let made = held.with(|database| {
            let reading = database.begin_read()?;
            if reading.open_table(SINGLE).is_ok() && reading.open_table(TASKS).is_ok() {
                return Ok(());
            }
            let writing = database.begin_write()?;
            writing.open_table(SINGLE)?;
            writing.open_table(TASKS)?;
            writing.commit().map_err(redb::Error::from)
        });
        made.map_err(failed("create tables"))?;
        let db = Self(Arc::new(held));
        db.assignment()?;
        db.managers()?;
        db.drill()?;
        db.tasks(Moment::default())?;

        // Both formats can be read, so a full disk need not keep the worker from starting.
        if db.get(MIGRATED)?.is_none()
            && let Err(error) = db.0.with(migrate)
        {
            tracing::warn!(%error, "cannot migrate the records of the worker database");
        }
        Ok(db)
    }

    /// Waits until the database is no longer in use, so that it can be opened again. Call it on the last handle; writes
    /// in flight may take a moment to finish.
    pub async fn close(self) {
        let database = Arc::downgrade(&self.0);
        drop(self);
        let closed = async {
            while database.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        if tokio::time::timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::warn!("the worker database is still in use");
        }
    }

    /// Saves the managers' addresses.
    pub(crate) async fn keep_managers(&self, managers: &[SocketAddr]) -> Result<(), DbError> {
        self.put(MANAGERS, ManagersRecord::new(managers).to_bytes())
            .await
    }

    /// Returns the saved addresses of the managers.
    pub fn managers(&self) -> Result<Vec<SocketAddr>, DbError> {
        let read = |bytes: Vec<u8>| ManagersRecord::from_bytes(&bytes)?.addresses();
        let managers = self.get(MANAGERS)?.map_or(Ok(Vec::new()), read);
        managers.map_err(unreadable("managers"))
    }

    /// Records that this machine lost the address with which the node joined.
    pub(crate) async fn keep_moved(&self) -> Result<(), DbError> {
        self.put(MOVED, vec![VERSION]).await
    }

    /// Returns whether this machine has ever lost that address.
    pub(crate) fn has_moved(&self) -> Result<bool, DbError> {
        Ok(self.get(MOVED)?.is_some())
    }

    /// Saves the last drill; it is durable when this returns.
    pub(crate) async fn keep_drill(&self, record: &DrillRecord) -> Result<(), DbError> {
        self.put(DRILL, record.to_bytes()).await
    }

    /// Returns the last drill, or `None` if another release saved it in another format. That is safe, since no drill
    /// outlives its daemon.
    pub(crate) fn drill(&self) -> Result<Option<DrillRecord>, DbError> {
        let read = |bytes: Vec<u8>| match DrillRecord::from_bytes(&bytes) {
            Ok(record) => Some(record),
            Err(error) => {
                tracing::warn!(%error, "cannot read the record of the last drill");
                None
            }
        };
        Ok(self.get(DRILL)?.and_then(read))
    }

    /// Saves the part of a task's state that its supervisor does not record.
    pub(crate) async fn keep_task(&self, task: TaskId, local: &Local) -> Result<(), DbError> {
        let bytes = TaskRecord::new(local).to_bytes();
        self.write("save a task", move |writing| {
            let mut table = writing.open_table(TASKS)?;
            table.insert(task.bits(), bytes.as_slice())?;
            Ok(())
        })
        .await
    }

    /// Deletes a task's record.
    pub(crate) async fn forget_task(&self, task: TaskId) -> Result<(), DbError> {
        self.write("delete a task", move |writing| {
            let mut table = writing.open_table(TASKS)?;
            table.remove(task.bits())?;
            Ok(())
        })
        .await
    }

    /// Returns the saved state of all tasks.
    pub fn tasks(&self, now: Moment) -> Result<Vec<(TaskId, Local)>, DbError> {
        let read = |database: &Database| -> Result<Vec<(u128, Vec<u8>)>, redb::Error> {
            let table = database.begin_read()?.open_table(TASKS)?;
            let mut found = Vec::new();
            for entry in table.iter()? {
                let (task, record) = entry?;
                found.push((task.value(), record.value().to_vec()));
            }
            Ok(found)
        };
        let found = self.0.with(read);
        found
            .map_err(failed("read tasks"))?
            .into_iter()
            .map(|(task, bytes)| {
                let local = TaskRecord::from_bytes(&bytes).and_then(|it| it.local(now));
                Ok((TaskId::new(task), local.map_err(unreadable("a task"))?))
            })
            .collect()
    }

    async fn put(&self, key: &'static str, bytes: Vec<u8>) -> Result<(), DbError> {
        self.write("save a record", move |writing| {
            let mut table = writing.open_table(SINGLE)?;
            table.insert(key, bytes.as_slice())?;
            Ok(())
        })
        .await
    }

    fn get(&self, key: &'static str) -> Result<Option<Vec<u8>>, DbError> {
        let read = |database: &Database| -> Result<Option<Vec<u8>>, redb::Error> {
            let table = database.begin_read()?.open_table(SINGLE)?;
            Ok(table.get(key)?.map(|value| value.value().to_vec()))
        };
        self.0.with(read).map_err(failed("read a record"))
    }

    async fn write(
        &self,
        act: &'static str,
        work: impl Fn(&redb::WriteTransaction) -> Result<(), redb::Error> + Send + 'static,
    ) -> Result<(), DbError> {
        let written = self.0.submit(Box::new(work));
        written
            .await
            .map_err(|_| DbError::Ending)?
            .map_err(failed(act))
    }
}

/// Rewrites all records in the tagged format, in one transaction.
fn migrate(database: &Database) -> Result<(), redb::Error> {
    let writing = database.begin_write()?;
    rewrite_records(&writing)?;
    Ok(writing.commit()?)
}

/// A record that cannot be read stays as it is: its reader reports it.
fn rewrite_records(writing: &redb::WriteTransaction) -> Result<(), redb::Error> {
    fn tagged<R: Record>(bytes: &[u8]) -> Option<Vec<u8>> {
        Some(R::from_bytes(bytes).ok()?.to_bytes())
    }
    let mut single = writing.open_table(SINGLE)?;
    let managers = single.get(MANAGERS)?;
    let managers = managers.and_then(|it| tagged::<ManagersRecord>(it.value()));
    let drill = single.get(DRILL)?;
    let drill = drill.and_then(|it| tagged::<DrillRecord>(it.value()));
    let marker = Some(vec![Format::Tagged as u8]);
    for (key, bytes) in [(MANAGERS, managers), (DRILL, drill), (MIGRATED, marker)] {
        if let Some(bytes) = bytes {
            single.insert(key, bytes.as_slice())?;
        }
    }
    let mut tasks = writing.open_table(TASKS)?;
    let mut rewritten = Vec::new();
    for entry in tasks.iter()? {
        let (task, record) = entry?;
        rewritten.extend(tagged::<TaskRecord>(record.value()).map(|it| (task.value(), it)));
    }
    for (task, bytes) in rewritten {
        tasks.insert(task, bytes.as_slice())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
