//! The keys whose values are numbers, keywords or names, and so never contain a dollar sign. Pure.

/// The keys of a service below which no value is free text.
const OF_SERVICE: &[&str] = &[
    "cpu_period",
    "cpu_quota",
    "cpu_shares",
    "cpus",
    "cpuset",
    "dns",
    "image",
    "init",
    "mem_limit",
    "mem_reservation",
    "mem_swappiness",
    "memswap_limit",
    "oom_kill_disable",
    "oom_score_adj",
    "pids_limit",
    "platform",
    "ports",
    "privileged",
    "read_only",
    "restart",
    "scale",
    "shm_size",
    "stop_grace_period",
    "stop_signal",
    "tty",
    "ulimits",
];

/// Whether the values at `path`, a list of keys from the top of a file, cannot be free text.
pub fn is_typed(path: &[&str]) -> bool {
    match path {
        [.., "discrete_resource_spec", "kind"] => false,
        ["services", _, "deploy", key, ..] => !matches!(*key, "labels" | "placement"),
        ["services", _, "healthcheck", key, ..] => *key != "test",
        ["services", _, key, ..] => OF_SERVICE.contains(key),
        ["networks", _, "ipam", ..]
        | ["networks" | "volumes" | "secrets" | "configs", _, "name"] => true,
        _ => false,
    }
}
