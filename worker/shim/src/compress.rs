//! Compresses a rotated log file with gzip, a piece at a time, so that the supervisor stays responsive with one thread.
//!
//! `PATH.1` is removed only when `PATH.1.gz` is complete and on disk. Whenever the supervisor is killed, one of them has
//! every line; if both exist, readers take the first.

use flate2::GzBuilder;
use flate2::write::GzEncoder;
use std::fs::{File, OpenOptions, remove_file, rename};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

/// Bytes compressed in one step: four times what one read of a pipe brings, so that compression keeps ahead.
const STEP: u64 = 256 << 10;
/// JSON lines shrink little further at higher levels, which take several times as long.
const LEVEL: u32 = 2;

/// The compression of one file. Dropping it early leaves that file as it is.
pub struct Compression {
    /// The log's current file.
    path: String,
    source: File,
    encoder: GzEncoder<File>,
}

impl Compression {
    /// Starts to compress the newest rotated file of the log at `path`.
    pub fn start(path: &str) -> io::Result<Self> {
        let source = File::open(format!("{path}.1"))?;
        // A reader that has the source open recognises the copy by this.
        let header = GzBuilder::new().comment(source.metadata()?.ino().to_string());
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o640);
        let unfinished = options.open(unfinished(path))?;
        Ok(Self {
            path: path.to_owned(),
            source,
            encoder: header.write(unfinished, flate2::Compression::new(LEVEL)),
        })
    }

    /// Does the next piece of the work, and returns whether there is more.
    pub fn step(&mut self) -> io::Result<bool> {
        if io::copy(&mut (&self.source).take(STEP), &mut self.encoder)? == STEP {
            return Ok(true);
        }
        self.encoder.try_finish()?;
        let (path, file) = (&self.path, self.encoder.get_ref());
        // Readers skip files by the time of their last line.
        file.set_modified(self.source.metadata()?.modified()?)?;
        file.sync_all()?;
        rename(unfinished(path), format!("{path}.1.gz"))?;
        remove_file(format!("{path}.1"))?;
        Ok(false)
    }
}

impl Drop for Compression {
    fn drop(&mut self) {
        let _ = remove_file(unfinished(&self.path));
    }
}

fn unfinished(path: &str) -> String {
    format!("{path}.gz.new")
}
