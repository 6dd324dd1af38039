//! Stores contexts as `contexts/NAME/context.json` and `contexts/NAME/token` in the user's skep configuration
//! directory.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use skep_proto::channel::AccessToken;
use skep_proto::limits::{INPUT_FILE, INPUT_LINE};
use skep_proto::validate;

use crate::output;
use skep_fs::input;

/// Name of the context for the local daemon.
pub const DEFAULT: &str = "default";
/// The file that names the current context.
const CURRENT: &str = "current-context";

/// A context.
#[derive(Clone, Debug)]
pub struct StoredContext {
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
#[derive(Serialize, Deserialize)]
struct ContextFile {
    #[serde(default)]
    description: String,
    host: String,
}

/// The current user's contexts.
pub struct Store(PathBuf);

impl Store {
    /// Opens the store in `$XDG_CONFIG_HOME/skep`, by default `~/.config/skep`.
    ///
    /// # Errors
    /// Fails if neither `XDG_CONFIG_HOME` nor `HOME` is set.
    pub fn open() -> anyhow::Result<Self> {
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
    pub fn at(directory: &Path) -> Self {
        Self(directory.to_owned())
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.0.join("contexts").join(name)
    }

    /// Returns the name of the current context.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn current(&self) -> anyhow::Result<String> {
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
    pub fn turn_to(&self, name: &str) -> anyhow::Result<()> {
        if name != DEFAULT {
            self.read(name)?;
        }
        write(&self.0, CURRENT, format!("{name}\n").as_bytes())
    }

    /// Returns the names of all contexts, sorted.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn names(&self) -> anyhow::Result<Vec<String>> {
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

    /// Reads a context.
    ///
    /// # Errors
    /// Fails if it does not exist or its files cannot be read.
    pub fn read(&self, name: &str) -> anyhow::Result<StoredContext> {
        checked(name)?;
        let directory = self.directory(name);
        let path = directory.join("context.json");
        let bytes = match input::file(&path, INPUT_FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => bail!(
                "there is no context \"{name}\"; list contexts with: skep context ls, or create it with: skep \
                 context create"
            ),
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let written: ContextFile = serde_json::from_slice(&bytes)
            .with_context(|| format!("{} is corrupt; create the context again", path.display()))?;
        Ok(StoredContext {
            name: name.to_owned(),
            description: written.description,
            host: written.host,
            token: token(&directory.join("token"))?,
        })
    }

    /// Saves a new context.
    ///
    /// # Errors
    /// Fails if the name is taken or the files cannot be written.
    pub fn create(&self, kept: &StoredContext) -> anyhow::Result<()> {
        let name = &kept.name;
        checked(name)?;
        let directory = self.directory(name);
        ensure!(
            !directory.join("context.json").exists(),
            "context \"{name}\" already exists; choose another name, or remove it with: skep context rm {name}"
        );
        let written = ContextFile {
            description: kept.description.clone(),
            host: kept.host.clone(),
        };
        write(&directory, "token", format!("{}\n", kept.token).as_bytes())?;
        // Written last: the context exists only once this file does.
        let written = serde_json::to_vec_pretty(&written)?;
        write(&directory, "context.json", &written)
    }

    /// Removes a context and its token.
    ///
    /// # Errors
    /// Fails if it does not exist or cannot be removed.
    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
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
