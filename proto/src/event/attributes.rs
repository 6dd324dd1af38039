//! A compact string map, stored in one buffer. Pure.
//!
//! Every manager creates three events per task and keeps thousands. As a map of strings, the attributes of one event
//! would take fifteen allocations and a kilobyte.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write};
use std::ops::Index;

/// Typical size in bytes and number of attributes of a task event, the most common kind.
const TYPICAL_SIZE: (usize, usize) = (160, 7);

/// A string map sorted by name. It holds at most 4 GiB, far more than any message.
#[derive(Clone, Default)]
pub struct Attributes {
    /// Each name followed by its value, in insertion order.
    text: String,
    /// Offsets in `text` of each name's start, its value's start and the value's end; sorted by name.
    spans: Vec<[u32; 3]>,
}

impl Attributes {
    /// Creates an empty map with capacity for a typical event.
    pub fn preallocated() -> Self {
        Self {
            text: String::with_capacity(TYPICAL_SIZE.0),
            spans: Vec::with_capacity(TYPICAL_SIZE.1),
        }
    }

    /// Sets the value of `name`, replacing any previous one.
    pub fn insert(&mut self, name: &str, value: impl Display) {
        let end = |text: &str| u32::try_from(text.len()).unwrap_or(u32::MAX);
        let begin = end(&self.text);
        self.text.push_str(name);
        let middle = end(&self.text);
        // Writing to a `String` cannot fail.
        write!(self.text, "{value}").unwrap_or_default();
        let span = [begin, middle, end(&self.text)];
        match self.find(name) {
            Ok(at) => self.spans[at] = span,
            Err(at) => self.spans.insert(at, span),
        }
    }

    /// The value of `name`.
    pub fn get(&self, name: &str) -> Option<&str> {
        let span = self.spans.get(self.find(name).ok()?)?;
        Some(self.pair(*span).1)
    }

    /// Names and their values, ascending by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.spans.iter().map(|span| self.pair(*span))
    }

    /// Converts to a map, for wire messages.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        self.iter().map(owned).collect()
    }

    fn find(&self, name: &str) -> Result<usize, usize> {
        let name_at = |&[begin, middle, _]: &[u32; 3]| {
            let bytes = self.text.as_bytes().get(begin as usize..middle as usize);
            bytes.unwrap_or_default()
        };
        // Most names differ in their first byte, so a loop is faster than a call of `memcmp`.
        let spans = &self.spans;
        spans.binary_search_by(|span| name_at(span).iter().cmp(name.as_bytes()))
    }

    fn pair(&self, [begin, middle, end]: [u32; 3]) -> (&str, &str) {
        let part = |from, to| self.text.get(from as usize..to as usize);
        part(begin, middle)
            .zip(part(middle, end))
            .unwrap_or_default()
    }
}

/// Returns the value of a name, or an empty string if it has none.
impl Index<&str> for Attributes {
    type Output = str;

    fn index(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }
}

impl<N: AsRef<str>, V: Display> FromIterator<(N, V)> for Attributes {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(pairs: I) -> Self {
        let mut all = Self::default();
        for (name, value) in pairs {
            all.insert(name.as_ref(), value);
        }
        all.text.shrink_to_fit();
        all
    }
}

impl PartialEq for Attributes {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Attributes {}

impl fmt::Debug for Attributes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::proptest;

    use super::*;

    proptest! {
        #[test]
        fn attributes_behave_like_a_map(pairs in vec(("[aü]{0,2}", ".{0,3}"), 0..12)) {
            let map: BTreeMap<&str, &str> = pairs.iter().map(|(n, v)| (&**n, &**v)).collect();
            let ours: Attributes = pairs.iter().cloned().collect();
            assert!(ours.iter().eq(map.clone()));
            assert_eq!(ours, map.iter().collect(), "in whatever order they came");
            for name in ["", "a", "aü", "b"] {
                assert_eq!(ours.get(name), map.get(name).copied());
            }
        }
    }
}
