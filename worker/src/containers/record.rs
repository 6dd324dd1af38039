//! The name, the settings and the history of a container.

use prost::Message;
use skep_proto::spec::{ContainerSpec, Mount, PortSpec, TaskSpec};
use skep_proto::standalone::{StandaloneOptions, StandaloneSpec};
use skep_runtime::runtime::Container;

use super::request::NAME;

/// All that is known of a container without its supervisor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) name: String,
    /// With the digest of its image.
    pub(crate) spec: StandaloneSpec,
    /// Its mounts and those of its image, each volume by name.
    pub(crate) mounts: Vec<Mount>,
    /// The ports of its latest run.
    pub(crate) ports: Vec<PortSpec>,
    pub(crate) history: History,
}

/// What has happened to a container. To add a field, give it a new tag and a default that means "not known".
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct History {
    #[prost(uint64, tag = "1")]
    pub created_ms: u64,
    /// 0 if it has never run.
    #[prost(uint64, tag = "2")]
    pub started_ms: u64,
    #[prost(uint64, tag = "3")]
    pub ended_ms: u64,
    /// It was started, and its exit is not recorded.
    #[prost(bool, tag = "4")]
    pub running: bool,
    /// A user has stopped it since its last start.
    #[prost(bool, tag = "5")]
    pub stopped: bool,
    #[prost(int32, tag = "6")]
    pub exit_code: i32,
    /// Why it did not start, or was lost.
    #[prost(string, tag = "7")]
    pub error: String,
    #[prost(bool, tag = "8")]
    pub out_of_memory: bool,
    #[prost(uint32, tag = "9")]
    pub restarts: u32,
    /// The program with the image's defaults applied, as is the environment.
    #[prost(string, repeated, tag = "10")]
    pub command: Vec<String>,
    #[prost(string, repeated, tag = "11")]
    pub env: Vec<String>,
    /// The anonymous volumes of other containers that it has through `--volumes-from`.
    #[prost(string, repeated, tag = "15")]
    pub inherited_volumes: Vec<String>,
}

impl Record {
    /// Returns the record of a container that has no mounts and has never run.
    pub(crate) fn new(name: String, task: TaskSpec, options: StandaloneOptions) -> Self {
        Self {
            name,
            spec: StandaloneSpec { task, options },
            mounts: Vec::new(),
            ports: Vec::new(),
            history: History::default(),
        }
    }

    /// Returns a record with only the name that a run was created with.
    pub(super) fn of_run(run: &Container) -> Self {
        let name = run.labels().get(NAME).map_or(run.id(), String::as_str);
        let task = TaskSpec::new(ContainerSpec::new(""));
        Self::new(name.to_owned(), task, StandaloneOptions::default())
    }
}
