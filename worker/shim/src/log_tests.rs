//! Tests the content of log files after a container has written to them.

use super::*;
use crate::kernel::mount;
use std::os::fd::{AsFd, AsRawFd};
use std::path::PathBuf;

struct LogDir(PathBuf);

impl LogDir {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("skep-log-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    fn bounds(&self, max_bytes: u64, max_files: u32) -> plan::Log {
        let path = self.0.join("log").to_string_lossy().into_owned();
        plan::Log {
            path,
            max_bytes,
            max_files,
            attrs: None,
            compress: false,
        }
    }

    /// The texts of a file's lines, with their streams.
    fn lines(&self, file: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.0.join(file)).unwrap();
        text.lines()
            .map(|line| line.split("\",\"time").next().unwrap().to_owned())
            .collect()
    }
}

impl Drop for LogDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[test]
fn lines_are_reassembled_across_reads() {
    let place = LogDir::new("whole");
    let mut log = Log::open(Some(&place.bounds(1 << 20, 1))).unwrap();
    log.take(Stream::Output, b"one\ntw");
    log.take(Stream::Errors, b"bad \"\x01\\\t\xff\n");
    log.take(Stream::Output, b"o\nthree");
    log.finish();
    let expected = [
        r#"{"log":"one\n","stream":"stdout"#,
        "{\"log\":\"bad \\\"\\u0001\\\\\\t\u{fffd}\\n\",\"stream\":\"stderr",
        r#"{"log":"two\n","stream":"stdout"#,
        r#"{"log":"three","stream":"stdout"#,
    ];
    assert_eq!(place.lines("log"), expected);
}

#[test]
fn special_bytes_are_found_at_any_position() {
    for special in [b'"', b'\\', b'\n', 0, 0x1f] {
        for length in 1..40 {
            for at in 0..length {
                let mut text = "aé~ \u{7f}z".repeat(8).into_bytes();
                text.truncate(length);
                text[at] = special;
                let before = text.iter().position(|byte| *byte == special);
                assert_eq!(plain(&text), before.unwrap(), "{text:?}");
            }
        }
    }
    assert_eq!(plain("aé~ \u{7f}z".repeat(8).as_bytes()), 7 * 8);
}

#[test]
fn without_bounds_nothing_is_kept() {
    let mut log = Log::open(None).unwrap();
    log.take(Stream::Output, b"one\ntw");
    log.finish();
    assert!(log.output.is_empty());
}

#[test]
fn endless_line_is_kept_in_pieces() {
    let place = LogDir::new("endless");
    let mut log = Log::open(Some(&place.bounds(1 << 20, 1))).unwrap();
    let long = vec![b'x'; LINE_LIMIT * 2 + 5];
    log.take(Stream::Output, &long);
    log.take(Stream::Output, b"\n");
    let lengths: Vec<_> = place
        .lines("log")
        .iter()
        .map(|line| line.matches('x').count())
        .collect();
    assert_eq!(lengths, [LINE_LIMIT, LINE_LIMIT, 5]);
}

#[test]
fn a_long_line_is_split_between_characters() {
    for character in ["é", "€", "😀"] {
        for read in [1_000, 4_096, LINE_LIMIT - 1, 64 << 10] {
            let place = LogDir::new("characters");
            let mut log = Log::open(Some(&place.bounds(1 << 20, 1))).unwrap();
            let line = format!("x{}\n", character.repeat(20_000));
            for bytes in line.as_bytes().chunks(read) {
                log.take(Stream::Output, bytes);
            }
            let text = place.lines("log").concat();
            assert_eq!(text.matches(character).count(), 20_000, "{read}");
            assert!(!text.contains('\u{fffd}'), "{character} {read}");
        }
    }
}

#[test]
fn files_are_bounded_in_size_and_number() {
    let place = LogDir::new("bounded");
    let mut log = Log::open(Some(&place.bounds(200, 3))).unwrap();
    for number in 0..20 {
        log.take(Stream::Output, format!("line {number}\n").as_bytes());
    }
    assert!(!place.0.join("log.3").exists());
    for file in ["log", "log.1", "log.2"] {
        assert!(std::fs::metadata(place.0.join(file)).unwrap().len() <= 200);
    }
    assert_eq!(
        place.lines("log").last().unwrap(),
        r#"{"log":"line 19\n","stream":"stdout"#
    );
}

#[test]
fn logging_continues_when_rotation_fails_and_rotation_resumes_later() {
    // A file system that takes three files besides its root.
    let context = mount::begin(c"tmpfs").unwrap();
    mount::configure(context.as_fd(), c"nr_inodes", Some(c"4")).unwrap();
    let small = mount::finish(context.as_fd(), 0).unwrap();
    let place = LogDir(format!("/proc/self/fd/{}", small.as_raw_fd()).into());
    let others = ["one", "other"].map(|name| place.0.join(name));
    for other in &others {
        std::fs::write(other, "").unwrap();
    }
    let mut log = Log::open(Some(&place.bounds(200, 2))).unwrap();
    let mut write = |line: &str| log.take(Stream::Output, line.as_bytes());
    (0..20).for_each(|_| write("while it is full\n"));
    assert_eq!(place.lines("log").len(), 20);
    for other in &others {
        std::fs::remove_file(other).unwrap();
    }
    for line in ["later\n", "removed\n"] {
        (0..20).for_each(|_| write(line));
        for file in ["log", "log.1"] {
            assert!(std::fs::metadata(place.0.join(file)).unwrap().len() <= 200);
        }
        assert!(place.lines("log").last().unwrap().contains(line.trim()));
        // As an operator does to free space.
        std::fs::remove_file(place.0.join("log")).unwrap();
    }
}

#[test]
fn dates_match_the_calendar() {
    let check = |seconds, expected: &str| {
        assert_eq!(
            rfc3339(Duration::new(seconds, 7)),
            format!("{expected}.000000007Z")
        );
    };
    check(0, "1970-01-01T00:00:00");
    check(951_827_696, "2000-02-29T12:34:56");
    check(1_735_689_599, "2024-12-31T23:59:59");
    check(4_107_542_400, "2100-03-01T00:00:00");
}

#[test]
fn attributes_are_in_every_line_without_filling_the_memory() {
    let place = LogDir::new("attrs");
    let attrs = format!(r#"{{"tag":"{}"}}"#, "t".repeat(4000));
    let bounds = plan::Log {
        attrs: Some(attrs.clone()),
        ..place.bounds(u64::MAX, 1)
    };
    let mut log = Log::open(Some(&bounds)).unwrap();
    log.take(Stream::Output, &[b'\n'; 2000]);
    assert!(log.lines.capacity() < 4 * WRITE_LIMIT);
    let start = format!(r#"{{"log":"\n","stream":"stdout","attrs":{attrs},"time":""#);
    let text = std::fs::read_to_string(place.0.join("log")).unwrap();
    assert_eq!(
        text.lines().filter(|it| it.starts_with(&start)).count(),
        2000
    );
}

/// The files of a log, each with the first character of its text.
fn files(place: &LogDir) -> Vec<String> {
    let entries = std::fs::read_dir(&place.0).unwrap().map(Result::unwrap);
    let files = entries.filter(|it| it.path().is_file()).map(|entry| {
        let (name, file) = (
            entry.file_name().into_string().unwrap(),
            File::open(entry.path()).unwrap(),
        );
        let text = match name.rsplit('.').next() {
            Some("gz") => io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap(),
            Some("new") => return name,
            _ => io::read_to_string(file).unwrap(),
        };
        assert_eq!(text.lines().count(), 8_000, "{name}");
        format!("{name}={}", &text[8..9])
    });
    let mut files: Vec<String> = files.collect();
    files.sort();
    files
}

#[test]
fn every_line_is_in_a_whole_file_at_each_step_of_a_compression() {
    let place = LogDir::new("gzip");
    let bounds = plan::Log {
        compress: true,
        ..place.bounds(1024, 3)
    };
    let mut log = Log::open(Some(&bounds)).unwrap();
    let write = |log: &mut Log, text: &str| log.take(Stream::Output, text.repeat(8_000).as_bytes());
    write(&mut log, "a\n");
    write(&mut log, "b\n");
    log.compress();
    assert_eq!(files(&place), ["log.1=a", "log.gz.new", "log=b"]);
    while log.is_compressing() {
        log.compress();
    }
    assert_eq!(files(&place), ["log.1.gz=a", "log=b"]);

    // A file that cannot be compressed takes its turn like the others.
    std::fs::create_dir(place.0.join("log.gz.new")).unwrap();
    write(&mut log, "c\n");
    assert_eq!(files(&place), ["log.1=b", "log.2.gz=a", "log=c"]);
    std::fs::remove_dir(place.0.join("log.gz.new")).unwrap();
    write(&mut log, "d\n");
    assert_eq!(files(&place), ["log.1=c", "log.2=b", "log.gz.new", "log=d"]);
    write(&mut log, "e\n");
    log.finish();
    assert_eq!(files(&place), ["log.1.gz=d", "log.2.gz=c", "log=e"]);
}

#[test]
fn control_characters_are_escaped_without_allocating() {
    let bytes = Vec::from_iter(0..0x20);
    let mut escaped = Vec::with_capacity(1000);
    let counted = allocation_counter::measure(|| push_text(&mut escaped, &bytes));
    assert_eq!(counted.count_total, 0);

    let expected = bytes.iter().map(|byte| match byte {
        b'\t' | b'\n' | b'\r' => byte.escape_ascii().to_string(),
        _ => format!("\\u{byte:04x}"),
    });
    assert_eq!(
        String::from_utf8(escaped).unwrap(),
        String::from_iter(expected)
    );
}
