//! Unpacks a build context on the node, and takes its Dockerfile.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use futures_util::StreamExt;
use skep_image::unpack::{Kind, Limits, UnpackError, Unpacking, Window};
use skep_proto::limits::DOCKERFILE;

use crate::context::IGNORE_FILE;
use crate::error::BuildError;
use crate::ignore::Ignore;
use crate::job::Waiter;
use crate::options::Context;
use crate::text;
use crate::view::View;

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
