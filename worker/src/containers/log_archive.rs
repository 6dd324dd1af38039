//! Keeps the logs of removed tasks, within an age and a size. All of it blocks.
//!
//! Each log has a directory with links to its files. A log whose description cannot be read is kept like any other, and
//! is found only by the ID of its task.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use parking_lot::Mutex;
use prost::Message;
use skep_fs::atomic::replace_unsynced;
use skep_proto::spec::STACK_LABEL;
use skep_proto::time::WallTime;
use skep_proto::wire::{LogGap, LogGapCause, LogGaps, TaskLog};
use skep_runtime::runtime::Container;

use super::request::NAME;

/// Its directory in the data root.
pub(crate) const DIRECTORY: &str = "task-logs";
pub(crate) const MAX_BYTES: u64 = 512 << 20;
const MAX_AGE_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// A log counts as at least this, which limits their number to 4,096.
const MIN_BYTES: u64 = 128 << 10;
/// A task that ends within this time has not done its work yet.
const SHORT_RUN_MS: u64 = 60_000;
/// The services for which removed logs are remembered.
const MAX_GAPS: usize = 1000;
/// The supervisor has opened the log by this time after the creation of its container.
const OPEN_DELAY: Duration = Duration::from_secs(5);

const LOG: &str = "log";
const DESCRIPTION: &str = "task";
const GAPS: &str = "gaps";

#[derive(Debug)]
pub(crate) struct LogArchive {
    root: PathBuf,
    index: Mutex<Index>,
}

#[derive(Debug, Default)]
struct Index {
    /// Ascending by the end of the task.
    logs: Vec<Kept>,
    gaps: LogGaps,
    /// The descriptions that may not be on the disk yet. The removal of a task does not wait for that.
    unsynced: Vec<PathBuf>,
}

#[derive(Debug)]
struct Kept {
    about: TaskLog,
    bytes: u64,
}

/// Describes the log of a task's container.
pub(crate) fn describe(container: &Container) -> TaskLog {
    let label = |name: &str| container.labels().get(name).cloned().unwrap_or_default();
    let ended = container.ended();
    let name = label(NAME);
    TaskLog {
        task: container.id().to_owned(),
        service_id: label("skep.service"),
        service: label("skep.service.name"),
        name: name
            .rsplit_once('.')
            .map_or("", |(slot, _)| slot)
            .to_owned(),
        stack: label(STACK_LABEL),
        created_ms: container.created_ms(),
        ended_ms: ended
            .as_ref()
            .map_or_else(WallTime::now, |ended| ended.at.into())
            .unix_millis(),
        exit_code: ended.map_or(0, |ended| ended.code),
        ..Default::default()
    }
}

/// Returns the files of a log that have content, newest first, with their sizes.
fn files_in(directory: &Path) -> Vec<(PathBuf, u64)> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let number = match entry.file_name().to_string_lossy().trim_end_matches(".gz") {
            LOG => Some(0_u32),
            name => name
                .strip_prefix("log.")
                .and_then(|number| number.parse().ok()),
        };
        let bytes = entry.metadata().map_or(0, |about| about.len());
        files.extend(
            number
                .filter(|_| bytes > 0)
                .map(|number| (number, (entry.path(), bytes))),
        );
    }
    files.into_values().collect()
}

fn weight(directory: &Path) -> u64 {
    let sizes = files_in(directory).into_iter().map(|(_, bytes)| bytes);
    sizes.sum::<u64>().max(MIN_BYTES)
}

/// Returns the time before the first line of a log, if its oldest file is not the one that the task began with.
pub(crate) fn rotation_gap(
    about: &TaskLog,
    log: &Path,
    started: Option<SystemTime>,
) -> Option<LogGap> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    use skep_runtime::logs::{Next, Range, Reader};

    let files = files_in(log.parent()?);
    let opened =
        started.unwrap_or(UNIX_EPOCH + Duration::from_millis(about.created_ms) + OPEN_DELAY);
    let opened_ms = WallTime::from(opened).unix_millis();
    let born = statx(CWD, &files.last()?.0, AtFlags::empty(), StatxFlags::BTIME)
        .ok()?
        .stx_btime;
    let born_ms = u64::try_from(born.tv_sec).ok()? * 1000 + u64::from(born.tv_nsec / 1_000_000);
    // Some file systems have no birth times.
    let is_first = if born_ms == 0 {
        files.len() == 1
    } else {
        born_ms <= opened_ms
    };
    if is_first {
        return None;
    }

    let mut reader = Reader::open(log.to_owned(), Range::default()).ok()?;
    let Next::Records(records) = reader.read_on().ok()? else {
        return None;
    };
    let mut of = about.clone();
    of.ended_ms = WallTime::from(records.first()?.at).unix_millis();
    Some(LogGap {
        of: Some(of),
        cause: LogGapCause::Rotation.into(),
    })
}

/// Reads the description of a kept log, or else takes what its directory shows.
fn read_description(directory: &Path) -> Option<TaskLog> {
    let task = directory.file_name()?.to_str()?;
    let bytes = fs::read(directory.join(DESCRIPTION)).unwrap_or_default();
    if let Ok(about) = TaskLog::decode(&*bytes)
        && about.task == task
    {
        return Some(about);
    }

    files_in(directory).first()?;
    tracing::warn!(
        task.id = task,
        "cannot read the description of a kept log; read the log with: skep service logs {task}"
    );
    let kept_at = directory.metadata().ok()?.modified().ok()?;
    Some(TaskLog {
        task: task.to_owned(),
        name: "unknown".to_owned(),
        ended_ms: WallTime::from(kept_at).unix_millis(),
        ..Default::default()
    })
}

impl LogArchive {
    /// Reads what is kept. It cannot fail: old logs must not keep a node from running tasks.
    pub(crate) fn open(root: PathBuf) -> Self {
        let mut index = Index::default();
        for entry in fs::read_dir(&root).into_iter().flatten().flatten() {
            let directory = entry.path();
            if let Some(about) = read_description(&directory) {
                index.logs.push(Kept {
                    about,
                    bytes: weight(&directory),
                });
            }
        }
        index.logs.sort_by_key(|kept| kept.about.ended_ms);
        let gaps = fs::read(root.join(GAPS)).unwrap_or_default();
        index.gaps = LogGaps::decode(&*gaps).unwrap_or_default();
        Self {
            root,
            index: index.into(),
        }
    }

    /// Keeps the log in `directory`, which is about to be deleted. May be repeated.
    pub(crate) fn keep(&self, mut about: TaskLog, directory: &Path) {
        let files = files_in(directory);
        let mut index = self.index.lock();
        let is_complete =
            |kept: &Kept| kept.about.task == about.task && !kept.about.service_id.is_empty();
        if files.is_empty() || index.logs.iter().any(is_complete) {
            return;
        }
        // A crash may have interrupted an earlier call.
        index.logs.retain(|kept| kept.about.task != about.task);

        let position = index
            .logs
            .partition_point(|kept| kept.about.ended_ms <= about.ended_ms);
        let mut earlier = index.logs[..position].iter().map(|kept| &kept.about);
        let is_short = |log: &TaskLog| log.ended_ms.saturating_sub(log.created_ms) < SHORT_RUN_MS;
        about.is_repeat = earlier
            .rfind(|log| log.name == about.name)
            .is_some_and(|previous| {
                previous.exit_code == about.exit_code && is_short(previous) && is_short(&about)
            });

        let target = self.root.join(&about.task);
        index.unsynced.push(target.join(DESCRIPTION));
        match link(&files, &about, &target) {
            Ok(()) => index.logs.insert(
                position,
                Kept {
                    about,
                    bytes: weight(&target),
                },
            ),
            Err(error) => {
                tracing::warn!(task.id = about.task, %error, "cannot keep the log of a removed task");
                drop(fs::remove_dir_all(target));
                index.note_gap(about, LogGapCause::Space);
            }
        }
    }

    /// Makes the logs that were kept since the last call survive a power loss.
    pub(crate) fn sync(&self) {
        let unsynced = std::mem::take(&mut self.index.lock().unsynced);
        for path in unsynced {
            // It may have been trimmed already.
            drop(fs::File::open(path).and_then(|file| file.sync_all()));
        }
    }

    /// Removes the logs that are too old, and then others until at most `max_bytes` are left.
    pub(crate) fn trim(&self, max_bytes: u64, now_ms: u64) {
        let mut index = self.index.lock();
        let mut has_changed = false;
        while let Some((position, cause)) = index.next_to_remove(max_bytes, now_ms) {
            has_changed = true;
            let mut kept = index.logs.remove(position);
            let directory = self.root.join(&kept.about.task);

            // The end of a log has the cause of a crash, so its older files go first.
            if let [_, .., (oldest, _)] = &files_in(&directory)[..]
                && cause == LogGapCause::Space
                && let Ok(written) = oldest.metadata().and_then(|about| about.modified())
                && fs::remove_file(oldest).is_ok()
            {
                let mut part = kept.about.clone();
                part.ended_ms = WallTime::from(written).unix_millis();
                index.note_gap(part, cause);
                kept.bytes = weight(&directory);
                index.logs.insert(position, kept);
                continue;
            }

            if let Err(error) = fs::remove_dir_all(directory) {
                tracing::warn!(task.id = kept.about.task, %error, "cannot remove an old log");
            }
            index.note_gap(kept.about, cause);
        }

        if has_changed
            && let Err(error) =
                replace_unsynced(&self.root.join(GAPS), &index.gaps.encode_to_vec(), 0o600)
        {
            tracing::warn!(%error, "cannot record which logs were removed");
        }
    }

    /// Returns the logs that `is_wanted` selects, each with the path of its newest file.
    pub(crate) fn logs(&self, is_wanted: &dyn Fn(&TaskLog) -> bool) -> Vec<(TaskLog, PathBuf)> {
        let index = self.index.lock();
        let wanted = index
            .logs
            .iter()
            .map(|kept| &kept.about)
            .filter(|log| is_wanted(log));
        wanted
            .map(|log| (log.clone(), self.path(&log.task)))
            .collect()
    }

    pub(crate) fn path(&self, task: &str) -> PathBuf {
        self.root.join(task).join(LOG)
    }

    pub(crate) fn gaps(&self) -> Vec<LogGap> {
        self.index.lock().gaps.gaps.clone()
    }
}

fn link(files: &[(PathBuf, u64)], about: &TaskLog, target: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(target)?;
    for (file, _) in files {
        let kept = target.join(file.file_name().unwrap_or_default());
        // An interrupted call may have left half a copy.
        drop(fs::remove_file(&kept));
        match fs::hard_link(file, &kept) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                fs::copy(file, kept).map(drop)?
            }
            linked => linked?,
        }
    }
    replace_unsynced(&target.join(DESCRIPTION), &about.encode_to_vec(), 0o600)
}

impl Index {
    /// Space is taken from the service that has the most. It gives up the restarts of a crash loop before its first failure.
    fn next_to_remove(&self, max_bytes: u64, now_ms: u64) -> Option<(usize, LogGapCause)> {
        if now_ms.saturating_sub(self.logs.first()?.about.ended_ms) > MAX_AGE_MS {
            return Some((0, LogGapCause::Age));
        }
        if self.logs.iter().map(|kept| kept.bytes).sum::<u64>() <= max_bytes {
            return None;
        }

        let mut by_service = BTreeMap::<&str, u64>::new();
        for kept in &self.logs {
            *by_service.entry(&kept.about.service).or_default() += kept.bytes;
        }
        let numbered = self.logs.iter().enumerate().rev();
        let (position, _) = numbered
            .max_by_key(|(_, kept)| (by_service.get(&*kept.about.service), kept.about.is_repeat))?;
        Some((position, LogGapCause::Space))
    }

    /// Keeps one span for each service and cause.
    fn note_gap(&mut self, mut of: TaskLog, cause: LogGapCause) {
        let gaps = &mut self.gaps.gaps;
        let is_same = |gap: &LogGap| {
            gap.cause() == cause
                && gap
                    .of
                    .as_ref()
                    .is_some_and(|known| known.service_id == of.service_id)
        };
        if let Some(known) = gaps
            .iter()
            .position(is_same)
            .and_then(|position| gaps.remove(position).of)
        {
            of.created_ms = of.created_ms.min(known.created_ms);
            of.ended_ms = of.ended_ms.max(known.ended_ms);
        }
        of.task.clear();
        of.name.clone_from(&of.service);
        gaps.push(LogGap {
            of: Some(of),
            cause: cause.into(),
        });
        gaps.drain(..gaps.len().saturating_sub(MAX_GAPS));
    }
}
