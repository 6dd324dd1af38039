//! Finds the store's images when it is opened. A missing or damaged file deletes nothing else: a loaded image may have no
//! other copy.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use skep_proto::image::Digest;

use super::blob;
use super::error::{ImageError, malformed};
use super::manifest::LayerPart;
use super::store::{RECORD_VERSION, Record, Store, entries};
use crate::files::remove_file;

impl Store {
    /// Takes up every image that a record, a marker, a name or a container refers to, and the names.
    pub(super) fn find_images(&self) -> Result<(), ImageError> {
        let names = self.recover_names()?;
        let records = entries(&self.root().join("images"))?;
        let mut known: BTreeSet<Digest> = records.iter().filter_map(|it| digest_at(it)).collect();
        known.extend(names.values());
        for marker in entries(&self.root().join("kept"))? {
            match digest_at(&marker).filter(|it| known.contains(it) || self.has_blob(it)) {
                Some(digest) => known.extend([digest]),
                // Release 0.1.0 removes an image and leaves its marker.
                None => remove_file(&marker)?,
            }
        }
        known.extend(self.keep().uses.values().filter(|it| self.has_blob(it)));
        for digest in known {
            if let Err(error) = self.take_up(digest) {
                let reason = skep_proto::error::with_causes(&error);
                self.mark_damaged(&mut self.keep(), digest, reason)?;
            }
        }
        *self.by_name() = names;
        Ok(())
    }

    fn take_up(&self, digest: Digest) -> Result<(), ImageError> {
        let bytes = fs::read(self.record_path(&digest)).unwrap_or_default();
        let record = serde_json::from_slice::<Record>(&bytes).ok();
        if record
            .as_ref()
            .is_some_and(|it| it.version != RECORD_VERSION)
        {
            return Err(malformed("its record", "it has an unsupported version"));
        }
        self.hold(Arc::new(self.look(digest)?));
        if !self.marker_path(&digest).exists() {
            self.mark_kept(&digest);
        }
        if record.is_none()
            && let Err(error) = self.write_record(&digest)
        {
            tracing::warn!(image.digest = %digest, %error, "cannot rebuild the record of an image");
        }
        Ok(())
    }

    /// Removes the blobs of layers that have the wrong size and content.
    pub(super) fn discard_truncated(&self, layers: &[LayerPart]) {
        for part in layers.iter().map(|layer| &layer.blob) {
            if let Ok((mut file, size)) = self.open_blob(&part.digest)
                && size != part.size
                && blob::hash(&mut file).is_ok_and(|(found, _)| found != part.digest)
            {
                self.discard_corrupt(&part.digest);
            }
        }
    }

    /// Removes a blob whose content is not what its name says: it would keep a fetch from bringing the right one.
    pub(super) fn discard_corrupt(&self, blob: &Digest) {
        let path = self.blob_path(blob);
        let removed = remove_file(&path).is_ok();
        tracing::warn!(path = %path.display(), removed, "a blob is corrupt");
    }
}

fn digest_at(path: &Path) -> Option<Digest> {
    let hex = path.file_name()?.to_str()?;
    format!("sha256:{hex}").parse().ok()
}
