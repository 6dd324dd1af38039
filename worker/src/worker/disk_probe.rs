//! Detects that the disk of the data root is slow, hangs or fails, by writing to it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::cluster::report::Outbox;

/// Interval between writes.
const INTERVAL: Duration = Duration::from_secs(5);
/// A busy disk takes seconds for a write, but not this long.
const TIMEOUT: Duration = Duration::from_secs(15);
/// A manager whose writes take this long delays every change of the cluster.
const SLOW: Duration = Duration::from_millis(100);

/// The last eight writes, with a bit set for each slow one.
#[derive(Default)]
struct Writes {
    slow: u8,
    is_slow: bool,
}

impl Writes {
    /// Returns whether the disk is slow: from when all of the writes were, until most were not.
    fn note(&mut self, took: Duration) -> bool {
        self.slow = self.slow << 1 | u8::from(took >= SLOW);
        self.is_slow = self.slow == u8::MAX
            || self.is_slow && self.slow.count_ones() >= self.slow.count_zeros();
        self.is_slow
    }
}

/// Keeps the disk fault in `outbox` current. Never returns.
pub(crate) async fn run(data_root: PathBuf, outbox: Arc<Outbox>) {
    let mut file = None;
    let mut writes = Writes::default();
    loop {
        let started = Instant::now();
        let root = data_root.clone();
        let written = skep_runtime::blocking::spawn(move || write(&root, file));
        let written = async { written.await.map_err(io::Error::other).flatten() };
        file = judge(written, TIMEOUT, &outbox).await;
        outbox.set_slow_disk(writes.note(started.elapsed()));
        skep_proto::tick::wait(INTERVAL).await;
    }
}

/// Overwrites one block of a file without a name. That changes no metadata, so it does not wait for the journal and
/// the other files' data behind it.
fn write(root: &Path, file: Option<File>) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options
        .write(true)
        .mode(0o600)
        .custom_flags(libc::O_TMPFILE);
    let file = file.map_or_else(|| options.open(root), Ok)?;
    file.write_all_at(&[0xff; 512], 0)?;
    file.sync_data()?;
    Ok(file)
}

/// Waits for a write however long it takes, so that a hung disk blocks only one thread.
async fn judge<T>(
    written: impl Future<Output = io::Result<T>>,
    timeout: Duration,
    outbox: &Outbox,
) -> Option<T> {
    let mut written = std::pin::pin!(written);
    let result = match tokio::time::timeout(timeout, &mut written).await {
        Ok(result) => result,
        Err(_) => {
            let fault = format!("a write to the data root has not finished within {timeout:?}");
            report(outbox, &fault);
            written.await
        }
    };
    match &result {
        // A full disk is no fault: tasks fail there with that reason, and removing some frees space.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EIO | libc::EROFS)) => {
            report(outbox, &format!("cannot write to the data root: {error}"));
        }
        Ok(_) | Err(_) => report(outbox, ""),
    }
    result.ok()
}

fn report(outbox: &Outbox, fault: &str) {
    if !outbox.set_disk_fault(fault) {
        return;
    }
    // The log may be on the same disk.
    let fault = fault.to_owned();
    tokio::task::spawn_blocking(move || match fault.is_empty() {
        true => tracing::info!("the disk accepts writes again"),
        false => tracing::error!("disk fault: {fault}"),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_late_write_is_a_fault_until_it_finishes() {
        let outbox = Outbox::default();
        let written = async {
            while !outbox.disk_fault().contains("has not finished") {
                tokio::task::yield_now().await;
            }
            Ok(7)
        };
        assert_eq!(judge(written, Duration::ZERO, &outbox).await, Some(7));
        assert_eq!(outbox.disk_fault(), "");
    }

    #[tokio::test]
    async fn a_failing_disk_is_a_fault_and_a_full_one_is_not() {
        let outbox = Outbox::default();
        for (code, is_fault) in [
            (libc::EIO, true),
            (libc::ENOSPC, false),
            (libc::EROFS, true),
        ] {
            let written = async { Err::<(), _>(io::Error::from_raw_os_error(code)) };
            judge(written, TIMEOUT, &outbox).await;
            assert_eq!(!outbox.disk_fault().is_empty(), is_fault, "{code}");
        }
    }

    #[test]
    fn only_lasting_slowness_counts() {
        let mut writes = Writes::default();
        let mut after = |count, took| (0..count).fold(false, |_, _| writes.note(took));
        assert!(!after(7, SLOW));
        assert!(after(1, SLOW));
        assert!(after(4, Duration::ZERO));
        assert!(!after(1, Duration::ZERO));
    }

    #[test]
    fn the_probe_leaves_no_file() {
        let root = tempfile::tempdir().unwrap();
        let file = write(root.path(), write(root.path(), None).ok()).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 512);
        assert_eq!(root.path().read_dir().unwrap().count(), 0);
    }
}
