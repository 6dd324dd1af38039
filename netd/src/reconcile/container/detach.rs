//! Detaches a container from its networks.
//!
//! Traffic to it stops at once. Its devices are destroyed with its namespace, which the kernel cleans up asynchronously
//! in batches. Deleting each device here would hold the kernel's RTNL lock for about 30 ms and block every other task.
//! That is done only if a connection keeps the namespace alive, as it can for many minutes.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use futures_util::future::join_all;
use parking_lot::MutexGuard;
use skep_proto::ids::TaskId;

use crate::error::NetError;
use crate::kernel::{CONCURRENCY, Kernel, KernelError};
use crate::names::{self, EGRESS_BRIDGE, Ns, network_ns, task_ns};
use crate::reconcile::{Acks, AttachedTask, Inner, Netd, ports};
use crate::record::{self, Record};
use crate::step::{Forwarding, Neighbour, Step};

impl<K: Kernel> Netd<K> {
    /// Detaches a task from its networks and unpins its namespace. Succeeds if the task is not attached.
    ///
    /// # Errors
    /// Fails on a kernel error.
    pub async fn detach(&self, task: TaskId) -> Result<(), NetError> {
        self.leaving().insert(task);
        let mut inner = self.inner.lock().await;
        self.take_off(&mut inner, task).await
    }

    /// Returns the tasks that wait for their turn to be detached. The first of them removes all from the backends, so
    /// that many exits at once do not each change the rules of every container.
    pub(crate) fn leaving(&self) -> MutexGuard<'_, BTreeSet<TaskId>> {
        self.leaving.lock()
    }

    pub(crate) async fn take_off(&self, inner: &mut Inner, task: TaskId) -> Result<(), NetError> {
        let failed = |source| NetError::Detach { task, source };
        let ns = task_ns(&task.to_string());
        drop(self.take_dns_sockets(task));
        self.leaving().remove(&task);
        let attached = inner.remove_task(task);
        inner.unfinished.extend(attached.as_ref().map(|_| task));
        let cut = match attached {
            Some(attached) => match self.cut(inner, task, &attached.record).await {
                Ok(()) if self.has_connections(task, &attached).await => {
                    self.delete_lasting_devices(inner, task, attached.record)
                        .await
                }
                done => done,
            },
            None if inner.unfinished.contains(&task) => self.clear(inner, task).await,
            None => Ok(()),
        };
        self.reselect_backends(inner).await;
        cut.map_err(failed)?;
        self.kernel.remove_namespace(&ns).await.map_err(failed)?;
        record::remove(&self.config.records, task)?;
        inner.unfinished.remove(&task);
        let current = self.view.borrow().clone();
        if let Some(current) = current {
            self.program_node(inner, &current.view).await?;
            self.published
                .open(&ports::wanted(&current.view, &inner.tasks))
                .await;
            self.remove_unused(inner, &current.view, &mut Acks::default())
                .await;
        }
        Ok(())
    }

    /// Stops all forwarding to the task, even if a process still holds its namespace.
    pub(crate) async fn cut(
        &self,
        inner: &Inner,
        task: TaskId,
        record: &Record,
    ) -> Result<(), KernelError> {
        if let Some(egress) = inner.ipv6_egress(record) {
            let entry = Step::DropIpv6Neighbour(egress.neighbour());
            self.run_while_there(&Ns::Host, vec![entry]).await?;
        }
        if let Some(address) = record.way_out {
            let port = record.egress_port(task);
            let steps = vec![
                Step::DropNeighbour(Neighbour::container(EGRESS_BRIDGE, address)),
                Step::DropForwarding(Forwarding::to_container(&port, address)),
            ];
            self.run_while_there(&Ns::Host, steps).await?;
        }
        let endpoints = record.plugs.iter();
        for endpoint in endpoints.filter(|it| inner.pinned.contains(&it.network)) {
            let ns = network_ns(&endpoint.network.to_string());
            let entry = Forwarding::to_container(&endpoint.port(task), endpoint.address.addr());
            self.run_while_there(&ns, vec![Step::DropForwarding(entry)])
                .await?;
        }
        Ok(())
    }

    /// Whether the task's namespace may outlive it.
    async fn has_connections(&self, task: TaskId, attached: &AttachedTask) -> bool {
        let listeners = usize::from(attached.resolver.is_some());
        let sockets = self.kernel.tcp_sockets(&task_ns(&task.to_string())).await;
        !sockets.is_ok_and(|it| it <= listeners)
    }

    /// Deletes the devices of a namespace that outlives its task. They would keep their bridge ports, and a macvlan
    /// device would keep the next task with the same address from starting.
    ///
    /// Concurrent deletions share their waits in the kernel, so this also covers a few tasks that wait for their turn.
    async fn delete_lasting_devices(
        &self,
        inner: &mut Inner,
        task: TaskId,
        record: Record,
    ) -> Result<(), KernelError> {
        let waiting = Vec::from_iter(
            self.leaving()
                .iter()
                .copied()
                .filter(|it| inner.tasks.contains_key(it))
                .take(CONCURRENCY),
        );
        let mut batch = Vec::new();
        for other in waiting {
            if let Some(attached) = inner.tasks.get(&other)
                && self.has_connections(other, attached).await
                && self.cut(inner, other, &attached.record).await.is_ok()
            {
                batch.push((other, attached.record.clone()));
            }
        }
        let others = join_all(batch.iter().map(|it| self.delete_devices(it.0, &it.1)));
        let (own, others) = tokio::join!(self.delete_devices(task, &record), others);
        // One that failed tries again in its own turn.
        for ((other, _), _) in batch.iter().zip(others).filter(|it| it.1.is_ok()) {
            inner.remove_task(*other);
        }
        own
    }

    async fn delete_devices(&self, task: TaskId, record: &Record) -> Result<(), KernelError> {
        let steps = record
            .interfaces(task)
            .map(|(name, ..)| Step::DeleteLink { name });
        self.run_while_there(&task_ns(&task.to_string()), steps.collect())
            .await
    }

    /// Runs steps, and stops without error at the first whose device is gone, either with its namespace or because a
    /// privileged container deleted it.
    pub(crate) async fn run_while_there(
        &self,
        ns: &Ns,
        steps: Vec<Step>,
    ) -> Result<(), KernelError> {
        match self.kernel.run(ns, steps).await {
            Err(error) if error.source.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            // Something else has unpinned the namespace.
            Err(error) if error.source.kind() == ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    /// Removes the leftovers of an unfinished attachment.
    async fn clear(&self, inner: &Inner, task: TaskId) -> Result<(), KernelError> {
        let text = task.to_string();
        let port = Step::DeleteLink {
            name: names::port_of_task(&text),
        };
        for network in &inner.pinned {
            let ns = network_ns(&network.to_string());
            self.run_while_there(&ns, vec![port.clone()]).await?;
        }
        let exits = [
            names::egress_port_of_task(&text),
            names::open_port_of_task(&text),
        ];
        let steps = exits.map(|name| Step::DeleteLink { name });
        self.kernel.run(&Ns::Host, steps.into()).await
    }
}
