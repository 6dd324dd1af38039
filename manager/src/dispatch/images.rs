//! Registers the names of images loaded on a worker. A worker can redefine only a name of its own that no service uses,
//! and define none that belongs to a registry; if a registry resolves such a name, the registry wins (`api/images`).

use std::sync::Arc;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::image::Image;
use tonic::Status;

use super::Dispatch;
use crate::state::{Answer, ApplyError, Change, State};

/// Maximum length of a name in bytes: more than a registry host, path and tag together.
const MAX_NAME_LEN: usize = 1024;

/// Commits the name of an image that the node `worker` has.
pub async fn name_image(
    dispatch: &Dispatch,
    request: RequestId,
    image: Image,
    worker: NodeId,
) -> Result<(), Status> {
    if image.name.len() > MAX_NAME_LEN {
        return Err(Status::invalid_argument(format!(
            "an image name can have at most {MAX_NAME_LEN} bytes"
        )));
    }
    let _turn = dispatch.store.image_names.lock().await;
    let read = dispatch.store.read().await;
    let state = read.map_err(|error| Status::unavailable(error.to_string()))?;
    if state.answered(request).is_some() {
        return Ok(());
    }
    let old = state.image(&image.name);
    match old {
        Some(old) if old.digest == image.digest => return Ok(()),
        Some(old) if !may_reassign(&state, old, worker) => {
            return Err(Status::already_exists(format!(
                "{} is already the name of another image, and a worker can reassign only its own names that no service \
                 uses: use another name, or load it on a manager",
                image.name
            )));
        }
        _ if is_of_registry(&state, &image.name) => {
            return Err(Status::permission_denied(format!(
                "services run {} from its registry, and a worker cannot define other tags of it: load {} on a \
                 manager, or use another name",
                repository(&image.name),
                image.name
            )));
        }
        _ => {}
    }
    let image = Image {
        named_by: Some(worker),
        ..image
    };
    let response = Answer::Image(image.digest);
    let mut changes = Vec::from_iter(old.map(|old| Change::DeleteImage {
        name: old.name.clone(),
    }));
    changes.push(Change::PutImage(Arc::new(image)));
    let outcome = dispatch
        .store
        .command(request, response, changes)
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    match outcome.dropped.first().map(|dropped| &dropped.reason) {
        None => Ok(()),
        Some(full @ ApplyError::TooMany { .. }) => Err(Status::resource_exhausted(format!(
            "{full}, on a manager: skep image rm NAME"
        ))),
        Some(_) => Err(Status::unavailable(
            "the cluster state changed concurrently; try again",
        )),
    }
}

/// Whether a name follows a worker's new image. Otherwise a first deploy would get the first build while its registry is down.
fn may_reassign(state: &State, old: &Image, worker: NodeId) -> bool {
    let mut specs = state.services().flat_map(|service| {
        let earlier = service.history.iter().map(|revision| &revision.spec);
        earlier.chain([&service.spec])
    });
    old.named_by == Some(worker) && specs.all(|spec| spec.task.container.image.name != old.name)
}

/// Whether services run another tag of this repository that a registry resolved. A compromised worker could otherwise
/// register the next tag before it is published, and the whole cluster would run that worker's image.
fn is_of_registry(state: &State, name: &str) -> bool {
    state.services().any(|service| {
        let image = &service.spec.task.container.image;
        let here = state.image(&image.name);
        // The registry may have resolved a worker's name to a different digest.
        let is_it = |it: &Arc<Image>| it.named_by.is_none() || image.digest == Some(it.digest);
        repository(&image.name) == repository(name)
            && image.digest.is_some()
            && !here.is_some_and(is_it)
    })
}

/// Returns a familiar name without its tag.
fn repository(name: &str) -> &str {
    name.rsplit_once(':')
        .map_or(name, |(repository, _)| repository)
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::ServiceId;
    use skep_proto::image::Digest;
    use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};

    use super::*;
    use crate::builders;
    use crate::state::{Entry, MAX_IMAGE_NAMES};

    const IMAGE: Digest = Digest([1; 32]);
    const WORKER: NodeId = NodeId::new(1);

    /// A service that runs `image`.
    fn service(image: &str) -> Change {
        let mut container = ContainerSpec::new(image);
        container.image.digest = Some(IMAGE);
        let spec = ServiceSpec::new("web", TaskSpec::new(container));
        Change::PutService(Arc::new(builders::service(ServiceId::new(1), spec)))
    }

    fn image(name: &str, digest: Digest, named_by: Option<NodeId>) -> Image {
        Image {
            name: name.to_owned(),
            digest,
            size: 1,
            named_by,
        }
    }

    fn check(image: Option<Image>, name: &str, expected: bool) {
        let given = format!("{image:?}");
        let mut changes = vec![service("r.io:5000/web:1")];
        changes.extend(image.map(|image| Change::PutImage(Arc::new(image))));
        let mut state = State::default();
        let entry = Entry {
            changes,
            ..Entry::default()
        };
        state.apply(1, &entry);
        assert_eq!(state.services().count(), 1);
        assert_eq!(is_of_registry(&state, name), expected, "{given} {name}");
    }

    #[test]
    fn a_worker_cannot_retag_a_registry_image() {
        check(None, "r.io:5000/web:2", true);
        check(None, "r.io:5000/other:2", false);
        check(None, "web:2", false);
        // The cluster was given that one, as it may be given others.
        let web = |digest, worker| Some(image("r.io:5000/web:1", digest, worker));
        check(web(IMAGE, None), "r.io:5000/web:2", false);
        check(web(IMAGE, Some(WORKER)), "r.io:5000/web:2", false);
        check(web(Digest([2; 32]), Some(WORKER)), "r.io:5000/web:2", true);
    }

    #[test]
    fn a_worker_reassigns_only_its_own_unused_names() {
        let mut state = State::default();
        let entry = Entry {
            changes: vec![service("used:1")],
            ..Entry::default()
        };
        state.apply(1, &entry);

        for (name, named_by, expected) in [
            ("free:1", Some(WORKER), true),
            ("used:1", Some(WORKER), false),
            ("free:1", Some(NodeId::new(2)), false),
            ("free:1", None, false),
        ] {
            let old = image(name, IMAGE, named_by);
            assert_eq!(may_reassign(&state, &old, WORKER), expected, "{old:?}");
        }
    }

    #[test]
    fn a_worker_adds_only_new_image_names_up_to_a_limit() {
        let mut state = State::default();
        let mut fits = |name: &str, worker| {
            let image = Arc::new(image(name, IMAGE, worker));
            let entry = Entry {
                changes: vec![Change::PutImage(image)],
                ..Entry::default()
            };
            state.apply(1, &entry).is_fully_applied()
        };
        for number in 0..MAX_IMAGE_NAMES {
            assert!(fits(&format!("app:{number}"), Some(WORKER)));
        }
        let another = Some(NodeId::new(2));
        assert!(!fits("more:1", Some(WORKER)));
        assert!(fits("more:1", another));
        assert!(!fits("app:1", another), "it is there");
        assert!(fits("app:1", None), "a manager may say what it means now");
    }
}
