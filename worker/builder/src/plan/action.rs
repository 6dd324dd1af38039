//! The steps that change files, with their variables expanded. Pure.

use serde::Serialize;
use skep_proto::image::Digest;

use super::mount::{self, Mount};
use super::{Chmod, Settings};
use crate::dockerfile::{Command, Instruction, Kind, Source};
use crate::expand::{Expander, Variables};
use crate::git::Repository;
use crate::options::Network;
use crate::pattern::WILDCARDS;
use crate::text::absolute;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Create this directory if it is missing.
    Workdir(String),
    Copy(Copy),
    Run(Run),
}

impl Action {
    /// Returns whether it asks for the node's network.
    pub fn is_online(&self) -> bool {
        match self {
            Self::Workdir(_) => false,
            Self::Copy(copy) => copy
                .inputs
                .iter()
                .any(|it| matches!(it, Input::Url(..) | Input::Git(_))),
            Self::Run(run) => run.network == Some(Network::Host),
        }
    }
}

/// A `COPY` or an `ADD`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Copy {
    /// The stage or image that has the paths; otherwise the context has them.
    pub from: Option<String>,
    pub inputs: Vec<Input>,
    /// Clean and absolute.
    pub destination: String,
    /// Whether the destination is written as a directory.
    pub into_directory: bool,
    /// Whether archives are unpacked.
    pub unpacks: bool,
    pub chown: Option<String>,
    pub chmod: Option<Chmod>,
    /// Whether it replaces files of earlier steps whatever their type.
    pub link: bool,
    /// Whether sources keep their parent directories.
    pub parents: bool,
    /// Patterns of files that are left out.
    pub exclude: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Input {
    /// It may have wildcards.
    Path(String),
    /// A file's name and content.
    Text(String, String),
    /// With the digest that its content must have.
    Url(String, Option<Digest>),
    Git(Repository),
}

/// A `RUN`. All of it is part of the cache key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Run {
    pub args: Vec<String>,
    /// The content of the file at [`Run::SCRIPT`].
    pub script: Option<String>,
    pub env: Variables,
    pub user: String,
    pub directory: String,
    pub mounts: Vec<Mount>,
    /// By default the build's.
    pub network: Option<Network>,
}

impl Run {
    /// Where a script from a heredoc is mounted. Nothing below /dev reaches a layer.
    pub const SCRIPT: &str = "/dev/pipes/script";
}

pub fn of(
    settings: &Settings,
    step: &Instruction,
    expander: Expander<'_>,
) -> Result<Option<Action>, String> {
    let directory = absolute("", &settings.config.working_dir);
    let flag = |name: &str| -> Result<Option<String>, String> {
        let value = step.flag(name).next().map(|it| expander.word(it));
        Ok(value.transpose()?.filter(|it| !it.is_empty()))
    };
    let (command, script) = match &step.kind {
        Kind::Run(command) => (command.clone(), None),
        Kind::Script(body) => (Command::Shell(Run::SCRIPT.to_owned()), Some(body.clone())),
        Kind::Copy {
            is_add,
            sources,
            destination,
        } => {
            let destination = expander.word(destination)?;
            let last = destination.rsplit('/').next();
            let from = flag("from")?;
            if from.is_none() && step.flag("from").next().is_some() {
                return Err("--from is empty".to_owned());
            }
            let mut inputs = inputs(sources, *is_add, expander)?;
            if let Some(checksum) = flag("checksum")? {
                require_checksum(&mut inputs, &checksum)?;
            }
            if let Some(keep) = flag("keep-git-dir")? {
                for input in &mut inputs {
                    if let Input::Git(repository) = input {
                        repository.keeps_git_dir = mount::boolean(&keep)?;
                    }
                }
            }
            return Ok(Some(Action::Copy(Copy {
                from,
                inputs,
                into_directory: matches!(last, Some("" | "." | "..")),
                destination: absolute(&directory, &destination),
                unpacks: *is_add,
                chown: flag("chown")?,
                chmod: flag("chmod")?.as_deref().map(str::parse).transpose()?,
                link: flag("link")?.map_or(Ok(false), |it| mount::boolean(&it))?,
                parents: flag("parents")?.map_or(Ok(false), |it| mount::boolean(&it))?,
                exclude: excluded(step, expander)?,
            })));
        }
        _ => return Ok(None),
    };
    let mounts = step.flag("mount");
    let mounts = mounts.map(|text| mount::parse(&expander.word(text)?, &directory));
    let network = match flag("network")?.as_deref() {
        None | Some("default") => None,
        Some(name @ ("host" | "none")) => Some(name.into()),
        Some(name) => {
            return Err(format!(
                "a step cannot use the network \"{name}\"; use default, host or none"
            ));
        }
    };
    Ok(Some(Action::Run(Run {
        args: settings.words(&command, expander.budget)?,
        script,
        env: expander.variables.clone(),
        user: settings.config.user.clone(),
        mounts: mounts
            .filter_map(Result::transpose)
            .collect::<Result<_, _>>()?,
        network,
        directory,
    })))
}

fn excluded(step: &Instruction, expander: Expander<'_>) -> Result<Vec<String>, String> {
    let pattern = |text| {
        let pattern = expander.word(text)?;
        pattern
            .split(['\r', '\n'])
            .try_for_each(|it| expander.budget.charge_pattern(it))?;
        Ok(pattern)
    };
    step.flag("exclude").map(pattern).collect()
}

fn inputs(sources: &[Source], is_add: bool, expander: Expander<'_>) -> Result<Vec<Input>, String> {
    let input = |source: &Source| match source {
        Source::Heredoc(it) if it.expands => {
            Ok(Input::Text(it.name.clone(), expander.heredoc(&it.body)?))
        }
        Source::Heredoc(it) => Ok(Input::Text(it.name.clone(), it.body.clone())),
        Source::Path(path) => {
            let path = expander.word(path)?;
            if is_add && let Some(repository) = Repository::parse(&path)? {
                if repository.uses_ssh() {
                    return Err(
                        "ADD has no SSH key for a Git repository; use its https:// URL".to_owned(),
                    );
                }
                return Ok(Input::Git(repository));
            }
            let is_url = ["http://", "https://"]
                .iter()
                .any(|it| path.starts_with(it));
            match (is_url, is_add) {
                (true, true) => Ok(Input::Url(path, None)),
                (true, false) => Err("COPY cannot download a URL; use ADD".to_owned()),
                (false, _) => {
                    let mut patterns = path.split('/').filter(|it| it.contains(WILDCARDS));
                    patterns.try_for_each(|it| expander.budget.charge_pattern(it))?;
                    Ok(Input::Path(path))
                }
            }
        }
    };
    sources.iter().map(input).collect()
}

fn require_checksum(inputs: &mut [Input], checksum: &str) -> Result<(), String> {
    match inputs {
        [Input::Url(_, digest)] => {
            *digest = Some(checksum.parse::<Digest>().map_err(|it| it.to_string())?);
            Ok(())
        }
        [Input::Git(repository)] => repository.require_commit(checksum),
        _ => Err("--checksum needs a single URL as the source".to_owned()),
    }
}
