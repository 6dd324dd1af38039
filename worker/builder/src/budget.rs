//! The total that one build may spend on variables and image settings. Pure.
//!
//! A few lines can double a value, and each use or stage copies it, so the limits on single values do not limit a build.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::Serialize;
use skep_proto::limits::{Limit, Unit};

use crate::pattern::WILDCARDS;

/// Ordinary Dockerfiles use less than a hundredth of it.
const TOTAL: Limit = Limit {
    what: "the total size of the build's steps, expanded variables and image settings",
    max: 64 << 20,
    unit: Unit::Bytes,
};
/// About the memory of a variable, label, port or argument, besides its text.
pub const ENTRY_BYTES: usize = 100;
/// About the memory of a compiled pattern, and of each of its wildcards.
const PATTERN_BYTES: usize = 8 << 10;
const WILDCARD_BYTES: usize = 2 << 10;

/// What the stages of a build have spent together. Nothing is given back, so it also limits the work.
#[derive(Debug, Default)]
pub struct Budget(AtomicUsize);

impl Budget {
    pub fn charge(&self, bytes: usize) -> Result<(), String> {
        let add = |spent: usize| spent.checked_add(bytes).filter(|it| *it <= TOTAL.max);
        let charged = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        charged.map(drop).map_err(|_| TOTAL.exceeded())
    }

    /// Charges for compiling a pattern, which takes far more than its text.
    pub fn charge_pattern(&self, pattern: &str) -> Result<(), String> {
        let wildcards = pattern.matches(WILDCARDS).count();
        self.charge(PATTERN_BYTES + wildcards * WILDCARD_BYTES + pattern.len() * ENTRY_BYTES)
    }
}

/// Returns the length of a value as JSON, without storing that.
pub fn json_size(value: &impl Serialize) -> usize {
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, value).map_or(usize::MAX, |()| counter.0)
}

struct Counter(usize);

impl io::Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
