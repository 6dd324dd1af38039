//! Compares a file with its copy, and writes the pages that differ. Blocks.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::SeekFrom;
use rustix::io::Errno;

use crate::volumes::transfer::pages::PAGE;
use crate::volumes::transfer::parallel::{self, STRIPE};

/// Files are compared in blocks of this size, which fit into a processor's cache.
pub(super) const BLOCK: usize = 128 << 10;

/// Is called before each block, and ends the comparison with an error.
type Step<'a> = dyn FnMut() -> io::Result<()> + 'a;
/// Gets the offset of a block that differs, the source's bytes and the copy's.
type OnDifference<'a> = dyn Fn(u64, &[u8], &[u8]) -> io::Result<()> + 'a;

/// Compares a range of two files. A hole that both have is not read. Returns where it has ended, which may be behind the range.
fn compare(
    source: &File,
    copy: &File,
    range: Range<u64>,
    step: &mut Step<'_>,
    on_difference: &OnDifference<'_>,
) -> io::Result<u64> {
    let next_data = |file: &File, offset| match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(u64::MAX),
        found => found,
    };
    let length_at =
        |offset: u64| usize::try_from(range.end - offset).map_or(BLOCK, |left| left.min(BLOCK));
    let [mut wanted, mut present] = [(); 2].map(|()| vec![0; length_at(range.start)]);

    let mut offset = range.start;
    while offset < range.end {
        step()?;
        let data = next_data(source, offset)?;
        if data > offset {
            offset = data.min(next_data(copy, offset)?);
            if offset >= range.end {
                break;
            }
        }

        let length = source.read_at(&mut wanted[..length_at(offset)], offset)?;
        if length == 0 {
            // The file has shrunk, and the next pass copies it again.
            return Ok(u64::MAX);
        }
        copy.read_exact_at(&mut present[..length], offset)?;
        if wanted[..length] != present[..length] {
            on_difference(offset, &wanted[..length], &present[..length])?;
        }
        offset += length as u64;
    }
    Ok(offset)
}

/// Fails unless two files have the same content.
pub(super) fn check_equal(source: &File, copy: &File, step: &mut Step<'_>) -> io::Result<()> {
    let differs = || io::Error::other("its content has changed");
    let size = source.metadata()?.len();
    if copy.metadata()?.len() != size {
        return Err(differs());
    }
    compare(source, copy, 0..size, step, &|_, _, _| Err(differs())).map(drop)
}

/// Returns the offsets of the pages that differ, as far as both files reach.
pub(super) fn pages(source: &File, copy: &File, step: &mut Step<'_>) -> io::Result<Vec<u64>> {
    let found = RefCell::new(Vec::new());
    let note = |offset: u64, wanted: &[u8], present: &[u8]| {
        let pages = (offset..)
            .step_by(PAGE)
            .zip(wanted.chunks(PAGE).zip(present.chunks(PAGE)));
        let different = pages.filter(|(_, (wanted, present))| wanted != present);
        found
            .borrow_mut()
            .extend(different.map(|(offset, _)| offset));
        Ok(())
    };
    compare(source, copy, 0..copy.metadata()?.len(), step, &note)?;
    Ok(found.into_inner())
}

/// Writes only the pages that differ, because the disk has to write each one that is touched.
fn write_pages(copy: &File, offset: u64, wanted: &[u8], present: &[u8]) -> io::Result<()> {
    let pages = wanted.chunks(PAGE).zip(present.chunks(PAGE));
    let differs = Vec::from_iter(pages.map(|(wanted, present)| wanted != present));
    let mut start = 0;
    for run in differs.chunk_by(bool::eq) {
        let end = wanted.len().min(start + run.len() * PAGE);
        if run[0] {
            copy.write_all_at(&wanted[start..end], offset + start as u64)?;
        }
        start = end;
    }
    Ok(())
}

/// Gives `copy` the size of `source`, and returns it.
fn resize(source: &File, copy: &File) -> io::Result<u64> {
    let size = source.metadata()?.len();
    if copy.metadata()?.len() != size {
        copy.set_len(size)?;
    }
    Ok(size)
}

/// Makes `copy` equal to `source`, from which it differs only in `ranges` and in its size.
pub(super) fn patch(
    source: &File,
    copy: &File,
    ranges: &[Range<u64>],
    step: &mut Step<'_>,
) -> io::Result<()> {
    let size = resize(source, copy)?;
    let write = |offset, wanted: &[u8], present: &[u8]| write_pages(copy, offset, wanted, present);
    for range in ranges.iter().filter(|range| range.start < size) {
        compare(source, copy, range.start..range.end.min(size), step, &write)?;
    }
    Ok(())
}

/// Makes `copy` equal to `source`, on up to so many threads. Only the calling one takes `step`.
pub(super) fn update(
    source: &File,
    copy: &File,
    threads: u64,
    step: &mut Step<'_>,
) -> io::Result<()> {
    let size = resize(source, copy)?;
    let next = AtomicU64::new(0);
    let work = |step: &mut Step<'_>| loop {
        let start = next.fetch_add(STRIPE, Ordering::Relaxed);
        if start >= size {
            return Ok(());
        }
        let write =
            |offset, wanted: &[u8], present: &[u8]| write_pages(copy, offset, wanted, present);
        let reached = compare(source, copy, start..size.min(start + STRIPE), step, &write);

        // The other threads skip a hole too, and stop after an error.
        let skipped = reached.as_ref().map_or(size, |end| size.min(*end));
        next.fetch_max(skipped, Ordering::Relaxed);
        reached?;
    };
    let threads = threads.min(size / STRIPE);
    parallel::join(threads, || work(step), &|_| work(&mut || Ok(()))).map(drop)
}
