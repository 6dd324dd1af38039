//! Fills the templates of a task: in its environment, host name and mounts, and in secrets and configs that are
//! templates. Names and functions are those of Docker's swarm mode. Pure.
//!
//! A manager tries a spec on a node that could be, so that wrong templates are refused; the task's worker fills them
//! right before the container is made.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::assignment::AssignedTask;
use crate::file::{Content, FileId, FileKind};
use crate::ids::{NodeId, ServiceId, TaskId};
use crate::limits::HOSTNAME_WORK;
use crate::near::near;
use crate::spec::{ContainerSpec, FileUse, Mount, MountSource, ServiceSpec, TaskSpec};
use crate::task::Slot;
use crate::template::{Dialect, Template, TemplateError, WORK};
use crate::validate::Invalid;

/// What a task's templates may say of its node and service, besides what the task says itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Surroundings {
    /// The node.
    pub node: NodeId,
    /// Host name of the node.
    pub hostname: String,
    /// What the node runs, such as `linux`.
    pub os: String,
    /// Its processor, such as `x86_64`.
    pub arch: String,
    /// Labels of the service.
    pub labels: BTreeMap<String, String>,
}

/// What templates of one task are filled with.
#[derive(Clone, Debug)]
pub struct Filling(Value);

/// An option, what of it, and a text there that may be a template.
type Text<'a> = (&'static str, &'a str, &'a str);

fn texts(container: &ContainerSpec) -> impl Iterator<Item = Text<'_>> {
    let env = container.env.iter().filter_map(|it| it.split_once('='));
    let env = env.map(|(name, value)| ("--env", name, value));
    let hostname = container.hostname.as_deref();
    let hostname = hostname.map(|text| ("--hostname", "", text));
    let mounts = container.mounts.iter().flat_map(mount_texts);
    env.chain(hostname)
        .chain(mounts.map(|(of, text)| ("--mount", of, text)))
}

fn mount_texts(mount: &Mount) -> impl Iterator<Item = (&str, &str)> {
    let (source, volume) = match &mount.source {
        MountSource::Bind { path, .. } => (Some(path), None),
        MountSource::Volume(volume) => (volume.name.as_ref(), Some(volume)),
        MountSource::Tmpfs { .. } => (None, None),
    };
    let more = volume.into_iter();
    let more = more.flat_map(|volume| volume.options.iter().chain(&volume.labels));
    let own = [("target", Some(&mount.target)), ("source", source)];
    let own = own
        .into_iter()
        .filter_map(|(of, text)| Some((of, text?.as_str())));
    own.chain(more.map(|(key, text)| (key.as_str(), text.as_str())))
}

/// The template that a text is. One that names nothing of a task is taken as it is written: so did releases that knew no
/// templates, and what was made with them goes on.
fn template(text: &str) -> Option<Template> {
    may_be_template(text)
        .then(|| understood(text).ok())
        .flatten()
}

fn may_be_template(text: &str) -> bool {
    text.contains("{{")
}

fn understood(text: &str) -> Result<Template, TemplateError> {
    let template = Template::read_as(Dialect::Spec, text)?;
    template.check(&nobody().0)?;
    Ok(template)
}

/// What a template of any service can name.
fn nobody() -> Filling {
    let task = TaskSpec::new(ContainerSpec::new(""));
    Filling::sample(&ServiceSpec::new("", task))
}

/// Whether something in a container's spec is a template.
pub fn has_templates(container: &ContainerSpec) -> bool {
    texts(container).any(|(_, _, text)| template(text).is_some())
}

/// Whether a template in a container's spec may print the task's slot.
pub fn may_use_slot(container: &ContainerSpec) -> bool {
    texts(container).any(|(_, _, text)| template(text).is_some() && may_name_slot(text))
}

/// Whether a template may print the slot, which `.Task.Slot` and `.Task.Name` hold. It does not if each of its actions is
/// one plain field other than those, or reads a secret, a config or a variable.
pub fn may_name_slot(text: &str) -> bool {
    text.split("{{").skip(1).any(|rest| {
        let action = rest.split("}}").next().unwrap_or_default();
        let action = action.trim_matches(|it: char| it == '-' || it.is_whitespace());
        let plain = |it: &str| it.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
        let calls = [
            "secret \"",
            "config \"",
            "env \"",
            "index .Service.Labels \"",
        ];
        let argument = calls
            .iter()
            .find_map(|it| action.strip_prefix(it)?.strip_suffix('"'));
        let fields = [".Service.", ".Node.", ".Task.ID"];
        let field = fields.iter().any(|it| action.starts_with(it));
        !(argument.is_some_and(plain) || field && plain(action))
    })
}

/// Checks what a user writes: all that looks like a template has to be one, save what was there before.
///
/// # Errors
/// Names the option, the place in it, what is wrong there and what is near.
pub fn written(container: &ContainerSpec, before: Option<&ContainerSpec>) -> Result<(), Invalid> {
    let new = |text: &Text<'_>| !before.into_iter().flat_map(texts).any(|it| it == *text);
    let mut all = texts(container).filter(|text| may_be_template(text.2));
    all.try_for_each(|text| match understood(text.2) {
        Err(error) if new(&text) => Err(wrong(text.0, text.1, &error)),
        _ => Ok(()),
    })
}

fn wrong(option: &'static str, of: &str, error: &TemplateError) -> Invalid {
    // Volume options hold the passwords of network shares.
    let error = match option == "--mount" && !["source", "target"].contains(&of) {
        true => error.clone().redacted(),
        false => error.clone(),
    };
    Invalid {
        field: option,
        reason: match of {
            "" => error.to_string(),
            of => format!("{of}: {error}"),
        },
    }
}

/// Whose task it is and where it runs.
struct Subject<'a> {
    service: ServiceId,
    service_name: &'a str,
    around: &'a Surroundings,
    task: TaskId,
    slot: Slot,
}

impl Filling {
    /// For an assigned task; nothing where its manager says that it has no templates.
    pub fn of(task: &AssignedTask) -> Option<Self> {
        let around = task.surroundings.as_deref()?;
        Some(Self::new(&Subject {
            service: task.service,
            service_name: &task.service_name,
            around,
            task: task.id,
            slot: task.slot,
        }))
    }

    /// For a task of this service that could be.
    pub fn sample(spec: &ServiceSpec) -> Self {
        let node = NodeId::new(1);
        let around = Surroundings {
            node,
            hostname: "node-1".to_owned(),
            os: "linux".to_owned(),
            arch: "x86_64".to_owned(),
            labels: spec.labels.clone(),
        };
        Self::new(&Subject {
            service: ServiceId::new(1),
            service_name: &spec.name,
            around: &around,
            task: TaskId::new(1),
            slot: match spec.mode.is_global() {
                true => Slot::Node(node),
                false => Slot::Replica(1),
            },
        })
    }

    fn new(subject: &Subject<'_>) -> Self {
        let (around, task) = (subject.around, subject.task);
        let slot = subject.slot.to_string();
        let service = subject.service_name;
        Self(json!({
            "Service": {
                "ID": subject.service.to_string(),
                "Name": service,
                "Labels": around.labels,
            },
            "Node": {
                "ID": around.node.to_string(),
                "Hostname": around.hostname,
                "Platform": { "OS": around.os, "Architecture": around.arch },
            },
            "Task": {
                "ID": task.to_string(),
                "Name": format!("{service}.{slot}.{task}"),
                "Slot": slot,
            },
        }))
    }

    /// The container with its templates filled.
    ///
    /// # Errors
    /// Names the option, the place in it, what is wrong there and what is near.
    pub fn container(&self, spec: &ContainerSpec) -> Result<ContainerSpec, Invalid> {
        let (mut filled, mut left) = (spec.clone(), WORK);
        for entry in &mut filled.env {
            if let Some((name, value)) = entry.split_once('=') {
                let value = self.field(("--env", name, value), &mut left)?;
                *entry = format!("{name}={value}");
            }
        }
        if let Some(hostname) = &mut filled.hostname {
            *hostname = self.field(("--hostname", "", hostname), &mut { HOSTNAME_WORK.max })?;
        }
        let mut mounts = filled.mounts.iter_mut();
        mounts.try_for_each(|mount| self.mount(mount, &mut left))?;
        Ok(filled)
    }

    fn mount(&self, mount: &mut Mount, left: &mut usize) -> Result<(), Invalid> {
        let mut fill = |key: &str, text: &mut String| {
            *text = self.field(("--mount", key, text), left)?;
            Ok(())
        };
        fill("target", &mut mount.target)?;
        match &mut mount.source {
            MountSource::Bind { path, .. } => fill("source", path),
            MountSource::Volume(volume) => {
                let name = volume.name.iter_mut();
                let options = volume.options.iter_mut();
                let labels = volume.labels.iter_mut();
                name.map(|name| ("source", name))
                    .chain(options.map(|(key, value)| (key.as_str(), value)))
                    .chain(labels.map(|(key, value)| (key.as_str(), value)))
                    .try_for_each(|(key, text)| fill(key, text))
            }
            MountSource::Tmpfs { .. } => Ok(()),
        }
    }

    /// The text filled, within what is left of the work for a container.
    fn field(&self, (option, of, text): Text<'_>, left: &mut usize) -> Result<String, Invalid> {
        let Some(template) = template(text) else {
            return Ok(text.to_owned());
        };
        let filled = template.run_within(&self.0, left);
        filled.map_err(|error| wrong(option, of, &error))
    }

    /// A secret or config that is a template, filled. `container` is filled already; `contents` are those of the task's
    /// secrets and configs, as they were given to the cluster.
    ///
    /// # Errors
    /// Says where and what is wrong, and what is near.
    pub fn file(
        &self,
        content: &Content,
        container: &ContainerSpec,
        contents: &dyn Fn(FileId) -> Option<Content>,
    ) -> Result<Content, TemplateError> {
        let template = read(content)?;
        template.check(&self.0)?;
        let ask = |function: &str, of: &str| {
            let found = match function {
                "secret" => asked(&container.secrets, FileKind::Secret, of, contents),
                "config" => asked(&container.configs, FileKind::Config, of, contents),
                _ => return Ok(variable(container, of)),
            };
            // What was put together by the template may come out of a secret.
            let told = template.text().contains(of);
            found.map_err(|why| match told {
                true => why,
                false => format!("the service is given no such {function}"),
            })
        };
        let text = template.run_with(&self.0, &ask)?;
        let most = FileKind::Config.most();
        if text.len() > most {
            let message = format!(
                "it makes {} bytes, and a file has {most} at most",
                text.len()
            );
            return Err(at_the_begin(message));
        }
        Ok(Content::new(text.into_bytes()))
    }
}

impl TemplateError {
    /// The error as it may be shown for a file of this kind.
    #[must_use]
    pub fn of_file(self, kind: FileKind) -> Self {
        match kind {
            FileKind::Secret => self.redacted(),
            FileKind::Config => self,
        }
    }
}

/// Checks a secret or config that is to be a template, whoever will use it.
///
/// # Errors
/// Says where and what is wrong, and what is near.
pub fn readable(content: &Content) -> Result<(), TemplateError> {
    read(content)?.check(&nobody().0)
}

fn read(content: &Content) -> Result<Template, TemplateError> {
    let text = std::str::from_utf8(content.bytes());
    let text = text.map_err(|_| at_the_begin("a template must be text in UTF-8".to_owned()))?;
    Template::read_as(Dialect::File, text)
}

fn at_the_begin(message: String) -> TemplateError {
    TemplateError {
        line: 1,
        column: 1,
        message,
    }
}

/// The variable of the service; empty where it sets none of that name, as in Docker.
fn variable(container: &ContainerSpec, name: &str) -> String {
    let entries = container.env.iter().rev();
    let mut set = entries.filter_map(|entry| entry.split_once('='));
    let found = set.find(|(key, _)| *key == name);
    found.map_or("", |(_, value)| value).to_owned()
}

/// What is in a secret or config of the service, by its target as Docker names it, or by its own name.
fn asked<I: Copy + Into<FileId>>(
    uses: &[FileUse<I>],
    kind: FileKind,
    name: &str,
    contents: &dyn Fn(FileId) -> Option<Content>,
) -> Result<String, String> {
    let shown = |used: &&FileUse<I>| used.target == name || used.target == kind.target(name);
    let found = uses.iter().find(shown);
    let found = found.or_else(|| uses.iter().find(|used| used.name == name));
    let Some(found) = found else {
        let close = near(name, uses.iter().map(|used| used.name.as_str()));
        let meant = close
            .first()
            .map(|name| format!("; did you mean \"{name}\"?"));
        return Err(format!(
            "the service is given no {kind} \"{name}\"{}",
            meant.unwrap_or_default()
        ));
    };
    let content = contents(found.id.into());
    let content = content.ok_or_else(|| format!("{kind} \"{name}\" is not here"))?;
    let text = std::str::from_utf8(content.bytes());
    text.map(str::to_owned)
        .map_err(|_| format!("{kind} \"{name}\" is no text in UTF-8"))
}

#[cfg(test)]
#[path = "expand_tests.rs"]
mod tests;
