//! Holds the logs of removed tasks to what the disk can spare.

use std::path::PathBuf;
use std::time::Duration;

use skep_image::Store;
use skep_proto::time::WallTime;

use crate::containers::log_archive::MAX_BYTES;
use crate::containers::table::Containers;

const INTERVAL: Duration = Duration::from_secs(6);
/// Above `image-gc-threshold`. Some disks are always that full, and their services crash too.
const BYTES_UNDER_PRESSURE: u64 = 32 << 20;

/// The logs never take more than half of what is free, so none is left on a full disk.
fn budget(is_above_threshold: bool, free_bytes: u64) -> u64 {
    let limit = if is_above_threshold {
        BYTES_UNDER_PRESSURE
    } else {
        MAX_BYTES
    };
    limit.min(free_bytes / 2)
}

/// Never returns.
pub(super) async fn run(table: Containers, store: Store, data_root: PathBuf) {
    let trim = move || {
        let disk = rustix::fs::statvfs(&data_root);
        let free = disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        if let Some(archive) = table.archive() {
            archive.trim(
                budget(store.is_above_threshold(), free),
                WallTime::now().unix_millis(),
            );
            archive.sync();
        }
    };
    loop {
        skep_proto::tick::wait(INTERVAL).await;
        // This fails only while the daemon stops.
        drop(skep_runtime::blocking::spawn(trim.clone()).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_give_way_as_the_disk_fills() {
        assert_eq!(budget(false, 1 << 40), MAX_BYTES);
        assert_eq!(budget(true, 1 << 40), BYTES_UNDER_PRESSURE);
        assert_eq!(budget(false, 0), 0);
    }
}
