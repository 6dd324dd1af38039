//! The log options `tag`, `labels`, `env`, `labels-regex` and `env-regex`. Pure.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Options;
use crate::limits::LOG_ATTRIBUTES;
use crate::template::Template;

/// Managers compile the expressions that users give them.
const MAX_REGEX_BYTES: usize = 1 << 20;
/// The length of a short ID.
const SHORT_ID: usize = 12;

/// The container that a log belongs to.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogSubject {
    /// The container's ID.
    pub id: String,
    /// The container's name.
    pub name: String,
    /// The digest of its image.
    pub image_id: String,
    /// The name of its image.
    pub image_name: String,
    /// Its program and arguments.
    pub command: Vec<String>,
    /// The host name of its node.
    pub hostname: String,
}

impl LogSubject {
    /// The container's ID as lists show it.
    pub fn short_id(&self) -> &str {
        short(&self.id)
    }

    /// The fields of a tag's template.
    fn fields(&self, labels: &BTreeMap<String, String>, env: &[String]) -> Value {
        json!({
            "ID": self.short_id(),
            "FullID": self.id,
            "Name": self.name,
            "ImageID": short(&self.image_id),
            "ImageFullID": self.image_id,
            "ImageName": self.image_name,
            "Command": self.command.join(" "),
            "Hostname": self.hostname,
            // Collectors filter by it.
            "DaemonName": "docker",
            "ContainerID": self.id,
            "ContainerName": format!("/{}", self.name),
            "ContainerImageID": self.image_id,
            "ContainerImageName": self.image_name,
            "ContainerLabels": labels,
            "ContainerEnv": env,
        })
    }
}

fn short(id: &str) -> &str {
    let id = id.rsplit(':').next().unwrap_or(id);
    id.get(..SHORT_ID).unwrap_or(id)
}

/// Selects what accompanies each line of a log.
#[derive(Clone, Default, Debug)]
pub struct Attributes {
    tag: Option<Template>,
    labels: Selector,
    env: Selector,
}

#[derive(Clone, Default, Debug)]
struct Selector {
    names: Vec<String>,
    pattern: Option<Regex>,
}

impl Selector {
    fn of(
        options: &mut Options<'_>,
        list: &'static str,
        regex: &'static str,
    ) -> Result<Self, String> {
        let names = options.text(list).into_iter().flat_map(|it| it.split(','));
        let compile = |text: &str| {
            RegexBuilder::new(text)
                .size_limit(MAX_REGEX_BYTES)
                .build()
                .ok()
        };
        Ok(Self {
            names: names.map(str::to_owned).collect(),
            pattern: options.read(regex, "^app_", compile)?,
        })
    }

    fn selects(&self, name: &str) -> bool {
        self.names.iter().any(|it| it == name)
            || self.pattern.as_ref().is_some_and(|it| it.is_match(name))
    }
}

impl Attributes {
    pub(super) fn of(options: &mut Options<'_>) -> Result<Self, String> {
        let sample = LogSubject::default().fields(&BTreeMap::new(), &[]);
        let tag = options.text("tag").map(|text| {
            let template = Template::read(text)?;
            template.check(&sample).map(|()| template)
        });
        Ok(Self {
            tag: tag
                .transpose()
                .map_err(|error| format!("log option tag: {error}"))?,
            labels: Selector::of(options, "labels", "labels-regex")?,
            env: Selector::of(options, "env", "env-regex")?,
        })
    }

    /// Returns the tag, if one is set, and the selected labels and variables. A variable wins over a label.
    ///
    /// # Errors
    /// Fails if the tag cannot be rendered, or the result is over the limit.
    pub fn resolve(
        &self,
        subject: &LogSubject,
        labels: &BTreeMap<String, String>,
        env: &[String],
    ) -> Result<(Option<String>, BTreeMap<String, String>), String> {
        let tag = self
            .tag
            .as_ref()
            .map(|it| it.run(&subject.fields(labels, env)));
        let tag = tag
            .transpose()
            .map_err(|error| format!("log option tag: {error}"))?;
        let mut found = labels.clone();
        found.retain(|name, _| self.labels.selects(name));
        let variables = env.iter().filter_map(|entry| entry.split_once('='));
        let variables = variables.filter(|(name, _)| self.env.selects(name));
        found.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let sizes = found.iter().map(|(name, value)| name.len() + value.len());
        let size = sizes.chain(tag.as_ref().map(String::len)).sum();
        LOG_ATTRIBUTES
            .check("--log-opt", size)
            .map_err(|error| error.reason)?;
        Ok((tag, found))
    }
}
