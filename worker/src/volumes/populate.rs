//! Decides whether a volume is filled from the image, and records a copy that is under way.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use super::error::IoContext;
use super::record::{Record, VolumeDir};
use super::{VolumeError, VolumeRequest, Volumes, fill, view};
use skep_fs::disk_space;
use skep_fs::disk_space::HumanBytes;

impl Volumes {
    /// Populates an empty volume with the image's content at the target, unless that is disabled.
    pub(super) fn fill(
        &self,
        dir: &VolumeDir,
        record: &mut Record,
        request: &VolumeRequest<'_>,
    ) -> Result<bool, VolumeError> {
        let (wanted, content) = (request.wanted, dir.content());
        if record.filling {
            settle(dir, record)?;
        }
        if wanted.no_copy
            || wanted.subpath.is_some()
            || !fill::is_empty(&content).doing("list", &content)?
        {
            return Ok(false);
        }
        let image = view::open(request.layers, &self.0.root)
            .doing("open the image to populate", &content)?;
        (record.filling, record.copy) = (true, rand::random());
        dir.write(record)?;
        let copied = fill::copy(image.as_fd(), request.target, &content, record.copy);
        let settled = settle(dir, record);
        if let (Err(_), Err(error)) = (&copied, &settled) {
            tracing::warn!(volume = dir.name, %error, "an incomplete copy remains in the volume until its next use");
        }
        let filled = match copied {
            Err(error) if disk_space::is_full(error.kind()) => {
                return Err(too_full(dir, request, image.as_fd(), error));
            }
            other => other.doing("fill", &content)?,
        };
        settled?;
        Ok(filled && !fill::is_empty(&content).doing("list", &content)?)
    }
}

/// Finishes or rolls back the copy that populates a volume.
fn settle(dir: &VolumeDir, record: &mut Record) -> Result<(), VolumeError> {
    let content = dir.content();
    fill::settle(&content, record.copy).doing("fill", &content)?;
    record.filling = false;
    dir.write(record)
}

fn too_full(
    dir: &VolumeDir,
    request: &VolumeRequest<'_>,
    image: BorrowedFd<'_>,
    source: io::Error,
) -> VolumeError {
    VolumeError::Full {
        name: dir.name.clone(),
        place: disk_space::path_with_free_space(&dir.content()),
        target: request.target.to_owned(),
        needs: HumanBytes(fill::size(image, request.target).unwrap_or_default()).to_string(),
        source,
    }
}
