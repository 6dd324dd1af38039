//! How a backup appears in the repository: the paths of its sources, and the tags that describe it.

use std::collections::BTreeMap;

use serde::Deserialize;
use skep_proto::backup::is_bind;
use skep_proto::wire;

/// The tag that all of skep's snapshots have.
const TAG: &str = "skep";
/// The tag of a dump whose task listened on a TCP port.
pub(super) const LISTENS: &str = "listens";
/// The tag of a source with large sparse files.
const HOLES: &str = "holes";
/// The file with the cluster's own state.
pub(super) const STATE_FILE: &str = "cluster.backup";
/// The file with that state after `keys::seal`.
pub(super) const SEALED_FILE: &str = "cluster.sealed";
/// The file with the output of a dump command.
pub(super) const DUMP_FILE: &str = "dump";
/// The file with an image, as from `image save`.
pub(super) const IMAGE_FILE: &str = "image.tar";
/// The directories for volumes and for bind mounts.
const DIRECTORIES: [&str; 2] = ["volumes", "binds"];
/// The directory with a file for each source; see [`super::metadata`].
pub(super) const METADATA: &str = "metadata";

/// A snapshot as `restic snapshots --json` prints it.
#[derive(Default, Deserialize)]
pub(super) struct Snapshot {
    /// `restic cat` leaves it out.
    #[serde(default)]
    pub(super) id: String,
    #[serde(default)]
    tags: Vec<String>,
}

/// Percent-encodes whatever has a meaning in a path, in a list of tags or in a pattern.
pub(super) fn encode(text: impl AsRef<[u8]>) -> String {
    let encoded = text.as_ref().iter().map(|&byte| {
        if byte.is_ascii_alphanumeric() || b"-_.".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    });
    encoded.collect()
}

fn decode(text: &str) -> Option<String> {
    String::from_utf8(decode_bytes(text)?).ok()
}

pub(super) fn decode_bytes(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.as_bytes());
    }
    Some(bytes)
}

/// Returns the relative path of a source in a snapshot.
pub(super) fn path_of(source: &str) -> String {
    let directory = DIRECTORIES[usize::from(is_bind(source))];
    format!("{directory}/{}", encode(source))
}

/// Returns the relative path of the file with a source's metadata.
pub(super) fn metadata_of(source: &str) -> String {
    format!("{METADATA}/{}", encode(source))
}

/// Returns the relative paths of all that a snapshot has of a source.
pub(super) fn paths_of(source: &str) -> [String; 2] {
    [path_of(source), metadata_of(source)]
}

/// Whether a snapshot holds an image, and is neither a service's backup nor the cluster's state.
pub(super) fn is_image(entry: &wire::BackupEntry) -> bool {
    entry.service.is_empty() && entry.sources.contains_key(IMAGE_FILE)
}

/// Whether a snapshot holds a state that only managers can read and write.
pub(super) fn is_sealed(entry: &wire::BackupEntry) -> bool {
    entry.service.is_empty() && entry.sources.contains_key(SEALED_FILE)
}

/// Returns the arguments of `restic backup` that describe a backup.
pub(super) fn arguments(entry: &wire::BackupEntry) -> Vec<String> {
    let mut tags = vec![
        TAG.to_owned(),
        format!("cluster={}", encode(&entry.cluster)),
        format!("node={}", encode(&entry.node)),
        format!("time={}", entry.time_ms),
        format!("revision={}", entry.revision),
    ];
    tags.extend(entry.dump.then(|| "dump".to_owned()));
    tags.extend((entry.files.iter()).map(|source| format!("files={}", encode(source))));
    tags.extend(
        entry
            .images
            .iter()
            .map(|image| format!("image={}", encode(image))),
    );
    tags.extend(
        entry
            .slots
            .iter()
            .map(|slot| format!("slot={}", encode(slot))),
    );
    for (tag, numbers) in [("source", &entry.sources), ("origin", &entry.origins)] {
        let numbers = numbers.iter();
        tags.extend(numbers.map(|(source, number)| format!("{tag}={}:{number}", encode(source))));
    }

    // restic reads only the files that differ from the last snapshot with the same host and paths.
    let host = if is_image(entry) {
        tags.push("image".to_owned());
        "images".to_owned()
    } else if entry.service.is_empty() {
        tags.push("state".to_owned());
        "cluster".to_owned()
    } else {
        tags.push(format!("service={}", entry.service));
        let slot = entry.slots.first().map(encode);
        format!("{}.{}", entry.service, slot.unwrap_or_default())
    };
    let tags = tags.into_iter().map(|tag| format!("--tag={tag}"));
    tags.chain([format!("--host={host}")]).collect()
}

/// Returns the argument of `restic backup` that records the result of [`super::holes::measure`].
pub(super) fn holes_argument(source: &str, bytes: u64) -> String {
    format!("--tag={HOLES}={}:{bytes}", encode(source))
}

impl Snapshot {
    /// Returns the bytes of a source that a sparse restore does not write.
    pub(super) fn holes(&self, source: &str) -> u64 {
        let prefix = format!("{HOLES}={}:", encode(source));
        let mut tags = self.tags.iter();
        let bytes = tags.find_map(|tag| tag.strip_prefix(&prefix)?.parse().ok());
        bytes.unwrap_or(0)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.tags.iter().any(|tag| tag == name)
    }

    /// Returns `None` if skep did not write it.
    pub(super) fn entry(self) -> Option<wire::BackupEntry> {
        let values = |name: &'static str| {
            let tags = self.tags.iter();
            tags.filter_map(move |tag| tag.strip_prefix(name)?.strip_prefix('='))
        };
        let by_source = |name: &'static str| {
            let pairs = values(name).map(|text| {
                let (source, number) = text.split_once(':')?;
                Some((decode(source)?, number.parse().ok()?))
            });
            pairs.collect::<Option<BTreeMap<String, u64>>>()
        };
        self.has(TAG).then_some(())?;
        let revision = values("revision").find_map(|text| text.parse().ok());

        Some(wire::BackupEntry {
            cluster: decode(values("cluster").next()?)?,
            service: values("service")
                .next()
                .or((self.has("state") || self.has("image")).then_some(""))?
                .to_owned(),
            node: decode(values("node").next()?)?,
            slots: values("slot").map(decode).collect::<Option<_>>()?,
            time_ms: values("time").next()?.parse().ok()?,
            sources: by_source("source")?,
            origins: by_source("origin")?,
            dump: self.has("dump"),
            files: values("files").map(decode).collect::<Option<_>>()?,
            revision: revision.unwrap_or(0),
            images: values("image").map(decode).collect::<Option<_>>()?,
            id: self.id.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_describe_a_backup_whatever_its_paths_contain() {
        let path = "/srv/a,b:c%20[ü]*";
        let entry = wire::BackupEntry {
            id: "abc".to_owned(),
            cluster: "c".to_owned(),
            service: "db".to_owned(),
            node: "a,b".to_owned(),
            slots: vec!["1".to_owned(), "2".to_owned()],
            time_ms: 7,
            dump: true,
            files: vec![path.to_owned()],
            revision: 9,
            images: vec!["sha256:ab".to_owned()],
            sources: [("rows".to_owned(), 1), (path.to_owned(), 2)].into(),
            origins: [(path.to_owned(), 5)].into(),
        };
        let arguments = arguments(&entry);
        let tags = arguments
            .iter()
            .filter_map(|word| word.strip_prefix("--tag="));
        let snapshot = |tags| Snapshot {
            id: "abc".to_owned(),
            tags,
        };

        assert!(!arguments.concat().contains(','));
        assert_eq!(
            snapshot(tags.map(str::to_owned).collect()).entry(),
            Some(entry)
        );
        assert_eq!(snapshot(vec![TAG.to_owned()]).entry(), None);
        assert_eq!(path_of("/srv/db"), "binds/%2Fsrv%2Fdb");
    }
}
