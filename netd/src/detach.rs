//! Detaches a container from its networks.
//!
//! Traffic to it stops at once. Its devices are destroyed with its namespace, which the kernel cleans up asynchronously
//! in batches. Deleting each device here would hold the kernel's RTNL lock for about 30 ms and block every other task.

use skep_proto::ids::TaskId;

use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::{self, EGRESS_BRIDGE, Ns, network_ns, task_ns};
use crate::publish;
use crate::reconcile::{Acks, Inner, Netd};
use crate::record::{self, Record};
use crate::step::{Forwarding, Neighbour, Step};

impl<K: Kernel> Netd<K> {
    /// Detaches a task from its networks and unpins its namespace. Succeeds if the task is not attached.
    ///
    /// # Errors
    /// Fails on a kernel error.
    pub async fn detach(&self, task: TaskId) -> Result<(), NetError> {
        let mut inner = self.inner.lock().await;
        self.take_off(&mut inner, task).await
    }

    pub(crate) async fn take_off(&self, inner: &mut Inner, task: TaskId) -> Result<(), NetError> {
        let failed = |source| NetError::Detach { task, source };
        let ns = task_ns(&task.to_string());
        drop(self.take_dns_sockets(task));
        let cut = match inner.tasks.remove(&task) {
            Some(attached) => self.cut(task, &attached.record).await,
            None => self.clear(task).await,
        };
        self.reselect_backends(inner).await;
        cut.map_err(failed)?;
        self.kernel.remove_namespace(&ns).await.map_err(failed)?;
        record::remove(&self.config.records, task)?;
        let current = self.view.borrow().clone();
        if let Some(current) = current {
            self.program_node(inner, &current.view).await?;
            self.published
                .open(&publish::wanted(&current.view, &inner.tasks))
                .await;
            self.remove_unused(inner, &current.view, &mut Acks::default())
                .await;
        }
        Ok(())
    }

    /// Stops all forwarding to the task, even if a process still holds its namespace.
    async fn cut(&self, task: TaskId, record: &Record) -> Result<(), KernelError> {
        let text = task.to_string();
        if let Some(address) = record.way_out {
            let port = names::egress_port_of_task(&text);
            let steps = vec![
                Step::DropNeighbour(Neighbour::container(EGRESS_BRIDGE, address)),
                Step::DropForwarding(Forwarding::to_container(&port, address)),
            ];
            self.run_while_there(&Ns::Host, steps).await?;
        }
        let port = names::port_of_task(&text);
        let pinned = self.kernel.namespaces().await?;
        for endpoint in &record.plugs {
            let ns = network_ns(&endpoint.network.to_string());
            if !matches!(&ns, Ns::Named(file) if pinned.contains(file)) {
                continue;
            }
            let entry = Forwarding::to_container(&port, endpoint.address.addr());
            self.run_while_there(&ns, vec![Step::DropForwarding(entry)])
                .await?;
        }
        Ok(())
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
            done => done,
        }
    }

    /// Removes the leftovers of an unfinished attachment.
    async fn clear(&self, task: TaskId) -> Result<(), KernelError> {
        let text = task.to_string();
        let port = Step::DeleteLink {
            name: names::port_of_task(&text),
        };
        for file in self.kernel.namespaces().await? {
            if names::network_of_ns(&file).is_some() {
                self.kernel
                    .run(&Ns::Named(file), vec![port.clone()])
                    .await?;
            }
        }
        let exit = Step::DeleteLink {
            name: names::egress_port_of_task(&text),
        };
        self.kernel.run(&Ns::Host, vec![exit]).await
    }
}
