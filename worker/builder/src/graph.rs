//! Finds what the stages of a Dockerfile are built from, and which of them a target needs. Pure.

use std::collections::BTreeSet;

use skep_image::ImagePlatform;

use crate::arguments::{self, PROXY_ARGS};
use crate::budget::Budget;
use crate::dockerfile::{self, Dockerfile, Instruction, Kind, Stage};
use crate::error::{BuildError, LineError};
use crate::expand::{Expander, Variables, split};
use crate::options::Options;

/// What `FROM`, `--from` or a mount names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    Scratch,
    Stage(usize),
    Image(String),
}

/// A Dockerfile with the arguments of one build.
#[derive(Debug)]
pub struct Graph {
    pub file: Dockerfile,
    /// The platform arguments, and those declared before the first stage.
    pub globals: Variables,
    pub target: usize,
    /// The stages that an additional context replaces. They start from its image, and have no instructions.
    replaced: BTreeSet<usize>,
    pub budget: Budget,
}

impl Graph {
    pub fn new(
        bytes: &[u8],
        options: &Options,
        is_context: &dyn Fn(&str) -> bool,
    ) -> Result<Self, BuildError> {
        let in_file = |error: LineError| error.in_file(&options.dockerfile);
        let mut file = dockerfile::parse(bytes).map_err(in_file)?;
        let replaced = replace_stages(&mut file.stages, is_context);
        let mut globals = platform_args(&options.platform);
        let last = || file.stages.last()?.base.name.clone();
        let stage = options.target.clone().or_else(last);
        globals.insert(
            "TARGETSTAGE".to_owned(),
            stage.unwrap_or_else(|| "default".to_owned()),
        );
        for (name, value) in &mut globals {
            options.args.get(name).inspect(|it| value.clone_from(it));
        }
        let budget = Budget::default();
        for arg in &file.args {
            let declared = arguments::declare_globals(arg, &options.args, &mut globals, &budget);
            declared.map_err(|reason| in_file(LineError::new(arg.line, reason)))?;
        }
        let target = match &options.target {
            None => file.stages.len() - 1,
            Some(name) => named(&file.stages, name).ok_or_else(|| {
                let names = file.stages.iter().filter_map(|it| it.base.name.as_deref());
                BuildError::Invalid(format!(
                    "{} has no stage \"{name}\"; its named stages are: {}",
                    options.dockerfile,
                    names.collect::<Vec<_>>().join(", ")
                ))
            })?,
        };
        let graph = Self {
            file,
            globals,
            target,
            replaced,
            budget,
        };
        graph.needs().map_err(in_file)?;
        Ok(graph)
    }

    /// Returns the platform that the `FROM` of a stage names.
    pub fn platform(&self, index: usize) -> Result<Option<ImagePlatform>, String> {
        let from = &self.file.stages[index].from;
        let expander = Expander {
            variables: &self.globals,
            escape: from.escape,
            budget: &self.budget,
        };
        ImagePlatform::chosen(&expander.word(from.flag("platform").next().unwrap_or_default())?)
    }

    /// Returns what a stage starts from.
    pub fn base(&self, index: usize) -> Result<Origin, String> {
        let stage = &self.file.stages[index];
        let expander = Expander {
            variables: &self.globals,
            escape: stage.from.escape,
            budget: &self.budget,
        };
        stage.from.check_flags()?;
        self.platform(index)?;
        if self.replaced.contains(&index) {
            return Ok(image(stage.base.image.clone()));
        }
        let name = expander.word(&stage.base.image)?;
        match named(&self.file.stages[..index], &name) {
            Some(earlier) => Ok(Origin::Stage(earlier)),
            None if name.is_empty() => Err(format!(
                "the image name {} is empty; declare its ARG before the first FROM",
                stage.base.image
            )),
            None => Ok(image(name)),
        }
    }

    /// Returns what `--from=NAME` means in a stage.
    pub fn origin(&self, name: &str, index: usize) -> Result<Origin, String> {
        let stages = &self.file.stages;
        let by_name = || named(&stages[..index], name).or_else(|| named(stages, name));
        match name.parse().ok().or_else(by_name) {
            Some(earlier) if earlier < index => Ok(Origin::Stage(earlier)),
            Some(_) => Err(format!(
                "stage {name} must come before the one that uses it"
            )),
            None => Ok(image(name.to_owned())),
        }
    }

    /// Returns the stages and the images that the target is known to need. One that a variable or an `ONBUILD` trigger
    /// names is found when its step runs.
    pub fn needs(&self) -> Result<(BTreeSet<usize>, BTreeSet<String>), LineError> {
        let (mut stages, mut images) = (BTreeSet::new(), BTreeSet::new());
        let mut pending = vec![Origin::Stage(self.target)];
        while let Some(origin) = pending.pop() {
            match origin {
                Origin::Stage(index) if stages.insert(index) => {
                    let stage = &self.file.stages[index];
                    let base = self.base(index);
                    pending.push(base.map_err(|reason| LineError::new(stage.from.line, reason))?);
                    for step in &stage.instructions {
                        let fault = |reason: String| LineError::new(step.line, reason);
                        step.check_flags().map_err(fault)?;
                        for name in sources(step) {
                            pending.push(self.origin(name, index).map_err(fault)?);
                        }
                    }
                }
                Origin::Image(name) => images.extend([name]),
                Origin::Stage(_) | Origin::Scratch => {}
            }
        }
        Ok((stages, images))
    }

    /// Returns the build arguments that no `ARG` declares.
    pub fn unused<'a>(&self, args: &'a Variables) -> Vec<&'a str> {
        let mut declared: BTreeSet<String> = self.globals.keys().cloned().collect();
        let steps = self.file.stages.iter().flat_map(|it| &it.instructions);
        for step in steps.chain(&self.file.args) {
            if let Kind::Arg(text) = &step.kind {
                let words = split(text, step.escape);
                let names = words.iter().filter_map(|word| word.split('=').next());
                declared.extend(names.map(str::to_owned));
            }
        }
        let is_proxy = |name: &str| PROXY_ARGS.contains(&&*name.to_ascii_uppercase());
        let names = args.keys().map(String::as_str);
        names
            .filter(|name| !declared.contains(*name) && !is_proxy(name))
            .collect()
    }
}

/// Returns the images that a build of `dockerfile` is known to need.
///
/// # Errors
/// Names the line of a fault in the Dockerfile.
pub fn base_images(dockerfile: &[u8], options: &Options) -> Result<BTreeSet<String>, BuildError> {
    let needs = Graph::new(dockerfile, options, &|_| false)?.needs();
    Ok(needs.map_err(|it| it.in_file(&options.dockerfile))?.1)
}

/// Returns the indexes of the stages that have the name of an additional context.
fn replace_stages(stages: &mut [Stage], is_context: &dyn Fn(&str) -> bool) -> BTreeSet<usize> {
    let mut replaced = BTreeSet::new();
    for (index, stage) in stages.iter_mut().enumerate() {
        if let Some(name) = stage.base.name.clone().filter(|name| is_context(name)) {
            stage.from.text = format!("FROM {name}");
            stage.base.image = name;
            stage.instructions.clear();
            replaced.insert(index);
        }
    }
    replaced
}

/// Of several stages with one name, the last counts.
fn named(stages: &[Stage], name: &str) -> Option<usize> {
    let name = Some(name.to_lowercase());
    stages.iter().rposition(|stage| stage.base.name == name)
}

fn image(name: String) -> Origin {
    match name.as_str() {
        "scratch" => Origin::Scratch,
        _ => Origin::Image(name),
    }
}

/// Returns the stages and images that an instruction names without variables.
fn sources(step: &Instruction) -> impl Iterator<Item = &str> {
    let fields = step.flag("mount").flat_map(|mount| mount.split(','));
    let mounted = fields.filter_map(|field| field.strip_prefix("from="));
    let names = step.flag("from").chain(mounted);
    names.filter(|name| !name.is_empty() && !name.contains(['$', '"', '\'']))
}

fn platform_args(target: &ImagePlatform) -> Variables {
    let mut args = Variables::new();
    for (side, platform) in [("BUILD", &ImagePlatform::default()), ("TARGET", target)] {
        for (name, value) in [
            ("PLATFORM", platform.to_string().as_str()),
            ("OS", "linux"),
            ("ARCH", platform.architecture()),
            ("VARIANT", platform.variant()),
        ] {
            args.insert(format!("{side}{name}"), value.to_owned());
        }
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "ARG V=1\nARG BASE=os:$V\n\
        FROM --platform=$BUILDPLATFORM $BASE AS Tools\n\
        FROM --platform=plan9/mips --new=1 unused\nRUN --security=insecure a\nONBUILD ADD --unpack a b\n\
        FROM tools AS compile\nARG MODE\nRUN --mount=from=lib,target=/l x\n\
        FROM scratch\nCOPY --from=2 a b\nCOPY --from=$LATER a b";

    fn options(target: Option<&str>, args: &[(&str, &str)]) -> Options {
        Options {
            dockerfile: "F".into(),
            target: target.map(Into::into),
            args: args.iter().map(|it| (it.0.into(), it.1.into())).collect(),
            ..Options::default()
        }
    }

    #[test]
    fn only_what_the_target_needs_is_built() {
        for (options, stages, images) in [
            (options(None, &[]), vec![0, 2, 3], vec!["lib", "os:1"]),
            (options(Some("TOOLS"), &[("V", "2")]), vec![0], vec!["os:2"]),
        ] {
            let graph = Graph::new(FILE.as_bytes(), &options, &|_| false).unwrap();
            let needs = graph.needs().unwrap();
            assert_eq!(Vec::from_iter(needs.0), stages);
            assert_eq!(Vec::from_iter(needs.1), images);
        }
    }

    #[test]
    fn a_context_replaces_the_stage_of_its_name_however_that_is_reached() {
        for (context, target, stages, images) in [
            ("tools", None, vec![0, 2, 3], vec!["lib", "tools"]),
            ("compile", None, vec![2, 3], vec!["compile"]),
            ("compile", Some("compile"), vec![2], vec!["compile"]),
        ] {
            let options = options(target, &[]);
            let graph = Graph::new(FILE.as_bytes(), &options, &|name| name == context).unwrap();
            let needs = graph.needs().unwrap();
            assert_eq!(Vec::from_iter(needs.0), stages);
            assert_eq!(Vec::from_iter(needs.1), images);
        }
    }

    #[test]
    fn undeclared_arguments_are_found() {
        let args = ["V", "MODE", "TYPO", "http_proxy"].map(|name| (name, "x"));
        let options = options(None, &args);
        let graph = Graph::new(FILE.as_bytes(), &options, &|_| false).unwrap();
        assert_eq!(graph.unused(&options.args), ["TYPO"]);
    }

    #[test]
    fn invalid_references_are_refused() {
        for (text, target, reason) in [
            (FILE, Some("x"), "F has no stage \"x\""),
            ("FROM a AS x\nCOPY --from=x a b", None, "F:2: stage x must"),
            ("FROM a\nCOPY --from=7 a b", None, "F:2: stage 7 must"),
            (
                "FROM a\nADD --parents a b",
                None,
                "F:2: ADD --parents is not",
            ),
            (
                "FROM a\nONBUILD RUN --security=insecure a",
                None,
                "F:2: RUN --security is not",
            ),
            ("FROM --new=1 a", None, "F:1: FROM --new is not"),
            (
                "FROM a\nCOPY --from a b c",
                None,
                "F:2: --from needs a value",
            ),
            (
                "FROM a\nADD --link --link a b",
                None,
                "F:2: --link is given twice",
            ),
            ("FROM $U", None, "F:1: the image name $U is empty"),
            (
                "FROM --platform=plan9/mips a",
                None,
                "F:1: invalid platform",
            ),
        ] {
            let error = Graph::new(text.as_bytes(), &options(target, &[]), &|_| false).unwrap_err();
            assert!(error.to_string().starts_with(reason), "{error}");
        }
    }
}
