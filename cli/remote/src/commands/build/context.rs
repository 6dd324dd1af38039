//! Finds the Dockerfile and the context of a build, and streams the context to the daemon.

use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, bail};
use skep_builder::context::{IGNORE_FILE, is_tar, pack};
use skep_builder::git::{Checkout, Repository};
use skep_builder::{Ignore, Needed};
use skep_fs::input;
use skep_proto::limits::DOCKERFILE;
use skep_proto::wire;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The bytes per message; well below gRPC's message size limit.
const CHUNK: usize = 256 << 10;
/// A tar archive of no files.
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];

/// The inputs of a build.
pub(crate) struct Inputs {
    /// The name of the Dockerfile for errors, or its path in an archive.
    pub dockerfile: String,
    /// `None` if it is in an archive.
    pub dockerfile_text: Option<Vec<u8>>,
    pub context: Context,
    /// Has the files of a Git context until it is dropped.
    pub checkout: Option<Checkout>,
}

#[derive(Clone)]
pub(crate) enum Context {
    Empty,
    Directory(PathBuf, Ignore),
    /// The standard input, of which these bytes were read already.
    Archive(Vec<u8>),
}

impl Inputs {
    /// Returns the part of the context that the Dockerfile names, unless it may need all.
    pub(crate) fn needed(&self) -> Option<Needed> {
        let Context::Directory(path, _) = &self.context else {
            return None;
        };
        Needed::find(self.dockerfile_text.as_ref()?, path)
    }
}

/// Reads what `PATH` and `--file` name.
pub(crate) fn open(path: &Path, file: Option<&Path>) -> anyhow::Result<Inputs> {
    let stdin = Path::new("-");
    if path == stdin {
        if file == Some(stdin) {
            bail!("the context and the Dockerfile cannot both come from standard input");
        }
        return from_stdin(file);
    }
    let text = path.to_string_lossy();
    if !path.is_dir()
        && let Some(repository) = Repository::parse(&text).map_err(anyhow::Error::msg)?
    {
        return from_repository(&repository, file);
    }
    if !path.is_dir() && text.contains("://") {
        bail!(
            "a URL as the build context must be a Git repository, ending with .git; download anything else first"
        );
    }
    if !path.is_dir() {
        bail!("the build context {text} is not a directory");
    }
    let mut defaults = ["Dockerfile", "dockerfile"]
        .map(|name| path.join(name))
        .into_iter();
    let file = file
        .map(Path::to_owned)
        .or_else(|| defaults.find(|it| it.exists()));
    let file = file.with_context(|| format!("{text} has no Dockerfile; name one with --file"))?;
    let name = file.trim_prefix(".").display().to_string();
    let (dockerfile, content) = match file == stdin {
        true => (
            "Dockerfile".to_owned(),
            input::read(io::stdin(), DOCKERFILE),
        ),
        false => (name, input::file(&file, DOCKERFILE)),
    };
    let own = PathBuf::from(format!("{}{IGNORE_FILE}", file.display()));
    let ignore = read_ignore(&[own, path.join(IGNORE_FILE)])?;
    Ok(Inputs {
        dockerfile_text: Some(content.with_context(|| format!("cannot read {dockerfile}"))?),
        dockerfile,
        context: Context::Directory(path.to_owned(), ignore),
        checkout: None,
    })
}

/// Reads the first of these files that exists.
fn read_ignore(files: &[PathBuf]) -> anyhow::Result<Ignore> {
    let Some(file) = files.iter().find(|file| file.exists()) else {
        return Ok(Ignore::default());
    };
    let name = file.display().to_string();
    let rules = input::file(file, DOCKERFILE).with_context(|| format!("cannot read {name}"))?;
    Ok(Ignore::parse(&name, &rules)?)
}

/// Returns the inputs of an image that has only the files of a directory.
pub(crate) fn of_files(path: &Path) -> anyhow::Result<Inputs> {
    anyhow::ensure!(
        path.is_dir(),
        "the build context {} is not a directory",
        path.display()
    );
    Ok(Inputs {
        dockerfile: path.display().to_string(),
        dockerfile_text: Some(b"FROM scratch\nCOPY . /\n".to_vec()),
        context: Context::Directory(path.to_owned(), read_ignore(&[path.join(IGNORE_FILE)])?),
        checkout: None,
    })
}

/// Clones a repository. As in Docker, `file` is a path in it.
fn from_repository(repository: &Repository, file: Option<&Path>) -> anyhow::Result<Inputs> {
    let checkout = repository.check_out(&std::env::temp_dir())?;
    let root = checkout.path();
    let default = ["Dockerfile", "dockerfile"]
        .into_iter()
        .find(|it| root.join(it).exists());
    let name = file.or(default.map(Path::new));
    let name = name.context("the repository has no Dockerfile; name one with --file")?;
    let is_stdin = name == Path::new("-");
    // Otherwise a link in the repository could have a file of this machine read and sent.
    for read in [
        name.display().to_string(),
        format!("{}{IGNORE_FILE}", name.display()),
        IGNORE_FILE.to_owned(),
    ] {
        if root
            .join(&read)
            .canonicalize()
            .is_ok_and(|it| !it.starts_with(root))
        {
            bail!(
                "{read} is outside the build context; give a Dockerfile of this machine with: --file - <FILE"
            );
        }
    }
    let path = if is_stdin {
        name.to_owned()
    } else {
        root.join(name)
    };
    let mut inputs = open(root, Some(&path))?;
    if !is_stdin {
        inputs.dockerfile = name.display().to_string();
    }
    inputs.checkout = Some(checkout);
    Ok(inputs)
}

fn from_stdin(file: Option<&Path>) -> anyhow::Result<Inputs> {
    let mut head = Vec::new();
    let read = io::stdin().take(512).read_to_end(&mut head);
    read.context("cannot read standard input")?;
    let dockerfile = file.map_or("Dockerfile".into(), |it| it.display().to_string());
    let is_archive = match head.as_slice() {
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => true,
        // A skippable zstd frame.
        [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => true,
        [0xfd, b'7', b'z', ..] | [b'B', b'Z', b'h', ..] => {
            bail!("the context must be a tar archive that is plain or compressed with gzip or zstd")
        }
        _ => is_tar(&head),
    };
    if !is_archive && file.is_some() {
        bail!("standard input is not a tar archive, so --file has nothing to refer to");
    }
    let rest = || input::read(head.as_slice().chain(io::stdin()), DOCKERFILE);
    let dockerfile_text = (!is_archive).then(rest).transpose();
    Ok(Inputs {
        dockerfile,
        dockerfile_text: dockerfile_text.context("cannot read standard input")?,
        context: match is_archive {
            true => Context::Archive(head),
            false => Context::Empty,
        },
        checkout: None,
    })
}

/// Returns the messages of a build request, and a place for the error that ends them early.
pub(crate) fn send(
    mut first: wire::BuildInput,
    context: Context,
    only: Option<Needed>,
) -> (ReceiverStream<wire::BuildInput>, Arc<OnceLock<String>>) {
    let (sender, receiver) = mpsc::channel(4);
    let failure = Arc::new(OnceLock::new());
    let reported = Arc::clone(&failure);
    // Not a task of the runtime, which would wait at exit for a read of the standard input.
    std::thread::spawn(move || {
        first.is_partial = only.is_some();
        // If the daemon has closed the stream, its response says why.
        drop(sender.blocking_send(first));
        let mut output = BufWriter::with_capacity(CHUNK, ChunkWriter(&sender));
        let written = match context {
            Context::Empty => output.write_all(&EMPTY_ARCHIVE),
            Context::Directory(path, ignore) => pack(&path, &ignore, only.as_ref(), &mut output),
            Context::Archive(head) => {
                io::copy(&mut head.as_slice().chain(io::stdin()), &mut output).map(drop)
            }
        };
        match written.and_then(|()| output.flush()) {
            Ok(()) => drop(sender.blocking_send(wire::BuildInput {
                end: only.is_none(),
                is_partial: only.is_some(),
                ..Default::default()
            })),
            Err(_) if sender.is_closed() => {}
            Err(error) => drop(reported.set(format!("cannot send the build context: {error}"))),
        }
    });
    (ReceiverStream::new(receiver), failure)
}

struct ChunkWriter<'a>(&'a mpsc::Sender<wire::BuildInput>);

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = bytes.get(..CHUNK).unwrap_or(bytes);
        let sent = self.0.blocking_send(wire::BuildInput {
            context: part.to_vec().into(),
            ..Default::default()
        });
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
