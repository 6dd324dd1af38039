//! Decides whether a move back may overwrite the copy that a move left.
//!
//! Both nodes of a move note its ID and the verified digest in `digest.json`. The ID on the target shows that its volume
//! continues the old copy, and the digest on the source that the old copy has nothing of its own.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::AtomicU64;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use skep_fs::walk::{Node, Visit};
use skep_proto::validate;
use skep_proto::wire;
use tokio_util::sync::CancellationToken;

use super::hashes::FileHashes;
use super::{Verification, interrupted, read};
use crate::volumes::error::IoContext;
use crate::volumes::moving::Stage;
use crate::volumes::record::VolumeDir;
use crate::volumes::spare::Origin;
use crate::volumes::{VolumeError, Volumes};

const FILE: &str = "digest.json";

#[derive(Serialize, Deserialize)]
struct MoveDigest {
    id: u64,
    sha256: String,
    /// Release 0.2.0 did not write it.
    #[serde(default)]
    verification: Verification,
}

impl VolumeDir {
    fn move_digest(&self) -> Option<MoveDigest> {
        serde_json::from_slice(&fs::read(self.root.join(FILE)).ok()?).ok()
    }

    /// Returns the last move that has verified it.
    pub(in crate::volumes) fn last_move(&self) -> Option<u64> {
        self.move_digest().map(|it| it.id)
    }

    /// A full disk must not fail the move. Without the note, a move back copies everything.
    pub(super) fn note_digest(&self, id: u64, verification: Verification, digest: &[u8]) {
        let noted = MoveDigest {
            id,
            sha256: HEXLOWER.encode(digest),
            verification,
        };
        if let Err(error) = self.write_json(FILE, &noted) {
            tracing::warn!(volume = self.name, %error, "cannot save the digest of a volume");
        }
    }

    /// Returns whether it is the old copy of this move, or false if its name is free. With the ID 0, it has to be a copy
    /// that the managers have declared outdated.
    fn is_left_by(&self, id: u64) -> Result<bool, VolumeError> {
        if matches!(self.stage(id)?, Some(Stage::Sealed | Stage::Retired)) {
            return Ok(true);
        }
        if !self.root.exists() || self.marker()?.is_some_and(|it| it.is_incoming()) {
            return Ok(false);
        }
        if id == 0 && self.is_outdated() {
            return Ok(true);
        }
        Err(self.moving("on the target already"))
    }

    /// Fails with the reason if overwriting it could lose data.
    fn check_reusable(
        &self,
        request: &wire::ReuseCopyRequest,
        cancelled: &CancellationToken,
    ) -> io::Result<()> {
        let noted = self.move_digest();
        let noted = noted.filter(|it| it.id == request.left_by && request.same_volume);
        let noted = noted.ok_or_else(|| {
            io::Error::other("nothing shows that the incoming volume was copied from it")
        })?;
        // A transfer writes in place, which would also change a backup made with `cp -al`.
        let (mut all_names, mut names_inside) = (0, 0);
        super::visit(Node::directory(&self.content())?, &mut |node, visit| {
            names_inside += u64::from(node.about.is_file());
            if visit == Visit::File {
                all_names += node.about.nlink();
            }
            Ok(())
        })?;
        if all_names != names_inside {
            return Err(io::Error::other(
                "a file has a hard link outside the volume",
            ));
        }
        let (mut hashes, done) = (FileHashes::default(), AtomicU64::default());
        let digest = read::digest(
            &self.content(),
            noted.verification,
            &mut hashes,
            (&done, cancelled),
        )?;
        if HEXLOWER.encode(&digest) != noted.sha256 {
            return Err(io::Error::other("it was modified after the move"));
        }
        Ok(())
    }
}

impl Volumes {
    /// Frees the name of an old copy by one rename: it becomes a spare for the incoming volume if it is unmodified, and
    /// otherwise an ordinary volume with the new name. Idempotent. Blocks while it reads the copy.
    pub(crate) fn reuse_copy(
        &self,
        request: &wire::ReuseCopyRequest,
        cancelled: &CancellationToken,
    ) -> Result<(), VolumeError> {
        let (name, new_name) = (&request.name, &request.new_name);
        validate::volume_name("VOLUME", new_name)?;
        if !self.locked(name, |dir| dir.is_left_by(request.left_by))? {
            return Ok(());
        }
        let reusable = self.place(name).check_reusable(request, cancelled);
        self.locked(name, |dir| {
            if cancelled.is_cancelled() {
                return Err(interrupted()).doing("read", &dir.root);
            }
            if !dir.is_left_by(request.left_by)? {
                return Ok(());
            }
            let Err(reason) = reusable else {
                let gone = self.remove_directory(dir)?;
                self.0.spares.keep(name, gone, Origin::OldCopy);
                return Ok(());
            };
            // No move has closed such a copy to containers.
            if request.left_by == 0 {
                self.check_unused(dir)?;
            }
            let target = self.place(new_name);
            self.rename(dir, &target)?;
            tracing::warn!(volume = name, new_name, %reason, "renamed an old copy that cannot be reused");
            target.unmark()
        })
    }
}
