//! `skep build` and `skep builder`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use skep_proto::spec::Ulimit;

use crate::args::objects::PruneOptions;
use crate::args::read;

/// Subcommands of `skep builder`.
#[derive(Subcommand, Debug)]
pub(crate) enum BuilderCommand {
    /// Alias for build.
    #[command(hide = true)]
    Build(Box<BuildArgs>),
    /// Remove build cache from this node.
    Prune(PruneArgs),
}

/// Arguments of `skep build`.
#[derive(Args, Debug, Default)]
#[command(after_help = "Example:\n  skep build -t shop/web:1 --build-arg VERSION=1 .")]
pub(crate) struct BuildArgs {
    /// Directory or Git URL with the build context; `-` reads a tar archive or a Dockerfile from standard input.
    #[arg(value_name = "PATH")]
    pub context: PathBuf,
    /// Name and optional tag of the image; may be repeated.
    #[arg(long = "tag", short, value_name = "NAME")]
    pub tags: Vec<String>,
    /// The Dockerfile; `-` is standard input [default: PATH/Dockerfile].
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Stage to build [default: the last one].
    #[arg(long, value_name = "STAGE")]
    pub target: Option<String>,
    /// Value of an ARG; a name alone takes it from the environment.
    #[arg(long = "build-arg", value_name = "NAME[=VALUE]")]
    pub args: Vec<String>,
    /// Label of the image.
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = read::label)]
    pub labels: Vec<(String, String)>,
    /// Secret for RUN --mount=type=secret: id=ID,src=FILE or id=ID,env=VARIABLE.
    #[arg(long = "secret", value_name = "SECRET", value_parser = secret)]
    pub secrets: Vec<SecretArg>,
    /// Run every step, even if its result is cached.
    #[arg(long)]
    pub no_cache: bool,
    /// Pull base images even if this node has them.
    #[arg(long)]
    pub pull: bool,
    /// Push the image under each of its names.
    #[arg(long, requires = "tags")]
    pub push: bool,
    /// Network of RUN steps: default, host, none or a bridge network.
    #[arg(long, value_name = "NETWORK")]
    pub network: Option<String>,
    /// Entry for /etc/hosts in RUN steps.
    #[arg(long = "add-host", value_name = "NAME:ADDRESS", value_parser = read::container::host)]
    pub hosts: Vec<(String, IpAddr)>,
    /// Platform to build for, such as linux/arm64 [default: the node's].
    #[arg(long, value_name = "PLATFORM")]
    pub platform: Option<String>,
    /// Image built by skep whose steps count as cached; may be repeated.
    #[arg(long, value_name = "IMAGE")]
    pub cache_from: Vec<String>,
    /// Store the changes to the base image as one layer.
    #[arg(long)]
    pub squash: bool,
    /// Limits of RUN steps.
    #[command(flatten)]
    pub limits: LimitArgs,
    /// Write the image ID to this file.
    #[arg(long, value_name = "FILE")]
    pub iidfile: Option<PathBuf>,
    /// Progress format.
    #[arg(long, value_enum, value_name = "FORM", default_value = "auto")]
    pub progress: ProgressArg,
    /// Print only the image ID.
    #[arg(long, short)]
    pub quiet: bool,
    /// Accepted for Docker compatibility; the containers of steps are always removed.
    #[arg(long, hide = true)]
    pub rm: bool,
    /// Accepted for Docker compatibility; they are also removed after a failure.
    #[arg(long, hide = true)]
    pub force_rm: bool,
    /// Accepted for Docker compatibility; the image is always stored on the node.
    #[arg(long, hide = true)]
    pub load: bool,
}

/// The limits of each `RUN` step.
#[derive(Args, Debug, Default)]
pub(crate) struct LimitArgs {
    /// Memory limit of RUN steps.
    #[arg(long, short, value_name = "BYTES", value_parser = read::bytes)]
    pub memory: Option<u64>,
    /// Limit on memory plus swap; -1 is unlimited swap.
    #[arg(long, value_name = "BYTES", value_parser = swap, allow_negative_numbers = true)]
    pub memory_swap: Option<i64>,
    /// Relative CPU weight of RUN steps.
    #[arg(long, short, value_name = "N")]
    pub cpu_shares: Option<u64>,
    /// Period of --cpu-quota.
    #[arg(long, value_name = "MICROSECONDS")]
    pub cpu_period: Option<u64>,
    /// CPU time of a RUN step in each period.
    #[arg(long, value_name = "MICROSECONDS")]
    pub cpu_quota: Option<u64>,
    /// CPUs that RUN steps may use, such as 0-1,3.
    #[arg(long, value_name = "LIST")]
    pub cpuset_cpus: Option<String>,
    /// Memory nodes that RUN steps may use.
    #[arg(long, value_name = "LIST")]
    pub cpuset_mems: Option<String>,
    /// Size of /dev/shm in RUN steps.
    #[arg(long, value_name = "BYTES", value_parser = read::bytes)]
    pub shm_size: Option<u64>,
    /// Process limit of RUN steps.
    #[arg(long = "ulimit", value_name = "NAME=SOFT[:HARD]", value_parser = read::container::ulimit)]
    pub ulimits: Vec<Ulimit>,
}

fn swap(text: &str) -> Result<i64, String> {
    match text {
        "-1" => Ok(-1),
        _ => read::bytes(text).map(|it| i64::try_from(it).unwrap_or(i64::MAX)),
    }
}

/// How a build shows its progress.
#[derive(ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ProgressArg {
    /// As tty on a terminal, otherwise plain.
    #[default]
    Auto,
    /// Every line of output, after the number of its step.
    Plain,
    /// The running steps with their last lines.
    Tty,
    /// Only the output of a step that fails.
    #[value(alias = "none")]
    Quiet,
}

/// A build secret, and where to read it. With neither source, the ID names a variable or else a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SecretArg {
    /// Its ID in the Dockerfile.
    pub id: String,
    /// The file that has it.
    pub file: Option<PathBuf>,
    /// The environment variable that has it.
    pub variable: Option<String>,
}

/// Arguments of `skep builder prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Also forget the steps of existing images, which take no space of their own.
    #[arg(long, short)]
    pub all: bool,
    /// Filter and confirmation.
    #[command(flatten)]
    pub prune: PruneOptions,
    /// Keep the most recently used cache up to this size, such as 10GB.
    #[arg(long, alias = "reserved-space", value_name = "BYTES", value_parser = skep_proto::unit::bytes)]
    pub keep_storage: Option<u64>,
}

fn secret(text: &str) -> Result<SecretArg, String> {
    let invalid = || "expected id=ID,src=FILE or id=ID,env=VARIABLE".to_owned();
    let (mut id, mut kind, mut source, mut variable) = (None, None, None, None);
    for field in text.split(',') {
        let (name, value) = field.split_once('=').ok_or_else(invalid)?;
        let slot = match name {
            "id" => &mut id,
            "type" => &mut kind,
            "src" | "source" => &mut source,
            "env" => &mut variable,
            _ => return Err(invalid()),
        };
        *slot = Some(value);
    }
    let id = id.filter(|it| !it.is_empty()).ok_or_else(invalid)?;
    let (file, variable) = match (kind, source, variable) {
        (None, None, variable) => (None, variable),
        (None | Some("file"), source, None) => (source.or(Some(id)), None),
        (Some("env"), None, variable) | (Some("env"), variable, None) => {
            (None, variable.or(Some(id)))
        }
        _ => return Err(invalid()),
    };
    Ok(SecretArg {
        id: id.to_owned(),
        file: file.map(PathBuf::from),
        variable: variable.map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_has_one_source() {
        for (text, file, variable) in [
            ("id=a", None, None),
            ("id=a,src=f", Some("f"), None),
            ("type=file,id=a", Some("a"), None),
            ("id=a,env=V", None, Some("V")),
            ("type=env,id=a,source=V", None, Some("V")),
            ("type=env,id=a", None, Some("a")),
        ] {
            let read = secret(text).unwrap();
            let expected = (file.map(PathBuf::from), variable.map(String::from));
            assert_eq!((read.file, read.variable), expected, "{text}");
        }
        for text in [
            "a",
            "src=f",
            "id=a,src=f,env=V",
            "id=a,type=ssh",
            "id=a,x=y",
        ] {
            assert!(secret(text).is_err(), "{text}");
        }
    }
}
