//! `skep image`, `skep login`, `skep logout`, and the image pull flags of services.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::args::objects::{DfArgs, InspectArgs, ListArgs, PruneOptions};
use crate::commands::push::PushArgs;

/// Subcommands of `skep image`.
#[derive(Subcommand, Debug)]
pub(crate) enum ImageCommand {
    /// Alias for build.
    #[command(hide = true)]
    Build(Box<crate::commands::build::args::BuildArgs>),
    /// Download an image from a registry to this node.
    Pull(PullArgs),
    /// Upload an image of this node to a registry.
    Push(PushArgs),
    /// List the images of the cluster and of this node.
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Display detailed information on images of this node.
    Inspect(InspectArgs),
    /// Show the history of an image on this node.
    History(HistoryArgs),
    /// Add a tag to an image on this node.
    Tag(TagArgs),
    /// Remove images from this node.
    #[command(alias = "remove")]
    Rm(RmArgs),
    /// Remove unused images from this node.
    Prune(PruneArgs),
    /// Alias for system df.
    #[command(hide = true)]
    Df(DfArgs),
    /// Save images of this node to an archive.
    Save(SaveArgs),
    /// Load images from an OCI layout or a `docker save` archive.
    Load(LoadArgs),
    /// Create an image from a tar archive of a root file system.
    Import(ImportArgs),
}

/// Arguments of `skep image pull`.
#[derive(Args, Debug)]
pub(crate) struct PullArgs {
    /// `NAME[:TAG][@DIGEST]`
    pub name: String,
    /// Platform to pull [default: the node's].
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Option<String>,
    /// Print only the image name.
    #[arg(long, short)]
    pub quiet: bool,
}

/// Arguments of `skep image ls`.
#[derive(Args, Debug)]
pub(crate) struct LsArgs {
    /// Show only this repository, such as nginx, nginx:1.* or host:5000/team/*.
    #[arg(value_name = "REPOSITORY[:TAG]")]
    pub name: Option<String>,
    /// Accepted for Docker compatibility; all images are always listed.
    #[arg(long, short, hide = true)]
    pub all: bool,
    /// Show whole digests in the table.
    #[arg(long)]
    pub digests: bool,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
}

/// Arguments of `skep image history`.
#[derive(Args, Debug)]
pub(crate) struct HistoryArgs {
    /// Name or digest.
    pub image: String,
    /// Output options.
    #[command(flatten)]
    pub list: ListArgs,
}

/// Arguments of `skep image tag`.
#[derive(Args, Debug)]
pub(crate) struct TagArgs {
    /// Name or digest of the image.
    pub source: String,
    /// New name.
    pub target: String,
}

/// Arguments of `skep image rm`.
#[derive(Args, Debug)]
pub(crate) struct RmArgs {
    /// Names, digests or digest prefixes.
    #[arg(required = true, value_name = "IMAGE")]
    pub images: Vec<String>,
    /// Remove all tags of the image, and also a copy that the cluster keeps for a service.
    #[arg(long, short)]
    pub force: bool,
}

/// Arguments of `skep image prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Also remove tagged images.
    #[arg(long, short)]
    pub all: bool,
    /// Filter and confirmation.
    #[command(flatten)]
    pub prune: PruneOptions,
}

/// Arguments of `skep image save`.
#[derive(Args, Debug)]
pub(crate) struct SaveArgs {
    /// Names or digests.
    #[arg(required = true, value_name = "IMAGE")]
    pub images: Vec<String>,
    /// Write to this file [default: standard output].
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Platform, if this node has the name for several.
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Option<String>,
}

/// Arguments of `skep image load`.
#[derive(Args, Debug)]
pub(crate) struct LoadArgs {
    /// Read from this file [default: standard input].
    #[arg(long, short, value_name = "FILE")]
    pub input: Option<PathBuf>,
    /// Print only the image names.
    #[arg(long, short)]
    pub quiet: bool,
}

/// Arguments of `skep image import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// Tar archive; `-` is standard input.
    pub file: PathBuf,
    /// Image name and tag.
    #[arg(default_value = "", hide_default_value = true)]
    pub name: String,
    /// Comment of the image.
    #[arg(long, short)]
    pub message: Option<String>,
    /// Apply a Dockerfile instruction to the image, such as 'CMD ["/app"]' or 'ENV MODE=live'.
    #[arg(long, short, value_name = "INSTRUCTION")]
    pub change: Vec<String>,
    /// Platform of the files [default: the node's].
    #[arg(long, value_name = "OS/ARCH")]
    pub platform: Option<String>,
}

/// Arguments of `skep login`.
#[derive(Args, Debug)]
pub(crate) struct LoginArgs {
    /// The registry [default: docker.io].
    pub server: Option<String>,
    /// User name.
    #[arg(long, short, value_name = "NAME")]
    pub username: Option<String>,
    /// Password; other users of this machine can see it, so prefer --password-stdin.
    #[arg(
        long,
        short,
        value_name = "PASSWORD",
        conflicts_with = "password_stdin"
    )]
    pub password: Option<String>,
    /// Read the password from standard input.
    #[arg(long, requires = "username")]
    pub password_stdin: bool,
}

/// Arguments of `skep logout`.
#[derive(Args, Debug)]
pub(crate) struct LogoutArgs {
    /// The registry [default: docker.io].
    pub server: Option<String>,
}

/// The image pull policy of a service.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PullArg {
    /// If the node does not have the image.
    Missing,
    /// For each task.
    Always,
    /// Never. Tags are not resolved either, so each node runs its own image of that name.
    Never,
}

/// Selects a service's current or previous registry login.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthFromArg {
    /// The current login.
    Spec,
    /// The previous login.
    PreviousSpec,
}

/// The image pull and registry login flags of a service.
#[derive(Args, Debug, Clone)]
pub(crate) struct OriginArgs {
    /// When a node pulls the image [default: missing].
    #[arg(long, value_enum, value_name = "WHEN")]
    pub pull: Option<PullArg>,
    /// Send the registry login to the nodes that run the service.
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Do not resolve the tag to a digest; each node resolves it itself.
    #[arg(long)]
    pub no_resolve_image: bool,
}
