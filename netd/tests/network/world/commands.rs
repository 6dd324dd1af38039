//! Runs the administrator's tools in the namespaces of a test, and the repair loop of its nodes.

use std::path::{Path, PathBuf};

use skep_netd::names::{Ns, network_ns, task_ns};
use skep_netd::{Changes, Kernel, Repairs};
use skep_proto::ids::NetworkId;

use super::{World, task_id};

/// Runs a shell script in the network namespace at `path`, and returns its output.
async fn script_in(path: &Path, script: &str) -> Result<String, String> {
    let mut command = tokio::process::Command::new("nsenter");
    command.arg(format!("--net={}", path.display()));
    let output = command.args(["sh", "-ec", script]).output().await.unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(format!(
            "{script}: {}",
            String::from_utf8_lossy(&output.stderr)
        )),
    }
}

impl World {
    /// Runs a script on `hub`, `client` or `node-N`.
    pub async fn on(&self, machine: &str, script: &str) -> String {
        let path = self.router.path_of(&Ns::Named(machine.to_owned()));
        script_in(&path, script).await.unwrap()
    }

    /// Runs a script in the namespace at `path`.
    pub async fn inside(&self, path: &Path, script: &str) -> String {
        script_in(path, script).await.unwrap()
    }

    pub fn task_path(&self, task: u8) -> PathBuf {
        self.kernel_of(task)
            .path_of(&task_ns(&task_id(task).to_string()))
    }

    pub fn network_path(&self, node: usize, network: NetworkId) -> PathBuf {
        self.nodes[node]
            .kernel
            .path_of(&network_ns(&network.to_string()))
    }

    /// Checks every namespace of a node once.
    pub async fn check_all(&self, node: usize) -> Repairs {
        let all = Changes {
            all: true,
            ..Changes::default()
        };
        self.nodes[node].netd.repair(all).await
    }
}
