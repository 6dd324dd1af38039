//! The built-in image `skep/hello:latest`, created on every node from a program embedded in the daemon.

use std::io;

use skep_fs::archive::{Entry, EntryType, Format, Writer};
use skep_fs::attributes::Attributes;
use skep_proto::image::BUILT_IN;

use super::archive::Loaded;
use super::blob;
use super::config::{Document, ImageConfig};
use super::error::{ImageError, malformed};
use super::manifest::{Manifest, Part};
use super::store::Store;

/// The program, compiled by the build script.
static PROGRAM: &[u8] = skep_embedded::HELLO;

/// Directories that a container's mounts and programs expect.
const DIRECTORIES: [(&str, u32); 5] = [
    ("dev/", 0o755),
    ("etc/", 0o755),
    ("proc/", 0o555),
    ("sys/", 0o555),
    ("tmp/", 0o1777),
];

const USERS: &[u8] = b"root:x:0:0:root:/:/hello\nnobody:x:65534:65534:nobody:/:/hello\n";
const GROUPS: &[u8] = b"root:x:0:\nnogroup:x:65534:\n";

impl Store {
    /// Creates the built-in image `skep/hello:latest` if it is missing. Blocks.
    pub fn built_in(&self) -> Result<Loaded, ImageError> {
        let made = self.make_built_in(PROGRAM)?;
        self.set_built_in(made.digest);
        if self.named(BUILT_IN) != Some(made.digest) {
            self.set_name(BUILT_IN, made.digest)?;
        }
        Ok(made)
    }

    /// Creates a single-program image if it is missing. The digest depends only on the program, so it is the same on
    /// every node with the same build. Blocks.
    pub fn make_built_in(&self, program: &[u8]) -> Result<Loaded, ImageError> {
        let layer = layer(program).map_err(|error| malformed("the built-in image", error))?;
        let config = ImageConfig {
            entrypoint: vec!["/hello".to_owned()],
            env: vec!["PATH=/".to_owned()],
            exposed_ports: [("80/tcp".to_owned(), serde_json::json!({}))].into(),
            ..ImageConfig::default()
        };
        let diff_id = blob::digest_of(&layer);
        let document = Document::write(
            &config,
            &[diff_id],
            &Default::default(),
            &Default::default(),
        )?;
        let part = |bytes: &[u8]| Part {
            digest: blob::digest_of(bytes),
            size: u64::try_from(bytes.len()).unwrap_or(u64::MAX),
        };
        let manifest = Manifest {
            config: part(&document),
            layers: vec![part(&layer)],
        };
        let digest = blob::digest_of(&manifest.write(|_| "")?);
        match self.image(&digest) {
            Some(held) => Ok(Loaded {
                names: Vec::new(),
                digest,
                size: held.size,
            }),
            None => self.import(&mut layer.as_slice(), &config),
        }
    }
}

/// Builds a reproducible tar stream: identical on every machine.
fn layer(program: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut archive = Writer::new(&mut bytes, Format::Docker);
    let mut add = |path: &str, mode: u32, content: &[u8]| {
        let kind = if path.ends_with('/') {
            EntryType::Directory
        } else {
            EntryType::Regular
        };
        let attributes = Attributes::new(mode, (0, 0), (0, 0));
        archive.append(&Entry::new(kind, path, attributes), content)
    };
    add("./", 0o755, &[])?;
    for (path, mode) in DIRECTORIES {
        add(path, mode, &[])?;
    }
    add("etc/group", 0o644, GROUPS)?;
    add("etc/passwd", 0o644, USERS)?;
    add("hello", 0o755, program)?;
    archive.finish().map(|()| bytes)
}
