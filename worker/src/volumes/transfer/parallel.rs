//! Spreads the work on a large file over the cores, because a service may be stopped or frozen meanwhile. Blocks.

use std::fs::File;
use std::io;
use std::mem::take;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use parking_lot::Mutex;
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

/// A block of a file. One of zeros has no bytes.
#[derive(Clone, Copy)]
pub(super) struct Block<'a> {
    pub(super) index: u64,
    pub(super) bytes: &'a [u8],
}

impl Block<'_> {
    pub(super) fn to_wire(self) -> wire::FileBlock {
        wire::FileBlock {
            index: self.index,
            bytes: self.bytes.to_vec(),
            offset: 0,
        }
    }
}

/// The blocks of one stripe. The buffer is reused, because the kernel takes as long to provide a page as its hash does.
struct Stripe<T> {
    buffer: Vec<u8>,
    /// Each block's index, its place in the buffer, and its hash.
    blocks: Vec<(u64, Range<usize>, T)>,
}

impl<T> Stripe<T> {
    /// Reads the blocks in `range` that are no holes.
    fn read(&mut self, file: &File, range: Range<u64>, hash: fn(&[u8]) -> T) -> io::Result<()> {
        let mut offset = range.start;
        let mut used = 0;
        while offset < range.end
            && let Some(index) = next_index(file, offset)?
            && index * BLOCK < range.end
        {
            let start = index * BLOCK;
            offset = start.saturating_add(BLOCK);
            let length = usize::try_from(BLOCK.min(range.end - start)).map_err(io::Error::other)?;
            if self.buffer.len() < used + length {
                self.buffer.resize(used + length, 0);
            }

            let bytes = &mut self.buffer[used..used + length];
            match file.read_exact_at(bytes, start) {
                // The file was truncated meanwhile, so the next pass reads it again.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                other => other?,
            }
            let is_zeros = bytes[0] == 0 && bytes[1..] == bytes[..length - 1];
            let place = used..used + if is_zeros { 0 } else { length };
            used = place.end;
            let hash = hash(&self.buffer[place.clone()]);
            self.blocks.push((index, place, hash));
        }
        Ok(())
    }
}

/// Returns the index of the first block from `offset` on that is no hole.
fn next_index(file: &File, offset: u64) -> io::Result<Option<u64>> {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(None),
        data => Ok(Some(data? / BLOCK)),
    }
}

/// Reads files in blocks.
pub(super) struct BlockReader<T> {
    hash: fn(&[u8]) -> T,
    /// One for each thread.
    stripes: Vec<Mutex<Stripe<T>>>,
}

impl<T: Send> BlockReader<T> {
    pub(super) fn new(hash: fn(&[u8]) -> T) -> Self {
        let empty = |_| {
            Mutex::new(Stripe {
                buffer: Vec::new(),
                blocks: Vec::new(),
            })
        };
        Self {
            hash,
            stripes: (0..*THREADS).map(empty).collect(),
        }
    }

    /// Passes each block that is no hole to `each`, ascending and with its hash.
    pub(super) fn read(
        &self,
        file: &File,
        size: u64,
        each: &mut dyn FnMut(Block<'_>, T) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut start = 0;
        while start < size
            && let Some(index) = next_index(file, start)?
        {
            start = index * BLOCK;
            let read = |number: u64| {
                let first = start + number * STRIPE;
                let stripe = usize::try_from(number).map_err(io::Error::other)?;
                let range = first..size.min(first + STRIPE);
                self.stripes[stripe].lock().read(file, range, self.hash)
            };
            let threads = (size.saturating_sub(start) / STRIPE).clamp(1, *THREADS);
            let result = join(threads, || read(0), &read);

            // Taken before any error ends the loop, so that the next file finds none of them.
            let stripes = self.stripes.iter();
            let blocks = Vec::from_iter(stripes.map(|stripe| take(&mut stripe.lock().blocks)));
            result?;
            for (stripe, blocks) in self.stripes.iter().zip(blocks) {
                let buffer = &stripe.lock().buffer;
                for (index, place, hash) in blocks {
                    let bytes = &buffer[place];
                    each(Block { index, bytes }, hash)?;
                }
            }
            start += threads * STRIPE;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threads_find_each_block_that_has_data() {
        let file = tempfile::tempfile().unwrap();
        let far = 1 << 40;
        let offsets = [
            5,
            STRIPE - 8,
            STRIPE,
            2 * STRIPE + 7,
            5 * STRIPE,
            far,
            far + STRIPE,
        ];
        for offset in offsets {
            file.write_all_at(&offset.to_be_bytes(), offset).unwrap();
        }

        let mut expected = offsets.into_iter();
        let mut check = |block: Block<'_>, length: usize| {
            let offset = expected.next().unwrap();
            assert_eq!((block.index, length), (offset / BLOCK, block.bytes.len()));
            let inside = usize::try_from(offset % BLOCK).unwrap();
            assert_eq!(block.bytes[inside..][..8], offset.to_be_bytes());
            Ok(())
        };
        let size = file.metadata().unwrap().len();
        BlockReader::new(<[u8]>::len)
            .read(&file, size, &mut check)
            .unwrap();
        assert_eq!(expected.next(), None);
    }
}
