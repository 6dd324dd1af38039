//! The files of the audit log: JSON lines, in segments that are named by their first time and their caller. All of it blocks.
//!
//! Space is taken from the caller that has the most, so a flood displaces only the entries of its own token or user.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};
use skep_proto::time::unix_nanos;
use skep_proto::wire;

/// Stands for a caller without a valid token. No user has a colon in the name.
pub(crate) const ANONYMOUS: &str = "token:?";

const HOUR_NS: u64 = 60 * 60 * 1_000_000_000;
const DAY_NS: u64 = 24 * HOUR_NS;
const MAX_AGE_NS: u64 = 90 * DAY_NS;
const SEGMENT_BYTES: u64 = 1 << 20;
/// The prefix and the size of each series of segments. Refusals have their own, so that a flood of them displaces no change.
const SERIES: [(&str, u64); 2] = [("calls-", 224 << 20), ("refusals-", 32 << 20)];
/// A segment counts as at least this, which limits their number.
const MIN_SEGMENT_BYTES: u64 = 8 << 10;
const MAX_TEXT_BYTES: usize = 1024;
/// With this, a page of entries fits into one response.
const MAX_OBJECT_BYTES: usize = 4096;
/// The part of a caller's name that is in the name of a file.
const MAX_CALLER_LEN: usize = 100;
/// A single call is synced at once, and a burst this often. More would slow Raft's own writes down.
pub(super) const SYNC_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Identifies the call.
    at_ns: u64,
    pub(crate) by: String,
    action: String,
    object: String,
    pub(crate) result: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    Accepted,
    Refused,
    Failed,
    /// It may have taken effect.
    #[serde(other)]
    Unknown,
}

/// An oversized request is recorded too.
fn bounded(text: &str) -> String {
    match text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES)) {
        (all, "") => all.to_owned(),
        (start, _) => format!("{start}…"),
    }
}

impl Entry {
    pub(crate) fn new(by: &str, action: &str, object: &str, result: Outcome) -> Self {
        // The last digits tell the calls of one microsecond apart.
        static SEQUENCE: AtomicU64 = AtomicU64::new(0);
        let at_ns = unix_nanos(SystemTime::now()) / 1000 * 1000
            + SEQUENCE.fetch_add(1, Ordering::Relaxed) % 1000;

        Self {
            at_ns,
            by: bounded(by),
            action: bounded(action),
            object: bounded(object),
            result,
        }
    }

    /// Sets the object to the names of the distinct `words`, and counts those that do not fit.
    pub(crate) fn with_words(
        mut self,
        words: &[String],
        name_of: &dyn Fn(&str) -> Option<String>,
    ) -> Self {
        let mut seen = BTreeSet::new();
        let mut distinct = words
            .iter()
            .filter(|word| !word.is_empty() && seen.insert(*word));
        let mut names = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_OBJECT_BYTES
            && let Some(word) = distinct.next()
        {
            let name = name_of(word).unwrap_or_else(|| bounded(word));
            bytes += name.len() + 1;
            names.push(name);
        }
        names.dedup();

        let omitted = distinct.count();
        names.extend((omitted > 0).then(|| format!("(and {omitted} more)")));
        self.object = names.join(" ");
        self
    }

    fn matches(&self, query: &wire::AuditQuery) -> bool {
        self.by.contains(&query.by)
            && self.object.contains(&query.object)
            && (self.result == Outcome::Refused || !query.only_refused)
    }

    /// The token or the user, without the machine, as a part of a file name.
    fn caller(&self) -> String {
        let name = self.by.chars().take_while(|letter| *letter != '@');
        let is_safe = |letter: &char| letter.is_ascii_alphanumeric() || "-_.:".contains(*letter);
        name.filter(is_safe).take(MAX_CALLER_LEN).collect()
    }
}

struct Segment {
    path: PathBuf,
    caller: String,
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
        let name = entry.file_name().into_string().ok()?;
        let stem = name.strip_prefix(prefix)?.strip_suffix(".jsonl")?;
        let (first_ns, caller) = stem.split_once('-').unwrap_or((stem, ""));
        Some(Segment {
            caller: caller.to_owned(),
            first_ns: first_ns.parse().ok()?,
            // The clock of a file system is coarse.
            last_ns: unix_nanos(about.modified().ok()?).saturating_add(2_000_000_000),
            bytes: about.len().max(MIN_SEGMENT_BYTES),
            path: entry.path(),
        })
    }));
    found.sort_by_key(|segment| std::cmp::Reverse(segment.first_ns));
    Ok(found)
}

/// Removes what is too old or too much. Returns the callers whose entries went before their time.
fn expire(
    directory: &Path,
    prefix: &str,
    max_bytes: u64,
    now_ns: u64,
) -> io::Result<BTreeSet<String>> {
    let mut total = SEGMENT_BYTES;
    let mut by_caller = BTreeMap::<String, Vec<Segment>>::new();
    for segment in segments(directory, prefix)? {
        if now_ns.saturating_sub(segment.last_ns) > MAX_AGE_NS {
            fs::remove_file(segment.path)?;
        } else {
            total += segment.bytes;
            by_caller
                .entry(segment.caller.clone())
                .or_default()
                .push(segment);
        }
    }

    let mut shortened = BTreeSet::new();
    while total > max_bytes {
        let largest = by_caller
            .values_mut()
            .max_by_key(|own| own.iter().map(|segment| segment.bytes).sum::<u64>());
        let Some(oldest) = largest.and_then(Vec::pop) else {
            break;
        };
        fs::remove_file(oldest.path)?;
        total -= oldest.bytes;
        shortened.insert(oldest.caller);
    }
    Ok(shortened)
}

pub(super) struct Writer {
    directory: PathBuf,
    /// The first time of the current segment, by series and caller.
    current: BTreeMap<(&'static str, String), u64>,
    unsynced: BTreeSet<PathBuf>,
    /// The segment of the last entry and its inode, until it is synced.
    open: Option<(File, u64)>,
    sync_due: Instant,
    lost: u64,
    expired_ns: u64,
}

impl Writer {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            current: BTreeMap::new(),
            unsynced: BTreeSet::new(),
            open: None,
            sync_due: Instant::now(),
            lost: 0,
            expired_ns: 0,
        }
    }

    pub(super) fn is_synced(&self) -> bool {
        self.unsynced.is_empty()
    }

    pub(super) fn sync_if_due(&mut self) {
        if self.is_synced() || Instant::now() < self.sync_due {
            return;
        }
        self.open = None;
        for path in std::mem::take(&mut self.unsynced) {
            if let Err(error) = File::open(path).and_then(|file| file.sync_all())
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::error!(%error, "cannot sync the audit log");
            }
        }
        self.sync_due = Instant::now() + SYNC_INTERVAL;
    }

    /// Removes old segments, and writes down what is missing.
    pub(super) fn catch_up(&mut self, lost: u64) {
        let now_ns = unix_nanos(SystemTime::now());
        if now_ns.abs_diff(self.expired_ns) >= HOUR_NS {
            self.expired_ns = now_ns;
            self.current
                .retain(|_, first_ns| now_ns.wrapping_sub(*first_ns) < DAY_NS);
            for (prefix, max_bytes) in SERIES {
                match expire(&self.directory, prefix, max_bytes, now_ns) {
                    Ok(callers) => {
                        let series = prefix.trim_end_matches('-');
                        for caller in callers {
                            let object =
                                format!("the oldest {series} of {caller}, at the size limit");
                            self.append(&Entry::new(
                                "skep",
                                "drop-audit-entries",
                                &object,
                                Outcome::Accepted,
                            ));
                        }
                    }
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
        let (prefix, _) = SERIES[usize::from(entry.result == Outcome::Refused)];
        let caller = entry.caller();
        let path_of = |first_ns: u64| {
            self.directory
                .join(format!("{prefix}{first_ns}-{caller}.jsonl"))
        };

        let first_ns = self.current.entry((prefix, caller.clone())).or_default();
        let segment = path_of(*first_ns).metadata().ok();
        let segment = segment.filter(|about| about.len() < SEGMENT_BYTES);
        if segment.is_none() {
            *first_ns = unix_nanos(SystemTime::now());
            self.expired_ns = 0;
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.directory)?;
            self.unsynced.insert(self.directory.clone());
        }

        let open = segment.zip(self.open.take());
        let (file, about) = match open.filter(|(about, (_, inode))| about.ino() == *inode) {
            Some((about, (file, _))) => (file, about),
            None => {
                let path = path_of(*first_ns);
                let file = File::options()
                    .append(true)
                    .create(true)
                    .mode(0o600)
                    .open(&path)?;
                self.unsynced.insert(path);
                let about = file.metadata()?;
                (file, about)
            }
        };
        let (file, _) = self.open.insert((file, about.ino()));
        let line = serde_json::to_string(entry)? + "\n";
        // Half a line would spoil the next one.
        file.write_all(line.as_bytes())
            .inspect_err(|_| drop(file.set_len(about.len())))
    }
}

/// Reads the log in pages.
#[derive(Default)]
pub(super) struct Reader {
    /// The earliest call in each segment that has been read, with the size of the segment then. Without it, each page would
    /// read all segments of the following hour.
    earliest: BTreeMap<PathBuf, (u64, u64)>,
    #[cfg(test)]
    bytes_read: usize,
}

/// Returns the time of an entry without parsing the rest. It is the first field.
fn time_of(line: &str) -> Option<u64> {
    let (digits, _) = line.strip_prefix("{\"at_ns\":")?.split_once(',')?;
    digits.parse().ok()
}

impl Reader {
    /// Returns the newest entries that match, newest first.
    pub(super) fn read(
        &mut self,
        directory: &Path,
        query: &wire::AuditQuery,
    ) -> io::Result<Vec<wire::AuditEntry>> {
        let before_ns = query.before_ns.unwrap_or(u64::MAX);
        let mut since_ns = query.since_ns;
        let mut found = BTreeMap::new();
        let mut known = std::mem::take(&mut self.earliest);
        for (prefix, _) in SERIES {
            for segment in segments(directory, prefix)? {
                // The size of a small segment is rounded up, so it does not tell whether that has grown.
                let known = known
                    .remove(&segment.path)
                    .filter(|(bytes, _)| *bytes == segment.bytes && *bytes > MIN_SEGMENT_BYTES);
                // The result of a call may be in a later segment than its arrival.
                let earliest_ns = known.map_or(0, |(_, at_ns)| at_ns);
                let earliest_ns = earliest_ns.max(segment.first_ns.saturating_sub(HOUR_NS));
                if segment.last_ns < since_ns || earliest_ns >= before_ns {
                    self.earliest
                        .extend(known.map(|known| (segment.path, known)));
                    continue;
                }
                let bytes = match fs::read(&segment.path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    bytes => bytes?,
                };
                #[cfg(test)]
                {
                    self.bytes_read += bytes.len();
                }

                let mut earliest_ns = u64::MAX;
                let text = String::from_utf8_lossy(&bytes);
                for (at_ns, line) in text
                    .rsplit('\n')
                    .filter_map(|line| Some((time_of(line)?, line)))
                {
                    earliest_ns = earliest_ns.min(at_ns);
                    if (since_ns..before_ns).contains(&at_ns)
                        && let Ok(entry) = serde_json::from_str::<Entry>(line)
                        && entry.matches(query)
                        && (entry.result != Outcome::Unknown || !found.contains_key(&at_ns))
                    {
                        found.insert(at_ns, entry);
                    }
                    if found.len() > query.limit as usize
                        && let Some((oldest, _)) = found.pop_first()
                    {
                        since_ns = oldest + 1;
                    }
                }
                self.earliest
                    .insert(segment.path, (bytes.len() as u64, earliest_ns));
            }
        }

        let entries = found.into_values().rev().map(|entry| wire::AuditEntry {
            at_ns: entry.at_ns,
            result: format!("{:?}", entry.result).to_lowercase(),
            by: entry.by,
            action: entry.action,
            object: entry.object,
            ..Default::default()
        });
        Ok(entries.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(directory: &Path, query: &wire::AuditQuery) -> io::Result<Vec<wire::AuditEntry>> {
        Reader::default().read(directory, query)
    }

    fn results(directory: &Path, limit: u32, before_ns: Option<u64>) -> Vec<String> {
        let entries = read(
            directory,
            &wire::AuditQuery {
                limit,
                before_ns,
                ..Default::default()
            },
        )
        .unwrap();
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

        assert!(!writer.is_synced());
        writer.sync_if_due();
        assert!(writer.is_synced());

        assert!(
            expire(path, "refusals-", SEGMENT_BYTES, last_ns)
                .unwrap()
                .contains("anna")
        );
        assert!(
            expire(path, "calls-", u64::MAX, last_ns + 89 * DAY_NS)
                .unwrap()
                .is_empty()
        );
        assert_eq!(results(path, 9, None), ["unknown", "unknown", "accepted"]);
        assert!(
            expire(path, "calls-", u64::MAX, last_ns + 91 * DAY_NS)
                .unwrap()
                .is_empty()
        );
        assert!(results(path, 9, None).is_empty());
    }

    #[test]
    fn a_segment_is_opened_once_unless_it_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let mut writer = Writer::new(path.clone());
        let entry = || Entry::new("anna@a", "exec", "web", Outcome::Accepted);
        writer.append(&entry());

        // Each opening notes the segment again.
        writer.unsynced.clear();
        writer.append(&entry());
        assert!(writer.unsynced.is_empty());
        assert_eq!(results(&path, 9, None).len(), 2);

        fs::remove_dir_all(&path).unwrap();
        writer.append(&entry());
        assert_eq!(results(&path, 9, None).len(), 1);
    }

    /// A daemon would remove these entries for their age, so only the files are read.
    #[test]
    fn the_entries_of_release_00bbb07a_are_read() {
        let root = tempfile::tempdir().unwrap();
        let packed = include_bytes!("../../../tests/fixtures/00bbb07a/manager.tar.zst");
        let mut packed = tar::Archive::new(zstd::Decoder::new(&packed[..]).unwrap());
        packed.unpack(root.path()).unwrap();
        let directory = root.path().join("audit");

        assert_eq!(results(&directory, 500, None).len(), 53);

        let query = wire::AuditQuery {
            limit: 1,
            object: "gone".to_owned(),
            ..Default::default()
        };
        let last = read(&directory, &query).unwrap().remove(0);
        assert_eq!(
            [last.by, last.action, last.result],
            ["root@node-1", "remove-service", "accepted"]
        );
    }

    #[test]
    fn a_flood_displaces_only_the_entries_of_its_token() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let mut writer = Writer::new(path.to_owned());
        writer.append(&Entry::new("anna@a", "exec", "web", Outcome::Accepted));
        for address in 0..2000 {
            let by = format!("token:ci@{address}");
            writer.append(&Entry::new(&by, "exec", &"x".repeat(1000), Outcome::Failed));
        }

        let shortened = expire(path, "calls-", 2 * SEGMENT_BYTES, 0).unwrap();
        assert_eq!(Vec::from_iter(shortened), ["token:ci"]);
        assert_eq!(results(path, 2000, None).last().unwrap(), "accepted");
    }

    #[test]
    fn a_query_filters_by_caller_object_result_and_time() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(directory.path().to_owned());
        for (at_ns, by, object, result) in [
            (1, "anna@a", "web", Outcome::Accepted),
            (2, "token:ci@b", "web", Outcome::Refused),
            (3, "token:ci@b", "db", Outcome::Failed),
        ] {
            writer.append(&Entry {
                at_ns,
                ..Entry::new(by, "exec", object, result)
            });
        }

        for (mut query, expected) in [
            (
                wire::AuditQuery {
                    by: "anna".to_owned(),
                    ..Default::default()
                },
                vec![1],
            ),
            (
                wire::AuditQuery {
                    object: "web".to_owned(),
                    ..Default::default()
                },
                vec![2, 1],
            ),
            (
                wire::AuditQuery {
                    only_refused: true,
                    ..Default::default()
                },
                vec![2],
            ),
            (
                wire::AuditQuery {
                    since_ns: 2,
                    ..Default::default()
                },
                vec![3, 2],
            ),
        ] {
            query.limit = 9;
            let found = read(directory.path(), &query).unwrap();
            assert_eq!(
                Vec::from_iter(found.iter().map(|entry| entry.at_ns)),
                expected
            );
        }
    }

    #[test]
    fn repeated_words_hide_nothing_and_omitted_words_are_counted() {
        let object = |words: Vec<String>| {
            Entry::new("", "", "", Outcome::Unknown)
                .with_words(&words, &|_| None)
                .object
        };
        let padded = ["a", "b"].repeat(9000).into_iter().chain(["db"]);
        assert_eq!(object(padded.map(str::to_owned).collect()), "a b db");
        let many = (0..600).map(|number| format!("{number:07}"));
        assert!(object(many.collect()).ends_with("0000511 (and 88 more)"));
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
        let entries = read(
            &path,
            &wire::AuditQuery {
                limit: 9,
                ..Default::default()
            },
        )
        .unwrap();
        assert!(
            entries[0].object.starts_with("3 lines were lost"),
            "{entries:?}"
        );
    }

    #[test]
    fn a_page_reads_only_the_segments_that_have_its_calls() {
        let directory = tempfile::tempdir().unwrap();
        let now_ns = unix_nanos(SystemTime::now());
        let mut total = 0;
        for segment in 0..50 {
            let first_ns = now_ns - (50 - segment) * 10_000_000_000;
            let line = |at_ns| {
                let entry = Entry::new("anna@a", "exec", "web", Outcome::Accepted);
                serde_json::to_string(&Entry { at_ns, ..entry }).unwrap() + "\n"
            };
            let text = String::from_iter((first_ns..first_ns + 100).map(line));
            total += text.len();

            let path = directory
                .path()
                .join(format!("calls-{first_ns}-anna.jsonl"));
            let mut file = File::create(path).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_nanos(first_ns + 100))
                .unwrap();
        }

        let mut reader = Reader::default();
        let mut query = wire::AuditQuery {
            limit: 100,
            ..Default::default()
        };
        for _ in 0..50 {
            let page = reader.read(directory.path(), &query).unwrap();
            assert_eq!(page.len(), 100);
            query.before_ns = Some(page[99].at_ns);
        }
        assert!(
            reader.bytes_read <= 2 * total,
            "{} of {total}",
            reader.bytes_read
        );
    }
}
