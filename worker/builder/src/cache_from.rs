//! `--cache-from`: the history of an image that skep built has the cache key of each step, so the image can serve as
//! the cache on another node. Its results never enter that node's own cache.

use std::collections::BTreeMap;

use serde_json::Value;
use skep_image::{CachedLayer, Layer};
use skep_proto::image::Digest;

/// The field of a history entry that has the step's key.
pub const KEY_FIELD: &str = "skep.cache_key";

/// The steps of some images.
#[derive(Default)]
pub struct ImportedCache {
    pub results: BTreeMap<Digest, CachedLayer>,
    histories: Vec<Vec<Value>>,
}

impl ImportedCache {
    pub fn add(&mut self, history: Option<&Value>, layers: Vec<Layer>) {
        let history = history
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default();
        let has_layer = |entry: &&Value| entry["empty_layer"] != true;
        if history.iter().filter(has_layer).count() != layers.len() {
            return;
        }
        let mut layers = layers.into_iter();
        for entry in &history {
            let layer = has_layer(&entry).then(|| layers.next()).flatten();
            let key = entry[KEY_FIELD]
                .as_str()
                .and_then(|it| it.parse::<Digest>().ok());
            let created = entry["created"].as_str().and_then(|it| it.parse().ok());
            if let Some((key, created)) = key.zip(created.map(jiff::Timestamp::as_second)) {
                self.results
                    .entry(key)
                    .or_insert(CachedLayer { layer, created });
            }
        }
        self.histories.push(history);
    }

    /// Returns whether one of the images has the same steps so far.
    pub fn has(&self, history: &[Value]) -> bool {
        self.histories.iter().any(|it| it.starts_with(history))
    }
}
