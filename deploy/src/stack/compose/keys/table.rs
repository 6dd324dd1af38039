//! The keys of each map in a compose file. Pure.

use super::MapSchema;
use super::ValueSchema::{Listed, Map, Named, Value};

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
};

const INCLUDE: MapSchema = MapSchema {
    applies: &[
        ("path", Value),
        ("project_directory", Value),
        ("env_file", Value),
    ],
    ignored: &[],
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
        "cgroup",
        "cgroup_parent",
        "cgroupns_mode",
        "container_name",
        "cpu_count",
        "cpu_percent",
        "cpu_rt_period",
        "cpu_rt_runtime",
        "credential_spec",
        "develop",
        "device_cgroup_rules",
        "domainname",
        "expose",
        "external_links",
        "gpus",
        "isolation",
        "label_file",
        "links",
        "mac_address",
        "models",
        "post_start",
        "pre_stop",
        "provider",
        "runtime",
        "stdin_open",
        "storage_opt",
        "use_api_socket",
        "uts",
        "volumes_from",
    ],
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
};

const DISK_WEIGHT: MapSchema = MapSchema {
    applies: &[("path", Value), ("weight", Value)],
    ignored: &[],
};

const DISK_RATE: MapSchema = MapSchema {
    applies: &[("path", Value), ("rate", Value)],
    ignored: &[],
};

const DEPENDENCY: MapSchema = MapSchema {
    applies: &[("condition", Value), ("required", Value)],
    ignored: &["restart"],
};

const EXTENDS: MapSchema = MapSchema {
    applies: &[("service", Value), ("file", Value)],
    ignored: &[],
};

const ENV_FILE: MapSchema = MapSchema {
    applies: &[("path", Value), ("required", Value), ("format", Value)],
    ignored: &[],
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
};

const DEVICE: MapSchema = MapSchema {
    applies: &[("source", Value), ("target", Value), ("permissions", Value)],
    ignored: &[],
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
};

const LOGGING: MapSchema = MapSchema {
    applies: &[("driver", Value), ("options", Value)],
    ignored: &[],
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
};

const ULIMIT: MapSchema = MapSchema {
    applies: &[("soft", Value), ("hard", Value)],
    ignored: &[],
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
};

const MOUNT_BIND: MapSchema = MapSchema {
    applies: &[("propagation", Value), ("recursive", Value)],
    ignored: &["create_host_path", "selinux"],
};

const MOUNT_VOLUME: MapSchema = MapSchema {
    applies: &[("nocopy", Value), ("subpath", Value), ("labels", Value)],
    ignored: &[],
};

const MOUNT_TMPFS: MapSchema = MapSchema {
    applies: &[("size", Value), ("mode", Value), ("options", Value)],
    ignored: &[],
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
};

const AUTOSCALE: MapSchema = MapSchema {
    applies: &[
        ("min", Value),
        ("max", Value),
        ("cpu", Value),
        ("window", Value),
    ],
    ignored: &[],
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
};

const RESOURCES: MapSchema = MapSchema {
    applies: &[("limits", Map(&LIMITS)), ("reservations", Map(&RESERVED))],
    ignored: &[],
};

const LIMITS: MapSchema = MapSchema {
    applies: &[("cpus", Value), ("memory", Value), ("pids", Value)],
    ignored: &["devices"],
};

const RESERVED: MapSchema = MapSchema {
    applies: &[
        ("cpus", Value),
        ("memory", Value),
        ("generic_resources", Listed(&GENERIC)),
    ],
    ignored: &["devices", "pids"],
};

const GENERIC: MapSchema = MapSchema {
    applies: &[("discrete_resource_spec", Map(&DISCRETE))],
    ignored: &[],
};

const DISCRETE: MapSchema = MapSchema {
    applies: &[("kind", Value), ("value", Value)],
    ignored: &[],
};

const RESTART: MapSchema = MapSchema {
    applies: &[
        ("condition", Value),
        ("delay", Value),
        ("max_attempts", Value),
        ("window", Value),
    ],
    ignored: &[],
};

const PLACEMENT: MapSchema = MapSchema {
    applies: &[
        ("constraints", Value),
        ("preferences", Listed(&PREFERENCE)),
        ("max_replicas_per_node", Value),
    ],
    ignored: &[],
};

const PREFERENCE: MapSchema = MapSchema {
    applies: &[("spread", Value)],
    ignored: &[],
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
};

/// `external: {name: …}`, the syntax before schema 3.4.
const EXTERNAL: MapSchema = MapSchema {
    applies: &[("name", Value)],
    ignored: &[],
};

const IPAM: MapSchema = MapSchema {
    applies: &[("driver", Value), ("config", Listed(&IPAM_CONFIG))],
    ignored: &["options"],
};

const IPAM_CONFIG: MapSchema = MapSchema {
    applies: &[("subnet", Value), ("gateway", Value), ("ip_range", Value)],
    ignored: &["aux_addresses"],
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
    ignored: &["driver", "driver_opts"],
};
