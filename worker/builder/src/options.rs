//! What a caller gives to a build, and what it is told.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use skep_proto::image::Digest;

/// The build context as a plain or compressed tar archive. It must end with an error if it is incomplete.
pub type Context = BoxStream<'static, io::Result<Bytes>>;

/// The options of a build. They hold secrets, and so have no `Debug`.
#[derive(Clone, Default)]
pub struct Options {
    /// The path of the Dockerfile in the context, or the name that errors give to `dockerfile_text`.
    pub dockerfile: String,
    /// The Dockerfile, if it is not to be read from the context.
    pub dockerfile_text: Option<Vec<u8>>,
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
    /// The platform to build for, which must be this machine's.
    pub platform: Option<String>,
    /// Additional entries of /etc/hosts in `RUN` steps.
    pub hosts: Vec<(String, IpAddr)>,
}

/// The network of a `RUN` step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub enum Network {
    /// The node's own.
    #[default]
    Host,
    /// Only a loopback interface.
    None,
}

impl std::str::FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "" | "default" | "host" => Ok(Self::Host),
            "none" => Ok(Self::None),
            _ => Err(format!(
                "a build cannot use the network \"{text}\"; use default, host or none"
            )),
        }
    }
}

/// Provides the images that a Dockerfile names.
pub trait BaseImages: Send + Sync {
    /// Returns the image with this name, which is then in the store, or else the reason.
    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Digest, String>>;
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
