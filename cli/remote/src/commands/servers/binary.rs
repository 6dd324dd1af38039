//! Chooses the binary for a machine's architecture.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::node;

const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];

/// Binaries by architecture, as `uname -m` names it.
pub(super) struct Binaries {
    files: BTreeMap<&'static str, PathBuf>,
    /// The directory in which the client-only binary has looked for them.
    searched: Option<PathBuf>,
}

impl Binaries {
    /// Reads the files of `--binary`. Without any, the full binary installs itself, and the client the files beside it.
    pub(super) fn read(files: &[PathBuf]) -> anyhow::Result<Self> {
        if !files.is_empty() {
            return Self::of(files, None);
        }
        if node::registered().is_some() {
            return Self::of(&["/proc/self/exe".into()], None);
        }

        // On macOS it may be the path of a link.
        let program = std::env::current_exe().and_then(std::fs::canonicalize);
        let program =
            program.context("cannot find this program; name the full binary with --binary")?;
        Self::in_directory(program.parent().unwrap_or(&program))
    }

    fn in_directory(directory: &Path) -> anyhow::Result<Self> {
        let mut files =
            Vec::from(ARCHITECTURES.map(|name| directory.join(node::release_file(name))));
        files.retain(|path| path.exists());
        Self::of(&files, Some(directory.to_owned()))
    }

    fn of(paths: &[PathBuf], searched: Option<PathBuf>) -> anyhow::Result<Self> {
        let mut files = BTreeMap::new();
        for path in paths {
            let architecture =
                architecture(path).with_context(|| format!("--binary {}", path.display()))?;
            if files.insert(architecture, path.clone()).is_some() {
                bail!("--binary names two files for {architecture}");
            }
        }
        Ok(Self { files, searched })
    }

    pub(super) fn get(&self, architecture: &str) -> anyhow::Result<&PathBuf> {
        if let Some(path) = self.files.get(architecture) {
            return Ok(path);
        }
        let Some(directory) = &self.searched else {
            let known = Vec::from_iter(self.files.keys().copied()).join(" and ");
            bail!(
                "its architecture is {architecture}, but the binary is for {known}; name one for each architecture with --binary"
            );
        };
        if !ARCHITECTURES.contains(&architecture) {
            bail!("skep does not run on its architecture, {architecture}");
        }
        bail!(
            "it needs the full binary, and this is only the client; download the release file {} into {}, or name it with --binary",
            node::release_file(architecture),
            directory.display()
        )
    }
}

fn architecture(path: &Path) -> anyhow::Result<&'static str> {
    // An ELF header, up to its field e_machine.
    let mut header = Vec::new();
    File::open(path)?.take(20).read_to_end(&mut header)?;
    match (header.starts_with(b"\x7fELF"), header.get(18..)) {
        (true, Some([62, 0])) => Ok("x86_64"),
        (true, Some([183, 0])) => Ok("aarch64"),
        _ => bail!("not a Linux program for x86_64 or aarch64"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_takes_the_files_of_its_release_or_names_the_missing_one() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, machine: u8| {
            let path = directory.path().join(name);
            std::fs::write(&path, [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat()).unwrap();
            path
        };
        let own = write(&node::release_file("x86_64"), 62);
        write("skep-0.1.0-linux-aarch64", 183);

        let binaries = Binaries::in_directory(directory.path()).unwrap();
        assert_eq!(binaries.get("x86_64").unwrap(), &own);
        let error = binaries.get("aarch64").unwrap_err().to_string();
        assert!(error.contains(&node::release_file("aarch64")), "{error}");
    }
}
