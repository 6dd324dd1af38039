//! Warns of a `VOLUME` of an image, whose data the next task does not get.
//!
//! Managers do not know an image's volumes when they accept a spec, so a node is asked once the tasks run.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_client::{Client, rpc};
use skep_proto::ids::ServiceId;
use skep_proto::rollout::{Request, RequestKind};
use skep_proto::spec::{Mount, MountSource, ServiceSpec};
use skep_proto::wire;

use super::{RolloutResult, Snapshot};

/// The result is known by now, so a node that does not respond must not hold it up for long.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Follows the snapshots of one rollout, and returns the warnings at its end.
#[derive(Debug)]
pub struct ImageVolumeCheck {
    request: Request,
    service: Option<(ServiceId, Arc<ServiceSpec>)>,
    /// The request has replaced tasks.
    is_update: bool,
}

impl ImageVolumeCheck {
    /// Creates the check for a request.
    pub fn new(request: Request) -> Self {
        Self {
            request,
            service: None,
            is_update: false,
        }
    }

    /// Notes the spec that is being rolled out.
    pub fn observe(&mut self, snapshot: &Snapshot) {
        let service = &snapshot.service;
        self.service = Some((service.id, service.spec.clone()));
        self.is_update =
            (service.update.as_ref()).is_some_and(|update| update.to == service.revision);
    }

    /// Returns the warnings about a rollout that has ended. There are none if no node can be asked.
    pub fn warnings<'a>(
        &'a self,
        client: &'a Client,
        result: &'a RolloutResult,
    ) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let has_new_tasks = self.request.kind == RequestKind::Change
                && matches!(result, RolloutResult::Converged | RolloutResult::Canary(_));
            let Some((id, spec)) = self.service.as_ref().filter(|_| has_new_tasks) else {
                return Vec::new();
            };
            let mounts = &spec.task.container.mounts;
            if !(self.is_update || mounts.iter().any(keeps_data)) {
                return Vec::new();
            }

            let call = client.once().call(
                rpc::ANONYMOUS_VOLUMES,
                &wire::AnonymousVolumesRequest {
                    service: id.to_string(),
                },
            );
            let Ok(Ok(response)) = tokio::time::timeout(TIMEOUT, call).await else {
                return Vec::new();
            };
            let targets = response.targets.iter();
            targets
                .filter_map(|target| warning(&spec.name, mounts, target, self.is_update))
                .collect()
        })
    }
}

fn keeps_data(mount: &Mount) -> bool {
    let outlives_task = match &mount.source {
        MountSource::Volume(volume) => volume.name.is_some(),
        MountSource::Bind { .. } => true,
        MountSource::Tmpfs { .. } => false,
    };
    outlives_task && !mount.read_only
}

/// Returns the warning about the anonymous volume at `target`, if it may surprise the user.
fn warning(service: &str, mounts: &[Mount], target: &str, is_update: bool) -> Option<String> {
    let path = Path::new(target);
    // The user has asked for this one.
    if mounts.iter().any(|mount| path == Path::new(&mount.target)) {
        return None;
    }

    let above = mounts
        .iter()
        .find(|mount| keeps_data(mount) && path.starts_with(&mount.target));
    let problem = match above {
        Some(mount) => format!("is not part of the mount at {}", mount.target),
        // The mount may be meant for this data, and the first update would already lose it.
        None if is_update || mounts.iter().any(keeps_data) => "is an anonymous volume".to_owned(),
        None => return None,
    };
    Some(format!(
        "the VOLUME {target} of the image of {service} {problem}, so each new task starts without the data there. To \
         keep that data, mount a named volume at {target}"
    ))
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::VolumeUse;

    use super::*;

    #[test]
    fn a_volume_that_a_mount_misses_or_an_update_empties_is_named() {
        let mount = |name: Option<&str>, target: &str| Mount {
            source: MountSource::Volume(VolumeUse {
                name: name.map(str::to_owned),
                ..VolumeUse::default()
            }),
            target: target.to_owned(),
            read_only: false,
        };
        let mounts = [mount(Some("rows"), "/db"), mount(None, "/db/tmp")];

        for (target, is_update, expected) in [
            ("/db/data", false, Some("not part of the mount at /db,")),
            ("/db/tmp", true, None),
            ("/dbx", false, Some("is an anonymous volume")),
            ("/dbx", true, Some("is an anonymous volume")),
        ] {
            let text = warning("db", &mounts, target, is_update);
            assert_eq!(text.is_some(), expected.is_some(), "{target}: {text:?}");
            assert!(
                text.zip(expected)
                    .is_none_or(|(text, words)| text.contains(words))
            );
        }
        assert_eq!(warning("db", &mounts[1..], "/dbx", false), None);
    }
}
