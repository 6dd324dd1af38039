//! The `Push` call: selects the tags, pushes one after the other, and streams the progress.

use std::sync::Arc;
use std::time::Duration;

use skep_image::StoredImage;
use skep_image::registry::{Pushed, Reference, UploadState, Uploads};
use skep_proto::image::{Digest, RegistryAuth, familiar};
use skep_proto::wire;
use tokio::sync::mpsc;
use tonic::Status;

use super::node::Node;
use super::registry_errors::{Operation, Wording};

/// The interval between progress messages.
pub(crate) const TICK: Duration = Duration::from_millis(100);

type Sender = mpsc::Sender<Result<wire::PushProgress, Status>>;

/// Starts a push, which stops if the client disconnects.
pub(crate) fn start(
    node: Arc<Node>,
    request: wire::PushRequest,
    wording: Wording,
    sender: Sender,
) -> Result<(), Status> {
    let names = node.store().names().into_keys();
    let tags = select(&request.name, request.all_tags, names)?;
    let platform = wording.platform(&request.platform)?;
    let with_image = |(name, target): (String, Reference)| {
        let image = node.image_for(&name, platform.as_ref());
        let image = image.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        Ok::<_, Status>((name, image, target))
    };
    let tags = tags
        .into_iter()
        .map(with_image)
        .collect::<Result<Vec<_>, _>>()?;
    let auth = request.auth.map(RegistryAuth::from);
    tokio::spawn(async move {
        let all = async {
            for (name, image, target) in tags {
                let pushed = push(&node, &name, image, &target, auth.as_ref(), &sender).await;
                pushed.map_err(|error| wording.status(Operation::Push, &error))?;
            }
            Ok::<_, Status>(wire::PushProgress {
                complete: true,
                ..Default::default()
            })
        };
        tokio::select! {
            () = sender.closed() => {}
            last = all => drop(sender.send(last).await),
        }
    });
    Ok(())
}

/// Returns those of this node's image names that a request means.
fn select(
    requested: &str,
    all_tags: bool,
    names: impl Iterator<Item = String>,
) -> Result<Vec<(String, Reference)>, Status> {
    let wanted = Reference::parse(requested);
    let wanted = wanted.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let has_tag = requested
        .rsplit('/')
        .next()
        .is_some_and(|it| it.contains(':'));
    if wanted.digest.is_some() || all_tags && has_tag {
        return Err(Status::invalid_argument(format!(
            "cannot push {requested}: expected NAME[:TAG] without a digest, or NAME alone for all tags"
        )));
    }
    let parsed = names.filter_map(|name| Reference::parse(&name).ok().map(|it| (name, it)));
    let mut found: Vec<_> = parsed.collect();
    found.retain(|(_, it)| {
        (&it.registry, &it.repository) == (&wanted.registry, &wanted.repository)
            && (all_tags || it.tag == wanted.tag)
    });
    if found.is_empty() {
        let name = if all_tags {
            requested.to_owned()
        } else {
            familiar(requested)
        };
        return Err(Status::not_found(format!(
            "no image on this node has the name {name}; give it to one with: skep image tag IMAGE {name}"
        )));
    }
    Ok(found)
}

/// Pushes one tag, and sends the changed layers every [`TICK`].
async fn push(
    node: &Node,
    name: &str,
    image: Arc<StoredImage>,
    target: &Reference,
    auth: Option<&RegistryAuth>,
    sender: &Sender,
) -> anyhow::Result<()> {
    let (progress, mut shown) = (Uploads::default(), Vec::new());
    let mut pushing = std::pin::pin!(async {
        let digest = image.digest;
        let result = node.push_image(image, target, auth, &progress).await?;
        anyhow::Ok(pushed(target, result, node.note_push(name, digest).await))
    });
    let mut tick = tokio::time::interval(TICK);
    loop {
        let (ended, permit) = tokio::select! {
            ended = &mut pushing => (Some(ended), sender.reserve().await.ok()),
            // A slow client misses updates, and does not hold up the uploads.
            _ = tick.tick() => (None, sender.try_reserve().ok()),
        };
        let ended = ended.transpose()?;
        let now = progress.layers();
        if let Some(permit) = permit.filter(|_| ended.is_some() || now != shown) {
            permit.send(Ok(wire::PushProgress {
                layers: now
                    .iter()
                    .filter(|it| !shown.contains(*it))
                    .map(layer)
                    .collect(),
                pushed: ended.clone(),
                complete: false,
            }));
            shown = now;
        }
        if ended.is_some() {
            return Ok(());
        }
    }
}

fn pushed(target: &Reference, pushed: Pushed, about_name: Option<String>) -> wire::PushedTag {
    let warning = pushed.without_index.then(|| {
        format!(
            "tag {} has only this node's platform, and so another digest: the image's other platforms are neither on \
             this node nor in the repository",
            target.tag
        )
    });
    wire::PushedTag {
        tag: target.tag.clone(),
        digest: pushed.digest.0.to_vec(),
        size: pushed.size,
        warning: Vec::from_iter(warning.into_iter().chain(about_name)).join("; "),
    }
}

fn layer((digest, size, state): &(Digest, u64, UploadState)) -> wire::UploadProgress {
    let (phase, sent, source) = match state {
        UploadState::Waiting => (wire::UploadPhase::Waiting, 0, ""),
        UploadState::Uploading(sent) => (wire::UploadPhase::Uploading, *sent, ""),
        UploadState::Retrying => (wire::UploadPhase::Retrying, 0, ""),
        UploadState::Uploaded => (wire::UploadPhase::Uploaded, *size, ""),
        UploadState::Present => (wire::UploadPhase::Present, *size, ""),
        UploadState::Mounted(source) => (wire::UploadPhase::Mounted, *size, source.as_str()),
    };
    wire::UploadProgress {
        digest: digest.0.to_vec(),
        size: *size,
        sent,
        phase: phase.into(),
        mounted_from: source.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::select;

    #[test]
    fn a_push_selects_tags_of_one_repository() {
        let names = [
            "app:1",
            "h:5000/app:1",
            "h:5000/app:latest",
            "h:5000/app2:1",
        ];
        for (requested, all_tags, expected) in [
            ("h:5000/app", false, "h:5000/app:latest"),
            ("h:5000/app", true, "h:5000/app:1 h:5000/app:latest"),
            ("docker.io/library/app:1", false, "app:1"),
            ("h:5000/app:1", true, "InvalidArgument"),
            (&format!("app@sha256:{:064}", 0), false, "InvalidArgument"),
            ("app", false, "NotFound"),
        ] {
            let found = match select(requested, all_tags, names.map(String::from).into_iter()) {
                Ok(found) => found
                    .into_iter()
                    .map(|it| it.0)
                    .collect::<Vec<_>>()
                    .join(" "),
                Err(status) => format!("{:?}", status.code()),
            };
            assert_eq!(found, expected, "{requested}");
        }
    }
}
