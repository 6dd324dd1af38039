//! Looks at the files of an image as a container would, above all for the program that it is to run.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use skep_fs::layers;

use crate::containers::ExecError;

/// The kernel reads this many bytes of a script's first line.
const MAX_SHEBANG: u64 = 256;

/// The files that a container will see.
pub(super) struct Root<'a> {
    pub(super) layers: &'a [PathBuf],
    /// The paths at which mounts, secrets and configs hide the image.
    pub(super) covered: Vec<PathBuf>,
    pub(super) workdir: &'a Path,
}

/// What is at a path.
enum Entry {
    /// Something else than the image decides.
    Unknown,
    Missing,
    Directory,
    NotExecutable,
    /// With its path on the node.
    Executable(PathBuf),
}

impl Root<'_> {
    /// Fails only if `command` is certain not to start. `search_path` is the container's `PATH`.
    pub(super) fn check(&self, command: &str, search_path: &str) -> Result<(), ExecError> {
        let candidates = if command.contains('/') {
            vec![PathBuf::from(command)]
        } else {
            let directories = search_path.split(':').map(Path::new);
            directories.map(|path| path.join(command)).collect()
        };

        let mut cause = "command not found in the container".to_owned();
        for candidate in candidates {
            match self.entry(&candidate) {
                Entry::Unknown => return Ok(()),
                Entry::Missing => {}
                Entry::Directory | Entry::NotExecutable => {
                    cause = "permission denied: it is not executable".to_owned()
                }
                Entry::Executable(file) => match self.missing_interpreter(&file) {
                    Some(name) => cause = format!("its interpreter {name:?} is not in the image"),
                    None => return Ok(()),
                },
            }
        }
        // The error becomes an event and a notification, and a whole shell line may hold a password.
        let program = command.split([' ', '\t', '\n', '=']).next();
        let program = program.unwrap_or_default();
        if program != command {
            cause += "; the whole command line was given as one word";
        }
        Err(ExecError::new(format!("cannot run {program}: {cause}")))
    }

    /// Whether the image has a directory at a path; `None` if it has nothing there, or a mount hides it.
    pub(super) fn is_directory(&self, path: &Path) -> Option<bool> {
        match self.entry(path) {
            Entry::Directory => Some(true),
            Entry::NotExecutable | Entry::Executable(_) => Some(false),
            Entry::Unknown | Entry::Missing => None,
        }
    }

    fn entry(&self, path: &Path) -> Entry {
        let is_covered = |path: &Path| self.covered.iter().any(|mount| path.starts_with(mount));
        let path = self.workdir.join(path);
        let Ok(found) = layers::resolve(self.layers, &path, &is_covered) else {
            return Entry::Unknown;
        };
        if is_covered(&path) || is_covered(&found.path) {
            return Entry::Unknown;
        }

        let (Some(layer), Ok(relative)) = (found.layer, found.path.strip_prefix("/")) else {
            return Entry::Missing;
        };
        let file = layer.join(relative);
        match file.symlink_metadata() {
            // A whiteout.
            Ok(metadata) if metadata.file_type().is_char_device() => Entry::Missing,
            Ok(metadata) if metadata.is_file() && metadata.permissions().mode() & 0o111 != 0 => {
                Entry::Executable(file)
            }
            Ok(metadata) if metadata.is_dir() => Entry::Directory,
            Ok(_) => Entry::NotExecutable,
            Err(_) => Entry::Unknown,
        }
    }

    /// The usual cause is a script with Windows line endings, or one for bash in an image without it.
    fn missing_interpreter(&self, file: &Path) -> Option<String> {
        let mut start = Vec::new();
        let mut file = File::open(file).ok()?.take(MAX_SHEBANG);
        file.read_to_end(&mut start).ok()?;

        let text = String::from_utf8_lossy(start.strip_prefix(b"#!")?);
        let line = text.split('\n').next()?;
        let name = line.split([' ', '\t']).find(|word| !word.is_empty())?;
        matches!(self.entry(Path::new(name)), Entry::Missing).then(|| name.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_a_command_that_cannot_start_is_refused() {
        let layer = tempfile::tempdir().unwrap();
        for (path, content, mode) in [
            ("usr/bin/sh", "ELF", 0o755),
            ("usr/bin/plain", "ELF", 0o644),
            ("app/run", "#! /bin/sh -e\n", 0o755),
            ("app/windows", "#!/bin/sh\r\n", 0o755),
            ("app/bash", "#!/bin/bash\n", 0o755),
        ] {
            let path = layer.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
        symlink("/usr/bin", layer.path().join("bin")).unwrap();
        symlink("/data/tool", layer.path().join("app/link")).unwrap();
        let root = Root {
            layers: &[layer.path().to_owned()],
            covered: vec!["/data".into()],
            workdir: Path::new("/app"),
        };

        for (command, search_path, error) in [
            ("sh", "/sbin:/bin", None),
            ("./run", "/bin", None),
            ("run", "/bin:", None),
            ("/data/tool", "/bin", None),
            ("./link", "/bin", None),
            ("tool", "/bin:/data/bin", None),
            ("run", "/bin", Some("command not found")),
            ("/bin/none", "/bin", Some("command not found")),
            ("plain", "/bin", Some("not executable")),
            ("/app", "/bin", Some("not executable")),
            ("./windows", "/bin", Some(r#""/bin/sh\r""#)),
            ("./bash", "/bin", Some("/bin/bash")),
        ] {
            let found = root.check(command, search_path).err();
            let found = found.map(|error| error.to_string());
            assert_eq!(found.is_some(), error.is_some(), "{command}: {found:?}");
            let expected = error.unwrap_or_default();
            assert!(found.unwrap_or_default().contains(expected), "{command}");
        }
    }
}
