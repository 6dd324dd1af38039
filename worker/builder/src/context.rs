//! The build context: packed by the client, and unpacked to disk by the daemon.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use futures_util::StreamExt;
use skep_image::layer_tar::{Entry, LayerTar};
use skep_image::unpack::{Kind, Limits, UnpackError, Unpacking, Window};
use skep_proto::limits::DOCKERFILE;

use crate::error::BuildError;
use crate::ignore::Ignore;
use crate::job::Waiter;
use crate::options::Context;
use crate::scratch::cannot;
use crate::text;
use crate::view::View;

/// The name of the file that lists what is left out of a context.
pub const IGNORE_FILE: &str = ".dockerignore";

/// Writes the files of `directory` that `ignore` keeps as a tar stream, owned by root. Links are not followed. Blocks.
///
/// # Errors
/// Names a file that cannot be read.
pub fn pack(directory: &Path, ignore: &Ignore, output: &mut dyn Write) -> io::Result<()> {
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

/// Starts the confined child that unpacks an archive into `directory`.
pub(crate) fn unpacker(directory: &Path) -> Result<Unpacking, UnpackError> {
    let limits = Limits {
        window: Window::Wide,
        ..Limits::default()
    };
    Unpacking::start(directory, Kind::Layer, limits)
}

/// Unpacks a context into `directory` as it arrives.
pub(crate) fn receive(
    mut context: Context,
    directory: &Path,
    waiter: &Waiter,
) -> Result<(), BuildError> {
    let failed = |error: UnpackError| {
        let text = format!("cannot unpack the build context: {error}");
        match error {
            UnpackError::Refused(_) | UnpackError::Wide(_) => BuildError::Invalid(text),
            _ => BuildError::Failed(text),
        }
    };
    let broken = |error| BuildError::Failed(format!("cannot receive the build context: {error}"));
    let mut unpacking = unpacker(directory).map_err(failed)?;
    while let Some(chunk) = waiter
        .wait(context.next())
        .map_err(|_| BuildError::Cancelled)?
    {
        let written = chunk.and_then(|bytes| unpacking.write_all(&bytes));
        written.map_err(broken)?;
    }
    unpacking.finish().map(drop).map_err(failed)
}

/// Reads the Dockerfile at `path` in an unpacked context. Docker's clients send it and the ignore file even if that
/// excludes them, so they are then removed here.
pub(crate) fn take_dockerfile(directory: &Path, path: &str) -> Result<Vec<u8>, BuildError> {
    let view = View(vec![directory.to_owned()]);
    let invalid = |error: io::Error| BuildError::Invalid(format!("cannot read {path}: {error}"));
    let read = |path: &str| -> io::Result<Option<Vec<u8>>> {
        let found = view.find(Path::new(path))?;
        let file = found.as_ref().and_then(|it| it.regular_file());
        file.map(|it| skep_fs::input::file(it, DOCKERFILE))
            .transpose()
    };
    let mut dockerfile = read(path).map_err(invalid)?;
    if dockerfile.is_none() && path == "Dockerfile" {
        dockerfile = read("dockerfile").map_err(invalid)?;
    }
    let missing = || BuildError::Invalid(format!("the build context has no file {path}"));
    let dockerfile = dockerfile.ok_or_else(missing)?;
    let rules = read(IGNORE_FILE).map_err(invalid)?.unwrap_or_default();
    let ignore = Ignore::parse(IGNORE_FILE, &rules)?;
    for name in [&text::clean(path).0, IGNORE_FILE] {
        if ignore.excludes(name) {
            remove(&view, Path::new(name)).map_err(invalid)?;
        }
    }
    Ok(dockerfile)
}

/// Removes a file or a link, if it exists.
fn remove(view: &View, path: &Path) -> io::Result<()> {
    let parent = view.find(path.parent().unwrap_or(path))?;
    let name = path.file_name().unwrap_or_default();
    let found = parent.map(|it| it.child(name)).transpose()?.flatten();
    match found.and_then(|it| it.file) {
        Some((source, about)) if !about.is_dir() => fs::remove_file(source),
        _ => Ok(()),
    }
}
