//! The backup format: one file with a header, the cluster state and a checksum.
//!
//! A backup contains everything on a manager's disk, including keys and tokens, and is not encrypted: anyone who has it
//! can impersonate any node of the cluster.

use std::io::{self, Read, Write};

use prost::Message;
use sha2::{Digest, Sha256};
use skep_proto::cluster::Cluster;

use crate::raft::schema::BackupHeader;
use crate::raft::{Published, Replicated};
use crate::state::State;

const MAGIC: &[u8; 8] = b"skepback";
const VERSION: u32 = 1;
/// Far larger than any valid header; a greater length means corruption.
const MAX_HEADER_LEN: u32 = 64 << 10;
const CHECKSUM_LEN: usize = 32;

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup.
    #[error("this is not a skep backup; create one on a manager with: skep swarm backup")]
    Foreign,
    /// Written by a newer skep.
    #[error(
        "the backup has format {0}, but this skep supports {VERSION}: restore it with the version that created it, \
         or a newer one"
    )]
    Version(u32),
    /// Truncated or altered.
    #[error("the backup is damaged ({0}): nothing was restored; use another copy")]
    Damaged(String),
    /// An I/O operation failed.
    #[error("cannot read the backup: {0}")]
    Io(io::Error),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Damaged("unexpected end of file".into()),
            io::ErrorKind::InvalidData => Self::Damaged(error.to_string()),
            _ => Self::Io(error),
        }
    }
}

/// A cluster's state at one moment.
#[derive(Clone, Debug)]
pub struct Backup {
    pub(super) published: Published<State>,
}

/// A summary of a backup, for display.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupSummary {
    /// Log index of the last change in it.
    pub revision: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of services.
    pub services: usize,
    /// Number of tasks, including finished ones.
    pub tasks: usize,
    /// Number of networks.
    pub networks: usize,
}

impl Backup {
    /// Creates a backup of the applied state.
    pub fn new(published: Published<State>) -> Self {
        Self { published }
    }

    /// Returns the cluster object, or `None` if the cluster was never initialized.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.published.state.cluster().map(AsRef::as_ref)
    }

    /// Returns the ports at which the nodes reached its managers.
    pub fn control_ports(&self) -> std::collections::BTreeSet<u16> {
        let managers = self.published.state.managers();
        let ports = managers.filter_map(|node| Some(node.manager.as_ref()?.address.port()));
        ports.collect()
    }

    /// Returns the access tokens that a restore makes valid, including any that were removed since.
    pub fn tokens(&self) -> impl Iterator<Item = &skep_proto::token::Token> {
        let (now, tokens) = (
            crate::raft_store::wall_time(),
            self.published.state.tokens(),
        );
        let tokens = tokens.map(|stored| &stored.token);
        tokens.filter(move |token| token.expires.is_none_or(|end| end > now))
    }

    /// Returns a summary of its content.
    pub fn content(&self) -> BackupSummary {
        let state = &self.published.state;
        BackupSummary {
            revision: self.published.applied,
            nodes: state.nodes().count(),
            services: state.services().count(),
            tasks: state.tasks_unordered().count(),
            networks: state.networks().count(),
        }
    }

    /// Writes the backup to `out`.
    ///
    /// # Errors
    /// Fails if writing fails.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut out = Checksummed::new(out);
        let head = BackupHeader {
            applied: self.published.applied,
            program: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let head = head.encode_to_vec();
        let len = u32::try_from(head.len()).map_err(io::Error::other)?;
        out.write_all(MAGIC)?;
        out.write_all(&VERSION.to_le_bytes())?;
        out.write_all(&len.to_le_bytes())?;
        out.write_all(&head)?;
        self.published.state.encode_snapshot(&mut out)?;
        let (out, sum) = out.finish();
        out.write_all(&sum)?;
        out.flush()
    }

    /// Reads and verifies a whole backup.
    ///
    /// # Errors
    /// Fails if the input is not a backup, is damaged, has trailing data, or cannot be read.
    pub fn read(input: &mut dyn Read) -> Result<Self, BackupError> {
        let mut input = Checksummed::new(input);
        let mut magic = [0; 8];
        if input.read_exact(&mut magic).is_err() || &magic != MAGIC {
            return Err(BackupError::Foreign);
        }
        let version = number(&mut input)?;
        if version != VERSION {
            return Err(BackupError::Version(version));
        }
        let len = number(&mut input)?;
        if len > MAX_HEADER_LEN {
            return Err(BackupError::Damaged(format!(
                "invalid header length of {len} bytes"
            )));
        }
        let mut head = vec![0; usize::try_from(len).unwrap_or_default()];
        input.read_exact(&mut head)?;
        let head = BackupHeader::decode(head.as_slice())
            .map_err(|error| BackupError::Damaged(format!("invalid header: {error}")))?;
        let state = State::decode_snapshot(&mut input)?;
        let (input, sum) = input.finish();
        let mut kept = [0; CHECKSUM_LEN];
        input.read_exact(&mut kept)?;
        if kept != sum {
            return Err(BackupError::Damaged("checksum mismatch".into()));
        }
        if input.read(&mut [0])? != 0 {
            return Err(BackupError::Damaged(
                "trailing data after the checksum".into(),
            ));
        }
        let applied = head.applied;
        Ok(Self {
            published: Published { state, applied },
        })
    }
}

fn number(input: &mut dyn Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// A reader or writer that computes the SHA-256 of the bytes passing through.
struct Checksummed<T> {
    through: T,
    sum: Sha256,
}

impl<T> Checksummed<T> {
    fn new(through: T) -> Self {
        let sum = Sha256::new();
        Self { through, sum }
    }

    fn finish(self) -> (T, [u8; CHECKSUM_LEN]) {
        (self.through, self.sum.finalize().into())
    }
}

impl Write for Checksummed<&mut dyn Write> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.through.write(bytes)?;
        self.sum.update(bytes.get(..written).unwrap_or_default());
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.through.flush()
    }
}

impl Read for Checksummed<&mut dyn Read> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.through.read(bytes)?;
        self.sum.update(bytes.get(..read).unwrap_or_default());
        Ok(read)
    }
}
