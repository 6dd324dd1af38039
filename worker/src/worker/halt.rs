//! Stops this node's containers because the machine shuts down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_proto::ids::TaskId;
use skep_proto::spec::STOP_GRACE;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Worker;
use skep_proto::error::with_causes;
use skep_runtime::runtime::Container;

impl Worker {
    /// Watches for a reboot drill. The value is how long the daemon is to stay away after it has stopped as in a shutdown.
    pub fn reboot_drills(&self) -> watch::Receiver<Option<Duration>> {
        self.drills.reboots()
    }

    /// Stops the tasks as a drain does: they are withdrawn from all nodes before they get their stop signal. No task starts
    /// afterwards. It ends in bounded time, also without a leader.
    pub fn stop_tasks(&self) -> BoxFuture<'static, ()> {
        let containers = self.containers().tasks();
        let grace = containers.iter().map(|it| self.grace_of(it)).max();
        let agent = Arc::clone(&self.agent);
        Box::pin(async move { agent.stop_tasks(grace.unwrap_or_default()).await })
    }

    /// Stops the containers that [`Self::stop_tasks`] has left, each with its stop signal and grace period, and then itself.
    ///
    /// Managers are not asked to wait for the daemon: once the session ends they route no traffic here, and other nodes take
    /// over the tasks. Tasks on a block device therefore stop and unmount it first, while the session lasts. So do fenced
    /// tasks, whose leases end with it. No exit is
    /// reported, since no container ends by itself.
    pub async fn halt(self) {
        self.agent.stop().await;
        let exec = self.agent.exec();
        let on_disk = exec.on_block_devices().await;
        let assignment = self.agent.assignment().borrow().clone().unwrap_or_default();
        let is_fenced = |task| assignment.tasks.get(&task).is_some_and(|it| it.spec.fenced);
        let containers = self.containers().tasks().into_iter();
        let (first, rest) = containers.partition(|it| {
            task_of(it).is_some_and(|task| on_disk.contains(&task) || is_fenced(task))
        });
        self.interrupt(first).await;
        self.session.abort();
        self.interrupt(rest).await;
        self.shutdown().await;
    }

    async fn interrupt(&self, containers: Vec<Container>) {
        let mut stopping = JoinSet::new();
        for container in containers {
            let (grace, agent) = (self.grace_of(&container), Arc::clone(&self.agent));
            stopping.spawn(async move {
                if let Err(error) = container.interrupt(grace).await {
                    let error = with_causes(&error);
                    tracing::warn!(
                        error,
                        "cannot stop a container before the machine shuts down"
                    );
                } else if let Some(task) = task_of(&container)
                    && let Err(error) = agent.exec().unmount(task).await
                {
                    tracing::warn!(task.id = %task, %error, "a volume stays mounted");
                }
            });
        }
        while stopping.join_next().await.is_some() {}
    }

    /// A container's stop grace period. Records of earlier releases lack it; the assignment has it then.
    pub(super) fn grace_of(&self, container: &Container) -> Duration {
        let assigned = || {
            let assignment = self.agent.assignment().borrow().clone()?;
            let task = assignment.tasks.get(&task_of(container)?)?;
            Some(task.spec.container.stop_grace)
        };
        let grace = container.stop_grace().or_else(assigned);
        grace.unwrap_or(STOP_GRACE)
    }
}

fn task_of(container: &Container) -> Option<TaskId> {
    container.id().parse().ok()
}
