//! Reads the `build` sections of a project's services. Pure.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skep_proto::image::Digest;

use super::fields::Fields;
use crate::stack::compose::{Contents, Project, ProjectEnv, Request};
use crate::stack::location::ComposeError;
use crate::stack::{Entry, Map, Node, Value};

const KEYS: [&str; 14] = [
    "additional_contexts",
    "args",
    "cache_from",
    "context",
    "dockerfile",
    "dockerfile_inline",
    "labels",
    "network",
    "no_cache",
    "no_cache_filter",
    "pull",
    "secrets",
    "tags",
    "target",
];

/// Keys that leave the image as it is: they tune the build, or add documents beside the image.
const IGNORED: [&str; 6] = [
    "cache_to",
    "isolation",
    "provenance",
    "sbom",
    "shm_size",
    "ulimits",
];

/// How to build the image of a service. It holds secrets, and so has no `Debug`.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct ServiceBuild {
    /// The service's key in the file.
    pub service: String,
    /// The name of the image: the service's `image`, or else `STACK_SERVICE`.
    pub image: String,
    /// Further names.
    pub tags: Vec<String>,
    /// The directory with the build context, or the URL of a Git repository.
    pub context: PathBuf,
    /// The path of the Dockerfile, relative to the context.
    pub dockerfile: Option<String>,
    /// The text of the Dockerfile, in place of a file.
    pub dockerfile_inline: Option<String>,
    /// The stage to build.
    pub target: Option<String>,
    /// Values for `ARG` instructions.
    pub args: BTreeMap<String, String>,
    /// Labels of the image.
    pub labels: BTreeMap<String, String>,
    /// Contents by ID.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// The network of `RUN` steps.
    pub network: Option<String>,
    /// Images whose steps count as cached.
    pub cache_from: Vec<String>,
    /// Whether cached steps run again.
    pub no_cache: bool,
    /// Whether base images are pulled even if the node has them.
    pub pull: bool,
    /// The `additional_contexts`, by their names in the Dockerfile.
    pub contexts: BTreeMap<String, BuildContext>,
}

impl ServiceBuild {
    /// Returns the keys that decide what is built from the sources, each with a short hash of its value.
    pub fn settings(&self) -> BTreeMap<String, u32> {
        let dockerfile = self
            .dockerfile
            .as_deref()
            .map(|name| name.trim_prefix("./"));
        let others = [
            ("target", self.target.as_deref()),
            (
                "dockerfile",
                dockerfile.filter(|name| *name != "Dockerfile"),
            ),
            ("dockerfile_inline", self.dockerfile_inline.as_deref()),
        ];
        let others = others
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)));
        let args = self
            .args
            .iter()
            .map(|(name, value)| (format!("args.{name}"), value.as_str()));

        let hashed = others.chain(args).map(|(key, value)| {
            let digest = Digest::of(value.as_bytes());
            let hash = digest.0.first_chunk().copied().unwrap_or_default();
            (format!("build.{key}"), u32::from_be_bytes(hash))
        });
        hashed.collect()
    }

    /// Returns the path of the Dockerfile, if the section names one. In a repository it stays relative.
    pub fn dockerfile(&self) -> Option<PathBuf> {
        let name = self.dockerfile.as_ref()?;
        Some(if self.context.is_absolute() {
            self.context.join(name)
        } else {
            name.into()
        })
    }
}

/// What a name in a Dockerfile stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BuildContext {
    /// An image, which may be that of another service.
    Image(String),
    /// A directory of this machine.
    Directory(PathBuf),
}

/// Loads a project as [`Project::load`] does, and also returns the builds of the services that have a `build` section.
/// Each of those services has an image name.
///
/// # Errors
/// Fails with the first error and its location.
pub fn load_builds(
    request: &Request,
    around: &ProjectEnv<'_>,
) -> Result<(Project, Vec<ServiceBuild>), ComposeError> {
    let (mut project, secrets) = Project::read(request, around, true)?;
    let stack = &image_prefix(&project);
    let (mut builds, warnings) = (Vec::new(), RefCell::default());
    let images = BTreeMap::from_iter(services(&mut project.root).map(|(name, service)| {
        let image = service.get("image").and_then(|image| image.node.as_text());
        (
            name.clone(),
            image.map_or_else(|| default_image(stack, name), str::to_owned),
        )
    }));
    for (name, service) in services(&mut project.root) {
        let Some(section) = take_section(service, stack, name) else {
            continue;
        };
        let fields = Fields::new(&section.node, format!("services.{name}.build"), &warnings)?;
        check_keys(&section.node, &fields)?;
        let image = service.get("image").and_then(|entry| entry.node.as_text());
        let mut build = ServiceBuild {
            service: name.clone(),
            image: image.unwrap_or_default().to_owned(),
            ..read(&fields)?
        };
        for used in fields.items("secrets")? {
            let (id, content) = secret(&used, secrets.as_ref(), &project.contents, around)?;
            build.secrets.insert(id, content);
        }
        build.contexts = contexts(&fields, &images)?;
        builds.push(build);
    }
    project.warnings.extend(warnings.take());
    Ok((project, builds))
}

/// A project without a name can only be checked, and for that any prefix will do.
fn image_prefix(project: &Project) -> String {
    project.name.clone().unwrap_or_else(|| "stack".to_owned())
}

/// A project whose images are not built.
pub struct Preview {
    /// As [`load_builds`] returns it.
    pub project: Project,
    /// The project as one file, with its `build` sections and their secrets.
    pub canonical: String,
    /// The services that have a `build` section, and whether each also has `image`.
    pub built: BTreeMap<String, bool>,
    /// Those sections, without their images, secrets and further contexts.
    pub sections: Vec<ServiceBuild>,
}

/// Loads a project as [`load_builds`] does, but reads no secret of a build. A key that cannot be built is a warning.
///
/// # Errors
/// Fails with the first error and its location.
pub fn load_preview(request: &Request, around: &ProjectEnv<'_>) -> Result<Preview, ComposeError> {
    let (mut project, secrets) = Project::read(request, around, true)?;
    let stack = &image_prefix(&project);
    let (mut shown, mut built, warnings) = (project.clone(), BTreeMap::new(), RefCell::default());
    let mut used_secrets = Map::new();
    let mut sections = Vec::new();
    for (name, service) in services(&mut project.root) {
        let has_image = service.contains_key("image");
        let Some(section) = take_section(service, stack, name) else {
            continue;
        };
        let fields = Fields::new(&section.node, format!("services.{name}.build"), &warnings)?;
        sections.push(ServiceBuild {
            service: name.clone(),
            ..read(&fields)?
        });
        let unsupported = check_keys(&section.node, &fields).err();
        project
            .warnings
            .extend(unsupported.map(|error| error.to_string()));
        for used in fields.items("secrets")? {
            let name = used.needed("source")?;
            let defined = secrets
                .as_ref()
                .and_then(|secrets| secrets.as_map()?.get(name));
            used_secrets.extend(defined.map(|secret| (name.to_owned(), secret.clone())));
        }
        built.insert(name.clone(), has_image);
    }
    project.warnings.extend(warnings.take());
    define_secrets(&mut shown.root, used_secrets);
    Ok(Preview {
        project,
        canonical: shown.canonical(),
        built,
        sections,
    })
}

/// Defines the secrets that only builds use.
fn define_secrets(root: &mut Node, secrets: Map) {
    let none = Entry::new(Node::map(&root.at, []));
    if let Value::Map(root) = &mut root.value
        && !secrets.is_empty()
        && let Value::Map(all) = &mut root.entry("secrets".into()).or_insert(none).node.value
    {
        for (name, entry) in secrets {
            all.entry(name).or_insert(entry);
        }
    }
}

fn services(root: &mut Node) -> impl Iterator<Item = (&String, &mut Map)> {
    let all = root.map_at("services").into_iter().flatten();
    all.filter_map(|(name, entry)| Some((name, entry.node.as_map_mut()?)))
}

/// Removes the `build` section of a service, and gives the service the name of its image.
fn take_section(service: &mut Map, stack: &str, name: &str) -> Option<Entry> {
    let section = service.remove("build")?;
    service.retain(|key, entry| key != "pull_policy" || entry.node.as_text() != Some("build"));
    let default = Node::text(&section.at, default_image(stack, name));
    service.entry("image".into()).or_insert(Entry::new(default));
    Some(section)
}

fn default_image(stack: &str, service: &str) -> String {
    format!("{stack}_{service}").to_lowercase()
}

/// Reads `additional_contexts`. `images` are those of the services.
fn contexts(
    fields: &Fields<'_>,
    images: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, BuildContext>, ComposeError> {
    const KEY: &str = "additional_contexts";
    let mut contexts = BTreeMap::new();
    for (name, source) in fields.table(KEY)? {
        let context = if let Some(service) = source.strip_prefix("service:") {
            let missing = || {
                fields.wrong_at(
                    KEY,
                    format!("{name}: there is no service {service:?} in the enabled profiles"),
                )
            };
            BuildContext::Image(images.get(service).ok_or_else(missing)?.clone())
        } else if let Some(image) = source.strip_prefix("docker-image://") {
            BuildContext::Image(image.to_owned())
        } else if source.starts_with('/') {
            BuildContext::Directory(source.into())
        } else {
            return Err(fields.wrong_at(
                KEY,
                format!("{name}: expected a directory, service:NAME or docker-image://IMAGE"),
            ));
        };
        contexts.insert(name, context);
    }
    Ok(contexts)
}

fn check_keys(section: &Node, fields: &Fields<'_>) -> Result<(), ComposeError> {
    for key in section.as_map().into_iter().flat_map(Map::keys) {
        if IGNORED.contains(&key.as_str()) {
            fields.warn(key, "it is ignored; the image is the same without it");
        } else if !KEYS.contains(&key.as_str()) && !key.starts_with("x-") {
            let reason = format!("it is not supported; the keys are {}", KEYS.join(", "));
            return Err(fields.wrong_at(key, reason));
        }
    }
    Ok(())
}

fn read(fields: &Fields<'_>) -> Result<ServiceBuild, ComposeError> {
    let build = ServiceBuild {
        tags: fields.words("tags")?,
        cache_from: cache_images(fields)?,
        context: fields.needed("context")?.into(),
        dockerfile: fields.owned("dockerfile")?,
        dockerfile_inline: fields.owned("dockerfile_inline")?,
        target: fields.owned("target")?,
        args: fields.table("args")?,
        labels: fields.table("labels")?,
        network: fields.owned("network")?,
        // Running the other stages again too only takes longer.
        no_cache: fields.flag("no_cache")? || !fields.words("no_cache_filter")?.is_empty(),
        pull: fields.flag("pull")?,
        ..ServiceBuild::default()
    };
    if build.dockerfile.is_some() && build.dockerfile_inline.is_some() {
        return Err(fields.wrong_at("dockerfile_inline", "dockerfile is set too; remove one"));
    }
    if build.dockerfile_inline.is_some() && !build.context.is_absolute() {
        let reason =
            "it needs a directory as the context; clone the repository, or use its Dockerfile";
        return Err(fields.wrong_at("dockerfile_inline", reason));
    }
    Ok(build)
}

/// Returns the images of `cache_from`, which are written as `IMAGE` or `type=registry,ref=IMAGE`.
fn cache_images(fields: &Fields<'_>) -> Result<Vec<String>, ComposeError> {
    const KEY: &str = "cache_from";
    let mut images = Vec::new();
    for source in fields.words(KEY)? {
        if !source.contains('=') {
            images.push(source);
        } else if let Some(image) = source
            .split(',')
            .find_map(|option| option.strip_prefix("ref="))
        {
            images.push(image.to_owned());
        } else {
            let kind = source.split(',').next().unwrap_or_default();
            fields.warn(
                KEY,
                format!("{kind} is ignored: only an image can be a cache"),
            );
        }
    }
    Ok(images)
}

/// Returns the ID and the content of a secret that a build uses.
fn secret(
    used: &Fields<'_>,
    defined: Option<&Node>,
    contents: &Contents,
    around: &ProjectEnv<'_>,
) -> Result<(String, Vec<u8>), ComposeError> {
    if let Some(key) = ["uid", "gid", "mode"]
        .into_iter()
        .find(|key| used.get(key).is_some())
    {
        return Err(used.wrong_at(key, "set it in the Dockerfile's RUN --mount instead"));
    }
    let name = used.needed("source")?;
    let text = |key: &str| defined?.get(name)?.get(key)?.as_text();
    let content = match (text("file"), text("environment")) {
        (Some(file), _) => {
            (around.read)(Path::new(file)).map_err(|error| format!("{file}: {error}"))
        }
        (_, Some(variable)) => {
            let value = contents.get("secrets", name, variable).map(Vec::from);
            value.ok_or_else(|| format!("variable {variable} is not set"))
        }
        _ => Err("define it under secrets, with file or environment".to_owned()),
    };
    let content = content.map_err(|reason| used.wrong(format!("secret \"{name}\": {reason}")))?;
    Ok((used.text("target")?.unwrap_or(name).to_owned(), content))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(first: &str, second: &str) -> Result<(Project, Vec<ServiceBuild>), ComposeError> {
        with_files(first, second, load_builds)
    }

    fn with_files<T>(first: &str, second: &str, load: fn(&Request, &ProjectEnv<'_>) -> T) -> T {
        let read = |path: &Path| match path.to_str() {
            Some("/p/a.yaml") => Ok(first.as_bytes().to_vec()),
            Some("/p/b.yaml") => Ok(second.as_bytes().to_vec()),
            Some("/p/token") => Ok(b"content".to_vec()),
            _ => Err(std::io::ErrorKind::NotFound.into()),
        };
        let around = ProjectEnv {
            read: &read,
            variables: [("SET".into(), "1".into())].into(),
            directory: "/p".into(),
        };
        let request = Request {
            stack: Some("Shop".into()),
            files: vec!["a.yaml".into(), "b.yaml".into()],
            ..Request::default()
        };
        load(&request, &around)
    }

    #[test]
    fn build_sections_are_merged_and_name_their_images() {
        let first = "services:\n  web: {build: ./web}\n  db: {image: x}\n  off: {build: ., profiles: [p]}\n  \
                     api: {image: 'me/api:1', build: {args: [A=a, SET, UNSET], secrets: [token]}}\n\
                     secrets: {token: {file: token}}";
        let (project, builds) = load(first, "services: {web: {build: {target: dev}}}").unwrap();
        let api = ServiceBuild {
            service: "api".into(),
            image: "me/api:1".into(),
            context: "/p".into(),
            args: [("A".into(), "a".into()), ("SET".into(), "1".into())].into(),
            secrets: [("token".into(), b"content".to_vec())].into(),
            ..ServiceBuild::default()
        };
        let web = ServiceBuild {
            service: "web".into(),
            image: "shop_web".into(),
            context: "/p/web".into(),
            target: Some("dev".into()),
            ..ServiceBuild::default()
        };
        assert!(builds == [api, web]);
        assert!(project.warnings.is_empty(), "{:?}", project.warnings);
        // A build's secret is not stored in the cluster.
        assert!(project.root.get("secrets").is_none());
    }

    #[test]
    fn a_preview_prints_a_file_with_the_same_builds() {
        let none = "services: {}";
        let text = "services:\n  web: {build: {args: [A=$$a], secrets: [token]}}\n  \
                    api: {image: x, build: 'git://localhost/a#v1'}\nsecrets: {token: {file: token}}";
        let preview = with_files(text, none, load_preview).unwrap();
        assert_eq!(
            preview.built,
            [("api".into(), true), ("web".into(), false)].into()
        );
        let (project, builds) = load(text, none).unwrap();
        assert_eq!(preview.project.canonical(), project.canonical());
        assert_eq!(builds[0].context, Path::new("git://localhost/a#v1"));
        assert!(load(&preview.canonical, none).unwrap().1 == builds);

        let preview = with_files(
            "services: {a: {build: {ssh: [default]}}}",
            none,
            load_preview,
        );
        assert!(preview.unwrap().project.warnings[0].contains("build.ssh: it is not supported"));
    }

    #[test]
    fn keys_for_speed_do_not_stop_a_build() {
        let text = "services: {a: {build: {dockerfile_inline: FROM b, cache_to: [type=gha], no_cache_filter: [test], \
                    cache_from: [one, 'type=registry,ref=two', 'type=local,src=/c']}}}";
        let (project, builds) = load(text, "").unwrap();

        assert_eq!(builds[0].dockerfile_inline.as_deref(), Some("FROM b"));
        assert_eq!(builds[0].cache_from, ["one", "two"]);
        assert!(builds[0].no_cache);
        assert_eq!(project.warnings.len(), 2, "{:?}", project.warnings);
    }

    #[test]
    fn the_default_context_of_an_extended_service_is_the_project_directory() {
        let read = |path: &Path| match path.to_str() {
            Some("/p/compose.yaml") => {
                Ok(b"services: {a: {extends: {file: lib/b, service: b}}}".to_vec())
            }
            Some("/p/lib/b") => Ok(b"services: {b: {build: {target: t}}}".to_vec()),
            _ => Err(std::io::ErrorKind::NotFound.into()),
        };
        let around = ProjectEnv {
            read: &read,
            variables: BTreeMap::new(),
            directory: "/p".into(),
        };

        let (_, builds) = load_builds(&Request::default(), &around).unwrap();

        assert_eq!(builds[0].context, Path::new("/p"));
    }

    #[test]
    fn what_cannot_be_built_is_refused() {
        for (build, reason) in [
            ("{ssh: [default]}", "build.ssh: it is not supported"),
            ("{secrets: [none]}", "secret \"none\": define it"),
            ("[a]", "expected a map"),
            ("{dockerfile: a, dockerfile_inline: FROM b}", "remove one"),
        ] {
            let text = format!("services: {{a: {{build: {build}}}}}");
            let error = load(&text, "services: {}").err().unwrap().to_string();
            assert!(
                error.contains("a.yaml:1:") && error.contains(reason),
                "{error}"
            );
        }
    }
}
