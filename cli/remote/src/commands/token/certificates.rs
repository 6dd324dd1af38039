//! Writes the directory that `DOCKER_CERT_PATH` names.

use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use skep_proto::engine_api::ClientCertificate;

/// The files that were written. They are removed on drop, unless they are kept.
pub(super) struct CertificateFiles(Vec<PathBuf>);

impl CertificateFiles {
    /// Writes the client's files and the root certificate (DER). It replaces no file.
    pub(super) fn write(
        directory: &Path,
        client: &ClientCertificate,
        root: &[u8],
    ) -> anyhow::Result<Self> {
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory);
        created.with_context(|| format!("cannot create {}", directory.display()))?;
        let mut files = Self(Vec::new());
        for (name, text) in [
            ("ca.pem", &skep_docker::pem(root)),
            ("cert.pem", &client.certificate),
            ("key.pem", &*client.key),
        ] {
            let path = directory.join(name);
            let file = File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path);
            let written = file.and_then(|mut file| {
                files.0.push(path.clone());
                file.write_all(text.as_bytes())?;
                file.sync_all()
            });
            written.with_context(|| {
                format!("cannot write {}; no token was created", path.display())
            })?;
        }
        Ok(files)
    }

    pub(super) fn keep(mut self) {
        self.0.clear();
    }
}

impl Drop for CertificateFiles {
    fn drop(&mut self) {
        for path in &self.0 {
            drop(fs::remove_file(path));
        }
    }
}
