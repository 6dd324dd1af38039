//! What a caller gives to a build, and what it is told.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use skep_image::ImagePlatform;
use skep_proto::image::Digest;

use crate::limits::Limits;

/// The build context as a plain or compressed tar archive. It must end with an error if it is incomplete.
pub type Context = BoxStream<'static, io::Result<Bytes>>;

/// The options of a build. They hold secrets, and so have no `Debug`.
#[derive(Clone, Default)]
pub struct Options {
    /// The path of the Dockerfile in the context, or the name that errors give to `dockerfile_text`.
    pub dockerfile: String,
    /// The Dockerfile, if it is not to be read from the context.
    pub dockerfile_text: Option<Vec<u8>>,
    /// The context has only the files that the Dockerfile names.
    pub has_partial_context: bool,
    /// The stage to build; by default the last one.
    pub target: Option<String>,
    /// Values for `ARG` instructions.
    pub args: BTreeMap<String, String>,
    /// Labels of the image, which override those of the Dockerfile.
    pub labels: BTreeMap<String, String>,
    /// Contents for `RUN --mount=type=secret`, by ID.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// Run every step, and replace its cached result.
    pub no_cache: bool,
    /// The network of the build. Without one, no step can ask for it.
    pub network: Network,
    /// Connects steps to bridges. Without it, the default network is the node's own.
    pub networks: Option<Arc<dyn Networks>>,
    /// The platform to build for.
    pub platform: ImagePlatform,
    /// The limits of each `RUN` step.
    pub limits: Limits,
    /// Store the changes to the base image as one layer.
    pub squash: bool,
    /// Images whose steps count as cached.
    pub cache_from: Vec<String>,
    /// Use no other cache, and do not pull those images.
    pub cache_from_only: bool,
    /// Additional entries of /etc/hosts in `RUN` steps.
    pub hosts: Vec<(String, IpAddr)>,
}

/// The network of a `RUN` step.
#[derive(Clone, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub enum Network {
    /// The default bridge.
    #[default]
    Default,
    /// The node's own.
    Host,
    /// Only a loopback interface.
    None,
    /// A user-defined network.
    Named(String),
}

impl From<&str> for Network {
    fn from(text: &str) -> Self {
        match text {
            "" | "default" | "bridge" => Self::Default,
            "host" => Self::Host,
            "none" => Self::None,
            name => Self::Named(name.to_owned()),
        }
    }
}

/// A network namespace on a bridge.
pub struct Endpoint {
    /// The file of the namespace.
    pub namespace: PathBuf,
    /// The content of /etc/resolv.conf in it.
    pub resolv_conf: String,
    /// The address at which it reaches the node.
    pub gateway: Option<IpAddr>,
    /// Frees the namespace when it is dropped.
    pub owner: Box<dyn Send>,
}

/// Provides the networks of the node.
pub trait Networks: Send + Sync {
    /// Creates a namespace on the network `name`, or else on the default bridge.
    fn connect<'a>(&'a self, name: Option<&'a str>) -> BoxFuture<'a, Result<Endpoint, String>>;
}

/// Provides the images that a Dockerfile names.
pub trait BaseImages: Send + Sync {
    /// Returns the image with this name, which is then in the store, or else the reason.
    fn find<'a>(
        &'a self,
        name: &'a str,
        platform: &'a ImagePlatform,
    ) -> BoxFuture<'a, Result<Digest, String>>;

    /// Whether an additional context has this name. Its image then replaces a stage of the same name.
    fn is_context(&self, _name: &str) -> bool {
        false
    }
}

/// The progress of a build. Steps of different stages overlap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A step has started.
    Started {
        /// Identifies the step in this build.
        step: u32,
        /// The name of its stage; empty if the Dockerfile has only one.
        stage: String,
        /// Its position in the stage, from 1.
        number: u32,
        /// The number of steps of the stage.
        total: u32,
        /// The instruction as it is written.
        instruction: String,
    },
    /// A step's command wrote to its standard output or standard error.
    Output {
        /// The step.
        step: u32,
        /// Usually whole lines.
        text: String,
        /// Whether it is from the standard error.
        stderr: bool,
    },
    /// A step's command has exited with a code other than 0.
    Exited {
        /// The step.
        step: u32,
        /// The program and its arguments.
        command: Vec<String>,
        /// The exit code.
        code: i32,
    },
    /// A step has succeeded.
    Finished {
        /// The step.
        step: u32,
        /// Whether its result came from the cache.
        cached: bool,
    },
    /// Something is probably not as the user meant it.
    Warning(String),
}
