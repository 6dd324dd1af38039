//! Tests that the child's memory use does not depend on the stream.

use std::fmt::Write as _;

use super::tests::{unpack, unpack_with};
use super::*;
use crate::tests::samples::{Tar, gzip, zstd, zstd_wide};

const MIB: usize = 1 << 20;
/// Two runs of the same child differ by less: the kernel maps more or fewer pages of the program around one that is used.
const SPREAD_KIB: u64 = 4 << 10;

/// The most that the child had in memory when it had taken nearly all of what is written, in KiB.
fn peak<'a>(window: Window, parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    // In memory: on a disk, 60,000 directories can take minutes.
    let target = tempfile::tempdir_in("/dev/shm").unwrap();
    let limits = Limits::within(window);
    let mut unpacking = Unpacking::start(target.path(), Kind::Layer, limits).unwrap();
    for part in parts {
        unpacking.write_all(part).unwrap();
    }
    let path = format!("/proc/{}/status", unpacking.child.id());
    let status = std::fs::read_to_string(path).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = line.unwrap().split_whitespace().next().unwrap();
    let peak = peak.parse().unwrap();
    unpacking.finish().unwrap();
    peak
}

/// Bytes that do not become fewer when they are compressed.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..length / 8).flat_map(|_| next()).collect()
}

/// A file again and again: the disk holds it once.
fn check_file(compress: impl Fn(&[u8]) -> Vec<u8>) {
    let file = Tar::new().file("file", &noise(8 * MIB));
    // Without the two blocks at its end, behind which nothing is read.
    let stream = file.done();
    let (entry, end) = stream.split_at(stream.len() - 1024);
    let (entry, end) = (compress(entry), compress(end));
    let of = |times| {
        let parts = std::iter::repeat_n(entry.as_slice(), times);
        peak(Window::Usual, parts.chain([end.as_slice()]))
    };
    let (small, large) = (of(2), of(128));
    assert!(
        large <= small + SPREAD_KIB,
        "{small} KiB for 16 MiB, {large} KiB for 1 GiB"
    );
}

#[test]
fn memory_use_is_independent_of_layer_size() {
    check_file(gzip);
    check_file(zstd);
}

#[test]
fn memory_use_is_independent_of_directory_count() {
    let of = |number: usize| {
        let mut tar = Tar::new();
        let mut name = String::new();
        for directory in 0..number {
            name.clear();
            write!(name, "{directory:090}/").unwrap();
            tar = tar.directory(&name);
        }
        let stream = tar.file("last", &noise(MIB)).done();
        peak(Window::Usual, [stream.as_slice()])
    };
    let (few, many) = (of(100), of(60_000));
    assert!(many <= few + SPREAD_KIB, "{few} KiB, {many} KiB");
}

#[test]
fn a_wide_window_is_allowed_only_on_request() {
    let content = noise(12 * MIB);
    let stream = Tar::new().file("file", &content).done();
    let target = tempfile::tempdir().unwrap();
    unpack(target.path(), &zstd_wide(&stream, 23)).unwrap();
    // Also behind a frame that is not.
    let (first, rest) = stream.split_at(MIB);
    let later = [zstd(first), zstd_wide(rest, 24)].concat();
    for wide in [zstd_wide(&stream, 24), zstd_wide(&stream, 27), later] {
        let target = tempfile::tempdir().unwrap();
        let refused = unpack(target.path(), &wide).unwrap_err();
        assert!(matches!(refused, UnpackError::Wide(_)), "{refused:?}");
        let target = tempfile::tempdir().unwrap();
        let limits = Limits::within(Window::Wide);
        unpack_with(target.path(), Kind::Layer, limits, &wide).unwrap();
        assert_eq!(std::fs::read(target.path().join("file")).unwrap(), content);
    }
    let target = tempfile::tempdir().unwrap();
    let limits = Limits::within(Window::Wide);
    let stream = zstd_wide(&stream, 28);
    let refused = unpack_with(target.path(), Kind::Layer, limits, &stream);
    let refused = refused.unwrap_err();
    assert!(matches!(refused, UnpackError::Wide(_)), "{refused:?}");
}
