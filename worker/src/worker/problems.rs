//! The worker's part in reporting the problems of its machine.

use skep_proto::host_problem::HostProblems;
use skep_runtime::cgroup::MemoryPressure;

use super::Worker;

impl Worker {
    /// Tells managers which problems this machine has now, in place of those among the configured labels.
    pub fn set_problems(&self, problems: HostProblems) {
        self.outbox.set_problems(problems);
    }

    /// Tells managers which ports this machine's firewall closes.
    pub fn set_firewall(&self, filter: skep_proto::firewall::Firewall) {
        self.outbox.set_firewall(filter);
    }

    /// Tells managers whether this machine lacks memory.
    pub fn set_memory_pressure(&self, pressure: Option<MemoryPressure>) {
        self.outbox.set_memory_pressure(pressure);
    }

    /// Returns the UDP port of the overlay networks, once a manager has named it.
    pub fn data_path_port(&self) -> Option<u16> {
        let assignment = self.agent.assignment().borrow().clone()?;
        Some(assignment.view.data_path_port).filter(|port| *port != 0)
    }
}
