//! Per-namespace sysctls under `/proc/sys/net`. The calling thread must be inside the namespace.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Writes a sysctl unless it already has that value. An unknown sysctl is skipped: bridge-nf-call exists only while its
/// module is loaded, and is effectively off otherwise.
pub(super) fn write(key: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys/net").join(key);
    // Each lookup of the path compares it with that of every other namespace, so the file is opened only once.
    let file = File::options().read(true).write(true).open(&path);
    match file
        .as_ref()
        .map_or_else(|_| fs::read_to_string(&path), io::read_to_string)
    {
        // The kernel separates several numbers by tabs.
        Ok(now) if now.split_whitespace().eq(value.split_whitespace()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(_) | Err(_) => file?.write_all_at(value.as_bytes(), 0),
    }
}

/// Reads a sysctl. Returns `None` if it does not exist.
pub(super) fn read(key: &str) -> io::Result<Option<String>> {
    match fs::read_to_string(Path::new("/proc/sys/net").join(key)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(text?.trim().to_owned())),
    }
}

/// Raises a sysctl to at least `least`. A missing one is skipped, since machine-wide sysctls exist only in the initial
/// namespace.
pub(super) fn raise(key: &str, least: u32) -> io::Result<()> {
    let path = Path::new("/proc/sys/net").join(key);
    let now = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        now => now?,
    };
    match now.trim().parse::<u32>() {
        Ok(now) if now < least => fs::write(&path, least.to_string()),
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_raised_and_never_lowered() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("limit");
        // A path from the root takes the place of the one that it is joined to.
        let key = file.to_str().unwrap();
        raise(key, 5).unwrap();
        assert!(!file.exists());
        for (before, after) in [("1024\n", "4096"), ("8192\n", "8192\n")] {
            fs::write(&file, before).unwrap();
            raise(key, 4096).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), after);
        }
    }
}
