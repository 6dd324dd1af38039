//! Applies the limits to the bundle of a step. Pure.

use serde_json::{Value, json};
use skep_runtime::bundle::{Bundle, ContainerPlan};

use super::Limits;

/// Reads the fields that are set as a part of an OCI configuration.
fn part<T: serde::de::DeserializeOwned>(mut fields: Value) -> Result<T, String> {
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| *value != 0 && *value != "");
    }
    serde_json::from_value(fields).map_err(|error| format!("a limit is invalid: {error}"))
}

impl Limits {
    /// Returns the bundle of a step with these limits.
    pub(crate) fn bundle(&self, mut plan: ContainerPlan) -> Result<Bundle, String> {
        if self.memory_swap > 0 && !(1..=self.memory_swap.unsigned_abs()).contains(&self.memory) {
            return Err(
                "the limit on memory plus swap needs a memory limit that is not higher".to_owned(),
            );
        }
        if self.shm_size > 0 {
            plan.shm_bytes = self.shm_size;
        }
        for limit in &self.ulimits {
            let [soft, hard] =
                [limit.soft, limit.hard].map(|it| u64::try_from(it).unwrap_or(u64::MAX));
            let kind = format!("RLIMIT_{}", limit.name.to_ascii_uppercase());
            let read = serde_json::from_value(json!({ "type": kind, "soft": soft, "hard": hard }));
            plan.rlimits
                .push(read.map_err(|_| format!("unknown ulimit {}", limit.name))?);
        }
        let mut bundle = plan.bundle();
        let mut linux = bundle.spec.linux().clone().unwrap_or_default();
        let mut resources = linux.resources().clone().unwrap_or_default();
        resources.set_memory(Some(part(
            json!({ "limit": self.memory, "swap": self.memory_swap }),
        )?));
        resources.set_cpu(Some(part(json!({
            "shares": self.cpu_shares, "period": self.cpu_period, "quota": self.cpu_quota,
            "cpus": self.cpuset_cpus, "mems": self.cpuset_mems,
        }))?));
        linux.set_resources(Some(resources));
        bundle.spec.set_linux(Some(linux));
        Ok(bundle)
    }
}
