//! `skep stack rm --volumes`: finds the volumes of a stack on all nodes, and deletes them.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::Duration;

use anyhow::ensure;
use skep_client::{Code, rpc};
use skep_deploy::stack::{NAMESPACE, apply};
use skep_proto::backup::is_bind;
use skep_proto::glob;
use skep_proto::ids::NodeId;
use skep_proto::service::Service;
use skep_proto::spec::{MountSource, ServiceSpec};
use skep_proto::wire::{self, CopyStatus};
use tokio::time::{Instant, sleep};

use crate::commands::client::Client;
use crate::commands::image::local::confirm;
use crate::output;

/// A node refuses while the tasks are stopping. They get their grace period and this.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The copies that go with a stack.
pub(super) struct StackVolumes {
    copies: Vec<wire::VolumeCopy>,
    longest_stop: Duration,
}

/// Returns a name with `*` for each template, such as `{{.Task.Slot}}`.
fn pattern(name: &str) -> String {
    let parts = name
        .split("{{")
        .map(|part| part.split_once("}}").map_or(part, |(_, rest)| rest));
    Vec::from_iter(parts).join("*")
}

/// Returns the volumes that the stack has declared or that are anonymous, unless another service uses one of their copies.
fn own_names(specs: &[ServiceSpec], copies: &[wire::VolumeCopy]) -> BTreeSet<String> {
    let is_own = |user: &wire::VolumeUser| {
        let service = user.name.rsplit_once('.').map(|(service, _)| service);
        specs
            .iter()
            .any(|spec| spec.name == user.name || Some(&*spec.name) == service)
    };
    // An external volume has no label.
    let mounts = specs.iter().flat_map(|spec| &spec.task.container.mounts);
    let declared = Vec::from_iter(mounts.filter_map(|mount| match &mount.source {
        MountSource::Volume(volume) if volume.labels.contains_key(NAMESPACE) => {
            volume.name.as_deref()
        }
        _ => None,
    }));

    let mut names = BTreeSet::new();
    for copy in copies.iter().filter(|copy| !is_bind(&copy.name)) {
        let matches = |name: &&str| glob::matches(&pattern(name), &copy.name);
        let is_used =
            copy.users.iter().any(is_own) && (copy.is_anonymous || declared.iter().any(matches));
        if is_used || declared.contains(&&*copy.name) {
            names.insert(copy.name.clone());
        }
    }
    for copy in copies.iter().filter(|copy| !copy.users.iter().all(is_own)) {
        if names.remove(&copy.name) {
            output::notice(&format!(
                "Volume {} stays, because a service outside the stack has used it.",
                copy.name
            ));
        }
    }
    names
}

impl StackVolumes {
    /// Lists the volumes, and in a terminal asks before anything is removed.
    pub(super) async fn confirm(client: &Client, stack: &str) -> anyhow::Result<Self> {
        let mut specs = Vec::new();
        for entry in apply::services(client, Some(stack)).await? {
            let service: Service = wire::message(entry.service, "service")?;
            specs.push(ServiceSpec::clone(&service.spec));
        }
        let mut copies = client.query(rpc::LIST_COPIES).await?.copies;
        let names = own_names(&specs, &copies);
        // A standby copy ends with its service.
        copies.retain(|copy| {
            names.contains(&copy.name)
                && !matches!(copy.status(), CopyStatus::Standby | CopyStatus::Lost)
        });

        for copy in &copies {
            let (name, node) = (&copy.name, &copy.node);
            ensure!(
                !copy.node_down,
                "cannot delete volume {name}, because node {node} is down; try again later, or without --volumes"
            );
            output::notice(&format!(
                "This deletes volume {name} on {node}, with its data."
            ));
        }
        let asks = !copies.is_empty() && std::io::stdin().is_terminal();
        ensure!(
            !asks || confirm("Are you sure? [y/N] ")?,
            "stack {stack} was not removed"
        );

        let stops = specs.iter().map(|spec| spec.task.container.stop_grace);
        Ok(Self {
            copies,
            longest_stop: stops.max().unwrap_or_default(),
        })
    }

    /// Deletes them once the stack is removed. Tries each, and fails if one is left.
    pub(super) async fn delete(&self, client: &Client) -> anyhow::Result<()> {
        let started = Instant::now();
        let mut left = Vec::new();
        for copy in &self.copies {
            let (name, node) = (&copy.name, &copy.node);
            output::line(&format!("Removing volume {name} on {node}"))?;
            let request = wire::RemoveCopyRequest {
                name: name.clone(),
                node: wire::id::<NodeId>(&copy.node_id, "node_id")?.to_string(),
            };
            while let Err(error) = client.call(rpc::REMOVE_COPY, &request).await {
                let is_late = started.elapsed() > self.longest_stop.saturating_add(STOP_TIMEOUT);
                match error.code {
                    Code::NotFound => break,
                    Code::FailedPrecondition | Code::Aborted if !is_late => {
                        sleep(RETRY_INTERVAL).await
                    }
                    _ => {
                        output::notice(&format!("Error: volume {name} on {node}: {error}"));
                        left.push(format!("skep volume rm {name} --node {node}"));
                        break;
                    }
                }
            }
        }
        ensure!(
            left.is_empty(),
            "the stack is removed, but volumes are left; to delete them: {}",
            left.join("; ")
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, Mount, TaskSpec, VolumeUse};

    use super::*;

    #[test]
    fn only_volumes_that_the_stack_has_declared_and_used_alone_are_its_own() {
        let mut container = ContainerSpec::new("db");
        for (name, is_external) in [
            ("pr_rows", false),
            ("pr_lent", false),
            ("pr_{{.Task.Slot}}", false),
            ("uploads", true),
        ] {
            let label = (!is_external).then(|| (NAMESPACE.to_owned(), "pr".to_owned()));
            container.mounts.push(Mount {
                source: MountSource::Volume(VolumeUse {
                    name: Some(name.to_owned()),
                    labels: label.into_iter().collect(),
                    ..VolumeUse::default()
                }),
                target: format!("/{name}"),
                read_only: false,
            });
        }
        let specs = [ServiceSpec::new("pr_db", TaskSpec::new(container))];
        let copies = [
            ("pr_rows", &[][..]),
            ("pr_1", &["pr_db.1"]),
            ("pr_eu_rows", &[]),
            ("pr_lent", &["pr_db.1"]),
            ("pr_lent", &["blog_web.1"]),
            ("uploads", &["pr_db.1"]),
            ("/srv", &["pr_db.1"]),
            ("0a1b", &["pr_db.1"]),
            ("0a1c", &["blog_web.1"]),
        ];
        let copies = copies.map(|(name, users)| wire::VolumeCopy {
            name: name.to_owned(),
            is_anonymous: name.starts_with('0'),
            users: Vec::from_iter(users.iter().map(|name| wire::VolumeUser {
                name: (*name).to_owned(),
                ..Default::default()
            })),
            ..Default::default()
        });
        assert_eq!(
            Vec::from_iter(own_names(&specs, &copies)),
            ["0a1b", "pr_1", "pr_rows"]
        );
    }
}
