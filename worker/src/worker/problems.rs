//! The worker's part in reporting the problems of its machine.

use skep_proto::host_problem::HostProblems;

use super::Worker;

impl Worker {
    /// Tells managers which problems this machine has now, in place of those among the configured labels.
    pub fn set_problems(&self, problems: HostProblems) {
        self.outbox.set_problems(problems);
    }

    /// Returns the UDP port of the overlay networks, once a manager has named it.
    pub fn data_path_port(&self) -> Option<u16> {
        let assignment = self.agent.assignment().borrow().clone()?;
        Some(assignment.view.data_path_port).filter(|port| *port != 0)
    }
}
