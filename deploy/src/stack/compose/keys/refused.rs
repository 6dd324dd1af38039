//! The keys that change what runs and that skep cannot apply. Pure.
//!
//! A key that `docker stack` ignores is not here: it has no effect in a Swarm user's file either.

use crate::stack::compose::tree::{Node, Value};

/// A key that stops a deploy.
pub struct Refused {
    /// Its name.
    pub key: &'static str,
    /// The value that asks for what every task has anyway.
    default: &'static str,
    /// The cause and the edit.
    pub advice: &'static str,
}

impl Refused {
    const fn new(key: &'static str, advice: &'static str) -> Self {
        Self {
            key,
            default: "",
            advice,
        }
    }

    const fn unless(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    /// Returns whether a value of the key asks for anything.
    pub fn has_effect(&self, value: &Node) -> bool {
        match &value.value {
            Value::Null => false,
            Value::Text { text, .. } => {
                !text.is_empty() && !text.eq_ignore_ascii_case(self.default)
            }
            Value::List(list) => !list.is_empty(),
            Value::Map(map) => !map.is_empty(),
        }
    }
}

const DEVICES: &str = "remove it, and list the device files under devices";
const REAL_TIME: &str = "tasks get no real-time CPU budget; remove it";
const OUTSIDE: &str =
    "remove it, run that outside the stack, and pass its address under environment";

pub const SERVICE: &[Refused] = &[
    Refused::new("cgroup", "a task has its own cgroup namespace; remove it").unless("private"),
    Refused::new("cpu_rt_period", REAL_TIME).unless("0"),
    Refused::new("cpu_rt_runtime", REAL_TIME).unless("0"),
    Refused::new("device_cgroup_rules", DEVICES),
    Refused::new("gpus", DEVICES),
    Refused::new("models", OUTSIDE),
    Refused::new(
        "pre_start",
        "move its command to a service of its own, and add that to depends_on with condition: service_completed_successfully",
    ),
    Refused::new("provider", OUTSIDE),
    Refused::new("runtime", "a service cannot choose its runtime; remove it").unless("runc"),
    Refused::new(
        "storage_opt",
        "a task's root file system has no options; remove it",
    ),
    Refused::new(
        "use_api_socket",
        "remove it, and mount /var/run/docker.sock under volumes",
    )
    .unless("false"),
    Refused::new("uts", "replace it with hostname: \"{{.Node.Hostname}}\""),
    Refused::new(
        "volumes_from",
        "remove it, and list the same named volumes under volumes of both services",
    ),
];

pub const RESERVED: &[Refused] = &[Refused::new("devices", DEVICES)];

pub const SECRET_OR_CONFIG: &[Refused] = &[Refused::new(
    "driver",
    "remove it, and set file, environment or external: true",
)];
