//! Writes a file or a tree as a tar archive.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{CAPABILITY, Entry, Format, Root, Writer, at};
use crate::walk::{Node, Visit};

/// Whether an archive has the content of the mounts below its path. Their mount points are always there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mounts {
    /// All but `/dev`, `/proc` and `/sys`.
    With,
    /// None.
    Without,
}

impl Root {
    /// Writes `path` as an archive in which it has the name `name`. Without a name, a directory's content is at the top.
    ///
    /// # Errors
    /// Fails if a file cannot be read or the output cannot be written. A file that is removed meanwhile is left out.
    pub fn pack(
        &self,
        path: &Path,
        name: &Path,
        mounts: Mounts,
        output: &mut dyn Write,
    ) -> io::Result<()> {
        let located = self.locate(path).map_err(io::Error::from);
        let top = located.and_then(|(directory, own)| Node::at(directory, own));
        let top = top.map_err(|error| at(path, &error))?;
        let dev = Node::at(&self.directory, "dev").ok();
        let dev = dev.map(|node| (node.about.dev(), node.about.ino()));
        let mut archive = Writer::new(output, Format::Docker);
        top.walk(path, &mut |node, visit| {
            let Some(mut entry) = Entry::of(node, visit, name)? else {
                return Ok(());
            };
            entry.attributes.owner = entry.attributes.owner.map(|it| self.ids.to_archive(it));
            let is_omitted = node.is_mount
                && (mounts == Mounts::Without
                    || (node.depth > 0 && dev == Some((node.about.dev(), node.about.ino())))
                    || crate::system::is_virtual(&node.handle)?);
            if is_omitted {
                node.skip_content();
            } else if visit == Visit::File {
                return self.pack_file(&mut archive, entry, node);
            }
            if entry.path.is_empty() {
                return Ok(());
            }
            archive.append(&entry, &[])
        })?;
        archive.finish()
    }

    fn pack_file(&self, archive: &mut Writer<'_>, mut entry: Entry, node: &Node) -> io::Result<()> {
        let (file, plain) = (node.open()?, entry.attributes.clone());
        if node.about.size() == 0 && crate::system::is_virtual(&file)? {
            return Err(super::invalid(
                "a file of the kernel has no size, so its copy would be empty; read it with exec and cat",
            ));
        }
        // As in Docker, a capability that cannot be read is left out.
        if let Ok(attributes) = plain.with_xattrs(&file, |name| name == CAPABILITY) {
            entry.attributes = attributes;
        }
        for (_, value) in &mut entry.attributes.xattrs {
            *value = self.ids.capability_to_archive(value);
        }
        archive.append_file(&entry, &file, &node.about)
    }
}
