//! The keys of each map in a compose file. Pure.

use super::ValueSchema::{Listed, Map, Named, Value};
use super::{MapSchema, refused};

/// The top level of a file.
pub const FILE: MapSchema = MapSchema {
    applies: &[
        ("version", Value),
        ("name", Value),
        ("include", Listed(&INCLUDE)),
        ("services", Named(&SERVICE)),
        ("networks", Named(&NETWORK)),
        ("volumes", Named(&VOLUME)),
        ("secrets", Named(&SECRET_OR_CONFIG)),
        ("configs", Named(&SECRET_OR_CONFIG)),
        ("x-skep", Map(&STACK_EXTENSION)),
    ],
    ignored: &["models"],
    refused: &[],
};

/// The options that apply to all services with data.
const STACK_EXTENSION: MapSchema = MapSchema {
    applies: &{
        use skep_proto::option::STACK_OPTIONS;
        let mut keys = [const { ("", Value) }; STACK_OPTIONS.len()];
        let mut at = 0;
        while at < keys.len() {
            keys[at].0 = STACK_OPTIONS[at].key;
            at += 1;
        }
        keys
    },
    ignored: &[],
    refused: &[],
};

const INCLUDE: MapSchema = MapSchema {
    applies: &[
        ("path", Value),
        ("project_directory", Value),
        ("env_file", Value),
    ],
    ignored: &[],
    refused: &[],
};

const SERVICE: MapSchema = MapSchema {
    applies: &[
        ("blkio_config", Map(&BLKIO)),
        ("cap_add", Value),
        ("cap_drop", Value),
        ("command", Value),
        ("configs", Listed(&FILE_USE)),
        ("cpu_period", Value),
        ("cpu_quota", Value),
        ("cpu_shares", Value),
        ("cpus", Value),
        ("cpuset", Value),
        ("depends_on", Named(&DEPENDENCY)),
        ("deploy", Map(&DEPLOY)),
        ("x-skep", Map(&EXTENSION)),
        ("devices", Listed(&DEVICE)),
        ("dns", Value),
        ("dns_opt", Value),
        ("dns_search", Value),
        ("entrypoint", Value),
        ("env_file", Listed(&ENV_FILE)),
        ("environment", Value),
        ("extends", Map(&EXTENDS)),
        ("extra_hosts", Value),
        ("group_add", Value),
        ("healthcheck", Map(&HEALTHCHECK)),
        ("hostname", Value),
        ("image", Value),
        ("init", Value),
        ("ipc", Value),
        ("label_file", Value),
        ("labels", Value),
        ("logging", Map(&LOGGING)),
        ("mem_limit", Value),
        ("mem_reservation", Value),
        ("mem_swappiness", Value),
        ("memswap_limit", Value),
        ("network_mode", Value),
        ("networks", Named(&NETWORK_USE)),
        ("oom_kill_disable", Value),
        ("oom_score_adj", Value),
        ("pid", Value),
        ("pids_limit", Value),
        ("platform", Value),
        ("ports", Listed(&PORT)),
        ("post_start", Listed(&HOOK)),
        ("pre_stop", Listed(&HOOK)),
        ("privileged", Value),
        ("profiles", Value),
        ("pull_policy", Value),
        ("read_only", Value),
        ("restart", Value),
        ("scale", Value),
        ("secrets", Listed(&FILE_USE)),
        ("security_opt", Value),
        ("shm_size", Value),
        ("stop_grace_period", Value),
        ("stop_signal", Value),
        ("sysctls", Value),
        ("tmpfs", Value),
        ("tty", Value),
        ("ulimits", Named(&ULIMIT)),
        ("user", Value),
        ("userns_mode", Value),
        ("volumes", Listed(&MOUNT)),
        ("working_dir", Value),
    ],
    ignored: &[
        "annotations",
        "attach",
        "build",
        "cgroup_parent",
        "cgroupns_mode",
        "container_name",
        "cpu_count",
        "cpu_percent",
        "credential_spec",
        "develop",
        "domainname",
        "expose",
        "external_links",
        "isolation",
        "links",
        "mac_address",
        "pull_refresh_after",
        "stdin_open",
    ],
    refused: refused::SERVICE,
};

const BLKIO: MapSchema = MapSchema {
    applies: &[
        ("weight", Value),
        ("weight_device", Listed(&DISK_WEIGHT)),
        ("device_read_bps", Listed(&DISK_RATE)),
        ("device_write_bps", Listed(&DISK_RATE)),
        ("device_read_iops", Listed(&DISK_RATE)),
        ("device_write_iops", Listed(&DISK_RATE)),
    ],
    ignored: &[],
    refused: &[],
};

const DISK_WEIGHT: MapSchema = MapSchema {
    applies: &[("path", Value), ("weight", Value)],
    ignored: &[],
    refused: &[],
};

const DISK_RATE: MapSchema = MapSchema {
    applies: &[("path", Value), ("rate", Value)],
    ignored: &[],
    refused: &[],
};

const DEPENDENCY: MapSchema = MapSchema {
    applies: &[("condition", Value), ("required", Value)],
    ignored: &["restart"],
    refused: &[],
};

const EXTENDS: MapSchema = MapSchema {
    applies: &[("service", Value), ("file", Value)],
    ignored: &[],
    refused: &[],
};

const ENV_FILE: MapSchema = MapSchema {
    applies: &[("path", Value), ("required", Value), ("format", Value)],
    ignored: &[],
    refused: &[],
};

const FILE_USE: MapSchema = MapSchema {
    applies: &[
        ("source", Value),
        ("target", Value),
        ("uid", Value),
        ("gid", Value),
        ("mode", Value),
    ],
    ignored: &[],
    refused: &[],
};

const DEVICE: MapSchema = MapSchema {
    applies: &[("source", Value), ("target", Value), ("permissions", Value)],
    ignored: &[],
    refused: &[],
};

const HEALTHCHECK: MapSchema = MapSchema {
    applies: &[
        ("test", Value),
        ("interval", Value),
        ("timeout", Value),
        ("retries", Value),
        ("start_period", Value),
        ("start_interval", Value),
        ("disable", Value),
    ],
    ignored: &[],
    refused: &[],
};

const HOOK: MapSchema = MapSchema {
    applies: &[
        ("command", Value),
        ("environment", Value),
        ("privileged", Value),
        ("user", Value),
        ("working_dir", Value),
    ],
    ignored: &[],
    refused: &[],
};

const LOGGING: MapSchema = MapSchema {
    applies: &[("driver", Value), ("options", Value)],
    ignored: &[],
    refused: &[],
};

const NETWORK_USE: MapSchema = MapSchema {
    applies: &[("aliases", Value), ("priority", Value)],
    ignored: &[
        "driver_opts",
        "gw_priority",
        "interface_name",
        "ipv4_address",
        "ipv6_address",
        "link_local_ips",
        "mac_address",
    ],
    refused: &[],
};

const PORT: MapSchema = MapSchema {
    applies: &[
        ("target", Value),
        ("published", Value),
        ("protocol", Value),
        ("mode", Value),
        ("host_ip", Value),
    ],
    ignored: &["name", "app_protocol"],
    refused: &[],
};

const ULIMIT: MapSchema = MapSchema {
    applies: &[("soft", Value), ("hard", Value)],
    ignored: &[],
    refused: &[],
};

const MOUNT: MapSchema = MapSchema {
    applies: &[
        ("type", Value),
        ("source", Value),
        ("target", Value),
        ("read_only", Value),
        ("bind", Map(&MOUNT_BIND)),
        ("volume", Map(&MOUNT_VOLUME)),
        ("tmpfs", Map(&MOUNT_TMPFS)),
    ],
    ignored: &["consistency", "image"],
    refused: &[],
};

const MOUNT_BIND: MapSchema = MapSchema {
    applies: &[("propagation", Value), ("recursive", Value)],
    ignored: &["create_host_path", "selinux"],
    refused: &[],
};

const MOUNT_VOLUME: MapSchema = MapSchema {
    applies: &[("nocopy", Value), ("subpath", Value), ("labels", Value)],
    ignored: &[],
    refused: &[],
};

const MOUNT_TMPFS: MapSchema = MapSchema {
    applies: &[("size", Value), ("mode", Value), ("options", Value)],
    ignored: &[],
    refused: &[],
};

/// The options that Docker does not have. Its tools ignore this key.
const EXTENSION: MapSchema = MapSchema {
    applies: &{
        use skep_proto::option::ALL;
        let mut keys = [const { ("", Value) }; ALL.len() + 4];
        keys[0] = ("autoscale", Map(&AUTOSCALE));
        (keys[1].0, keys[2].0, keys[3].0) = ("lost_after", "on_partition", "secret_env");
        let mut at = 0;
        while at < ALL.len() {
            keys[at + 4].0 = ALL[at].key;
            at += 1;
        }
        keys
    },
    ignored: &[],
    refused: &[],
};

const AUTOSCALE: MapSchema = MapSchema {
    applies: &[
        ("min", Value),
        ("max", Value),
        ("cpu", Value),
        ("window", Value),
    ],
    ignored: &[],
    refused: &[],
};

const DEPLOY: MapSchema = MapSchema {
    applies: &[
        ("mode", Value),
        ("replicas", Value),
        ("endpoint_mode", Value),
        ("labels", Value),
        ("update_config", Map(&UPDATE)),
        ("rollback_config", Map(&UPDATE)),
        ("resources", Map(&RESOURCES)),
        ("restart_policy", Map(&RESTART)),
        ("placement", Map(&PLACEMENT)),
    ],
    ignored: &[],
    refused: &[],
};

const UPDATE: MapSchema = MapSchema {
    applies: &[
        ("parallelism", Value),
        ("delay", Value),
        ("failure_action", Value),
        ("monitor", Value),
        ("max_failure_ratio", Value),
        ("order", Value),
    ],
    ignored: &[],
    refused: &[],
};

const RESOURCES: MapSchema = MapSchema {
    applies: &[("limits", Map(&LIMITS)), ("reservations", Map(&RESERVED))],
    ignored: &[],
    refused: &[],
};

const LIMITS: MapSchema = MapSchema {
    applies: &[("cpus", Value), ("memory", Value), ("pids", Value)],
    ignored: &["devices"],
    refused: &[],
};

const RESERVED: MapSchema = MapSchema {
    applies: &[
        ("cpus", Value),
        ("memory", Value),
        ("generic_resources", Listed(&GENERIC)),
    ],
    ignored: &["pids"],
    refused: refused::RESERVED,
};

const GENERIC: MapSchema = MapSchema {
    applies: &[("discrete_resource_spec", Map(&DISCRETE))],
    ignored: &[],
    refused: &[],
};

const DISCRETE: MapSchema = MapSchema {
    applies: &[("kind", Value), ("value", Value)],
    ignored: &[],
    refused: &[],
};

const RESTART: MapSchema = MapSchema {
    applies: &[
        ("condition", Value),
        ("delay", Value),
        ("max_attempts", Value),
        ("window", Value),
    ],
    ignored: &[],
    refused: &[],
};

const PLACEMENT: MapSchema = MapSchema {
    applies: &[
        ("constraints", Value),
        ("preferences", Listed(&PREFERENCE)),
        ("max_replicas_per_node", Value),
    ],
    ignored: &[],
    refused: &[],
};

const PREFERENCE: MapSchema = MapSchema {
    applies: &[("spread", Value)],
    ignored: &[],
    refused: &[],
};

const NETWORK: MapSchema = MapSchema {
    applies: &[
        ("name", Value),
        ("external", Map(&EXTERNAL)),
        ("driver", Value),
        ("driver_opts", Value),
        ("attachable", Value),
        ("internal", Value),
        ("ipam", Map(&IPAM)),
        ("labels", Value),
    ],
    ignored: &["enable_ipv4", "enable_ipv6"],
    refused: &[],
};

/// `external: {name: …}`, the syntax before schema 3.4.
const EXTERNAL: MapSchema = MapSchema {
    applies: &[("name", Value)],
    ignored: &[],
    refused: &[],
};

const IPAM: MapSchema = MapSchema {
    applies: &[("driver", Value), ("config", Listed(&IPAM_CONFIG))],
    ignored: &["options"],
    refused: &[],
};

const IPAM_CONFIG: MapSchema = MapSchema {
    applies: &[("subnet", Value), ("gateway", Value), ("ip_range", Value)],
    ignored: &["aux_addresses"],
    refused: &[],
};

const VOLUME: MapSchema = MapSchema {
    applies: &[
        ("name", Value),
        ("external", Map(&EXTERNAL)),
        ("driver", Value),
        ("driver_opts", Value),
        ("labels", Value),
    ],
    ignored: &[],
    refused: &[],
};

/// A secret or config.
const SECRET_OR_CONFIG: MapSchema = MapSchema {
    applies: &[
        ("name", Value),
        ("external", Map(&EXTERNAL)),
        ("file", Value),
        ("environment", Value),
        ("content", Value),
        ("labels", Value),
        ("template_driver", Value),
    ],
    ignored: &["driver_opts"],
    refused: refused::SECRET_OR_CONFIG,
};
