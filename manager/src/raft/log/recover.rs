//! Reads the log at startup. Changes nothing on disk, so that a failed start loses nothing.
//!
//! Only the end of the last run may be torn, because it was never acknowledged. A broken frame anywhere else, or
//! followed by a good frame of the same run, means that acknowledged data is corrupt, and startup fails rather than
//! reverting to an older state.

use std::collections::VecDeque;

use bytes::Bytes;

use super::LogError;
use super::frame::{BLOCK, Frame, Run, align, find_frame_after};
use super::pool::{SUFFIX, Segment, number};
use super::record::{Record, Replay};
use crate::raft::disk::Disk;
use crate::raft::seal::{Key, SealError, Sealer};

/// The key derivation context for log runs.
pub(crate) const PURPOSE: &[u8] = b"skep raft log run";

/// A segment that holds part of the log.
pub(crate) struct LiveSegment {
    pub segment: Segment,
    /// The highest index of an entry that was ever written to it.
    pub max_index: Option<u64>,
}

/// Where the last run ended, in the last live segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunEnd {
    pub order: u64,
    pub incarnation: u64,
    pub at: u64,
}

/// The recovered log.
pub(crate) struct Recovered {
    pub replay: Replay,
    pub live: VecDeque<LiveSegment>,
    pub free: Vec<Segment>,
    pub end: Option<RunEnd>,
    /// The next unused segment number.
    pub next_name: u64,
}

/// Whether `disk` has no segments.
pub(crate) fn is_fresh(disk: &dyn Disk) -> std::io::Result<bool> {
    Ok(!disk.names()?.iter().any(|name| name.ends_with(SUFFIX)))
}

/// Reads the log on `disk`.
pub(crate) fn recover(disk: &dyn Disk, keys: &[Key]) -> Result<Recovered, LogError> {
    let mut found = Recovered {
        replay: Replay::default(),
        live: VecDeque::new(),
        free: Vec::new(),
        end: None,
        next_name: 1,
    };
    let mut used = used_segments(disk, &mut found)?;
    used.sort_by_key(|(run, _)| run.order);
    let follows: Vec<Option<Run>> = used
        .iter()
        .skip(1)
        .map(|(run, _)| Some(run.clone()))
        .collect();
    for ((run, segment), next) in used.into_iter().zip(follows.into_iter().chain([None])) {
        if !found.end.is_none_or(|end| chained(&end, &run)) {
            // Everything before a missing run was purged; otherwise `check_whole` fails below.
            found.replay = Replay::default();
            found
                .free
                .extend(found.live.drain(..).map(|live| live.segment));
        }
        let bytes = read_whole(&segment)?;
        let mut scan = Scan {
            bytes: &bytes,
            name: &segment.name,
            keys,
            max_index: None,
        };
        found.end = Some(scan.segment(run, next.as_ref(), &mut found.replay)?);
        let max_index = scan.max_index;
        found.live.push_back(LiveSegment { segment, max_index });
    }
    found
        .replay
        .check_whole()
        .map_err(|source| LogError::Damaged {
            segment: found
                .live
                .front()
                .map_or_else(String::new, |live| live.segment.name.clone()),
            at: 0,
            source: source.into(),
        })?;
    Ok(found)
}

fn chained(end: &RunEnd, run: &Run) -> bool {
    run.order == end.order + 1 && run.before == end.incarnation
}

/// Returns the segments that start with a run header; the others go to `found.free`.
fn used_segments(disk: &dyn Disk, found: &mut Recovered) -> Result<Vec<(Run, Segment)>, LogError> {
    let mut used = Vec::new();
    let mut names = disk
        .names()
        .map_err(LogError::io("list the log's directory"))?;
    names.retain(|name| name.ends_with(SUFFIX));
    names.sort();
    for name in names {
        let opened = LogError::io("read a log segment");
        let file = disk.open(&name).map_err(&opened)?;
        let len = file.len().map_err(&opened)?;
        found.next_name = found.next_name.max(number(&name).saturating_add(1));
        let mut head = vec![0; usize::try_from(len.min(BLOCK)).unwrap_or(0)];
        file.read_at(0, &mut head).map_err(&opened)?;
        let segment = Segment { name, len, file };
        match Run::decode(&head, 0)? {
            Some(run) => used.push((run, segment)),
            None => found.free.push(segment),
        }
    }
    Ok(used)
}

fn read_whole(segment: &Segment) -> Result<Vec<u8>, LogError> {
    let mut bytes = vec![0; usize::try_from(segment.len).unwrap_or(0)];
    segment
        .file
        .read_at(0, &mut bytes)
        .map_err(LogError::io("read a log segment"))?;
    Ok(bytes)
}

struct Scan<'a> {
    bytes: &'a [u8],
    name: &'a str,
    keys: &'a [Key],
    max_index: Option<u64>,
}

impl Scan<'_> {
    /// Replays every run of the segment. `next` is the first run of the following segment.
    fn segment(
        &mut self,
        first: Run,
        next: Option<&Run>,
        replay: &mut Replay,
    ) -> Result<RunEnd, LogError> {
        let (mut run, mut at) = (first, 0);
        loop {
            let end_of = |follower: &Run| {
                let end = RunEnd {
                    order: run.order,
                    incarnation: run.incarnation,
                    at: 0,
                };
                chained(&end, follower).then_some(follower.before_end)
            };
            let next_end = next.and_then(end_of);
            let (end, count) = self.run(&run, at + BLOCK, next_end, replay)?;
            let follower = self.follower(&run, end)?;
            let recorded = follower.as_ref().map(|(_, f)| f.before_end).or(next_end);
            let broken = match recorded {
                Some(recorded) => recorded != end,
                None => find_frame_after(self.bytes, end, run.incarnation, count).is_some(),
            };
            if broken {
                return Err(LogError::Corrupt {
                    segment: self.name.to_owned(),
                    at: end,
                });
            }
            match follower {
                Some((there, follower)) => (run, at) = (follower, there),
                None => {
                    return Ok(RunEnd {
                        order: run.order,
                        incarnation: run.incarnation,
                        at: end,
                    });
                }
            }
        }
    }

    /// Replays the frames of one run from `at`. Returns the offset and number of the first frame that is not intact.
    fn run(
        &mut self,
        run: &Run,
        mut at: u64,
        stop: Option<u64>,
        replay: &mut Replay,
    ) -> Result<(u64, u64), LogError> {
        let seal = |source: SealError| LogError::Sealed {
            segment: self.name.to_owned(),
            source: source.into(),
        };
        let sealer = Sealer::new(self.keys, &run.salt, PURPOSE).map_err(seal)?;
        let mut count = 0;
        while stop.is_none_or(|stop| at < stop)
            && let Some(frame) = Frame::decode(self.bytes, at, run.incarnation)
            && frame.count == count
        {
            let mut payload = Bytes::from(frame.open(&sealer).map_err(seal)?);
            while !payload.is_empty() {
                let followed = Record::decode(&mut payload).and_then(|record| {
                    if let Record::Entry(entry) = &record {
                        self.max_index = self.max_index.max(Some(entry.log_id.index));
                    }
                    replay.follow(record)
                });
                followed.map_err(|source| LogError::Damaged {
                    segment: self.name.to_owned(),
                    at,
                    source: source.into(),
                })?;
            }
            (at, count) = (frame.end, count + 1);
        }
        Ok((at, count))
    }

    /// Finds the next run in this segment after `end`, where `run` ended.
    fn follower(&self, run: &Run, end: u64) -> Result<Option<(u64, Run)>, LogError> {
        let mut at = align(end, BLOCK);
        while at < self.bytes.len() as u64 {
            if let Some(follower) = Run::decode(self.bytes, at)?
                && follower.order == run.order + 1
                && follower.before == run.incarnation
            {
                return Ok(Some((at, follower)));
            }
            at += BLOCK;
        }
        Ok(None)
    }
}
