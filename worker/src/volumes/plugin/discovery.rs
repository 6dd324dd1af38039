//! Finds plugins by their sockets and spec files.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use skep_proto::volume_plugin;

/// Where plugins register.
#[derive(Clone, Debug)]
pub(in crate::volumes) struct Directories {
    /// For `NAME.sock`.
    pub(in crate::volumes) sockets: PathBuf,
    /// For `NAME.spec` and `NAME.json`, in the order in which they are searched.
    pub(in crate::volumes) specs: Vec<PathBuf>,
}

/// The file that registers a plugin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Definition {
    pub(super) path: PathBuf,
    /// The inode and its change time. A plugin that restarts creates a new socket.
    stamp: (u64, i64, i64),
}

/// How to reach a plugin. The content of a `.json` file.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Address {
    #[serde(rename = "Addr", alias = "addr")]
    pub(super) url: String,
    #[serde(rename = "TLSConfig")]
    pub(super) tls: Option<TlsConfig>,
}

/// Empty paths are not set.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TlsConfig {
    #[serde(rename = "InsecureSkipVerify")]
    pub(super) skip_verify: bool,
    #[serde(rename = "CAFile")]
    pub(super) ca: String,
    #[serde(rename = "CertFile")]
    pub(super) certificate: String,
    #[serde(rename = "KeyFile")]
    pub(super) key: String,
}

impl Directories {
    /// Those of Docker, in which existing plugins register.
    pub(in crate::volumes) fn of_docker() -> Self {
        Self {
            sockets: "/run/docker/plugins".into(),
            specs: vec![
                "/etc/docker/plugins".into(),
                "/usr/lib/docker/plugins".into(),
            ],
        }
    }

    /// Returns the first definition of a plugin. It may be in a subdirectory of the same name.
    pub(super) fn find(&self, name: &str) -> Option<Definition> {
        let specs = self.specs.iter();
        let specs = specs.flat_map(|it| [(it, "spec"), (it, "json")]);
        let mut kinds = std::iter::once((&self.sockets, "sock")).chain(specs);
        kinds.find_map(|(directory, extension)| {
            let file = format!("{name}.{extension}");
            let mut paths = [directory.join(&file), directory.join(name).join(&file)].into_iter();
            paths.find_map(|path| {
                let about = fs::metadata(&path).ok()?;
                let fits = if extension == "sock" {
                    about.file_type().is_socket()
                } else {
                    about.is_file()
                };
                let stamp = (about.ino(), about.ctime(), about.ctime_nsec());
                fits.then_some(Definition { path, stamp })
            })
        })
    }

    /// Returns the names that may have a definition.
    pub(super) fn candidates(&self) -> BTreeSet<String> {
        let directories = std::iter::once(&self.sockets).chain(&self.specs);
        let entries = directories.flat_map(fs::read_dir).flatten().flatten();
        let names = entries.filter_map(|entry| {
            let file = entry.file_name().into_string().ok()?;
            let mut extensions = [".sock", ".spec", ".json"].into_iter();
            let name = extensions.find_map(|it| file.strip_suffix(it));
            Some(name.unwrap_or(&file).to_owned())
        });
        names.filter(|it| volume_plugin::is_name(it)).collect()
    }
}

impl Definition {
    pub(super) fn address(&self) -> Result<Address, String> {
        let plain = |url| Address { url, tls: None };
        let text = || fs::read_to_string(&self.path).map_err(|it| it.to_string());
        match extension(&self.path) {
            "sock" => Ok(plain(format!("unix://{}", self.path.display()))),
            "spec" => Ok(plain(text()?.trim().to_owned())),
            _ => serde_json::from_str(&text()?).map_err(|it| it.to_string()),
        }
    }
}

fn extension(path: &Path) -> &str {
    path.extension().and_then(|it| it.to_str()).unwrap_or("")
}
