//! Stores contexts as `contexts/NAME/context.json` and `contexts/NAME/token` in the user's skep configuration
//! directory.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use skep_proto::channel::AccessToken;
use skep_proto::limits::{INPUT_FILE, INPUT_LINE};
use skep_proto::validate;

use crate::output;
use skep_fs::input;

/// Name of the context for the local daemon.
pub(crate) const DEFAULT: &str = "default";
/// The file that names the current context.
const CURRENT: &str = "current-context";

/// A context.
#[derive(Clone, Debug)]
pub(crate) struct StoredContext {
    /// Context name.
    pub name: String,
    /// Human-readable description.
    pub description: String,
    /// The host as given: `tcp://HOST:PORT,…`.
    pub host: String,
    /// The access token.
    pub token: AccessToken,
}

/// The content of `context.json`, which holds no secret.
#[derive(Serialize, Deserialize, Default)]
pub(crate) struct ContextFile {
    #[serde(default)]
    pub(crate) description: String,
    pub(crate) host: String,
    /// The SSH destinations of the nodes that were added through this context, by node ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) machines: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) managers: Option<KnownManagers>,
}

impl ContextFile {
    /// Such a context has no token.
    pub(crate) fn is_ssh(&self) -> bool {
        self.host.starts_with(super::ssh::SCHEME)
    }
}

/// The current user's contexts.
pub(crate) struct Store(PathBuf);

/// How long a context trusts what it has learnt. Learning costs a command two more requests.
const REFRESH_AFTER: Duration = Duration::from_secs(300);

/// What an SSH context has learnt of its cluster.
#[derive(Serialize, Deserialize, Default, PartialEq, Eq)]
pub(crate) struct KnownManagers {
    /// A machine that has since joined another cluster must not get this one's commands.
    pub(crate) cluster: String,
    /// Their SSH destinations, other than the context's host.
    pub(crate) destinations: Vec<String>,
    /// When this was learnt, in seconds since 1970.
    pub(crate) time: i64,
}

impl KnownManagers {
    pub(crate) fn is_stale(&self, now: i64) -> bool {
        now.abs_diff(self.time) >= REFRESH_AFTER.as_secs()
    }
}

impl Store {
    /// Opens the store in `$XDG_CONFIG_HOME/skep`, by default `~/.config/skep`.
    ///
    /// # Errors
    /// Fails if neither `XDG_CONFIG_HOME` nor `HOME` is set.
    pub(crate) fn open() -> anyhow::Result<Self> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let base = match variable("XDG_CONFIG_HOME") {
            Some(base) => PathBuf::from(base),
            None => {
                let home = variable("HOME").context(
                    "HOME is not set: set XDG_CONFIG_HOME to the directory in which to store contexts",
                )?;
                Path::new(&home).join(".config")
            }
        };
        Ok(Self::at(&base.join("skep")))
    }

    /// Opens the store in `directory`.
    pub(crate) fn at(directory: &Path) -> Self {
        Self(directory.to_owned())
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.0.join("contexts").join(name)
    }

    /// Returns the name of the current context.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub(crate) fn current(&self) -> anyhow::Result<String> {
        let path = self.0.join(CURRENT);
        match input::text_file(&path, INPUT_FILE) {
            Ok(name) if name.trim().is_empty() => Ok(DEFAULT.to_owned()),
            Ok(name) => Ok(name.trim().to_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(DEFAULT.to_owned()),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Sets the current context.
    ///
    /// # Errors
    /// Fails if the context does not exist.
    pub(crate) fn turn_to(&self, name: &str) -> anyhow::Result<()> {
        if name != DEFAULT {
            self.usable(name)?;
        }
        write(&self.0, CURRENT, format!("{name}\n").as_bytes())
    }

    /// Returns the names of all contexts, sorted.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub(crate) fn names(&self) -> anyhow::Result<Vec<String>> {
        let path = self.0.join("contexts");
        let cannot = || format!("cannot read {}", path.display());
        let entries = match fs::read_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(cannot)?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let name = entry.with_context(cannot)?.file_name().into_string();
            names.extend(name.ok().filter(|name| checked(name).is_ok()));
        }
        names.sort();
        Ok(names)
    }

    /// Reads a context that has a token.
    ///
    /// # Errors
    /// Fails if it does not exist or its files cannot be read.
    pub(crate) fn read(&self, name: &str) -> anyhow::Result<StoredContext> {
        let file = self.describe(name)?;
        Ok(StoredContext {
            name: name.to_owned(),
            description: file.description,
            host: file.host,
            token: token(&self.directory(name).join("token"))?,
        })
    }

    /// Like [`Self::describe`], but also checks the token, if the context needs one.
    pub(crate) fn usable(&self, name: &str) -> anyhow::Result<ContextFile> {
        let file = self.describe(name)?;
        if !file.is_ssh() {
            self.read(name)?;
        }
        Ok(file)
    }

    /// Fails for a name that no context can have.
    pub(crate) fn exists(&self, name: &str) -> anyhow::Result<bool> {
        checked(name)?;
        Ok(self.directory(name).join("context.json").exists())
    }

    /// Reads a context without its token.
    pub(crate) fn describe(&self, name: &str) -> anyhow::Result<ContextFile> {
        checked(name)?;
        let path = self.directory(name).join("context.json");
        let bytes = match input::file(&path, INPUT_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => bail!(
                "there is no context \"{name}\"; list contexts with: skep context ls, or create it with: skep \
                 context create"
            ),
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        serde_json::from_slice(&bytes)
            .with_context(|| format!("{} is corrupt; create the context again", path.display()))
    }

    /// Saves a new context.
    ///
    /// # Errors
    /// Fails if the name is taken or the files cannot be written.
    pub(crate) fn create(&self, kept: &StoredContext) -> anyhow::Result<()> {
        self.add(&kept.name, &kept.description, &kept.host, Some(&kept.token))
    }

    pub(crate) fn create_ssh(
        &self,
        name: &str,
        description: &str,
        host: &str,
    ) -> anyhow::Result<()> {
        self.add(name, description, host, None)
    }

    fn add(
        &self,
        name: &str,
        description: &str,
        host: &str,
        token: Option<&AccessToken>,
    ) -> anyhow::Result<()> {
        ensure!(
            !self.exists(name)?,
            "context \"{name}\" already exists; choose another name, or remove it with: skep context rm {name}"
        );
        let written = ContextFile {
            description: description.to_owned(),
            host: host.to_owned(),
            ..ContextFile::default()
        };
        if let Some(token) = token {
            self.save_token(name, token)?;
        }
        // Written last: the context exists only once this file does.
        self.save(name, &written)
    }

    pub(crate) fn save_token(&self, name: &str, token: &AccessToken) -> anyhow::Result<()> {
        let text = format!("{token}\n");
        write(&self.directory(name), "token", text.as_bytes())
    }

    pub(crate) fn save(&self, name: &str, file: &ContextFile) -> anyhow::Result<()> {
        write(
            &self.directory(name),
            "context.json",
            &serde_json::to_vec_pretty(file)?,
        )
    }

    /// Remembers how a node is reached over SSH.
    pub(crate) fn record_machine(
        &self,
        name: &str,
        node: String,
        destination: String,
    ) -> anyhow::Result<()> {
        let mut file = self.describe(name)?;
        file.machines.insert(node, destination);
        self.save(name, &file)
    }

    /// Returns a path for a backup. The working directory may be a repository, which is no place for a cluster's keys.
    pub(crate) fn new_backup(&self) -> anyhow::Result<PathBuf> {
        let directory = self.0.join("backups");
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory);
        created.with_context(|| format!("cannot create {}", directory.display()))?;
        Ok(directory.join(
            jiff::Timestamp::now()
                .strftime("%Y%m%d-%H%M%S%.3f.backup")
                .to_string(),
        ))
    }

    /// Removes a context and its token.
    ///
    /// # Errors
    /// Fails if it does not exist or cannot be removed.
    pub(crate) fn remove(&self, name: &str) -> anyhow::Result<()> {
        checked(name)?;
        let directory = self.directory(name);
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("there is no context \"{name}\"; list contexts with: skep context ls")
            }
            other => other.with_context(|| format!("cannot remove {}", directory.display())),
        }
    }
}

/// Checks that a context name is not reserved and is safe as a directory name.
fn checked(name: &str) -> anyhow::Result<()> {
    ensure!(
        name != DEFAULT,
        "the context \"{DEFAULT}\" is the daemon of this machine; it cannot be created or removed"
    );
    Ok(validate::name("NAME", name)?)
}

/// Reads a token file. Warns if other users can read it, but still uses it.
fn token(path: &Path) -> anyhow::Result<AccessToken> {
    let cannot = || format!("cannot read {}", path.display());
    let mode = fs::metadata(path)
        .with_context(cannot)?
        .permissions()
        .mode();
    if mode & 0o077 != 0 {
        output::notice(&format!(
            "Warning: other users can read the token in {0}; fix it with: chmod 600 {0}",
            path.display()
        ));
    }
    let text = input::text_file(path, INPUT_LINE).with_context(cannot)?;
    text.parse()
        .with_context(|| format!("invalid token in {}", path.display()))
}

/// Writes a file atomically, readable only by this user.
fn write(directory: &Path, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
    let path = directory.join(name);
    let cannot = || format!("cannot write {}", path.display());
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(directory).with_context(cannot)?;
    let half = directory.join(format!(".{name}.{}", std::process::id()));
    skep_fs::atomic::replace_through(&half, &path, bytes, 0o600).with_context(cannot)
}
