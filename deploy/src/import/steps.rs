//! Builds the commands that the notes tell the user to run. Pure.

use std::collections::BTreeMap;

use skep_docker::model::{FileSpec, NetworkSpec};
use skep_proto::file::FileKind;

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

/// Returns the command that creates a network, and takes the first subnet and its gateway out of `network`.
pub fn create_network(network: &mut NetworkSpec) -> String {
    let mut command = "skep network create".to_owned();
    if network.internal {
        command.push_str(" --internal");
    }
    if let Some(range) = network.ipam.config.first_mut() {
        for (option, text) in [
            ("--subnet", &mut range.subnet),
            ("--gateway", &mut range.gateway),
        ] {
            if !text.is_empty() {
                command.push_str(&format!(" {option} {}", quoted(&std::mem::take(text))));
            }
        }
    }
    command.push_str(&labelled("--label", &network.labels));
    command.push_str(&labelled("--opt", &network.options));
    format!("{command} {}", quoted(&network.name))
}

/// Returns the instructions for creating a secret or config.
pub fn create_file(kind: FileKind, spec: &FileSpec) -> String {
    let mut options = labelled("--label", &spec.labels);
    if let Some(driver) = &spec.templating {
        options.push_str(&format!(" --template-driver {}", quoted(&driver.name)));
    }
    let name = quoted(&spec.name);
    match kind {
        FileKind::Secret => format!(
            "secret {}, whose content Docker reveals only to containers: skep secret create{options} {name} FILE",
            spec.name
        ),
        FileKind::Config => format!(
            "config {}: docker config inspect -f '{{{{json .Spec.Data}}}}' {name} | tr -d '\"' | base64 -d | \
             skep config create{options} {name} -",
            spec.name
        ),
    }
}
