//! What Traefik does for all routers of an entrypoint. Pure.
//!
//! No router's labels show that. It is copied from Traefik's own service into the settings when the entrypoints are named,
//! so that it outlasts that service.

use std::collections::BTreeMap;

use skep_proto::spec::ServiceSpec;

use super::{below, items};
use crate::state::State;
use crate::state::routes::Settings;

/// The name of the setting.
const SETTING: &str = "traefik-entrypoint-option";
const MIDDLEWARES: &str = "http.middlewares";
const REDIRECT: &str = "http.redirections.entrypoint.to";
const TLS_OPTIONS: &str = "http.tls.options";
const ADDRESS: &str = "address";
/// It stands for the options in a file, and has the name of Traefik's service.
const FILE: &str = "configfile";
/// The files that Traefik looks for by itself, and the directory in which it does so first.
const FILE_NAMES: [&str; 4] = [
    "/traefik.yml",
    "/traefik.yaml",
    "/traefik.toml",
    "/etc/traefik",
];

/// Returns Traefik's options in the arguments and variables of a service, with their names in lower case.
pub(super) fn options_of(spec: &ServiceSpec) -> Vec<(String, &str)> {
    let container = &spec.task.container;
    // The whole command may be one argument of a shell.
    let words = container.entrypoint.iter().chain(&container.args);
    let words = words.flat_map(|word| word.split(" --").zip(0..));
    let words = Vec::from_iter(words);

    let mut options = Vec::new();
    for (index, &(word, part)) in words.iter().enumerate() {
        let Some(option) = word.strip_prefix("--").or((part > 0).then_some(word)) else {
            continue;
        };
        let next = words
            .get(index.saturating_add(1))
            .map_or("", |(next, _)| next);
        let (name, value) = option.split_once(['=', ' ']).unwrap_or((option, next));
        let value = value.trim_matches([' ', '\n', '\\', '"', '\'']);
        options.push((name.to_ascii_lowercase(), value));
    }
    for variable in &container.env {
        if let Some((name, value)) =
            below(variable, "TRAEFIK_").and_then(|rest| rest.split_once('='))
        {
            options.push((name.to_ascii_lowercase().replace('_', "."), value));
        }
    }
    options
}

/// Whether a service is a Traefik with a configuration file, which replaces its arguments.
fn has_file(spec: &ServiceSpec, options: &[(String, &str)]) -> bool {
    let container = &spec.task.container;
    let image = container.image.name.rsplit('/').next().unwrap_or_default();
    let mounts = container.mounts.iter().map(|mount| &mount.target);
    let configs = container.configs.iter().map(|config| &config.target);
    let secrets = container.secrets.iter().map(|secret| &secret.target);
    let is_file = |target: &String| {
        let target = target.trim_end_matches('/');
        FILE_NAMES.iter().any(|name| target.ends_with(name))
    };
    image.split([':', '@']).next() == Some("traefik")
        && (options.iter().any(|(name, _)| name == FILE)
            || mounts.chain(configs).chain(secrets).any(is_file))
}

/// Whether an option of an entrypoint keeps any request from its routers.
fn restricts(option: &str, value: &str) -> bool {
    let host = value.rsplit_once(':').map_or("", |(host, _)| host);
    match option {
        ADDRESS => !["", "0.0.0.0", "[::]"].contains(&host),
        TLS_OPTIONS => value != "default",
        REDIRECT => true,
        _ => option.starts_with(MIDDLEWARES),
    }
}

/// Returns `changes` with the options that Traefik's service has for the entrypoints which they name. A user who gives
/// that setting has said what the options are.
pub(super) fn with_options(
    state: &State,
    changes: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut changes = changes.clone();
    let listed = ["traefik-http", "traefik-https"].map(|name| changes.get(name));
    let listed = listed
        .into_iter()
        .flatten()
        .flat_map(|names| names.split([';', ',']));
    let listed = Vec::from_iter(listed.map(|name| name.trim().to_ascii_lowercase()));
    if changes.contains_key(SETTING) || listed.iter().all(String::is_empty) {
        return changes;
    }

    let mut found: BTreeMap<String, String> = BTreeMap::new();
    for service in state.services().filter(|service| service.removed.is_none()) {
        let options = options_of(&service.spec);
        for entrypoint in listed.iter().filter(|name| !name.is_empty()) {
            if has_file(&service.spec, &options) {
                found.insert(format!("{entrypoint}.{FILE}"), service.spec.name.clone());
            }
            let prefix = format!("entrypoints.{entrypoint}.");
            for (name, value) in &options {
                let Some(option) = name
                    .strip_prefix(&prefix)
                    .filter(|option| restricts(option, value))
                else {
                    continue;
                };
                // A list may be given item by item, and several instances may have the entrypoint.
                let option = option.split('[').next().unwrap_or(option);
                let known = found.entry(format!("{entrypoint}.{option}")).or_default();
                if !known.is_empty() {
                    known.push(',');
                }
                known.push_str(&value.replace('\n', " "));
            }
        }
    }

    if !found.is_empty() {
        let mut all = state.route_settings().entrypoint_options.clone();
        all.extend(found);
        let lines = all.iter().map(|(name, value)| format!("{name}={value}"));
        changes.insert(SETTING.to_owned(), Vec::from_iter(lines).join("\n"));
    }
    changes
}

/// An option of an entrypoint that skep cannot follow.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unsupported {
    #[error(
        "the options of entrypoint {entrypoint} are in a file of service {service}, which skep cannot read; give its \
         middlewares with --{SETTING} {entrypoint}.{MIDDLEWARES}=NAMES, or say that it has none with --{SETTING} ''"
    )]
    File { entrypoint: String, service: String },
    #[error(
        "the option {name}={value} of its entrypoint is not supported; to do without it, replace --{SETTING}"
    )]
    Option { name: String, value: String },
}

/// What the entrypoints of a router do before its own middlewares.
#[derive(Default)]
pub(super) struct Entrance<'a> {
    pub middlewares: Vec<&'a str>,
    /// No request for plain HTTP reaches the router.
    pub redirects: bool,
}

impl<'a> Entrance<'a> {
    /// `used` are the listed entrypoints of a router. Each request passes the middlewares of all of them, because a site
    /// must not be weaker on one than on another.
    pub fn of(settings: &'a Settings, used: &[&str]) -> Result<Self, Unsupported> {
        let mut entrance = Self::default();
        for entrypoint in used {
            let prefix = format!("{}.", entrypoint.to_ascii_lowercase());
            let is_plain = settings.entrypoints[0]
                .iter()
                .any(|name| name == entrypoint);
            for (name, value) in &settings.entrypoint_options {
                match name.strip_prefix(&prefix) {
                    None => {}
                    Some(MIDDLEWARES) => entrance.middlewares.extend(items(value)),
                    Some(REDIRECT) if is_plain => entrance.redirects = true,
                    Some(FILE) => {
                        return Err(Unsupported::File {
                            entrypoint: (*entrypoint).to_owned(),
                            service: value.clone(),
                        });
                    }
                    Some(option @ (ADDRESS | TLS_OPTIONS)) if !restricts(option, value) => {}
                    Some(_) => {
                        return Err(Unsupported::Option {
                            name: name.clone(),
                            value: value.clone(),
                        });
                    }
                }
            }
        }
        Ok(entrance)
    }
}
