//! Reads the value of `RUN --mount`. Pure.

use std::collections::BTreeMap;

use serde::Serialize;
use skep_proto::unit;

use crate::text::absolute;

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Mount {
    /// Clean and absolute. Only a secret that is passed as a variable has none.
    pub target: Option<String>,
    pub kind: MountKind,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub enum MountKind {
    Bind {
        /// A stage or an image; otherwise the context.
        from: Option<String>,
        source: String,
        /// What is written is discarded.
        writable: bool,
    },
    Cache {
        id: String,
        /// Whether no other step may use it at the same time.
        exclusive: bool,
        writable: bool,
        permissions: Permissions,
    },
    Secret {
        id: String,
        required: bool,
        /// The variable that gets its content.
        env: Option<String>,
        permissions: Permissions,
    },
    Tmpfs {
        bytes: Option<u64>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Permissions {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// The fields that have not been read yet.
struct Fields(BTreeMap<String, String>);

impl Fields {
    fn take(&mut self, names: &[&str]) -> Option<String> {
        let values = names.iter().filter_map(|name| self.0.remove(*name));
        values.fold(None, |_, value| Some(value))
    }

    fn switch(&mut self, names: &[&str]) -> Result<Option<bool>, String> {
        self.take(names).as_deref().map(boolean).transpose()
    }

    fn writable(&mut self, default: bool) -> Result<bool, String> {
        let read_only = self.switch(&["ro", "readonly"])?;
        let writable = self.switch(&["rw", "readwrite"])?;
        Ok(writable.or(read_only.map(|it| !it)).unwrap_or(default))
    }

    fn permissions(&mut self, default: u32) -> Result<Permissions, String> {
        let mode = self.take(&["mode"]).map_or(Ok(default), |it| mode(&it))?;
        let mut id = |name: &str| {
            let id = self.take(&[name]).map_or(Ok(0), |it| it.parse());
            id.map_err(|_| format!("{name} must be a number"))
        };
        let (uid, gid) = (id("uid")?, id("gid")?);
        Ok(Permissions { mode, uid, gid })
    }
}

/// A relative target starts at `directory`. Returns `None` for a mount that is left out.
pub fn parse(text: &str, directory: &str) -> Result<Option<Mount>, String> {
    let fields = text.split(',').filter(|it| !it.is_empty());
    let fields = fields.map(|it| it.split_once('=').unwrap_or((it, "true")));
    let fields = fields.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
    let mut fields = Fields(fields.collect());
    let target = fields.take(&["target", "dst", "destination"]);
    let mut target = target.map(|path| absolute(directory, &path));
    let name = fields.take(&["type"]).unwrap_or_else(|| "bind".to_owned());
    match name.as_str() {
        // As in a build that Docker is given no agent for.
        "ssh" if fields.switch(&["required"])? != Some(true) => return Ok(None),
        // These fields only repeat what such a mount is.
        "cache" => fields
            .0
            .retain(|name, value| !matches!((&**name, &**value), ("source" | "src", "/" | "."))),
        "secret" if fields.writable(false)? => {
            return Err("--mount: a secret is read-only".to_owned());
        }
        "tmpfs" if !fields.writable(true)? => {
            return Err("--mount: a tmpfs cannot be read-only".to_owned());
        }
        _ => {}
    }
    if name != "secret" && directory != "/" {
        target.get_or_insert_with(|| directory.to_owned());
    }
    let kind = kind(&name, &mut fields, &mut target).map_err(|it| format!("--mount: {it}"))?;
    if let Some(field) = fields.0.keys().next() {
        return Err(format!(
            "--mount: {field} is not supported with type={name}"
        ));
    }
    match (target.as_deref(), &kind) {
        (Some("/"), _) => Err("--mount: the target cannot be /".to_owned()),
        (Some(_), _) | (None, MountKind::Secret { .. }) => Ok(Some(Mount { target, kind })),
        (None, _) => Err("--mount: target is missing, and there is no WORKDIR".to_owned()),
    }
}

fn kind(name: &str, fields: &mut Fields, target: &mut Option<String>) -> Result<MountKind, String> {
    Ok(match name {
        "bind" => MountKind::Bind {
            from: fields.take(&["from"]).filter(|it| !it.is_empty()),
            source: fields.take(&["source", "src"]).unwrap_or_default(),
            writable: fields.writable(false)?,
        },
        "cache" => MountKind::Cache {
            id: fields.take(&["id"]).or(target.clone()).unwrap_or_default(),
            exclusive: match fields.take(&["sharing"]).as_deref() {
                None | Some("shared") => false,
                Some("locked" | "private") => true,
                Some(_) => return Err("sharing must be shared, locked or private".to_owned()),
            },
            writable: fields.writable(true)?,
            permissions: fields.permissions(0o755)?,
        },
        "secret" => {
            let base = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
            let id = fields.take(&["id", "source", "src"]);
            let id = id.or(target.as_deref().map(base));
            let id = id.ok_or("a secret needs an id or a target")?;
            let env = fields.take(&["env"]);
            if env.is_none() {
                target.get_or_insert_with(|| absolute("/run/secrets", &base(&id)));
            }
            MountKind::Secret {
                required: fields.switch(&["required"])?.unwrap_or(false),
                permissions: fields.permissions(0o400)?,
                id,
                env,
            }
        }
        "tmpfs" => MountKind::Tmpfs {
            bytes: fields
                .take(&["size"])
                .as_deref()
                .map(unit::bytes)
                .transpose()?,
        },
        _ => {
            return Err(format!(
                "type={name} is not supported; use bind, cache, secret or tmpfs"
            ));
        }
    })
}

pub fn mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|it| *it <= 0o7777);
    mode.ok_or_else(|| format!("\"{text}\" is not an octal mode such as 755"))
}

pub fn boolean(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(format!("\"{text}\" is not true or false")),
    }
}
