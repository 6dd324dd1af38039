//! What reaches outside a stack, and the entries of `--allow` that permit it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use skep_proto::file::FileKind;
use skep_proto::limits::TEXT;
use skep_proto::{glob, validate};
use tonic::Status;

use crate::rpc::{errors, limits};
use crate::state::stacks::Grant;

/// The stacks of one token, and its entries of `--allow`.
const MAX_ENTRIES: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Bind,
    Volume,
    Network,
    Alias,
    Secret,
    Config,
    Image,
    Build,
    /// The history of another stack, and the images that it has run.
    Releases,
    /// The data in the backups of a service, for a restore into the token's own.
    Backups,
    Port,
    Host,
    Service,
    Label,
    Setting,
}

impl Kind {
    const ALL: [Self; 15] = [
        Self::Bind,
        Self::Volume,
        Self::Network,
        Self::Alias,
        Self::Secret,
        Self::Config,
        Self::Image,
        Self::Build,
        Self::Releases,
        Self::Backups,
        Self::Port,
        Self::Host,
        Self::Service,
        Self::Label,
        Self::Setting,
    ];

    fn word(self) -> &'static str {
        match self {
            Self::Bind => "bind",
            Self::Volume => "volume",
            Self::Network => "network",
            Self::Alias => "alias",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Image => "image",
            Self::Build => "build",
            Self::Releases => "releases",
            Self::Backups => "backups",
            Self::Port => "port",
            Self::Host => "host",
            Self::Service => "service",
            Self::Label => "label",
            Self::Setting => "setting",
        }
    }
}

impl From<FileKind> for Kind {
    fn from(kind: FileKind) -> Self {
        match kind {
            FileKind::Secret => Self::Secret,
            FileKind::Config => Self::Config,
        }
    }
}

/// One use of something outside a stack.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Reach {
    kind: Kind,
    name: String,
    /// Tells uses of one name apart, so that a token cannot widen what an administrator has deployed.
    details: String,
    /// No pattern allows it, only its own name.
    needs_name: bool,
}

impl Reach {
    pub fn new(kind: Kind, name: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.into(),
            details: String::new(),
            needs_name: false,
        }
    }

    pub fn with(self, details: impl fmt::Debug) -> Self {
        Self {
            details: format!("{details:?}"),
            ..self
        }
    }

    pub fn needing_name(self, needs_name: bool) -> Self {
        Self { needs_name, ..self }
    }

    pub fn is_allowed_by(&self, grant: &Grant) -> bool {
        let entries = grant
            .allowed
            .iter()
            .filter_map(|entry| entry.split_once('='));
        // A token may run what it may build.
        let applies = |word: &str| {
            word == self.kind.word() || self.kind == Kind::Image && word == Kind::Build.word()
        };
        entries
            .filter(|(word, _)| applies(word))
            .any(|(_, pattern)| self.matches(pattern))
    }

    fn matches(&self, pattern: &str) -> bool {
        if self.needs_name {
            return pattern == self.name;
        }
        let has_tag = matches!(self.kind, Kind::Image | Kind::Build);
        glob::matches(pattern, &self.name)
            || has_tag && glob::matches(pattern, super::names::repository(&self.name))
    }

    pub fn describe(&self) -> String {
        let noun = match self.kind {
            Kind::Bind => "bind mount",
            Kind::Build => "image name",
            Kind::Releases => "releases of stack",
            Kind::Backups => "backups of service",
            Kind::Host => "host name",
            other => other.word(),
        };
        format!("the {noun} {}", self.name)
    }
}

/// Refuses a token all that it lacks, with the command that allows it.
pub(super) fn refusal(token: &str, lacking: &BTreeSet<Reach>) -> Result<(), Status> {
    if lacking.is_empty() {
        return Ok(());
    }
    let uses = BTreeMap::from_iter(
        lacking
            .iter()
            .map(|reach| (reach.to_string(), reach.describe())),
    );
    // The token's holder chooses these names, and an administrator pastes them into a shell.
    let flags = uses
        .keys()
        .map(|entry| format!(" --allow '{}'", entry.replace('\'', r"'\''")));
    let flags = String::from_iter(flags);
    let risk = if lacking.iter().any(|reach| reach.kind == Kind::Secret) {
        "; whoever has the token can read each secret that it may use"
    } else {
        ""
    };
    Err(Status::permission_denied(format!(
        "token \"{token}\" may not use what reaches outside its stack: {}{risk}; an administrator can allow that with: skep token \
         update {token}{flags}",
        Vec::from_iter(uses.into_values()).join(", ")
    )))
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.kind.word(), self.name)
    }
}

pub(crate) fn validate_grant(grant: &Grant) -> Result<(), Status> {
    if grant.stacks.is_empty() || grant.stacks.len().max(grant.allowed.len()) > MAX_ENTRIES {
        return Err(Status::invalid_argument(format!(
            "a stack token needs 1 to {MAX_ENTRIES} values of --stack, and at most {MAX_ENTRIES} of --allow"
        )));
    }
    for pattern in &grant.stacks {
        let prefix = pattern
            .strip_suffix('*')
            .map(|prefix| prefix.trim_end_matches(['-', '_', '.']));
        validate::name("--stack", prefix.unwrap_or(pattern))
            .map_err(|error| errors::invalid(&error))?;
    }

    let words = Kind::ALL.map(Kind::word);
    for entry in &grant.allowed {
        limits::check(TEXT, "--allow", entry.len())?;
        let reason = match entry.split_once('=') {
            // A task could create a link below the directory, and the next one would mount its target.
            Some(("bind", path)) if path.contains('*') => {
                "a bind mount needs its exact path".to_owned()
            }
            Some((word, pattern)) if words.contains(&word) && !pattern.is_empty() => continue,
            _ => format!(
                "expected KIND=PATTERN, where KIND is one of {}",
                words.join(", ")
            ),
        };
        return Err(Status::invalid_argument(format!(
            "--allow {entry}: {reason}"
        )));
    }
    Ok(())
}
