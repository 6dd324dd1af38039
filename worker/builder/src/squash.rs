//! `--squash`: writes the difference between two file trees as one layer.

use std::io;

use skep_image::layer_tar::LayerTar;

use crate::job::Waiter;
use crate::view::{Found, View};

/// Adds what turns `base` into `result`, whose lowest layers are those of `base`.
pub fn write(
    archive: &mut LayerTar<'_>,
    base: &View,
    result: &View,
    waiter: &Waiter,
) -> io::Result<()> {
    let source = |it: &Found| it.file.as_ref().map(|(path, _)| path.clone());
    let mut pending = vec![(result.root(), Some(base.root()))];
    while let Some((directory, before)) = pending.pop() {
        waiter.check()?;
        let earlier = before.as_ref().map(Found::children).transpose()?;
        for file in earlier.unwrap_or_default() {
            if directory.child(file.name())?.is_none() {
                archive.remove(&file.path)?;
            }
        }
        for file in directory.children()? {
            let earlier = before.as_ref().map(|it| it.child(file.name()));
            let earlier = earlier.transpose()?.flatten();
            // Its topmost layer is the base's, so no step has changed it or anything below it.
            if earlier.as_ref().and_then(source) == source(&file) {
                continue;
            }
            if let Some(entry) = file.entry(&file.path)? {
                archive.append(&entry)?;
            }
            if file.is_directory() {
                pending.push((file, earlier.filter(Found::is_directory)));
            }
        }
    }
    Ok(())
}
