//! Builds the commands that the notes tell the user to run. Pure.

use std::collections::BTreeMap;

use skep_docker::DockerFields;
use skep_proto::file::FileKind;

use super::files::{File, template};
use super::keys::is_own_label;

/// Quotes a word for a shell.
pub fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@,+%".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    // Only a NUL byte cannot be quoted, and no name contains one.
    shlex::try_quote(word).map_or_else(|_| String::new(), |word| word.into_owned())
}

/// Returns ` OPTION NAME=VALUE` for each user-defined label.
pub fn labelled(option: &str, labels: &BTreeMap<String, String>) -> String {
    let own = labels.iter().filter(|(name, _)| is_own_label(name));
    own.map(|(name, value)| format!(" {option} {}", quoted(&format!("{name}={value}"))))
        .collect()
}

/// Returns the command that creates a network with this subnet and these driver options. Fields left in `network` and
/// `range` are those that it cannot express.
pub fn create_network(
    name: &str,
    network: &mut DockerFields,
    range: Option<&mut DockerFields>,
    options: &BTreeMap<String, String>,
) -> String {
    let mut command = "skep network create".to_owned();
    if network.flag("Internal") {
        command.push_str(" --internal");
    }
    if let Some(range) = range {
        for (option, key) in [("--subnet", "Subnet"), ("--gateway", "Gateway")] {
            if let Some(text) = range.text(key) {
                command.push_str(&format!(" {option} {}", quoted(&text)));
            }
        }
    }
    command.push_str(&labelled("--label", &network.table("Labels")));
    command.push_str(&labelled("--opt", options));
    format!("{command} {}", quoted(name))
}

/// Returns the instructions for creating a secret or config.
pub fn create_file(file: &File<'_>) -> String {
    let labels = DockerFields::new(file.spec.clone()).table("Labels");
    let mut options = labelled("--label", &labels);
    if let Some(driver) = template(file.spec) {
        options.push_str(&format!(" --template-driver {}", quoted(&driver)));
    }
    let name = quoted(file.name);
    match file.kind {
        FileKind::Secret => format!(
            "secret {}, whose content Docker reveals only to containers: skep secret create{options} {name} FILE",
            file.name
        ),
        FileKind::Config => format!(
            "config {}: docker config inspect -f '{{{{json .Spec.Data}}}}' {name} | tr -d '\"' | base64 -d | \
             skep config create{options} {name} -",
            file.name
        ),
    }
}
