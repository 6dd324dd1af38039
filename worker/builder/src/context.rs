//! Packs the build context on the client.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use skep_image::layer_tar::{Entry, LayerTar};

use crate::ignore::Ignore;
use crate::needed::Needed;
use crate::scratch::cannot;

/// The name of the file that lists what is left out of a context.
pub const IGNORE_FILE: &str = ".dockerignore";

/// Writes the files of `directory` that `ignore` keeps, or `only` some of them, as a tar stream. They are owned by root.
/// Links are not followed. Blocks.
///
/// # Errors
/// Names a file that cannot be read.
pub fn pack(
    directory: &Path,
    ignore: &Ignore,
    only: Option<&Needed>,
    output: &mut dyn Write,
) -> io::Result<()> {
    let mut archive = LayerTar::with_exact_times(output);
    let mut pending = vec![(PathBuf::new(), false)];
    // Excluded directories, each of which is written before the first file that an exception keeps in it.
    let mut withheld = BTreeMap::new();
    while let Some((parent, is_excluded)) = pending.pop() {
        let listed = directory.join(&parent);
        let entries = match fs::read_dir(&listed) {
            Err(error) if is_excluded && is_denied(&error) => continue,
            entries => entries.map_err(cannot("read", &listed))?,
        };
        for file in entries {
            let file = file?;
            let (path, source) = (parent.join(file.file_name()), file.path());
            if only.is_some_and(|needed| !needed.has(&path)) {
                continue;
            }
            let name = path.to_string_lossy();
            let is_excluded = ignore.excludes(&name);
            let is_dir = file.file_type()?.is_dir();
            if is_dir && (!is_excluded || ignore.has_exceptions_below(&name)) {
                pending.push((path.clone(), is_excluded));
            } else if is_excluded {
                continue;
            }
            let entry = file
                .metadata()
                .and_then(|it| Entry::read(&source, &it, path));
            if is_excluded && entry.as_ref().is_err_and(is_denied) {
                continue;
            }
            let Some(mut entry) = entry.map_err(cannot("read", &source))? else {
                continue;
            };
            entry.owner = (0, 0);
            // On macOS a link has a mode of its own.
            if file.file_type()?.is_symlink() {
                entry.mode = 0o777;
            }
            // The rest describes the client's machine, not the file.
            entry.xattrs.retain(|name, _| name == "security.capability");
            if is_excluded {
                withheld.insert(entry.path.clone(), entry);
                continue;
            }
            let parents = Vec::from_iter(parent.ancestors().filter_map(|it| withheld.remove(it)));
            for entry in parents.iter().rev().chain([&entry]) {
                archive.append(entry)?;
            }
        }
    }
    archive.finish()
}

fn is_denied(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

/// Returns whether the first 512 bytes of a file are a tar header. The oldest format has only its checksum to show that.
pub fn is_tar(head: &[u8]) -> bool {
    const CHECKSUM: std::ops::Range<usize> = 148..156;
    let counted =
        |(at, byte): (usize, &u8)| u32::from(if CHECKSUM.contains(&at) { b' ' } else { *byte });
    head.get(..512).is_some_and(|head| {
        let stored = String::from_utf8_lossy(&head[CHECKSUM]);
        let stored = u32::from_str_radix(stored.trim_matches([' ', '\0']), 8);
        head[257..].starts_with(b"ustar")
            || stored == Ok(head.iter().enumerate().map(counted).sum())
    })
}
