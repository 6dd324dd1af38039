//! Keeps the JSON of services and task specs between requests.
//!
//! Traefik, Prometheus and the `docker` client poll lists in which little changes, and converting a spec costs many times
//! as much as reading it. Every request still reads the cluster's state. The key is the encoded message that was
//! converted, so an entry cannot be stale.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::access::Access;
use crate::summary::Listed;

/// Bytes of messages and JSON in one generation of a cache: those of about 2,000 usual services.
const GENERATION_BYTES: usize = 4 << 20;

/// The caches of one daemon.
#[derive(Default)]
pub struct Caches {
    pub services: Cache<Listed>,
    pub task_specs: Cache<String>,
}

/// Values by the message that they were converted from. When the newer of two generations is full, the older is dropped.
pub struct Cache<T>(Mutex<[Generation<T>; 2]>);

struct Generation<T> {
    /// For full access and for discovery.
    entries: [HashMap<Vec<u8>, Arc<T>>; 2],
    bytes: usize,
}

impl<T> Default for Generation<T> {
    fn default() -> Self {
        Self {
            entries: Default::default(),
            bytes: 0,
        }
    }
}

impl<T> Generation<T> {
    fn of(&mut self, access: Access) -> &mut HashMap<Vec<u8>, Arc<T>> {
        let [full, discovery] = &mut self.entries;
        match access {
            Access::Full => full,
            Access::Discovery => discovery,
        }
    }
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Cache<T> {
    fn lock(&self) -> MutexGuard<'_, [Generation<T>; 2]> {
        self.0.lock()
    }

    pub fn get(&self, access: Access, message: &[u8]) -> Option<Arc<T>> {
        let mut generations = self.lock();
        let found = generations
            .iter_mut()
            .find_map(|it| it.of(access).get(message));
        found.cloned()
    }

    /// Adds a value that holds about `bytes`, and returns it.
    pub fn put(&self, access: Access, message: &[u8], value: T, bytes: usize) -> Arc<T> {
        let value = Arc::new(value);
        let [newer, older] = &mut *self.lock();
        if newer.bytes >= GENERATION_BYTES {
            *older = std::mem::take(newer);
        }
        newer.bytes += message.len() + bytes;
        newer.of(access).insert(message.to_vec(), value.clone());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_kept_per_access_and_for_two_generations() {
        let cache = Cache::default();
        let known = |access| [b"a", b"b", b"c"].map(|it| cache.get(access, it).map(|it| *it));
        for (message, value) in [(b"a", 1), (b"b", 2), (b"c", 3)] {
            cache.put(Access::Full, message, value, GENERATION_BYTES);
        }
        assert_eq!(known(Access::Full), [None, Some(2), Some(3)]);
        assert_eq!(known(Access::Discovery), [None; 3]);
    }
}
