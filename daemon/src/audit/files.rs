//! The files of the audit log: JSON lines, in segments that are named by their first time. All of it blocks.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use skep_proto::message;
use skep_proto::wire::v2;

/// Stands for a caller without a valid token. No user has a colon in the name.
pub(crate) const ANONYMOUS: &str = "token:?";

const HOUR_NS: u64 = 60 * 60 * 1_000_000_000;
const DAY_NS: u64 = 24 * HOUR_NS;
const MAX_AGE_NS: u64 = 90 * DAY_NS;
const SEGMENT_BYTES: u64 = 1 << 20;
/// The prefix and the size of each series of segments. Refusals have their own, so that a flood of them displaces no change.
const SERIES: [(&str, u64); 2] = [("calls-", 224 << 20), ("refusals-", 32 << 20)];
const MAX_TEXT_BYTES: usize = 1024;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Identifies the call.
    at_ns: u64,
    pub(super) by: String,
    action: String,
    object: String,
    pub(super) result: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Outcome {
    Accepted,
    Refused,
    Failed,
    /// It may have taken effect.
    #[serde(other)]
    Unknown,
}

fn nanos(time: SystemTime) -> u64 {
    u64::try_from(
        time.duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_nanos(),
    )
    .unwrap_or(u64::MAX)
}

impl Entry {
    pub(super) fn new(by: &str, action: &str, object: &str, result: Outcome) -> Self {
        // The last digits tell the calls of one microsecond apart.
        static SEQUENCE: AtomicU64 = AtomicU64::new(0);
        let at_ns = nanos(SystemTime::now()) / 1000 * 1000
            + SEQUENCE.fetch_add(1, Ordering::Relaxed) % 1000;

        // An oversized request is recorded too.
        let bounded = |text: &str| match text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES)) {
            (all, "") => all.to_owned(),
            (start, _) => format!("{start}…"),
        };
        Self {
            at_ns,
            by: bounded(by),
            action: bounded(action),
            object: bounded(object),
            result,
        }
    }
}

struct Segment {
    path: PathBuf,
    first_ns: u64,
    last_ns: u64,
    bytes: u64,
}

/// Lists a series, newest first.
fn segments(directory: &Path, prefix: &str) -> io::Result<Vec<Segment>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::from_iter(entries.flatten().filter_map(|entry| {
        let about = entry.metadata().ok()?;
        Some(Segment {
            first_ns: entry
                .file_name()
                .to_str()?
                .strip_prefix(prefix)?
                .strip_suffix(".jsonl")?
                .parse()
                .ok()?,
            // The clock of a file system is coarse.
            last_ns: nanos(about.modified().ok()?).saturating_add(2_000_000_000),
            bytes: about.len(),
            path: entry.path(),
        })
    }));
    found.sort_by_key(|segment| std::cmp::Reverse(segment.first_ns));
    Ok(found)
}

/// Removes what is too old or too much. Returns whether anything went before its time.
fn expire(directory: &Path, prefix: &str, max_bytes: u64, now_ns: u64) -> io::Result<bool> {
    let mut total = SEGMENT_BYTES;
    let mut was_early = false;
    for segment in segments(directory, prefix)? {
        total += segment.bytes;
        let is_old = now_ns.saturating_sub(segment.last_ns) > MAX_AGE_NS;
        if is_old || total > max_bytes {
            fs::remove_file(segment.path)?;
            was_early |= !is_old;
        }
    }
    Ok(was_early)
}

pub(super) struct Writer {
    directory: PathBuf,
    /// The current segment of each series, with its first time.
    open: [Option<(File, u64)>; 2],
    lost: u64,
    expired_ns: u64,
}

impl Writer {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            open: [None, None],
            lost: 0,
            expired_ns: 0,
        }
    }

    /// Removes old segments, and writes down what is missing.
    pub(super) fn catch_up(&mut self, lost: u64) {
        let now_ns = nanos(SystemTime::now());
        if now_ns.abs_diff(self.expired_ns) >= HOUR_NS {
            self.expired_ns = now_ns;
            for (prefix, max_bytes) in SERIES {
                let object = format!(
                    "the oldest {}, at the size limit",
                    prefix.trim_end_matches('-')
                );
                match expire(&self.directory, prefix, max_bytes, now_ns) {
                    Ok(false) => {}
                    Ok(true) => self.append(&Entry::new(
                        "skep",
                        "drop-audit-entries",
                        &object,
                        Outcome::Accepted,
                    )),
                    Err(error) => {
                        tracing::warn!(%error, "cannot remove an old part of the audit log")
                    }
                }
            }
        }

        self.lost += lost;
        if self.lost > 0 {
            let object = format!(
                "{} lines were lost, because the disk was full or slow",
                self.lost
            );
            if self
                .write(&Entry::new(
                    "skep",
                    "write-audit-entries",
                    &object,
                    Outcome::Failed,
                ))
                .is_ok()
            {
                self.lost = 0;
            }
        }
    }

    pub(super) fn append(&mut self, entry: &Entry) {
        if let Err(error) = self.write(entry) {
            if self.lost == 0 {
                tracing::error!(%error, "cannot write the audit log");
            }
            self.lost += 1;
        }
    }

    fn write(&mut self, entry: &Entry) -> io::Result<()> {
        let series = usize::from(entry.result == Outcome::Refused);
        let now_ns = nanos(SystemTime::now());
        let has_room = |(file, first_ns): &(File, u64)| {
            let about = file.metadata();
            now_ns.wrapping_sub(*first_ns) < DAY_NS
                && about.is_ok_and(|about| {
                    about.len() < SEGMENT_BYTES && std::os::unix::fs::MetadataExt::nlink(&about) > 0
                })
        };
        let current = match self.open[series].take().filter(has_room) {
            Some(current) => current,
            None => {
                self.expired_ns = 0;
                fs::DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&self.directory)?;
                let path = self
                    .directory
                    .join(format!("{}{now_ns}.jsonl", SERIES[series].0));
                (
                    File::options()
                        .append(true)
                        .create(true)
                        .mode(0o600)
                        .open(path)?,
                    now_ns,
                )
            }
        };

        // A failed write may have left half a line.
        let separator = if self.lost > 0 { "\n" } else { "" };
        let line = format!("{separator}{}\n", serde_json::to_string(entry)?);
        self.open[series]
            .insert(current)
            .0
            .write_all(line.as_bytes())
    }
}

pub(super) fn read(directory: &Path, query: &v2::AuditQuery) -> io::Result<Vec<v2::AuditEntry>> {
    let before_ns = query.before_ns.unwrap_or(u64::MAX);
    let mut since_ns = query.since_ns;
    let mut found = BTreeMap::new();
    for (prefix, _) in SERIES {
        for segment in segments(directory, prefix)? {
            // The result of a call may be in a later segment than its arrival.
            if segment.last_ns < since_ns || segment.first_ns > before_ns.saturating_add(HOUR_NS) {
                continue;
            }
            let bytes = match fs::read(&segment.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                bytes => bytes?,
            };

            let lines = bytes.rsplit(|byte| *byte == b'\n');
            for entry in lines.filter_map(|line| serde_json::from_slice::<Entry>(line).ok()) {
                let is_wanted = (since_ns..before_ns).contains(&entry.at_ns)
                    && entry.by.contains(&query.by)
                    && entry.object.contains(&query.object)
                    && (entry.result == Outcome::Refused || !query.only_refused);
                if is_wanted
                    && (entry.result != Outcome::Unknown || !found.contains_key(&entry.at_ns))
                {
                    found.insert(entry.at_ns, entry);
                }
                if found.len() > query.limit as usize
                    && let Some((oldest, _)) = found.pop_first()
                {
                    since_ns = oldest + 1;
                }
            }
        }
    }

    let entries = found.into_values().rev().map(|entry| {
        message!(v2::AuditEntry {
            at_ns: entry.at_ns,
            result: format!("{:?}", entry.result).to_lowercase(),
            by: entry.by,
            action: entry.action,
            object: entry.object,
        })
    });
    Ok(entries.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(directory: &Path, limit: u32, before_ns: Option<u64>) -> Vec<String> {
        let entries = read(directory, &message!(v2::AuditQuery { limit, before_ns })).unwrap();
        entries.into_iter().map(|entry| entry.result).collect()
    }

    #[test]
    fn a_call_is_listed_once_and_expires_by_age_and_size() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let mut writer = Writer::new(path.to_owned());
        let mut last_ns = 0;
        for result in [Outcome::Accepted, Outcome::Refused, Outcome::Unknown] {
            let arrived = Entry::new("anna@a", "exec", "web", Outcome::Unknown);
            last_ns = arrived.at_ns;
            writer.append(&arrived);
            writer.append(&Entry { result, ..arrived });
        }
        assert_eq!(results(path, 9, None), ["unknown", "refused", "accepted"]);
        assert_eq!(results(path, 1, Some(last_ns)), ["refused"]);

        assert!(expire(path, "refusals-", SEGMENT_BYTES, last_ns).unwrap());
        assert!(!expire(path, "calls-", u64::MAX, last_ns + 89 * DAY_NS).unwrap());
        assert_eq!(results(path, 9, None), ["unknown", "unknown", "accepted"]);
        assert!(!expire(path, "calls-", u64::MAX, last_ns + 91 * DAY_NS).unwrap());
        assert!(results(path, 9, None).is_empty());
    }

    #[test]
    fn entries_that_cannot_be_written_are_counted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        fs::write(&path, "not a directory").unwrap();
        let mut writer = Writer::new(path.clone());
        writer.append(&Entry::new("anna@a", "exec", "web", Outcome::Accepted));

        fs::remove_file(&path).unwrap();
        writer.catch_up(2);
        let entries = read(&path, &message!(v2::AuditQuery { limit: 9 })).unwrap();
        assert!(
            entries[0].object.starts_with("3 lines were lost"),
            "{entries:?}"
        );
    }
}
