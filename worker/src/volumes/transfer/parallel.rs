//! Spreads the work on a large file over the cores, because a service may be stopped or frozen meanwhile. Blocks.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use rustix::fs::SeekFrom;
use rustix::io::Errno;
use skep_proto::wire;

use super::BLOCK;

/// More threads than this wait for the memory or the disk.
const MAX_THREADS: usize = 8;
/// A thread takes this much of a file at a time, which lasts a few milliseconds.
pub(super) const STRIPE: u64 = 32 * BLOCK;

pub(super) static THREADS: LazyLock<u64> = LazyLock::new(|| {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().min(MAX_THREADS) as u64)
});

/// Runs `own` on this thread, and `other` for each number from 1 to below `threads` on a new one. Returns the results in that order.
pub(super) fn join<T: Send>(
    threads: u64,
    own: impl FnOnce() -> io::Result<T>,
    other: &(dyn Fn(u64) -> io::Result<T> + Sync),
) -> io::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let spawn = |number| std::thread::Builder::new().spawn_scoped(scope, move || other(number));
        let others = Vec::from_iter((1..threads).map(spawn));

        let mut results = vec![own()?];
        for other in others {
            let panicked = |_| Err(io::Error::other("a thread has panicked"));
            results.push(other?.join().unwrap_or_else(panicked)?);
        }
        Ok(results)
    })
}

/// Reads the next block that is no hole. A block of zeros has no bytes.
fn next_block(file: &File, offset: &mut u64, size: u64) -> io::Result<Option<wire::FileBlock>> {
    let Some(index) = next_index(file, *offset)? else {
        return Ok(None);
    };
    let start = index * BLOCK;
    if start >= size {
        return Ok(None);
    }
    *offset = start.saturating_add(BLOCK);
    let mut bytes = vec![0; usize::try_from(BLOCK.min(size - start)).map_err(io::Error::other)?];
    match file.read_exact_at(&mut bytes, start) {
        // The file was truncated meanwhile, so the next pass reads it again.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    if bytes.first() == Some(&0) && bytes[1..] == bytes[..bytes.len() - 1] {
        bytes.clear();
    }
    Ok(Some(wire::FileBlock {
        index,
        bytes,
        offset: 0,
    }))
}

/// Returns the index of the first block from `offset` on that is no hole.
fn next_index(file: &File, offset: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(None),
        data => Ok(Some(data? / BLOCK)),
    }
}

/// Passes each block that is no hole to `each`, ascending and with what `hash` makes of its bytes.
pub(super) fn read_blocks<T: Send>(
    file: &File,
    size: u64,
    hash: fn(&[u8]) -> T,
    each: &mut dyn FnMut(wire::FileBlock, T) -> io::Result<()>,
) -> io::Result<()> {
    let mut start = 0;
    while start < size
        && let Some(index) = next_index(file, start)?
    {
        start = index * BLOCK;
        let stripe = |number: u64| {
            let mut offset = start + number * STRIPE;
            let end = size.min(offset + STRIPE);
            let mut blocks = Vec::new();
            while offset < end
                && let Some(block) = next_block(file, &mut offset, end)?
            {
                let hash = hash(&block.bytes);
                blocks.push((block, hash));
            }
            Ok(blocks)
        };

        let threads = (size.saturating_sub(start) / STRIPE).clamp(1, *THREADS);
        for (block, hash) in join(threads, || stripe(0), &stripe)?.into_iter().flatten() {
            each(block, hash)?;
        }
        start += threads * STRIPE;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threads_find_the_same_blocks_as_one_reader() {
        let file = tempfile::tempfile().unwrap();
        for offset in [
            5,
            STRIPE - 1,
            2 * STRIPE + 7,
            5 * STRIPE,
            1 << 40,
            (1 << 40) + STRIPE,
        ] {
            file.write_all_at(&offset.to_be_bytes(), offset).unwrap();
        }
        let size = file.metadata().unwrap().len();
        let mut offset = 0;
        let expected = Vec::from_iter(std::iter::from_fn(|| {
            next_block(&file, &mut offset, size).unwrap()
        }));

        let mut found = Vec::new();
        let mut note = |block: wire::FileBlock, length: usize| {
            assert_eq!(length, block.bytes.len());
            found.push(block);
            Ok(())
        };
        read_blocks(&file, size, <[u8]>::len, &mut note).unwrap();
        assert!(found == expected && found.len() == 7, "{}", found.len());
    }
}
