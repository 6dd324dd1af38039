//! Records which segment holds the end of the log, so that its loss is noticed.
//!
//! Segments are chained backwards, which shows a hole but not a missing end: without this file a manager would start with
//! an older state. The file is only a lower bound. If it is missing or damaged, it is written again.

use std::io;

use super::LogError;
use super::pool::Segment;
use super::recover::Recovered;
use crate::raft::disk::{Disk, replace};

pub(super) const FILE: &str = "newest-segment";
/// Longer than any record.
const MAX_LEN: u64 = 128;

/// Notes that the run with this `order` has a synced frame in `segment`.
pub(super) fn record(disk: &dyn Disk, segment: &Segment, order: u64) -> io::Result<()> {
    let text = format!("{} {} {order}\n", segment.name, segment.len);
    replace(disk, FILE, text.as_bytes())
}

/// Fails if the log that was `found` ends before the recorded run, or in a truncated segment.
pub(super) fn check(disk: &dyn Disk, found: &Recovered) -> Result<(), LogError> {
    let Some((segment, len, order)) = read(disk) else {
        return Ok(());
    };
    let mut live = found.live.iter().map(|it| &it.segment);
    let truncated = live.any(|it| it.name == segment && it.len < len);
    if truncated || found.end.is_none_or(|end| end.order < order) {
        return Err(LogError::Lost { segment });
    }
    Ok(())
}

fn read(disk: &dyn Disk) -> Option<(String, u64, u64)> {
    let file = disk.open(FILE).ok()?;
    let mut bytes = vec![0; usize::try_from(file.len().ok()?.min(MAX_LEN)).ok()?];
    file.read_at(0, &mut bytes).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let mut words = text.strip_suffix('\n')?.split(' ');
    let name = words.next()?.to_owned();
    Some((
        name,
        words.next()?.parse().ok()?,
        words.next()?.parse().ok()?,
    ))
}
