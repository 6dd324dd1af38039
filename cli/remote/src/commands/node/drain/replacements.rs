//! Judges the tasks that replace those of a drained node, as an update judges its new tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::bail;
use skep_client::{Code, rpc};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;

use super::{Slots, slot, tasks};
use crate::commands::client::Client;

#[derive(Default)]
pub(super) struct Replacements {
    /// The slots whose move is not over.
    moving: Slots,
    /// The name and the monitor time of their services.
    services: BTreeMap<ServiceId, (String, Duration)>,
    /// The tasks that had ended or ran before the drain.
    earlier: BTreeSet<TaskId>,
    running_since: BTreeMap<TaskId, Instant>,
    /// The tasks that had ended at the last poll, and were still wanted.
    unreplaced: BTreeSet<TaskId>,
}

impl Replacements {
    /// Call it before the drain begins.
    pub(super) async fn new(client: &Client, moving: Slots) -> anyhow::Result<Self> {
        let mut new = Self::default();
        for id in BTreeSet::from_iter(moving.iter().map(|(service, _)| *service)) {
            let message = wire::GetRequest {
                reference: id.to_string(),
                read: None,
            };
            let service: Service = match client.call(rpc::GET_SERVICE, &message).await {
                Err(error) if error.code == Code::NotFound => continue,
                entry => wire::message(entry?.service, "service")?,
            };
            let spec = &service.spec;
            new.services
                .insert(id, (spec.name.clone(), spec.update.monitor));
        }
        new.moving = moving;
        let all = new.tasks(client).await?.into_iter();
        let earlier = all.filter(|task| task.status.state >= TaskState::Running);
        new.earlier = earlier.map(|task| task.id).collect();
        Ok(new)
    }

    /// Returns the slots whose move is not over. Those in `here` still have a task on the drained `node`.
    ///
    /// # Errors
    /// Fails if a replacement is not tried again, or has failed on the same node twice: the leader tries the others first.
    /// Also fails if it has not listened in time.
    pub(super) async fn follow(
        &mut self,
        client: &Client,
        node: NodeId,
        here: &Slots,
    ) -> anyhow::Result<&Slots> {
        let mut all = self.tasks(client).await?;
        // A job that has failed on the node was not moved.
        all.retain(|task| task.node != Some(node));

        let mut failed_on = BTreeSet::new();
        let mut arrived = Slots::new();
        let mut awaited = Slots::new();
        let mut overlapping = BTreeSet::new();
        let unreplaced = std::mem::take(&mut self.unreplaced);
        for task in &all {
            let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            let is_wanted = task.desired <= TaskState::Running;
            let is_repeated = has_failed
                && !self.earlier.contains(&task.id)
                && !failed_on.insert((slot(task), task.node));
            // A restart creates the next task at once, even with a delay.
            let is_given_up = is_wanted && unreplaced.contains(&task.id);
            if is_repeated || is_given_up {
                return self.fail(task, is_given_up, here.contains(&slot(task)));
            }
            if is_wanted && self.has_arrived(task) {
                arrived.insert(slot(task));
                if here.contains(&slot(task)) {
                    overlapping.insert(task.service.to_string());
                }
            } else if is_wanted {
                awaited.insert(slot(task));
                if task.status.state.ended() && task.desired == TaskState::Running {
                    self.unreplaced.insert(task.id);
                }
            }
        }
        if !overlapping.is_empty() {
            ensure_not_stalled(client, &overlapping).await?;
        }

        // Beside a replacement that has arrived, an update may have a task that never starts.
        self.moving.retain(|slot| {
            here.contains(slot) || awaited.contains(slot) && !arrived.contains(slot)
        });
        Ok(&self.moving)
    }

    fn has_arrived(&mut self, task: &Task) -> bool {
        match task.status.state {
            TaskState::Running if !self.earlier.contains(&task.id) => {
                let since = self.running_since.entry(task.id);
                let since = since.or_insert_with(Instant::now);
                let service = self.services.get(&task.service);
                service.is_none_or(|(_, monitor)| since.elapsed() >= *monitor)
            }
            TaskState::Running | TaskState::Complete => true,
            _ => false,
        }
    }

    fn fail<T>(&self, task: &Task, is_given_up: bool, has_old: bool) -> anyhow::Result<T> {
        let name = self.services.get(&task.service).map(|(name, _)| &**name);
        let end = match is_given_up {
            true => "failed and is not tried again",
            false => "keeps failing",
        };
        let old = match has_old {
            true => ", so the old task goes on running",
            false => "",
        };
        bail!(
            "the replacement for {}.{} {end}{old}; see: skep task why {}",
            name.unwrap_or_default(),
            task.slot,
            task.id
        )
    }

    /// Lists the tasks of the slots that move.
    async fn tasks(&self, client: &Client) -> anyhow::Result<Vec<Task>> {
        let mut found = Vec::new();
        for service in BTreeSet::from_iter(self.moving.iter().map(|(service, _)| *service)) {
            found.extend(tasks(client, vec![service.to_string()], Vec::new()).await?);
        }
        found.retain(|task| self.moving.contains(&slot(task)));
        Ok(found)
    }
}

/// Only the leader knows how long the tasks of a service may take to listen.
async fn ensure_not_stalled(client: &Client, services: &BTreeSet<String>) -> anyhow::Result<()> {
    let request = wire::GetStatusRequest::default();
    let problems = client
        .call(rpc::GET_CLUSTER_STATUS, &request)
        .await?
        .problems;
    let is_stall =
        |it: &wire::Problem| it.name == "drain-stalled" && services.contains(&it.object_id);
    match problems.into_iter().find(is_stall) {
        Some(it) => bail!("{}; {}: {}", it.cause, it.advice, it.command),
        None => Ok(()),
    }
}
