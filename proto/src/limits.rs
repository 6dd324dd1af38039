//! Limits on the size, count and nesting of input. `docs/limits.md` lists them, and a test compares the two. Pure.
//!
//! Input past a limit is refused, never truncated. The error names the field and the limit, and does not repeat the
//! input, which may be too long for an error message.

mod size;

use std::fmt;

pub use size::{spec_size, task_size};

use crate::invalid::Invalid;
use crate::{drill, file, template, token};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The largest accepted value of one measure of an input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limit {
    /// What is measured, as `docs/limits.md` and errors name it.
    pub what: &'static str,
    /// The largest value that is accepted.
    pub max: usize,
    /// What `max` counts.
    pub unit: Unit,
}

/// What a limit counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// Items, or levels of nesting.
    Count,
    /// Seconds.
    Seconds,
}

impl Limit {
    /// Checks a measured value of `field`.
    ///
    /// # Errors
    /// Names the field, the value and the limit.
    pub fn check(&self, field: &'static str, value: usize) -> Result<(), Invalid> {
        if value <= self.max {
            return Ok(());
        }
        let reason = format!("{} is {value}; the limit is {self}", self.what);
        Err(Invalid { field, reason })
    }

    /// The error text for input whose full size is unknown, because reading stopped at the limit.
    pub fn exceeded(&self) -> String {
        format!("{} is over the limit of {self}", self.what)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let max = self.max;
        match self.unit {
            Unit::Count => write!(f, "{max}"),
            Unit::Seconds => write!(f, "{max} seconds"),
            Unit::Bytes if max.is_multiple_of(MIB) => write!(f, "{max} bytes ({} MiB)", max / MIB),
            Unit::Bytes if max.is_multiple_of(KIB) => write!(f, "{max} bytes ({} KiB)", max / KIB),
            Unit::Bytes => write!(f, "{max} bytes"),
        }
    }
}

macro_rules! limits {
    ($($(#[$doc:meta])* $name:ident = $max:expr, $unit:ident, $what:literal;)+) => {
        $(
            #[doc = concat!("Limit on the ", $what, ".")]
            $(#[$doc])*
            pub const $name: Limit = Limit { what: $what, max: $max, unit: Unit::$unit };
        )+

        /// Every limit.
        pub const ALL: &[Limit] = &[$($name),+];
    };
}

limits! {
    /// A log entry holds two specs (a service and its pre-update job) and the state of an update.
    SPEC = 384 * KIB, Bytes, "size of a service spec";
    /// One DNS label.
    NAME = MAX_NAME, Bytes, "length of a service, network or token name";
    REPLICAS = MAX_REPLICAS as usize, Count, "number of replicas";
    /// Host, path, tag and digest, each at its longest.
    IMAGE = KIB, Bytes, "length of an image reference";
    /// The kernel starts no program with a longer one (`MAX_ARG_STRLEN`, less the final zero).
    ARGUMENT = 128 * KIB - 1, Bytes, "length of an argument or environment variable";
    ARGUMENTS = 10_000, Count, "number of arguments or environment variables";
    LABELS = 1_000, Count, "number of labels";
    LABEL_KEY = KIB, Bytes, "length of a label key";
    /// Every event of an object, and of a service's tasks, carries them.
    LABELS_SIZE = 128 * KIB, Bytes, "size of the labels of an object";
    /// The kernel's `PATH_MAX`.
    TEXT = 4 * KIB, Bytes, "length of a path or option";
    ENTRIES = 1_000, Count, "number of entries of a list option";
    /// Each takes an interface in every task.
    NETWORKS = 64, Count, "number of networks of a service";
    /// The longest DNS name.
    ALIAS = 253, Bytes, "length of a network alias";
    /// Above the 16,385 RTP ports that media servers use by default.
    PORTS = 20_000, Count, "number of published ports of a service";
    /// All services share the 2,768 ports that managers choose from.
    DYNAMIC_PORTS = 1_024, Count, "number of ports without a published number";
    /// Every node holds one nftables element for each.
    PORT_BACKENDS = 250_000, Count, "number of ingress ports times replicas";
    /// Every proxy holds all routes, each with all its backends.
    SERVICE_ROUTES = 4_000, Count, "number of routes of a service";
    /// Each is compared with every node whenever a task is placed.
    CONSTRAINTS = 256, Count, "number of constraints, alternatives included";
    SPREADS = MAX_SPREADS, Count, "number of placement preferences";
    /// A service keeps two for each registry.
    LOGIN = 16 * KIB, Bytes, "size of a registry login";
    TEMPLATE_WORK = template::RENDER_BUDGET, Bytes, "work of the templates of a task or file";
    /// Managers fill it for every task's DNS record.
    HOSTNAME_WORK = MIB, Bytes, "work of a host name template";
    /// The longest that Docker can express: 292 years.
    DURATION = 9_223_372_036, Seconds, "length of a duration";
    TEMPLATE_DEPTH = template::MAX_DEPTH, Count, "nesting depth of a template";
    /// Every line carries them.
    LOG_ATTRIBUTES = 8 * KIB, Bytes, "size of the tag, labels and variables of a log";
    USER_FILE = 4 * MIB, Bytes, "size of a passwd or group file";

    /// Four specs of the largest size.
    HISTORY = 4 * SPEC.max, Bytes, "size of the revision history of a service";
    /// Four specs of the largest size.
    TASK_HISTORY = 4 * SPEC.max, Bytes, "size of the specs kept for ended tasks";
    /// Well below the largest object of a snapshot.
    SPECS_IN_USE = 16 * MIB, Bytes, "size of the specs in use by the tasks of a service";

    FILE_NAME = 64, Bytes, "length of a secret or config name";
    SECRET = file::MAX_SECRET_BYTES, Bytes, "size of a secret";
    CONFIG = file::MAX_CONFIG_BYTES, Bytes, "size of a config";
    /// They share a log entry with the largest config.
    FILE_LABELS_SIZE = 16 * KIB, Bytes, "size of the labels of a secret or config";
    TOKENS = token::MAX_TOKENS, Count, "number of tokens";
    TOKEN_SERVICES = token::MAX_SERVICES, Count, "number of services of a token";
    TOKEN_IMAGES = token::MAX_IMAGES, Count, "number of image patterns of a token";
    IMAGE_PATTERN = token::MAX_PATTERN_BYTES, Bytes, "length of an image pattern";
    DRILL_REPORT = drill::MAX_REPORT_BYTES, Bytes, "size of a drill report";

    /// With the node's labels, its description fits one change to the cluster.
    NODE_VOLUMES = 512 * KIB, Bytes, "size of the volume names of a node";
    NODE_RESOURCES = 64 * KIB, Bytes, "size of the generic resource names of a node";
    NODE_ROUTES = 10_000, Count, "number of routes that a node reports";

    /// The default of gRPC servers.
    REQUEST = 4 * MIB, Bytes, "size of a request";
    /// One entry of the Raft log.
    CHANGE = MIB, Bytes, "size of one change to the cluster";
    REASON = 4 * KIB, Bytes, "length of a reason or author";
    REFERENCE = KIB, Bytes, "length of a name or ID in a request";
    /// `stack ps` names every service of a stack.
    FILTERS = 2_000, Count, "number of references or filters in a request";
    SERVICE_PAGE = 1_000, Count, "number of services in a page of a service list";
    TASK_PAGE = 10_000, Count, "number of tasks in a page of a task list";
    /// The largest response that the command line accepts.
    TASK_LIST = 256 * MIB, Bytes, "size of a task list without pages";

    /// Also of a `.dockerignore` file, and of a value once its variables are expanded.
    DOCKERFILE = MIB, Bytes, "size of a Dockerfile";
    /// Each runs on a thread of its own.
    BUILD_STAGES = 256, Count, "number of stages of a Dockerfile";
    BUILD_SECRETS = MIB, Bytes, "size of the secrets of a build";

    STACK_FILE = 16 * MIB, Bytes, "size of a file read for a stack";
    STACK_READS = 10_000, Count, "number of files read for a stack";
    /// Aliases, variables, `extends`, `include` and port ranges each multiply what was written.
    STACK_EXPANDED = 128 * MIB, Bytes, "size of a stack after expansion";
    YAML_DEPTH = 64, Count, "nesting depth of YAML values or of extends";
    INCLUDE_DEPTH = 16, Count, "nesting depth of include";
    VARIABLE_DEPTH = 32, Count, "nesting depth of variable defaults";
    /// Env files, game days, and the configuration of the daemon and the client.
    INPUT_FILE = 4 * MIB, Bytes, "size of an env or configuration file";
    /// Passwords, tokens, unlock keys and answers to prompts.
    INPUT_LINE = 64 * KIB, Bytes, "size of a password, key or token";
}

/// Maximum length of a name: that of a DNS label.
pub const MAX_NAME: usize = 63;

/// Maximum number of spread preferences per service; each one subdivides the cluster further.
pub const MAX_SPREADS: usize = 8;

/// Maximum number of replicas per service.
pub const MAX_REPLICAS: u32 = 100_000;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_manual_lists_every_limit_and_no_other() {
        let page = include_str!("../../docs/limits.md");
        let rows = page.lines().filter_map(|line| {
            let mut cells = line.strip_prefix('|')?.split('|').map(str::trim);
            Some((cells.next()?.to_owned(), cells.next()?.to_owned()))
        });
        let listed: BTreeSet<_> = rows
            .filter(|(what, _)| what != "Measure" && !what.starts_with('-'))
            .collect();
        let defined = ALL.iter().map(|it| (it.what.to_owned(), it.to_string()));
        let defined: BTreeSet<_> = defined.collect();
        assert_eq!(defined.len(), ALL.len(), "two limits have one name");
        let different: Vec<_> = listed.symmetric_difference(&defined).collect();
        assert!(different.is_empty(), "{different:?}");
    }

    #[test]
    fn a_refusal_names_the_field_and_the_limit() {
        assert_eq!(REASON.check("--reason", 4096), Ok(()));
        assert_eq!(
            REASON.check("--reason", 4097).unwrap_err().to_string(),
            "--reason: length of a reason or author is 4097; the limit is 4096 bytes (4 KiB)"
        );
    }
}
