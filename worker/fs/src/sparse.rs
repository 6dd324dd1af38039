//! Finds the data of sparse files, which can be larger than any disk.

use std::fs::File;
use std::io::{self, Read};

use rustix::fs::SeekFrom;
use rustix::io::Errno;

/// Copies the `size` bytes of a file into an empty one, with the same holes.
///
/// # Errors
/// Those of reading and writing.
pub fn copy(from: &File, mut to: &File, size: u64) -> io::Result<()> {
    for (offset, length) in segments(from, size, usize::MAX)? {
        for file in [from, to] {
            rustix::fs::seek(file, SeekFrom::Start(offset))?;
        }
        io::copy(&mut from.take(length), &mut to)?;
    }
    to.set_len(size)
}

/// Returns the offsets and lengths of a file's data. To stay within `max` segments, the smallest holes count as data.
pub(crate) fn segments(file: &File, size: u64, max: usize) -> io::Result<Vec<(u64, u64)>> {
    let (mut found, mut min_hole, mut offset) = (Vec::<(u64, u64)>::new(), BLOCK as u64, 0);
    let seek = |to| match rustix::fs::seek(file, to) {
        Err(Errno::NXIO) => Ok(size),
        other => other.map(|at| at.min(size)),
    };
    loop {
        let start = seek(SeekFrom::Data(offset))?;
        if start == size {
            return Ok(found);
        }
        // GNU tar reads each segment in whole blocks.
        let start = (start - start % BLOCK as u64).max(offset);
        let end = seek(SeekFrom::Hole(start))?.max(start + 1);
        offset = end.next_multiple_of(BLOCK as u64).min(size);
        found.push((start, offset - start));
        while found.len() > max {
            min_hole *= 2;
            found.dedup_by(|next, before| {
                let is_near = next.0 - (before.0 + before.1) < min_hole;
                if is_near {
                    before.1 = next.0 + next.1 - before.0;
                }
                is_near
            });
        }
    }
}

/// Headers and content take whole blocks of this size.
pub(crate) const BLOCK: usize = 512;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    #[test]
    fn the_smallest_holes_are_filled_to_limit_the_segments() {
        let file = tempfile::tempfile().unwrap();
        let starts = [0, 1, 2, 60, 61, 200].map(|it| it << 16);
        for start in starts {
            file.write_all_at(&[1; 4096], start).unwrap();
        }
        let size = file.metadata().unwrap().len();
        let segments = |max| super::segments(&file, size, max).unwrap();
        assert_eq!(segments(6), starts.map(|it| (it, 4096)));
        assert_eq!(
            segments(3),
            [
                (0, starts[2] + 4096),
                (starts[3], starts[1] + 4096),
                (starts[5], 4096)
            ]
        );
    }
}
