//! Has the kernel report which files are mapped for writing; see perf_event_open(2). No trace event tells that.

use std::fmt;
use std::io;

use perf_event::data::Record;
use perf_event::events::Software;
use perf_event::{Builder, Sampler};

use super::write_trace::Inode;

/// For each processor. It holds the mappings of about 300 program starts.
const BUFFER: usize = 1 << 20;
/// The kernel reports a loss only with a later record, so a buffer with less space than this for one counts as overflowed.
const MAX_RECORD: usize = 8 << 10;
/// The header of a record, which its length leaves out.
const RECORD_HEADER: usize = 8;

/// The buffers of all processors.
pub(super) struct MappingTrace(Vec<Sampler>);

impl fmt::Debug for MappingTrace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MappingTrace").finish_non_exhaustive()
    }
}

impl MappingTrace {
    pub(super) fn start() -> io::Result<Self> {
        let mut builder = Builder::new(Software::DUMMY);
        builder.any_pid().enabled(true);
        builder.mmap(true).mmap2(true).mmap_data(true);

        let mut buffers = Vec::new();
        for processor in 0.. {
            match builder.one_cpu(processor).build() {
                // It is offline.
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
                // It is past the last.
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) && processor > 0 => break,
                counter => buffers.push(counter?.sampled(BUFFER)?),
            }
        }
        Ok(Self(buffers))
    }

    /// Reports the files of all shared, writable mappings from before this call. Fails if one was lost.
    pub(super) fn drain(&mut self, listener: &mut dyn FnMut(Inode)) -> io::Result<()> {
        for buffer in &mut self.0 {
            let mut drained = 0;
            while let Some(record) = buffer.next_record() {
                drained += RECORD_HEADER + record.len();
                let parsed = record.parse_record().map_err(io::Error::other)?;
                if drained > BUFFER - MAX_RECORD || matches!(parsed, Record::Lost(_)) {
                    return Err(io::ErrorKind::OutOfMemory.into());
                }
                if let Record::Mmap2(mapping) = parsed
                    && mapping.flags & libc::MAP_SHARED.cast_unsigned() != 0
                    && mapping.prot & libc::PROT_WRITE.cast_unsigned() != 0
                {
                    let file = || {
                        let device = rustix::fs::makedev(mapping.maj()?, mapping.min()?);
                        Some((device, mapping.ino()?))
                    };
                    listener(file().ok_or(io::ErrorKind::InvalidData)?);
                }
            }
        }
        Ok(())
    }
}
