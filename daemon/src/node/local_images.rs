//! Listing, inspecting, tagging and removing this node's images.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::bail;
use skep_image::registry::Reference;
use skep_image::{DiskUse, ImageError, ImagePlatform, Step, Store, StoredImage};
use skep_proto::image::{Digest, Image, familiar};

use super::images::{NameTarget, within_untag_timeout};
use super::state::Node;

/// An image stored on this node.
pub struct NodeImage {
    /// Digest of its index or manifest.
    pub digest: Digest,
    /// Names in their familiar (short) form.
    pub names: Vec<String>,
    /// Download size in bytes.
    pub size: u64,
    /// Creation time from the image config.
    pub created: String,
    /// Whether a task uses it.
    pub used: bool,
    /// Labels from the image config.
    pub labels: BTreeMap<String, String>,
    /// Its platform, unless that is this node's.
    pub platform: Option<ImagePlatform>,
    /// Its digest in a registry, if a push has changed that.
    pub pushed: Option<Digest>,
}

/// The result of removing an image.
#[derive(Debug, Default)]
pub struct ImageRemoval {
    /// Names that were removed.
    pub untagged: Vec<String>,
    /// The deleted image, if its last name was removed.
    pub deleted: Option<Digest>,
    /// Bytes of blobs freed.
    pub reclaimed: u64,
    /// Says so if the cluster may still have the names.
    pub warning: Option<String>,
}

/// The result of a prune.
pub struct PrunedImages {
    pub removals: Vec<ImageRemoval>,
    /// Bytes freed, with those of unreferenced blobs.
    pub reclaimed: u64,
    /// Says so if the cluster may still have the names.
    pub warning: Option<String>,
}

/// The images are gone from this node either way, so a failure to remove their names from the cluster is a warning.
fn names_left(names: &str, error: &anyhow::Error) -> String {
    tracing::warn!(names, %error, "cannot remove image names from the cluster");
    format!(
        "the cluster may still have {names}: {error:#}; later, check with skep image ls, and remove the name with skep image rm"
    )
}

impl Node {
    /// Returns this node's image store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Lists all images on this node.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn all_images(&self) -> anyhow::Result<Vec<NodeImage>> {
        let listed = self.on_store(|store| {
            let (mut found, mut is_changed) = (Vec::new(), false);
            for held in store.images() {
                // First, since a read discards a corrupt document, and fails for an image that is being removed.
                let origin = store.origin(&held);
                if !store.check_parts(&held)? {
                    is_changed = true;
                    continue;
                }
                found.push(NodeImage {
                    names: store.names_of(&held.digest),
                    created: origin?.0,
                    used: store.in_use(&held.digest),
                    labels: held.config.labels.clone(),
                    platform: Some(held.platform.clone()).filter(|it| !it.is_own()),
                    pushed: store.pushed_digest(&held),
                    digest: held.digest,
                    size: held.size,
                });
            }
            Ok::<_, ImageError>((found, is_changed))
        });
        let (found, is_changed) = listed.await?;
        if is_changed {
            self.images_changed().await;
        }
        Ok(found)
    }

    /// Returns an image's details in the format of `docker image inspect`.
    ///
    /// # Errors
    /// Fails if the image is not on this node.
    pub async fn inspect_image(&self, reference: &str) -> anyhow::Result<String> {
        let held = find(&self.store, reference)?;
        let about = self.on_store(move |store| store.inspect(&held)).await?;
        Ok(about.to_string())
    }

    /// Returns an image's build history.
    ///
    /// # Errors
    /// Fails if the image is not on this node.
    pub async fn image_history(&self, reference: &str) -> anyhow::Result<Vec<Step>> {
        let held = find(&self.store, reference)?;
        self.on_store(move |store| store.history(&held)).await
    }

    /// Adds names to an image, on this node and in the cluster. Returns a warning for each that the cluster does not take.
    ///
    /// # Errors
    /// Fails if the image is not on this node or a name is invalid.
    pub async fn tag_image(
        &self,
        reference: &str,
        names: &[String],
    ) -> anyhow::Result<Vec<String>> {
        for name in names {
            Reference::check_tag(name).map_err(anyhow::Error::msg)?;
        }
        let held = find(&self.store, reference)?;
        let images = Vec::from_iter(names.iter().map(|name| Image {
            name: familiar(name),
            digest: held.digest,
            size: held.size,
            named_by: None,
        }));
        self.name_images(&images).await?;

        // Services would get an image that nodes like this one cannot run.
        if !held.platform.is_own() {
            return Ok(Vec::new());
        }
        Ok(self.publish_if_clustered(&images).await)
    }

    /// Removes a name, and the image with its last name; `force` removes all names at once. A name published to the
    /// cluster is removed there too, even if the image is already gone.
    ///
    /// # Errors
    /// Fails if a task uses the image, or it is not on this node.
    pub async fn remove_image(&self, reference: &str, force: bool) -> anyhow::Result<ImageRemoval> {
        let name = name_in(reference);
        let wanted = reference.to_owned();
        let damaged = self.on_store(move |store| Ok::<_, ImageError>(find_damaged(store, &wanted)));
        let damaged = damaged.await?;
        let found = find(&self.store, reference).map(|held| held.digest);
        let digest = match (found.or_else(|absent| damaged.ok_or(absent)), &name) {
            (Ok(digest), _) => digest,
            (Err(absent), None) => return Err(absent),
            (Err(absent), Some(name)) => {
                // Otherwise every new service would resolve the name to an image that no node has.
                match within_untag_timeout(self.untag_in_cluster(name, NameTarget::Nothing)).await {
                    Ok(true) => {}
                    Ok(false) => return Err(absent),
                    Err(error) => bail!("{absent}; the cluster may have that name: {error:#}"),
                }
                return Ok(ImageRemoval {
                    untagged: vec![name.clone()],
                    ..ImageRemoval::default()
                });
            }
        };
        let names = self.store.names_of(&digest);
        let (mut gone, mut stays_in_cluster) = (ImageRemoval::default(), false);
        match name.filter(|name| names.contains(name)) {
            Some(name) if names.len() > 1 && !force => {
                let away = name.clone();
                self.on_store(move |store| store.untag(&away, &digest))
                    .await?;
                gone.untagged.push(name);
            }
            None if names.len() > 1 && !force => bail!(
                "image {reference} has the names {}: remove them one by one, or all with --force",
                names.join(", ")
            ),
            _ => {
                stays_in_cluster = !force && self.check_spare(reference, digest).await?;
                let remove = move |store: &Store| remove_or_untag(store, &digest, force);
                if let Some(collected) = self.on_store(remove).await? {
                    (gone.deleted, gone.reclaimed) = (Some(digest), collected.bytes);
                }
                gone.untagged = names;
            }
        }
        if !stays_in_cluster {
            gone.warning = self.untag_removed(&gone.untagged, digest).await;
        }
        self.images_changed().await;
        Ok(gone)
    }

    /// Removes the names that an image had on this node from the cluster. Returns a warning if that fails.
    async fn untag_removed(&self, names: &[String], digest: Digest) -> Option<String> {
        let removal = async {
            for name in names {
                self.untag_in_cluster(name, NameTarget::This(digest))
                    .await?;
            }
            Ok(())
        };
        let error = within_untag_timeout(removal).await.err()?;
        Some(names_left(&names.join(", "), &error))
    }

    /// Fails if the cluster keeps this node's copy of an image for a service. Returns whether it keeps others.
    async fn check_spare(&self, reference: &str, digest: Digest) -> anyhow::Result<bool> {
        let Some(cluster) = self
            .cluster_images()
            .await
            .filter(|_| !self.store.in_use(&digest))
        else {
            return Ok(false);
        };
        let needed = cluster.needed(&[digest]).await.unwrap_or_default().pop();
        match needed.and_then(|it| Some((it.service?, it.is_kept))) {
            Some((service, true)) => bail!(
                "service {service} uses image {reference}, which no registry has, and this is one of the two nodes \
                 that keep it; to remove it anyway, use --force"
            ),
            other => Ok(other.is_some()),
        }
    }

    /// Returns the images without those that the cluster keeps on this node. Unless `all` is set, it also leaves out
    /// those that a service runs or would roll back to, whose name a later build may have taken.
    async fn without_kept(
        &self,
        mut images: Vec<Digest>,
        all: bool,
    ) -> anyhow::Result<Vec<Digest>> {
        let needed = match self.cluster_images().await {
            Some(cluster) => cluster.needed(&images).await,
            None if self.has_cluster_state() => None,
            None => return Ok(images),
        };
        let Some(needed) = needed else {
            tracing::warn!("the leader does not respond, so only pulled images are pruned");
            let pulled = move |store: &Store| {
                images.retain(|it| store.was_pulled(it));
                Ok::<_, ImageError>(images)
            };
            return self.on_store(pulled).await;
        };
        images.retain(|digest| {
            !needed
                .iter()
                .any(|it| it.digest == *digest && (it.is_kept || !all))
        });
        Ok(images)
    }

    /// Removes unused images that are selected: the unnamed ones, or all with `all`, and only those created before `before_ms` (Unix
    /// milliseconds) if given. Then removes unreferenced blobs.
    ///
    /// # Errors
    /// Fails if something cannot be removed, after it has tried the rest.
    pub async fn prune_images(
        &self,
        all: bool,
        before_ms: Option<u64>,
        is_selected: &(dyn Fn(&Digest) -> bool + Sync),
    ) -> anyhow::Result<PrunedImages> {
        let images = self.store.images().into_iter().map(|it| it.digest);
        let images = Vec::from_iter(images.filter(is_selected));
        let images = self.without_kept(images, all).await?;
        let pruned = self.on_store(move |store| {
            let (mut gone, mut failures) = (Vec::new(), Vec::new());
            for held in images.iter().filter_map(|it| store.image(it)) {
                match prune_image(store, &held, all, before_ms) {
                    Ok(removal) => gone.extend(removal),
                    Err(error) => failures.push(error),
                }
            }
            failures.extend(store.forget_leases().err());
            let freed = store.collect().map_err(|error| failures.push(error));
            Ok::<_, ImageError>((gone, freed.unwrap_or_default().bytes, failures))
        });
        let (gone, reclaimed, failures) = pruned.await?;
        let deleted = Vec::from_iter(gone.iter().filter_map(|it| it.deleted));
        let untagged = if deleted.is_empty() {
            Ok(())
        } else {
            within_untag_timeout(self.untag_pruned(&deleted)).await
        };
        self.images_changed().await;
        let (removed, failed) = (gone.len(), failures.len());
        if let Some(first) = failures.into_iter().next() {
            let summary = format!("{removed} images were pruned, and {failed} removals failed");
            return Err(anyhow::Error::new(first).context(summary));
        }
        Ok(PrunedImages {
            removals: gone,
            reclaimed,
            warning: untagged
                .err()
                .map(|error| names_left("the names of the pruned images", &error)),
        })
    }

    /// Returns the disk usage of the images.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn disk_use(&self) -> anyhow::Result<DiskUse> {
        self.on_store(Store::disk_use).await
    }

    /// Finds an image that is to leave this node. A name that several platforms have needs `platform`.
    ///
    /// # Errors
    /// Fails if there is no such image, or more than one.
    pub fn image_for(
        &self,
        reference: &str,
        platform: Option<&ImagePlatform>,
    ) -> anyhow::Result<Arc<StoredImage>> {
        let mut all = name_in(reference)
            .map(|name| self.store.all_named(&name))
            .unwrap_or_default();
        if all.is_empty() {
            all.push(find(&self.store, reference)?);
        }
        let found = Vec::from_iter(all.iter().map(|it| it.platform.to_string())).join(", ");
        all.retain(|it| platform.is_none_or(|platform| it.platform == *platform));
        match (all.pop(), all.is_empty()) {
            (Some(only), true) => Ok(only),
            (Some(_), false) => {
                bail!("this node has image {reference} for {found}; choose one with --platform")
            }
            (None, _) => bail!("this node has image {reference} only for {found}"),
        }
    }

    /// Returns the names that a reference to save stands for: without a tag or a digest, all those of its repository.
    fn tags_of(&self, reference: &str, platform: Option<&ImagePlatform>) -> Vec<String> {
        let mut tags = repository_tags(reference, self.store.names().into_keys());
        tags.retain(|tag| platform.is_none_or(|it| self.store.named_for(tag, it).is_some()));
        if tags.is_empty() {
            tags.push(reference.to_owned());
        }
        tags
    }

    /// Resolves the images to save, each with the names it was requested by. A name without a tag means all its tags.
    ///
    /// # Errors
    /// Fails if an image is not on this node.
    pub fn to_save(
        &self,
        references: &[String],
        platform: Option<&ImagePlatform>,
    ) -> anyhow::Result<Vec<(Arc<StoredImage>, Vec<String>)>> {
        let mut found: Vec<(Arc<StoredImage>, Vec<String>)> = Vec::new();
        for reference in references.iter().flat_map(|it| self.tags_of(it, platform)) {
            let held = self.image_for(&reference, platform)?;
            let is_its = |name: &String| self.store.names_of(&held.digest).contains(name);
            let name = Some(familiar(&reference)).filter(is_its);
            match found
                .iter_mut()
                .find(|(known, _)| known.digest == held.digest)
            {
                Some((_, names)) => {
                    let name = name.filter(|it| !names.contains(it));
                    names.extend(name);
                }
                None => found.push((held, name.into_iter().collect())),
            }
        }
        Ok(found)
    }
}

/// Removes an image if the options of a prune select it. Its parts are collected later. Blocks.
fn prune_image(
    store: &Store,
    image: &StoredImage,
    all: bool,
    before_ms: Option<u64>,
) -> Result<Option<ImageRemoval>, ImageError> {
    if let Some(limit) = before_ms
        && !is_older(&store.origin(image)?.0, limit)
    {
        return Ok(None);
    }
    let pruned = store.prune_record(&image.digest, all)?;
    Ok(pruned.map(|untagged| ImageRemoval {
        untagged,
        deleted: Some(image.digest),
        reclaimed: 0,
        warning: None,
    }))
}

/// Returns whether an image was created before `limit` (Unix milliseconds). An imported image has no creation time and
/// may be new, so it never counts as older.
fn is_older(created: &str, limit: u64) -> bool {
    let made = created.parse::<jiff::Timestamp>();
    made.is_ok_and(|made| i128::from(made.as_millisecond()) < i128::from(limit))
}

/// Returns the familiar name of a reference, or `None` if it has a digest: `app@sha256:…` is that image, whatever `app`
/// refers to now.
fn name_in(reference: &str) -> Option<String> {
    (!reference.contains('@')).then(|| familiar(reference))
}

/// Returns those of `names` that are in the repository `reference`; none if that has a tag or a digest.
fn repository_tags(reference: &str, names: impl Iterator<Item = String>) -> Vec<String> {
    let last = reference.rsplit('/').next().unwrap_or(reference);
    if last.contains([':', '@']) {
        return Vec::new();
    }
    let latest = familiar(reference);
    let repository = latest.strip_suffix(":latest");
    let is_in_repository = |name: &String| name.rsplit_once(':').map(|it| it.0) == repository;
    names.filter(is_in_repository).collect()
}

/// Removes an image. As in Docker, with `force` one that standalone containers use loses its names and stays.
fn remove_or_untag(
    store: &Store,
    digest: &Digest,
    force: bool,
) -> Result<Option<skep_image::Collected>, ImageError> {
    let names = store.names_of(digest);
    match store.remove(digest) {
        Err(error) if force && error.is_used_by_standalone() && !names.is_empty() => {
            for name in &names {
                store.untag(name, digest)?;
            }
            Ok(None)
        }
        removed => removed.map(Some),
    }
}

/// Returns whether a reference is a digest, or at least four of its first digits.
fn is_id_of(reference: &str, digest: &Digest) -> bool {
    let bare = reference
        .rsplit_once('@')
        .map_or(reference, |(_, digest)| digest);
    let hex = bare.trim_prefix("sha256:");
    hex.len() >= 4 && digest.hex().starts_with(hex)
}

/// Finds the one damaged image that a reference means. Blocks.
fn find_damaged(store: &Store, reference: &str) -> Option<Digest> {
    let (mut found, name) = (store.damaged_images(), name_in(reference));
    found.retain(|it| {
        is_id_of(reference, it)
            || name
                .as_ref()
                .is_some_and(|name| store.names_of(it).contains(name))
    });
    found.pop().filter(|_| found.is_empty())
}

/// Finds an image by name, digest or digest prefix. Of several with one name, it is that of this node's platform.
pub(super) fn find(store: &Store, reference: &str) -> anyhow::Result<Arc<StoredImage>> {
    let absent =
        || format!("image \"{reference}\" is not on this node; list images with: skep image ls");
    if let Some(image) =
        name_in(reference).and_then(|name| store.all_named(&name).into_iter().next())
    {
        return Ok(image);
    }
    let mut begins = store
        .images()
        .into_iter()
        .filter(|held| is_id_of(reference, &held.digest));
    match (begins.next(), begins.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => bail!(
            "more than one image has a digest that starts with \"{reference}\"; use a longer prefix"
        ),
        (None, _) => bail!(absent()),
    }
}

#[cfg(test)]
mod tests {
    use super::{is_older, repository_tags};

    #[test]
    fn a_name_without_a_tag_selects_its_whole_repository() {
        let names = "app:1 app:latest app:5000/db:1 app2:1 app/db:1";
        for (reference, expected) in [
            ("app", "app:1 app:latest"),
            ("docker.io/library/app", "app:1 app:latest"),
            ("app:5000/db", "app:5000/db:1"),
            ("app:latest", ""),
            ("app@sha256:00", ""),
        ] {
            let tags = repository_tags(reference, names.split(' ').map(str::to_owned));
            assert_eq!(tags.join(" "), expected, "{reference}");
        }
    }

    #[test]
    fn an_image_without_a_creation_time_is_not_old() {
        for (created, older) in [
            ("1970-01-01T00:00:01Z", true),
            ("1970-01-01T00:00:02Z", false),
            ("0001-01-01T00:00:00Z", true),
            ("", false),
        ] {
            assert_eq!(is_older(created, 2000), older, "{created}");
        }
    }
}
