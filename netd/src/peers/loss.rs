//! Finds lasting packet loss from the regular probes of a path. Pure.

/// The probes that may still be answered: those of the last second.
const IN_FLIGHT: usize = 4;
/// So many of the last 128 probes, about 6 %, make a path lossy. An outage or the exit of a task costs one or two.
const LOSSY_FROM: u32 = 8;
/// A much lower count ends that, so that the verdict is steady.
const SOUND_UP_TO: u32 = 1;
/// A path is watched for this many probes after a lost one.
const RECENT: u32 = 16;

#[derive(Default)]
pub(super) struct Loss {
    /// The sequence numbers of the newest probes, unless they were answered.
    awaited: [Option<u16>; IN_FLIGHT],
    /// A bit for each earlier probe, which is set if it was lost.
    lost: u128,
    is_lasting: bool,
}

impl Loss {
    pub(super) fn note_probe(&mut self, sequence: u16) {
        self.awaited.rotate_right(1);
        let oldest = self.awaited[0].replace(sequence);
        self.lost = self.lost << 1 | u128::from(oldest.is_some());

        let count = self.lost.count_ones();
        self.is_lasting = count >= LOSSY_FROM || self.is_lasting && count > SOUND_UP_TO;
    }

    pub(super) fn note_reply(&mut self, sequence: u16) {
        for awaited in &mut self.awaited {
            awaited.take_if(|sent| *sent == sequence);
        }
    }

    /// Whether a recent probe was not answered.
    pub(super) fn is_suspected(&self) -> bool {
        self.lost.trailing_zeros() < RECENT || self.awaited.iter().any(Option::is_some)
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.is_lasting
    }
}
