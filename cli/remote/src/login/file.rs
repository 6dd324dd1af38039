//! Credentials in Docker's `config.json`. All other content of the file is preserved.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde_json::{Map, Value};
use skep_image::registry::normal;
use skep_proto::image::RegistryAuth;
use skep_proto::limits::INPUT_FILE;

use skep_image::registry::CredentialHelper;

use skep_fs::input;

/// The key under which Docker stores credentials for docker.io.
const DOCKER_IO: &str = "https://index.docker.io/v1/";
/// The user name with which credential helpers mark an identity token.
const TOKEN: &str = "<token>";

/// Holds the same JSON as the file.
const VARIABLE: &str = "DOCKER_AUTH_CONFIG";

/// The current user's registry credentials.
pub(crate) struct Logins {
    path: PathBuf,
    file: Map<String, Value>,
    /// Those of [`VARIABLE`]. They come last, so that the login of a CI system does not hide a later `skep login`.
    fallback: Option<Box<Self>>,
}

impl Logins {
    /// Reads `$DOCKER_CONFIG/config.json`, by default `~/.docker/config.json`. A missing file counts as empty.
    pub(crate) fn open() -> anyhow::Result<Self> {
        let (named, home) = (std::env::var_os("DOCKER_CONFIG"), std::env::var_os("HOME"));
        let directory = directory(named, home)?;
        let variable = std::env::var(VARIABLE).unwrap_or_default();
        Self::read(&directory.join("config.json"))?.with_variable(&variable)
    }

    pub(super) fn with_variable(mut self, value: &str) -> anyhow::Result<Self> {
        self.fallback = Some(Box::new(Self::parse(
            Path::new(VARIABLE),
            value.as_bytes(),
        )?));
        Ok(self)
    }

    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        match input::file(path, INPUT_FILE) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::parse(path, &[]),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
            Ok(bytes) => Self::parse(path, &bytes),
        }
    }

    fn parse(path: &Path, bytes: &[u8]) -> anyhow::Result<Self> {
        let file = if bytes.trim_ascii().is_empty() {
            Map::new()
        } else {
            serde_json::from_slice(bytes).with_context(|| {
                format!(
                    "{} is not a valid Docker configuration file",
                    path.display()
                )
            })?
        };
        Ok(Self {
            path: path.to_owned(),
            file,
            fallback: None,
        })
    }

    /// Returns the helper or file that stores a registry's credentials, for display.
    pub(crate) fn place(&self, registry: &str) -> String {
        match self.program(registry) {
            Some(program) => program.name().to_owned(),
            None => self.path.display().to_string(),
        }
    }

    /// Returns the registries that the file has credentials or a helper for.
    pub(crate) fn registries(&self) -> std::collections::BTreeSet<String> {
        let sections = ["auths", "credHelpers"].map(|key| self.file.get(key)?.as_object());
        let keys = sections.into_iter().flatten().flat_map(|it| it.keys());
        let others = self.fallback.iter().flat_map(|logins| logins.registries());
        keys.map(|key| registry(Some(key))).chain(others).collect()
    }

    /// Returns the credentials for a registry.
    pub(crate) fn get(&self, registry: &str) -> anyhow::Result<Option<RegistryAuth>> {
        match (self.stored(registry)?, &self.fallback) {
            (None, Some(fallback)) => fallback.stored(registry),
            (found, _) => Ok(found),
        }
    }

    fn stored(&self, registry: &str) -> anyhow::Result<Option<RegistryAuth>> {
        if let Some(program) = self.program(registry) {
            let found = match program.get(key(registry))? {
                None => written(&program, registry)
                    .map(|key| program.get(&key))
                    .transpose()?
                    .flatten(),
                found => found,
            };
            return Ok(found.map(|(name, secret)| auth(name, secret)));
        }
        let auths = self.file.get("auths").and_then(Value::as_object);
        let Some(auths) = auths else { return Ok(None) };
        let same = |written: &&String| self::registry(Some(written)) == registry;
        let exact = auths.get_key_value(key(registry));
        let entry = exact.or_else(|| auths.iter().find(|(written, _)| same(written)));
        let Some((_, entry)) = entry else {
            return Ok(None);
        };
        self.read_entry(registry, entry)
    }

    fn read_entry(&self, registry: &str, entry: &Value) -> anyhow::Result<Option<RegistryAuth>> {
        let text = |name: &str| entry.get(name).and_then(Value::as_str).unwrap_or_default();
        let identity_token = text("identitytoken").to_owned();
        let (mut username, mut password) =
            (text("username").to_owned(), text("password").to_owned());
        if !text("auth").is_empty() {
            let wrong = || {
                format!(
                    "{}: auths: {registry}: auth is not NAME:PASSWORD in base 64",
                    self.path.display()
                )
            };
            let bytes = data_encoding::BASE64
                .decode(text("auth").as_bytes())
                .with_context(wrong)?;
            let decoded = String::from_utf8(bytes).with_context(wrong)?;
            let (name, secret) = decoded.split_once(':').with_context(wrong)?;
            username = name.to_owned();
            password = secret.trim_end_matches('\0').to_owned();
        }
        if username.is_empty() && identity_token.is_empty() {
            return Ok(None);
        }
        Ok(Some(RegistryAuth {
            username,
            password,
            identity_token,
        }))
    }

    /// Stores credentials for a registry.
    pub(crate) fn put(&mut self, registry: &str, auth: &RegistryAuth) -> anyhow::Result<()> {
        if let Some(program) = self.program(registry) {
            let (name, secret) = match auth.identity_token.as_str() {
                "" => (auth.username.as_str(), auth.password.as_str()),
                token => (TOKEN, token),
            };
            return Ok(program.store(key(registry), name, secret)?);
        }
        let mut entry = Map::new();
        let secret = match auth.identity_token.as_str() {
            "" => auth.password.as_str(),
            token => {
                entry.insert("identitytoken".to_owned(), token.into());
                ""
            }
        };
        let pair = format!("{}:{secret}", auth.username);
        entry.insert(
            "auth".to_owned(),
            data_encoding::BASE64.encode(pair.as_bytes()).into(),
        );
        let auths = self
            .file
            .entry("auths")
            .or_insert_with(|| Map::new().into());
        let Some(auths) = auths.as_object_mut() else {
            bail!("{}: auths is not an object", self.path.display());
        };
        auths.insert(key(registry).to_owned(), Value::Object(entry));
        self.write()
    }

    /// Removes a registry's credentials, and returns whether there were any.
    pub(crate) fn remove(&mut self, registry: &str) -> anyhow::Result<bool> {
        let mut known = false;
        if let Some(program) = self.program(registry) {
            if let Some(other) = written(&program, registry) {
                known = program.erase(&other)?;
            }
            known |= program.erase(key(registry))?;
        }
        if let Some(auths) = self.file.get_mut("auths").and_then(Value::as_object_mut) {
            let before = auths.len();
            auths.retain(|written, _| self::registry(Some(written)) != registry);
            if auths.len() != before {
                known = true;
                self.write()?;
            }
        }
        Ok(known)
    }

    /// Returns the name of the credential helper that is configured for this registry alone.
    pub(super) fn own_program(&self, registry: &str) -> Option<&str> {
        let helpers = self.file.get("credHelpers")?;
        helpers
            .get(registry)
            .or_else(|| helpers.get(key(registry)))?
            .as_str()
    }

    /// Returns the credential helper configured for a registry, if any.
    fn program(&self, registry: &str) -> Option<CredentialHelper> {
        let own = self.own_program(registry);
        let named = own.or_else(|| self.file.get("credsStore")?.as_str())?;
        (!named.is_empty()).then(|| CredentialHelper::new(named))
    }

    /// Writes the file atomically, readable only by this user.
    fn write(&self) -> anyhow::Result<()> {
        let failed = || format!("cannot write {}", self.path.display());
        let directory = self
            .path
            .parent()
            .context("the configuration file path has no parent directory")?;
        fs::create_dir_all(directory).with_context(failed)?;
        let fresh = directory.join(format!(".config.json.{:08x}", rand::random::<u32>()));
        let mut text = serde_json::to_string_pretty(&self.file)?;
        text.push('\n');
        skep_fs::atomic::replace_through(&fresh, &self.path, text.as_bytes(), 0o600)
            .with_context(failed)
    }
}

/// Returns Docker's configuration directory from `DOCKER_CONFIG` and `HOME`. As in Docker, an empty variable counts as
/// unset; otherwise passwords would be written to the current directory.
pub(super) fn directory(
    named: Option<OsString>,
    home: Option<OsString>,
) -> anyhow::Result<PathBuf> {
    let is_set = |text: &OsString| !text.is_empty();
    if let Some(named) = named.filter(is_set) {
        return Ok(named.into());
    }
    let home = home.filter(is_set).context(
        "HOME is not set: set DOCKER_CONFIG to the directory that stores registry credentials",
    )?;
    Ok(Path::new(&home).join(".docker"))
}

fn auth(name: String, secret: String) -> RegistryAuth {
    match name.as_str() {
        TOKEN => RegistryAuth {
            identity_token: secret,
            ..RegistryAuth::default()
        },
        _ => RegistryAuth {
            username: name,
            password: secret,
            identity_token: String::new(),
        },
    }
}

/// Returns the key under which a helper stores a registry if it is spelled differently from ours, such as with a
/// scheme. Returns `None` if the helper cannot list its keys.
fn written(program: &CredentialHelper, registry: &str) -> Option<String> {
    let known = program.list().unwrap_or_default();
    let same = |it: &String| it != key(registry) && self::registry(Some(it)) == registry;
    known.into_iter().find(same)
}

fn key(registry: &str) -> &str {
    match registry {
        "docker.io" => DOCKER_IO,
        other => other,
    }
}

/// Normalizes a registry given by the user, removing the scheme and path.
pub(crate) fn registry(typed: Option<&str>) -> String {
    let bare = typed.unwrap_or("docker.io");
    let bare = bare
        .strip_prefix("https://")
        .or_else(|| bare.strip_prefix("http://"))
        .unwrap_or(bare);
    normal(bare.split('/').next().unwrap_or(bare)).to_owned()
}
