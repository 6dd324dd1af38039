//! `image save`: writes images as one archive that is valid both as an OCI layout and in `docker save` format.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;

use serde_json::json;
use skep_fs::archive::{Entry, EntryType, Format, Writer};
use skep_fs::attributes::Attributes;
use skep_proto::image::Digest;

use super::error::{ImageError, malformed};
use super::store::{Store, StoredImage};

impl Store {
    /// Writes images with the given names as a tar archive. Blocks. The output is deterministic.
    pub fn save(
        &self,
        images: &[(Arc<StoredImage>, Vec<String>)],
        to: &mut dyn Write,
    ) -> Result<(), ImageError> {
        let mut archive = Writer::new(to, Format::Docker);
        let mut written: BTreeSet<Digest> = BTreeSet::new();
        let (mut entries, mut legacy) = (Vec::new(), Vec::new());
        for (held, names) in images {
            let blobs = held
                .documents
                .iter()
                .chain(held.parts.iter().map(|(blob, _)| blob));
            for blob in blobs {
                if written.insert(*blob) {
                    self.save_blob(&mut archive, blob)?;
                }
            }
            let kind = self.media_type(&held.digest)?;
            let (_, size) = self.open_blob(&held.digest)?;
            let mut entry = json!({
                "mediaType": kind, "digest": held.digest.to_string(), "size": size,
            });
            if names.is_empty() {
                entries.push(entry.clone());
            }
            for name in names {
                entry["annotations"] = json!({
                    "io.containerd.image.name": name,
                    "org.opencontainers.image.ref.name": name,
                });
                entries.push(entry.clone());
            }
            let path = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
            legacy.push(json!({
                "Config": held.documents.last().map(path),
                "RepoTags": names,
                "Layers": held.parts.iter().map(|(blob, _)| path(blob)).collect::<Vec<_>>(),
            }));
        }
        let index = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": entries,
        });
        for (name, document) in [
            ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
            ("index.json", index),
            ("manifest.json", json!(legacy)),
        ] {
            let bytes = serde_json::to_vec(&document).map_err(|error| malformed(name, error))?;
            archive.append(&entry(name), &bytes).map_err(save_error)?;
        }
        archive.finish().map_err(save_error)
    }

    fn save_blob(&self, archive: &mut Writer<'_>, digest: &Digest) -> Result<(), ImageError> {
        let (mut file, size) = self.open_blob(digest)?;
        let entry = entry(&format!("blobs/sha256/{}", digest.hex()));
        archive
            .append_from(&entry, size, &mut file)
            .map_err(save_error)
    }

    fn media_type(&self, digest: &Digest) -> Result<&'static str, ImageError> {
        let bytes = self.document(digest)?;
        Ok(match super::manifest::is_index(&bytes)? {
            true => "application/vnd.oci.image.index.v1+json",
            false => "application/vnd.oci.image.manifest.v1+json",
        })
    }
}

fn entry(path: &str) -> Entry {
    Entry::new(
        EntryType::Regular,
        path,
        Attributes::new(0o644, (0, 0), (0, 0)),
    )
}

fn save_error(source: io::Error) -> ImageError {
    ImageError::Read {
        what: "the image data to save".to_owned(),
        source,
    }
}
