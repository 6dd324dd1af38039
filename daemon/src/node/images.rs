//! Image load and import: stores images on this node and publishes their names to the cluster.

use std::time::Duration;

use anyhow::Context;
use skep_image::{ImageConfig, ImagePlatform, ImportNote, Loaded, Store};
use skep_proto::channel::retrying_until;
use skep_proto::ids::RequestId;
use skep_proto::image::{BUILT_IN, Digest, Image};
use skep_proto::service::Service;
use skep_proto::wire;
use skep_proto::wire::WireId;
use skep_proto::wire::control_client::ControlClient;
use skep_worker::Worker;
use tokio::time::{Instant, timeout_at};

use super::state::{Node, Phase};

type Control = ControlClient<skep_manager::UserService>;

/// How long one command waits for a leader to take its image names.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a push or a pull waits for the leader to remove a name.
const HAND_BACK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a removal waits for the leader to remove the names too. It covers an election.
const UNTAG_TIMEOUT: Duration = Duration::from_secs(3);

/// Images that were stored on this node.
pub struct StoredImages {
    pub images: Vec<Image>,
    /// One for each name that the cluster did not take.
    pub warnings: Vec<String>,
}

/// What an image name must refer to for the cluster to remove it.
pub(super) enum NameTarget {
    /// The image with this digest.
    This(Digest),
    /// An image that no node has any more.
    Nothing,
}

impl Node {
    /// Stores the images of an archive and publishes their names to the cluster.
    ///
    /// # Errors
    /// Fails if the archive is invalid; nothing from it is kept.
    pub async fn load_image(
        &self,
        mut reader: impl std::io::Read + Send + 'static,
    ) -> anyhow::Result<StoredImages> {
        let load = move |store: &Store| {
            let leased = store.with_lease();
            leased.load(&mut reader).map(|loaded| (loaded, leased))
        };
        let (loaded, _leased) = self.on_store(load).await?;
        let all: Vec<Image> = loaded.iter().flat_map(images).collect();
        let named: Vec<Image> = all
            .iter()
            .filter(|image| !image.name.is_empty())
            .cloned()
            .collect();
        self.name_images(&named).await?;
        Ok(StoredImages {
            images: all,
            warnings: self.publish_if_clustered(&named).await,
        })
    }

    /// Creates an image from a root file system archive. An empty name is none. The name of an image for this node's
    /// platform is published to the cluster.
    ///
    /// # Errors
    /// Fails if the archive is invalid; nothing from it is kept.
    pub async fn import_image(
        &self,
        mut reader: impl std::io::Read + Send + 'static,
        name: String,
        config: ImageConfig,
        (platform, note): (ImagePlatform, ImportNote),
    ) -> anyhow::Result<StoredImages> {
        let is_published = platform.is_own() && !name.is_empty();
        let name = if name.is_empty() {
            name
        } else {
            skep_image::familiar(&name)
        };
        let import = move |store: &Store| {
            let leased = store.with_lease();
            let loaded = leased.import_for(&mut reader, &config, &platform, &note);
            loaded.map(|loaded| (loaded, leased))
        };
        let (loaded, _leased) = self.on_store(import).await?;
        let image = Image {
            name,
            digest: loaded.digest,
            size: loaded.size,
            named_by: None,
        };
        let images = vec![image];
        self.name_images(&images).await?;

        let mut warnings = Vec::new();
        if is_published {
            warnings = self.publish_if_clustered(&images).await;
        }
        Ok(StoredImages { images, warnings })
    }

    /// Runs an image store operation on a blocking thread.
    pub(super) async fn on_store<
        T: Send + 'static,
        E: std::error::Error + Send + Sync + 'static,
    >(
        &self,
        act: impl FnOnce(&Store) -> Result<T, E> + Send + 'static,
    ) -> anyhow::Result<T> {
        let store = self.store.clone();
        Ok(skep_runtime::blocking::spawn(move || act(&store)).await??)
    }

    /// Keeps an image, which need not be stored yet, from being pruned until the result is dropped.
    pub(super) async fn lease_image(&self, digest: Digest) -> anyhow::Result<Store> {
        let lease = move |store: &Store| {
            let leased = store.with_lease();
            leased.add_to_lease(digest);
            Ok::<_, !>(leased)
        };
        self.on_store(lease).await
    }

    /// Gives images in this node's store the names that a user chose.
    pub(super) async fn name_images(&self, images: &[Image]) -> anyhow::Result<()> {
        let images = images.to_vec();
        let name = move |store: &Store| {
            let mut images = images.iter().filter(|image| !image.name.is_empty());
            images.try_for_each(|image| store.set_local_name(&image.name, image.digest))
        };
        self.on_store(name).await
    }

    /// Publishes image names to the cluster, if this node is in one. The names are this node's either way, so a failure
    /// is a warning.
    pub(super) async fn publish_if_clustered(&self, images: &[Image]) -> Vec<String> {
        let mut warnings = Vec::new();
        if matches!(&*self.phase.lock().await, Phase::Inactive) {
            return warnings;
        }

        // Without a leader, all names share one wait.
        let end = std::time::Instant::now() + PUBLISH_TIMEOUT;
        for image in images {
            if let Err(error) = retrying_until(end, self.publish(std::slice::from_ref(image))).await
            {
                let name = &image.name;
                tracing::warn!(image = name, %error, "cannot publish an image name to the cluster");
                warnings.push(format!(
                    "only this node has the image as {name}, so services will not get it: {error:#}"
                ));
            }
        }
        warnings
    }

    /// Lets services get a name from its registry again, after a push or a pull. Returns a warning if they still may not.
    ///
    /// The cluster's image of that name may be another than this node's: it may be from another manager, from a backup, or
    /// from before a build without a leader. On a worker, this does nothing.
    pub(super) async fn hand_back(&self, name: &str) -> Option<String> {
        if name == BUILT_IN {
            return None;
        }
        let removal = self.end_precedence(name);
        let removed = tokio::time::timeout(HAND_BACK_TIMEOUT, removal).await;
        let error = removed
            .context("the leader does not respond")
            .flatten()
            .err()?;

        tracing::warn!(image = name, %error, "cannot hand an image name back to its registry");
        Some(format!(
            "services may still get an image that was named {name} on a manager: {error:#}; later, run on a manager: skep pull {name}"
        ))
    }

    async fn end_precedence(&self, name: &str) -> anyhow::Result<()> {
        let Some((control, known)) = self.cluster_names().await? else {
            return Ok(());
        };
        let mut images = known.images.into_iter().filter_map(|entry| entry.image);
        let is_preferred = |image: &wire::Image| image.name == name && image.named_by.is_none();
        let Some(mut image) = images.find(is_preferred) else {
            return Ok(());
        };

        let is_used = services(&control).await?.iter().any(|service| {
            let specs = service.history.iter().map(|revision| &revision.spec);
            specs
                .chain([&service.spec])
                .any(|spec| spec.task.container.image.name == name)
        });
        if !is_used {
            return forget(&control, name).await;
        }

        // The name is what keeps the builds that services use, which the registry may lack. So it stays, as a worker's.
        let node = match &*self.phase.lock().await {
            Phase::Active(active) => active.membership.node,
            Phase::Inactive | Phase::Locked(_) => anyhow::bail!("the node has left"),
        };
        image.named_by = Some(node.to_bytes());
        if let Some(held) = self
            .store
            .named(name)
            .and_then(|digest| self.store.image(&digest))
        {
            (image.digest, image.size) = (held.digest.0.to_vec(), held.size);
        }
        put(&control, image).await
    }

    /// Publishes the names that users gave on this node before it created or joined its cluster. Those of a node that joins
    /// count as a worker's, so that they change nothing about the images that the cluster uses already.
    pub(crate) async fn publish_local_names(&self, is_founder: bool) {
        let found = self.on_store(|store| Ok::<_, !>(store.local_names()));
        let (found, deadline) = (
            found.await.unwrap_or_default(),
            Instant::now() + PUBLISH_TIMEOUT,
        );
        for (name, held) in found {
            let images = [Image {
                name,
                digest: held.digest,
                size: held.size,
                named_by: None,
            }];
            let publish = async {
                if is_founder {
                    return self.publish(&images).await;
                }
                let phase = self.phase.lock().await;
                publish_from_worker(phase.worker().context("the node has left")?, &images).await
            };
            let published = timeout_at(deadline, publish).await;
            if let Err(error) = published.context("the leader does not respond").flatten() {
                tracing::warn!(image = images[0].name, %error, "cannot publish an image name to the cluster; tag the image again to retry");
            }
        }
    }

    /// Removes a name from the cluster if it refers to `means`, and returns whether it did. Only a manager can do this.
    pub(super) async fn untag_in_cluster(
        &self,
        name: &str,
        means: NameTarget,
    ) -> anyhow::Result<bool> {
        let Some((control, known)) = self.cluster_names().await? else {
            return Ok(false);
        };
        let fits = |entry: &wire::ImageEntry| {
            let image = entry.image.as_ref().filter(|image| image.name == name);
            image.is_some_and(|image| match means {
                NameTarget::This(digest) => image.digest == digest.0,
                NameTarget::Nothing => entry.nodes.is_empty(),
            })
        };
        if !known.images.iter().any(fits) {
            return Ok(false);
        }
        forget(&control, name).await?;
        Ok(true)
    }

    /// Returns the images of the cluster, and a client to change them, if this node is a manager.
    async fn cluster_names(&self) -> anyhow::Result<Option<(Control, wire::ListImagesAnswer)>> {
        let is_manager = match &*self.phase.lock().await {
            Phase::Active(active) => active.manager.is_some(),
            Phase::Inactive | Phase::Locked(_) => false,
        };
        if !is_manager {
            return Ok(None);
        }
        let user_service = self.user_service().await.map_err(anyhow::Error::msg)?;
        let control = ControlClient::new(user_service);
        let known = crate::call::on_leader(|| {
            let mut control = control.clone();
            async move {
                control
                    .list_images(wire::ListImagesRequest::default())
                    .await
            }
        })
        .await?;
        Ok(Some((control, known)))
    }

    /// Removes the names of pruned images from the cluster if no other node has them, so that they mean the registry's
    /// images again. Call it before the managers learn of the removal.
    pub(super) async fn untag_pruned(&self, gone: &[Digest]) -> anyhow::Result<()> {
        let Some((control, known)) = self.cluster_names().await? else {
            return Ok(());
        };
        let last = known.images.into_iter().filter(|it| it.nodes.len() <= 1);
        let mut last = Vec::from_iter(last.filter_map(|it| it.image));
        // Nobody pushes to a name without a slash, which would turn into a stranger's image.
        last.retain(|image| image.name.contains('/') && gone.iter().any(|it| image.digest == it.0));
        if last.is_empty() {
            return Ok(());
        }
        // Its name is what keeps an earlier image of a service on two nodes.
        for service in services(&control).await? {
            last.retain(|it| it.name != service.spec.task.container.image.name);
        }
        for image in last {
            forget(&control, &image.name).await?;
        }
        Ok(())
    }

    async fn publish(&self, images: &[Image]) -> anyhow::Result<()> {
        if let Phase::Active(active) = &*self.phase.lock().await {
            active.worker.images_changed();
            if active.manager.is_none() {
                return publish_from_worker(&active.worker, images).await;
            }
        }
        let user_service = self.user_service().await.map_err(anyhow::Error::msg)?;
        let control = ControlClient::new(user_service);
        for image in images {
            put(&control, image.into()).await?;
        }
        Ok(())
    }
}

/// Waits briefly for a removal of names from the cluster.
pub(super) async fn within_untag_timeout<T>(
    removal: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let removed = tokio::time::timeout(UNTAG_TIMEOUT, removal).await;
    removed.context("the leader does not respond").flatten()
}

async fn services(control: &Control) -> anyhow::Result<Vec<Service>> {
    let listed = crate::call::on_leader(|| {
        let mut control = control.clone().max_decoding_message_size(usize::MAX);
        async move {
            control
                .list_services(wire::ListServicesRequest::default())
                .await
        }
    });
    let entries = listed.await?.services.into_iter();
    entries
        .map(|entry| Ok(wire::message(entry.service, "service")?))
        .collect()
}

async fn put(control: &Control, image: wire::Image) -> anyhow::Result<()> {
    let message = wire::PutImageRequest {
        request: RequestId::new(rand::random()).to_bytes(),
        image: Some(image),
    };
    crate::call::on_leader(|| {
        let (mut control, message) = (control.clone(), message.clone());
        async move { control.put_image(message).await }
    })
    .await?;
    Ok(())
}

async fn forget(control: &Control, name: &str) -> anyhow::Result<()> {
    let message = wire::ForgetImageRequest {
        request: RequestId::new(rand::random()).to_bytes(),
        name: name.to_owned(),
    };
    crate::call::on_leader(|| {
        let (mut control, message) = (control.clone(), message.clone());
        async move { control.forget_image(message).await }
    })
    .await?;
    Ok(())
}

async fn publish_from_worker(worker: &Worker, images: &[Image]) -> anyhow::Result<()> {
    for image in images {
        let request = RequestId::new(rand::random());
        crate::call::on_leader(|| worker.name_image(request, image)).await?;
    }
    Ok(())
}

/// Returns one image per name, or a single unnamed image if there are no names.
fn images(loaded: &Loaded) -> Vec<Image> {
    let image = |name: &str| Image {
        name: name.to_owned(),
        digest: loaded.digest,
        size: loaded.size,
        named_by: None,
    };
    if loaded.names.is_empty() {
        return vec![image("")];
    }
    loaded.names.iter().map(|name| image(name)).collect()
}
