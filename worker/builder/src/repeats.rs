//! Makes each path appear once in a layer, as the OCI image format requires, although the sources of a `COPY` may overlap.
//! The last source wins.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::PathBuf;

use skep_image::layer_tar::{Content, Entry};

/// Passes the entries of a layer to its argument, in the same order each time.
pub type Listing<'a> = &'a dyn Fn(&mut dyn FnMut(&Entry)) -> io::Result<()>;

/// The paths that a listing has more than once.
#[derive(Default)]
pub struct Repeats {
    paths: BTreeMap<PathBuf, Repeated>,
    /// The number of entries that were filtered so far.
    position: usize,
}

#[derive(Default)]
struct Repeated {
    /// The position of its last entry that is no directory. That replaces all earlier entries at and below the path.
    replaced_at: usize,
    /// Its last entry, if that is a directory.
    directory: Option<Entry>,
    is_written: bool,
}

impl Repeats {
    /// Finds the repeated paths. Only a hash of each other path is held in memory.
    pub fn find(list: Listing<'_>) -> io::Result<Self> {
        let (hasher, mut hashes) = (RandomState::new(), Vec::new());
        list(&mut |entry| hashes.push(hasher.hash_one(&entry.path)))?;
        hashes.sort_unstable();
        let equal = hashes.chunk_by(u64::eq).filter(|it| it.len() > 1);
        let repeated: BTreeSet<u64> = equal.map(|it| it[0]).collect();
        let (mut found, mut position) = (Self::default(), 0);
        if repeated.is_empty() {
            return Ok(found);
        }
        list(&mut |entry| {
            position += 1;
            if repeated.contains(&hasher.hash_one(&entry.path)) {
                let path = found.paths.entry(entry.path.clone()).or_default();
                path.directory = (entry.content == Content::Directory).then(|| entry.clone());
                if path.directory.is_none() {
                    path.replaced_at = position;
                }
            }
        })?;
        Ok(found)
    }

    /// Returns what to write for the next entry of the listing. A directory stays before its content, with the
    /// attributes of its last entry.
    pub fn filter<'a>(&'a mut self, entry: &'a Entry) -> Option<&'a Entry> {
        self.position += 1;
        let mut above = entry.path.ancestors().filter_map(|it| self.paths.get(it));
        if above.any(|it| it.replaced_at > self.position) {
            return None;
        }
        let Some(repeated) = self.paths.get_mut(&entry.path) else {
            return Some(entry);
        };
        let is_first = !std::mem::replace(&mut repeated.is_written, true);
        is_first.then_some(repeated.directory.as_ref().unwrap_or(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_entry_of_a_path_wins() {
        // A directory ends with a slash. The number after `=` is the entry's index in the listing.
        for (listed, expected) in [
            ("a b", "a=0 b=1"),
            ("a b a", "b=1 a=2"),
            ("d/ d/a d/b d/ d/a", "d=3 d/b=2 d/a=4"),
            ("d/ d/e/ d/e/a da d", "da=3 d=4"),
            ("d/ d/a d d/ d/b", "d=3 d/b=4"),
        ] {
            let entries = Vec::from_iter(listed.split(' ').zip(0..).map(|(path, index)| {
                let (path, content) = match path.strip_suffix('/') {
                    Some(path) => (path, Content::Directory),
                    None => (path, Content::Fifo),
                };
                Entry::new(path.into(), content, 0o755, index)
            }));
            let list = |each: &mut dyn FnMut(&Entry)| {
                entries.iter().for_each(each);
                Ok(())
            };
            let mut repeats = Repeats::find(&list).unwrap();
            let show = |it: &Entry| format!("{}={}", it.path.display(), it.mtime);
            let written = entries.iter().filter_map(|it| repeats.filter(it).map(show));
            assert_eq!(Vec::from_iter(written).join(" "), expected, "{listed}");
        }
    }
}
