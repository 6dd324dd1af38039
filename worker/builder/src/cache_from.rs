//! `--cache-from`: the history of an image that skep built has the cache key of each step, so the image can serve as
//! the cache on another node. Its results never enter that node's own cache.

use std::collections::BTreeMap;

use serde_json::Value;
use skep_image::{CachedLayer, Layer, familiar};
use skep_proto::image::Digest;

use crate::job::Job;
use crate::options::Event;

/// The field of a history entry that has the step's key.
pub const KEY_FIELD: &str = "skep.cache_key";

/// The steps of some images.
#[derive(Default)]
pub struct ImportedCache {
    pub results: BTreeMap<Digest, CachedLayer>,
    histories: Vec<Vec<Value>>,
}

impl ImportedCache {
    /// Reads the images that a build names. One that is unavailable only gives a warning, as in the first build of all.
    pub fn load(job: &Job<'_>) -> Self {
        let (mut cache, options) = (Self::default(), job.options);
        for name in options.cache_from.iter().filter(|_| !options.no_cache) {
            let found = match options.cache_from_only {
                true => {
                    let local = job.store().named_for(&familiar(name), &options.platform);
                    let local = local.map(|it| it.digest).or_else(|| name.parse().ok());
                    local.ok_or_else(|| "it is not on this node".to_owned())
                }
                false => {
                    let found = job.waiter.wait(job.images.find(name, &options.platform));
                    found.map_err(|error| error.to_string()).flatten()
                }
            };
            match found.and_then(|it| job.store().open_image(&it).map_err(|it| it.to_string())) {
                Ok((document, layers)) => cache.add(document.get("history"), layers),
                Err(error) => job.tell(Event::Warning(format!(
                    "cannot use {name} as a cache: {error}"
                ))),
            }
        }
        cache
    }

    fn add(&mut self, history: Option<&Value>, layers: Vec<Layer>) {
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
