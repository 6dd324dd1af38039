//! Merges several logs by time. Pure: it takes the received lines and returns those ready to send.

use std::collections::{BTreeMap, VecDeque};

/// The merge state of the sources, by number, while any of them still has older lines to send.
#[derive(Debug)]
pub struct Merge<R> {
    sources: BTreeMap<u32, Source<R>>,
}

/// A line and its time.
pub type Timed<R> = (u64, R);

#[derive(Debug)]
struct Source<R> {
    waiting: VecDeque<Timed<R>>,
    /// All its older lines have arrived.
    caught_up: bool,
}

impl<R> Merge<R> {
    /// Expects lines from these sources.
    pub fn of(numbers: impl IntoIterator<Item = u32>) -> Self {
        let source = |number| {
            let source = Source {
                waiting: VecDeque::new(),
                caught_up: false,
            };
            (number, source)
        };
        Self {
            sources: numbers.into_iter().map(source).collect(),
        }
    }

    /// Adds lines from a source, in their order.
    pub fn push(&mut self, number: u32, records: impl IntoIterator<Item = Timed<R>>) {
        if let Some(source) = self.sources.get_mut(&number) {
            source.waiting.extend(records);
        }
    }

    /// Marks a source as having no more older lines, or as ended.
    pub(crate) fn caught_up(&mut self, number: u32) {
        if let Some(source) = self.sources.get_mut(&number) {
            source.caught_up = true;
        }
    }

    /// Returns a source whose next message is needed before the merge can continue.
    pub fn wanted(&self) -> Option<u32> {
        let mut sources = self.sources.iter();
        let found = sources.find(|(_, source)| source.waiting.is_empty() && !source.caught_up);
        found.map(|(number, _)| *number)
    }

    /// Returns up to `max` lines that are ready to send, oldest first.
    pub fn take(&mut self, max: usize) -> Vec<R> {
        let mut taken = Vec::new();
        while taken.len() < max && self.wanted().is_none() {
            let first = |(number, source): (&u32, &Source<R>)| {
                source.waiting.front().map(|(at, _)| (*at, *number))
            };
            let Some((_, oldest)) = self.sources.iter().filter_map(first).min() else {
                break;
            };
            let source = self.sources.get_mut(&oldest);
            let record = source.and_then(|source| source.waiting.pop_front());
            taken.extend(record.map(|(_, record)| record));
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lines that say their time and source.
    fn lines(source: u32, times: &[u64]) -> Vec<Timed<(u64, u32)>> {
        times.iter().map(|at| (*at, (*at, source))).collect()
    }

    #[test]
    fn lines_merge_by_timestamp_and_wait_for_the_slowest_source() {
        let mut merge = Merge::of([0, 1]);
        merge.push(0, lines(0, &[1, 5, 9]));
        assert_eq!((merge.wanted(), merge.take(10)), (Some(1), vec![]));
        merge.push(1, lines(1, &[2, 3]));
        assert_eq!(merge.take(10), [(1, 0), (2, 1), (3, 1)]);
        merge.push(1, lines(1, &[6]));
        merge.caught_up(1);
        assert_eq!(merge.take(2), [(5, 0), (6, 1)]);
        assert_eq!(merge.take(10), [(9, 0)]);
        assert_eq!(merge.wanted(), Some(0));
        merge.caught_up(0);
        assert_eq!((merge.wanted(), merge.take(10)), (None, vec![]));
    }

    #[test]
    fn equal_timestamps_are_ordered_by_source_and_stable() {
        let mut merge = Merge::of([0, 1]);
        merge.push(1, lines(1, &[4, 3]));
        merge.push(0, lines(0, &[4]));
        merge.caught_up(0);
        merge.caught_up(1);
        assert_eq!(merge.take(10), [(4, 0), (4, 1), (3, 1)]);
    }
}
