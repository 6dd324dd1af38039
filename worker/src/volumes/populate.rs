//! Decides whether a volume is filled from the image, and records a copy that is under way.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use super::error::Doing;
use super::record::{Place, Record};
use super::{Asked, VolumeError, Volumes, fill, view};
use crate::room::{self, Amount};

impl Volumes {
    /// An empty volume takes what the image has at the target, unless it is told not to.
    pub(super) fn fill(
        &self,
        place: &Place,
        record: &mut Record,
        asked: &Asked<'_>,
    ) -> Result<bool, VolumeError> {
        let (wanted, content) = (asked.wanted, place.content());
        if record.filling {
            settle(place, record)?;
        }
        if wanted.no_copy
            || wanted.subpath.is_some()
            || !fill::is_empty(&content).doing("list", &content)?
        {
            return Ok(false);
        }
        let image = view::open(asked.layers, &self.0.root).doing("show the image in", &content)?;
        (record.filling, record.copy) = (true, rand::random());
        place.write(record)?;
        let copied = fill::copy(image.as_fd(), asked.target, &content, record.copy);
        let settled = settle(place, record);
        if let (Err(_), Err(error)) = (&copied, &settled) {
            tracing::warn!(volume = place.name, %error, "half a copy stays until it is used again");
        }
        let filled = match copied {
            Err(error) if room::is_full(error.kind()) => {
                return Err(too_full(place, asked, image.as_fd(), error));
            }
            other => other.doing("fill", &content)?,
        };
        settled?;
        Ok(filled && !fill::is_empty(&content).doing("list", &content)?)
    }
}

/// Ends the copy that fills a volume, however far it came.
fn settle(place: &Place, record: &mut Record) -> Result<(), VolumeError> {
    let content = place.content();
    fill::settle(&content, record.copy).doing("fill", &content)?;
    record.filling = false;
    place.write(record)
}

fn too_full(
    place: &Place,
    asked: &Asked<'_>,
    image: BorrowedFd<'_>,
    source: io::Error,
) -> VolumeError {
    VolumeError::Full {
        name: place.name.clone(),
        place: room::place(&place.content()),
        target: asked.target.to_owned(),
        needs: Amount(fill::size(image, asked.target).unwrap_or_default()).to_string(),
        source,
    }
}
