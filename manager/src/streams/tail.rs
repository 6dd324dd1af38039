//! Keeps the last lines of merged logs.

use std::collections::VecDeque;

use skep_proto::wire::LogRecord;

/// Beyond this, lines are sent although later ones may follow, so a huge tail prints too much and not too little.
const MAX_BYTES: usize = 32 << 20;

pub(super) struct Tail {
    lines: usize,
    kept: VecDeque<LogRecord>,
    bytes: usize,
}

impl Tail {
    pub fn new(lines: usize) -> Self {
        Self {
            lines,
            kept: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Takes the next lines, and returns those that cannot be kept.
    pub fn push(&mut self, records: Vec<LogRecord>) -> Vec<LogRecord> {
        let size = |record: &LogRecord| size_of::<LogRecord>() + record.line.len();
        self.bytes += records.iter().map(size).sum::<usize>();
        self.kept.extend(records);

        let mut overflow = Vec::new();
        while self.kept.len() > self.lines || self.bytes > MAX_BYTES {
            let is_wanted = self.kept.len() <= self.lines;
            let Some(oldest) = self.kept.pop_front() else {
                break;
            };
            self.bytes -= size(&oldest);
            overflow.extend(is_wanted.then_some(oldest));
        }
        overflow
    }

    pub fn into_records(self) -> Vec<LogRecord> {
        self.kept.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_kept_and_none_is_lost_for_lack_of_memory() {
        for (length, overflowing) in [(1, 0), (MAX_BYTES / 2, 3)] {
            let record = |at_ns| LogRecord {
                at_ns,
                line: vec![b'x'; length],
                ..Default::default()
            };
            let mut tail = Tail::new(2);
            let mut shown = Vec::from_iter((1..=4).flat_map(|at| tail.push(vec![record(at)])));
            assert_eq!(shown.len(), overflowing);

            shown.extend(tail.into_records());
            assert!(Vec::from_iter(shown.iter().map(|record| record.at_ns)).ends_with(&[3, 4]));
        }
    }
}
