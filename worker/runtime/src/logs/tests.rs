//! Tests of logs that are written and rotated while they are read.

use super::*;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;

struct Log {
    directory: tempfile::TempDir,
    written: u32,
}

impl Log {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            written: 0,
        }
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    /// Appends lines, numbered through; each is a second after the one before.
    fn write(&mut self, lines: u32) {
        let mut file = OpenOptions::new()
            .append(true)
            .create(true)
            .open(self.path())
            .unwrap();
        for _ in 0..lines {
            let (number, second) = (self.written, self.written % 60);
            let minute = self.written / 60;
            writeln!(
                file,
                "{{\"log\":\"{number}\\n\",\"stream\":\"stdout\",\"time\":\"2026-03-01T12:{minute:02}:{second:02}.5Z\"}}"
            )
            .unwrap();
            self.written += 1;
        }
    }

    /// As a supervisor does it.
    fn rotate(&self, files: u32) {
        let name = |number: u32| format!("{}.{number}", self.path().display());
        for number in (1..files - 1).rev() {
            let _ = fs::rename(name(number) + ".gz", name(number + 1) + ".gz");
            let _ = fs::rename(name(number), name(number + 1));
        }
        fs::rename(self.path(), name(1)).unwrap();
    }

    /// Compresses the newest rotated file as a supervisor does, but leaves it in place. Returns its path.
    fn compress(&self) -> PathBuf {
        use std::os::unix::fs::MetadataExt;
        let source = self.path().with_extension("1");
        let header = flate2::GzBuilder::new().comment(source.metadata().unwrap().ino().to_string());
        let file = fs::File::create(self.path().with_extension("1.gz")).unwrap();
        let mut encoder = header.write(file, flate2::Compression::fast());
        encoder.write_all(&fs::read(&source).unwrap()).unwrap();
        encoder.finish().unwrap();
        source
    }

    /// Writes, rotates and compresses a file.
    fn write_compressed(&mut self, lines: u32) {
        self.write(lines);
        self.rotate(9);
        fs::remove_file(self.compress()).unwrap();
    }

    fn reader(&self, range: Range) -> Reader {
        Reader::open(self.path(), range).unwrap()
    }
}

/// The numbers of what is there now.
fn drain(reader: &mut Reader) -> Vec<u32> {
    let mut numbers = Vec::new();
    while let Next::Records(records) = reader.read_on().unwrap() {
        numbers.extend(records.iter().map(|record| {
            let text = std::str::from_utf8(&record.line).unwrap();
            text.trim_end().parse::<u32>().unwrap()
        }));
    }
    numbers
}

fn at(minute: u64, second: u64) -> SystemTime {
    // 2026-03-01T12:00:00Z.
    std::time::UNIX_EPOCH + Duration::from_secs(1_772_366_400 + minute * 60 + second)
}

#[test]
fn files_are_read_from_the_oldest_on() {
    let mut log = Log::new();
    for _ in 0..3 {
        log.write(10);
        log.rotate(9);
    }
    log.write(5);
    let mut reader = log.reader(Range::default());
    assert_eq!(drain(&mut reader), (0..35).collect::<Vec<_>>());
    assert_eq!(reader.read_on().unwrap(), Next::Drained);
}

#[test]
fn following_loses_and_duplicates_nothing_across_rotations() {
    let mut log = Log::new();
    let mut reader = log.reader(Range::default());
    let mut seen = drain(&mut reader);
    assert!(seen.is_empty());
    let mut state = 7_u32;
    for _ in 0..200 {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        match state >> 28 {
            0..6 => log.write(3),
            6..11 if Path::new(&log.path()).exists() => log.rotate(9),
            _ => seen.extend(drain(&mut reader)),
        }
    }
    seen.extend(drain(&mut reader));
    assert_eq!(seen, (0..log.written).collect::<Vec<_>>());
    assert!(seen.len() > 150, "{}", seen.len());
}

#[test]
fn lines_written_just_before_a_rotation_are_read() {
    let mut log = Log::new();
    log.write(2);
    let mut reader = log.reader(Range::default());
    assert_eq!(drain(&mut reader), [0, 1]);
    log.write(2);
    log.rotate(3);
    log.write(1);
    assert_eq!(drain(&mut reader), [2, 3, 4]);
}

#[test]
fn a_partial_line_is_held_until_complete() {
    let log = Log::new();
    let line = "{\"log\":\"7\\n\",\"stream\":\"stderr\",\"time\":\"2026-03-01T12:00:00Z\"}\n";
    let (first, rest) = line.split_at(20);
    fs::write(log.path(), first).unwrap();
    let mut reader = log.reader(Range::default());
    assert!(drain(&mut reader).is_empty());
    let mut file = OpenOptions::new().append(true).open(log.path()).unwrap();
    file.write_all(rest.as_bytes()).unwrap();
    assert_eq!(drain(&mut reader), [7]);
}

#[test]
fn tail_spans_rotated_files() {
    let mut log = Log::new();
    log.write(10);
    log.rotate(9);
    log.write(3);
    for tail in [0, 1, 2, 3, 4, 12, 13, 14, 1_000] {
        let range = Range {
            tail: Some(tail),
            ..Range::default()
        };
        let first = 13_u32.saturating_sub(u32::try_from(tail).unwrap());
        let expected: Vec<u32> = (first..13).collect();
        assert_eq!(drain(&mut log.reader(range)), expected, "{tail}");
    }
}

#[test]
fn since_and_until_limit_the_output() {
    let mut log = Log::new();
    log.write(30);
    log.rotate(9);
    log.write(70);
    let range = |since, until| Range {
        tail: None,
        since,
        until,
    };
    let from = |range: Range| drain(&mut log.reader(range));
    assert_eq!(
        from(range(Some(at(0, 20)), None)),
        (20..100).collect::<Vec<_>>()
    );
    assert_eq!(
        from(range(None, Some(at(1, 5)))),
        (0..65).collect::<Vec<_>>()
    );
    assert_eq!(from(range(Some(at(1, 0)), Some(at(1, 2)))), [60, 61]);
    let mut reader = log.reader(range(None, Some(at(0, 5))));
    assert_eq!(drain(&mut reader), (0..5).collect::<Vec<_>>());
    assert_eq!(reader.read_on().unwrap(), Next::Over);
}

#[test]
fn invalid_log_lines_are_skipped() {
    let mut log = Log::new();
    fs::write(log.path(), "{\"log\":\"cut\nnot json\n{}\n").unwrap();
    log.write(1);
    assert_eq!(drain(&mut log.reader(Range::default())), [0]);
}

#[test]
fn a_follower_is_woken() {
    let mut log = Log::new();
    let mut reader = log.reader(Range::default());
    reader.wait().unwrap();
    log.write(1);
    reader.wait().unwrap();
    assert_eq!(drain(&mut reader), [0]);
}

#[test]
fn a_follower_polls_when_it_cannot_watch() {
    // As where others hold all watchers: what is not there cannot be watched either.
    let path = Log::new().path();
    let mut reader = Reader::open(path, Range::default()).unwrap();
    for _ in 0..2 {
        reader.wait().unwrap();
    }
    assert_eq!(reader.read_on().unwrap(), Next::Drained);
}

#[test]
fn a_follower_continues_after_the_file_was_truncated() {
    let mut log = Log::new();
    log.write(5);
    let mut reader = log.reader(Range::default());
    assert_eq!(drain(&mut reader).len(), 5);
    fs::write(log.path(), "").unwrap();
    log.write(2);
    assert_eq!(drain(&mut reader), [5, 6]);
}

#[test]
fn compressed_files_are_read_tailed_and_resumed() {
    let mut log = Log::new();
    log.write_compressed(1_500);
    log.write_compressed(1_500);
    log.write(10);
    for tail in [0, 10, 11, 1_510, 2_000, 3_010, 9_999] {
        let range = Range {
            tail: Some(tail.into()),
            ..Range::default()
        };
        let expected: Vec<u32> = (3_010_u32.saturating_sub(tail)..3_010).collect();
        assert_eq!(drain(&mut log.reader(range)), expected, "{tail}");
    }
    let mut first = log.reader(Range::default());
    assert!(matches!(first.read_on().unwrap(), Next::Records(_)));
    let mut second = log.reader(Range::default());
    assert!(second.resume(first.position().unwrap()).unwrap());
    assert_eq!(drain(&mut second), drain(&mut first));
}

#[test]
fn a_follower_reads_no_line_again_when_its_file_is_compressed() {
    let mut log = Log::new();
    log.write_compressed(2);
    log.write(1);
    let mut follower = log.reader(Range::default());
    assert_eq!(drain(&mut follower), [0, 1, 2]);
    let position = follower.position().unwrap();
    log.write_compressed(1);
    log.write_compressed(1);
    assert_eq!(drain(&mut follower), [3, 4]);
    log.write_compressed(1);
    log.write(1);
    assert_eq!(drain(&mut follower), [5, 6]);
    let mut resumed = log.reader(Range::default());
    assert!(resumed.resume(position).unwrap());
    assert_eq!(drain(&mut resumed), [3, 4, 5, 6]);
}

#[test]
fn what_a_killed_supervisor_leaves_is_read_once() {
    let mut log = Log::new();
    log.write_compressed(1);
    log.write(1);
    log.rotate(9);
    log.compress();
    log.write(1);
    let all = |log: &Log| drain(&mut log.reader(Range::default()));
    assert_eq!(all(&log), [0, 1, 2], "before the source is removed");
    let name = |suffix| log.path().with_extension(suffix);
    fs::rename(name("2.gz"), name("3.gz")).unwrap();
    assert_eq!(all(&log), [0, 1, 2], "during a rotation");
    fs::write(name("3.gz"), "damaged").unwrap();
    assert_eq!(all(&log), [1, 2]);
}

#[test]
fn a_file_that_looks_older_than_its_last_line_is_read() {
    let mut log = Log::new();
    log.write(2);
    let file = fs::File::open(log.path()).unwrap();
    file.set_modified(at(0, 1) - Duration::from_millis(4))
        .unwrap();
    log.rotate(9);
    log.write(1);

    let range = Range {
        since: Some(at(0, 1)),
        ..Range::default()
    };
    assert_eq!(drain(&mut log.reader(range)), [1, 2]);
}

#[test]
fn two_rotations_during_a_scan_do_not_reorder_the_files() {
    let mut log = Log::new();
    log.write(1);
    log.rotate(9);
    log.write(1);
    log.rotate(9);
    // The reader opens the current file before both rotations.
    fs::hard_link(log.path().with_extension("2"), log.path()).unwrap();
    let mut reader = log.reader(Range::default());
    fs::remove_file(log.path()).unwrap();
    assert_eq!(drain(&mut reader), [0, 1]);
}

#[test]
fn a_time_is_found_without_reading_the_lines_before_it() {
    let mut log = Log::new();
    log.write(3600);
    let since = |minute| Range {
        since: Some(at(minute, 0)),
        ..Range::default()
    };
    let length = log.path().metadata().unwrap().len();
    for minute in [0, 1, 30, 59, 60] {
        let mut reader = log.reader(since(minute));
        let skipped = reader.position().unwrap().offset;
        assert!(skipped + (8 << 10) > length * minute / 60, "{skipped}");
        let first = u32::try_from(minute).unwrap() * 60;
        assert_eq!(drain(&mut reader), Vec::from_iter(first..3600));
    }

    // The clock is set back, and most of the file is older than its start.
    let mut log = Log::new();
    log.written = 3000;
    log.write(100);
    log.written = 0;
    log.write(2900);
    assert_eq!(
        drain(&mut log.reader(since(51))),
        Vec::from_iter(3060..3100)
    );
}
