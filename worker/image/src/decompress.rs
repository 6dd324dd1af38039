//! Recognises compressed streams, and decompresses xz and bzip2 with the node's programs.

use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// The user and group of the program.
const NOBODY: u32 = 65534;
/// Several times what `xz -9` needs. A header can ask for 4 GiB.
const XZ_DEFAULTS: &str = "--memlimit-decompress=512MiB";

/// Whether a stream starts with a zstd frame. That may be a skippable one, as in all output of pzstd.
pub(crate) fn is_zstd(head: &[u8]) -> bool {
    matches!(
        head,
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]
    )
}

/// The output of a decompressing program. It ends with an error if the program fails; dropping it kills the program.
#[derive(Debug)]
pub struct Decompressor {
    program: &'static str,
    child: Child,
}

impl Decompressor {
    /// The number of bytes that [`Self::program_for`] needs.
    pub(crate) const MAGIC_LEN: u64 = 6;

    /// Returns the program for a stream that starts with `head`, if it needs one.
    pub fn program_for(head: &[u8]) -> Option<&'static str> {
        match head {
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some("xz"),
            [b'B', b'Z', b'h', b'1'..=b'9', 0x31 | 0x17, 0x41 | 0x72, ..] => Some("bzip2"),
            _ => None,
        }
    }

    /// Starts a program of [`Self::program_for`].
    ///
    /// # Errors
    /// Fails if it is not installed.
    pub fn start(program: &'static str, input: Stdio) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.arg("-dc").uid(NOBODY).gid(NOBODY).current_dir("/");
        command.env("XZ_DEFAULTS", XZ_DEFAULTS);
        command
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let child = command.spawn().map_err(|error| {
            io::Error::other(format!(
                "cannot run {program}: {error}; install it on the node"
            ))
        })?;
        Ok(Self { program, child })
    }
}

impl Read for Decompressor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self
            .child
            .stdout
            .as_mut()
            .map_or(Ok(0), |it| it.read(buffer))?;
        if count > 0 || buffer.is_empty() {
            return Ok(count);
        }
        let (program, status) = (self.program, self.child.wait()?);
        if !status.success() {
            return Err(io::Error::other(format!("{program} failed: {status}")));
        }
        Ok(0)
    }
}

impl Drop for Decompressor {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
