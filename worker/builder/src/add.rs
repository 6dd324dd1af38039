//! What `ADD` does beyond `COPY`: it downloads URLs and unpacks local archives.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use skep_image::Decompressor;
use skep_image::layer_tar::{Content, Entry};
use skep_image::unpack::UnpackError;
use skep_proto::image::Digest;

use crate::job::Waiter;
use crate::key::Hasher;
use crate::scratch::{Scratch, cannot};
use crate::{context, receive};

/// How long a server may stay silent.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Downloads a file into `directory`.
pub fn download(
    url: &str,
    checksum: Option<Digest>,
    directory: &Path,
    waiter: &Waiter,
) -> io::Result<Entry> {
    // The URL may have a token from a build argument.
    let failed = |error: reqwest::Error| {
        let reason = skep_proto::error::with_causes(&error.without_url());
        io::Error::other(format!("cannot download the URL: {reason}"))
    };
    let url = reqwest::Url::parse(url);
    let url = url.map_err(|error| io::Error::other(format!("the URL is invalid: {error}")))?;
    let name = url.path().rsplit('/').next().unwrap_or_default().to_owned();
    let mut client = reqwest::Client::builder();
    if matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")) {
        client = client.no_proxy();
    }
    let client = client.connect_timeout(TIMEOUT).read_timeout(TIMEOUT);
    let client = client.user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")));
    let response = waiter.wait(async { client.build()?.get(url).send().await })?;
    let mut response = response
        .and_then(|it| it.error_for_status())
        .map_err(failed)?;
    let modified = response.headers().get(reqwest::header::LAST_MODIFIED);
    let modified = modified.and_then(|it| httpdate::parse_http_date(it.to_str().ok()?).ok());
    let modified = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    let source = directory.join("download");
    let (mut file, mut hasher, mut size) = (File::create(&source)?, Hasher::plain(), 0);
    while let Some(chunk) = waiter.wait(response.chunk())?.map_err(failed)? {
        file.write_all(&chunk).map_err(cannot("write", &source))?;
        hasher.write_all(&chunk)?;
        size += chunk.len() as u64;
    }
    let found = hasher.finish();
    if let Some(expected) = checksum.filter(|expected| *expected != found) {
        let reason = format!("the download has the digest {found}, not {expected}");
        return Err(io::Error::other(reason));
    }
    let content = Content::File {
        source,
        size,
        inode: None,
    };
    let mtime = modified.unwrap_or_default().as_secs();
    Ok(Entry::new(name.into(), content, 0o600, mtime))
}

/// Unpacks `file` into a new directory below `parent`, if it is a tar archive. Also returns the directories that have no
/// entry of their own.
pub fn unpack(
    file: &Path,
    name: &Path,
    parent: &Path,
) -> io::Result<Option<(Scratch, Vec<Vec<u8>>)>> {
    let mut head = Vec::new();
    File::open(file)?.take(512).read_to_end(&mut head)?;
    let program = match head.as_slice() {
        _ if context::is_tar(&head) => None,
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => None,
        // A skippable zstd frame.
        [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => None,
        head => match Decompressor::program_for(head) {
            None => return Ok(None),
            program => program,
        },
    };
    let scratch = Scratch::new(parent)?;
    let unpack = || {
        let mut unpacking = receive::unpacker(scratch.path()).map_err(io::Error::other)?;
        let mut file = File::open(file)?;
        match program {
            Some(program) => io::copy(
                &mut Decompressor::start(program, file.into())?,
                &mut unpacking,
            )?,
            None => io::copy(&mut file, &mut unpacking)?,
        };
        let unpacked = unpacking.finish();
        let is_empty = fs::read_dir(scratch.path())?.next().is_none();
        match unpacked {
            Ok(unpacked) => Ok((unpacked.entries > 0).then_some(unpacked.implied)),
            // A compressed file that is no archive.
            Err(UnpackError::Refused(_)) if is_empty && !context::is_tar(&head) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    };
    let implied = unpack().map_err(cannot("unpack", name))?;
    Ok(implied.map(|implied| (scratch, implied)))
}
