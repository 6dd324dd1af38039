//! Chooses the binary for a machine's architecture.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// Binaries by architecture, as `uname -m` names it.
pub(super) struct Binaries(BTreeMap<&'static str, PathBuf>);

impl Binaries {
    /// Reads the files of `--binary`, or else the running program.
    pub(super) fn read(files: &[PathBuf]) -> anyhow::Result<Self> {
        let own = files.is_empty().then(|| PathBuf::from("/proc/self/exe"));
        let mut found = BTreeMap::new();
        for path in files.iter().chain(&own) {
            let architecture =
                architecture(path).with_context(|| format!("--binary {}", path.display()))?;
            if found.insert(architecture, path.clone()).is_some() {
                bail!("--binary names two files for {architecture}");
            }
        }
        Ok(Self(found))
    }

    pub(super) fn get(&self, architecture: &str) -> anyhow::Result<&PathBuf> {
        self.0.get(architecture).with_context(|| {
            let known = Vec::from_iter(self.0.keys().copied()).join(" and ");
            format!("its architecture is {architecture}, but the binary is for {known}; name one for each architecture with --binary")
        })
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
