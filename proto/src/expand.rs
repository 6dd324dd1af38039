//! Expands the templates of a task: in its environment, hostname and mounts, and in templated secrets and configs.
//! Names and functions are those of Docker Swarm. Pure.
//!
//! A manager tests a spec against a sample node to reject invalid templates. The worker expands them just before it
//! creates the container.

use serde_json::{Value, json};

use crate::assignment::{AssignedTask, TemplateInputs};
use crate::file::{Content, FileId, FileKind};
use crate::ids::{NodeId, ServiceId, TaskId};
use crate::invalid::Invalid;
use crate::limits::HOSTNAME_WORK;
use crate::spec::{ContainerSpec, FileUse, Mount, MountSource, ServiceSpec, TaskSpec};
use crate::suggest::similar_names;
use crate::task::Slot;
use crate::template::{Dialect, RENDER_BUDGET, Template, TemplateError, may_name_slot};

/// The values for expanding the templates of one task.
#[derive(Clone, Debug)]
pub struct TemplateContext(Value);

/// An option, the key within it, and its text, which may be a template.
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

/// Parses a text as a template. A text that is not a valid task template is taken literally, as in releases without
/// templates, so that services created with those keep working.
fn template(text: &str) -> Option<Template> {
    may_be_template(text)
        .then(|| parse_checked(text).ok())
        .flatten()
}

fn may_be_template(text: &str) -> bool {
    text.contains("{{")
}

fn parse_checked(text: &str) -> Result<Template, TemplateError> {
    let template = Template::read_as(Dialect::Spec, text)?;
    template.check(&generic_context().0)?;
    Ok(template)
}

/// Returns a context with the names available to any service's templates.
fn generic_context() -> TemplateContext {
    let task = TaskSpec::new(ContainerSpec::new(""));
    TemplateContext::sample(&ServiceSpec::new("", task))
}

/// Returns whether a container spec contains any template.
pub fn has_templates(container: &ContainerSpec) -> bool {
    texts(container).any(|(_, _, text)| template(text).is_some())
}

/// Whether a template in a container's spec may print the task's slot.
pub fn may_use_slot(container: &ContainerSpec) -> bool {
    texts(container).any(|(_, _, text)| template(text).is_some() && may_name_slot(text))
}

/// Validates user input: every text that looks like a template must be a valid one, unless it is unchanged from
/// `before`.
///
/// # Errors
/// Names the option, the position, the problem and similar names.
pub fn check_spec_templates(
    container: &ContainerSpec,
    before: Option<&ContainerSpec>,
) -> Result<(), Invalid> {
    let new = |text: &Text<'_>| !before.into_iter().flat_map(texts).any(|it| it == *text);
    let mut all = texts(container).filter(|text| may_be_template(text.2));
    all.try_for_each(|text| match parse_checked(text.2) {
        Err(error) if new(&text) => {
            let mut invalid = invalid_template(text.0, text.1, &error);
            // The braces may be meant for the application.
            invalid.reason += r#"; for literal braces, write {{"{{"}} in place of {{"#;
            Err(invalid)
        }
        _ => Ok(()),
    })
}

fn invalid_template(option: &'static str, of: &str, error: &TemplateError) -> Invalid {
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

/// A task with its service and node.
struct Subject<'a> {
    service: ServiceId,
    service_name: &'a str,
    around: &'a TemplateInputs,
    task: TaskId,
    slot: Slot,
}

impl TemplateContext {
    /// Returns the context of an assigned task, or `None` if the manager says that it has no templates.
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

    /// Returns the context of a sample task of this service.
    pub fn sample(spec: &ServiceSpec) -> Self {
        Self::sample_in(spec, 1)
    }

    /// Returns the context of a sample task with this replica number.
    pub fn sample_in(spec: &ServiceSpec, replica: u32) -> Self {
        let node = NodeId::new(1);
        let around = TemplateInputs {
            node,
            hostname: "node-1".to_owned(),
            os: "linux".to_owned(),
            arch: "x86_64".to_owned(),
            labels: spec.labels.to_map(),
        };
        Self::new(&Subject {
            service: ServiceId::new(1),
            service_name: &spec.name,
            around: &around,
            task: TaskId::new(1),
            slot: match spec.mode.is_global() {
                true => Slot::Node(node),
                false => Slot::Replica(replica),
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

    /// Returns the container spec with its templates expanded.
    ///
    /// # Errors
    /// Names the option, the position, the problem and similar names.
    pub fn container(&self, spec: &ContainerSpec) -> Result<ContainerSpec, Invalid> {
        let (mut filled, mut left) = (spec.clone(), RENDER_BUDGET);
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

    /// Expands one text, within the container's remaining work budget.
    fn field(&self, (option, of, text): Text<'_>, left: &mut usize) -> Result<String, Invalid> {
        let Some(template) = template(text) else {
            return Ok(text.to_owned());
        };
        let filled = template.run_within(&self.0, left);
        filled.map_err(|error| invalid_template(option, of, &error))
    }

    /// Expands a templated secret or config. `container` is already expanded; `contents` returns the task's secrets and
    /// configs unexpanded.
    ///
    /// # Errors
    /// Names the position, the problem and similar names.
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
                "secret" => referenced_content(&container.secrets, FileKind::Secret, of, contents),
                "config" => referenced_content(&container.configs, FileKind::Config, of, contents),
                _ => return Ok(variable(container, of)),
            };
            // A name computed by the template may come from a secret, so it is not shown.
            let is_literal = template.text().contains(of);
            found.map_err(|why| match is_literal {
                true => why,
                false => format!("the service has no such {function}"),
            })
        };
        let text = template.run_with(&self.0, &ask)?;
        let max = FileKind::Config.max_bytes();
        if text.len() > max {
            let message = format!(
                "the output is {} bytes; the limit for a file is {max}",
                text.len()
            );
            return Err(error_at_start(message));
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

/// Validates a secret or config as a template, independently of any service.
///
/// # Errors
/// Names the position, the problem and similar names.
pub fn check_file_template(content: &Content) -> Result<(), TemplateError> {
    read(content)?.check(&generic_context().0)
}

fn read(content: &Content) -> Result<Template, TemplateError> {
    let text = std::str::from_utf8(content.bytes());
    let text = text.map_err(|_| error_at_start("a template must be UTF-8 text".to_owned()))?;
    Template::read_as(Dialect::File, text)
}

fn error_at_start(message: String) -> TemplateError {
    TemplateError {
        line: 1,
        column: 1,
        message,
    }
}

/// Returns an environment variable of the service, or an empty string if it is unset, as in Docker.
fn variable(container: &ContainerSpec, name: &str) -> String {
    let entries = container.env.iter().rev();
    let mut set = entries.filter_map(|entry| entry.split_once('='));
    let found = set.find(|(key, _)| *key == name);
    found.map_or("", |(_, value)| value).to_owned()
}

/// Returns the content of one of the service's secrets or configs, by its target as in Docker, or by its name.
fn referenced_content<I: Copy + Into<FileId>>(
    uses: &[FileUse<I>],
    kind: FileKind,
    name: &str,
    contents: &dyn Fn(FileId) -> Option<Content>,
) -> Result<String, String> {
    let shown = |used: &&FileUse<I>| used.target == name || used.target == kind.target(name);
    let found = uses.iter().find(shown);
    let found = found.or_else(|| uses.iter().find(|used| used.name == name));
    let Some(found) = found else {
        let close = similar_names(name, uses.iter().map(|used| used.name.as_str()));
        let meant = close
            .first()
            .map(|name| format!("; did you mean \"{name}\"?"));
        return Err(format!(
            "the service has no {kind} \"{name}\"{}",
            meant.unwrap_or_default()
        ));
    };
    let content = contents(found.id.into());
    let content =
        content.ok_or_else(|| format!("the content of {kind} \"{name}\" is not available"))?;
    let text = std::str::from_utf8(content.bytes());
    text.map(str::to_owned)
        .map_err(|_| format!("{kind} \"{name}\" is not UTF-8 text"))
}

#[cfg(test)]
#[path = "expand_tests.rs"]
mod tests;
