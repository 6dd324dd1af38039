//! The records of standalone containers: a file for each, with a format byte and a protobuf message.
//!
//! A file that starts with [`REMOVED`] says that its container is to be removed. Overwriting those bytes is atomic, and works
//! on a full disk. Its anonymous volumes are removed only if the file starts with [`REMOVED_WITH_VOLUMES`]. The record of a container with `--rm` is not synced, so its name has a suffix: if a power failure
//! damages it, the container is removed all the same.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::str::FromStr;

use prost::Message;
use skep_fs::atomic;
use skep_proto::ids::TaskId;
use skep_proto::spec::{Mount, MountSource};
use skep_proto::wire::{self, WireError};

use super::reserve;
use crate::containers::record::{History, Record};

pub(super) const FORMAT: u8 = 1;
const REMOVED: &[u8] = b"removed";
const REMOVED_WITH_VOLUMES: &[u8] = b"removed+volumes";
const TEMPORARY: &str = "-rm";

/// The name of a record's file.
struct FileName {
    id: TaskId,
    is_temporary: bool,
}

impl FromStr for FileName {
    type Err = <TaskId as FromStr>::Err;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let id = name.strip_suffix(TEMPORARY);
        Ok(Self {
            id: id.unwrap_or(name).parse()?,
            is_temporary: id.is_some(),
        })
    }
}

fn file_name(id: TaskId, is_temporary: bool) -> String {
    format!("{id}{}", if is_temporary { TEMPORARY } else { "" })
}

#[derive(Clone, PartialEq, Message)]
struct Stored {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    spec: Option<wire::StandaloneSpec>,
    #[prost(message, repeated, tag = "3")]
    mounts: Vec<wire::Mount>,
    #[prost(message, repeated, tag = "4")]
    ports: Vec<wire::PortSpec>,
    #[prost(message, optional, tag = "5")]
    history: Option<History>,
}

impl Record {
    /// Whether nothing that the container writes outlives it.
    pub(super) fn is_disposable(&self) -> bool {
        let is_kept = |it: &Mount| !it.read_only && !matches!(it.source, MountSource::Tmpfs { .. });
        self.spec.options.auto_remove && !self.mounts.iter().any(is_kept)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let stored = Stored {
            name: self.name.clone(),
            spec: Some((&self.spec).into()),
            mounts: self.mounts.iter().map(Into::into).collect(),
            ports: self.ports.iter().map(Into::into).collect(),
            history: Some(self.history.clone()),
        };
        [vec![FORMAT], stored.encode_to_vec()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, WireError> {
        let Some((&FORMAT, body)) = bytes.split_first() else {
            return Err(WireError::new(
                "format",
                "it is from a newer release, or damaged",
            ));
        };
        let stored = Stored::decode(body);
        let stored = stored.map_err(|error| WireError::new("record", error.to_string()))?;
        Ok(Self {
            name: stored.name,
            spec: wire::message(stored.spec, "spec")?,
            mounts: wire::list(stored.mounts, "mounts")?,
            ports: wire::list(stored.ports, "ports")?,
            history: stored
                .history
                .ok_or_else(|| WireError::missing("history"))?,
        })
    }
}

/// Reads the name, which is the first field, from a damaged record.
fn leading_name(bytes: &[u8]) -> Option<String> {
    const NAME_TAG: u8 = 0x0a;
    let mut rest = bytes.strip_prefix(&[FORMAT, NAME_TAG])?;
    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    let name = str::from_utf8(rest.get(..length)?).ok()?;
    let is_valid = skep_proto::validate::container_name(name).is_ok();
    is_valid.then(|| name.to_owned())
}

/// What a record's file holds.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Loaded {
    Container(Box<Record>),
    Removed {
        with_volumes: bool,
    },
    /// The damaged record of a container with `--rm`, which is removed unless it still runs.
    Torn,
    /// Its container is left as it is.
    Unreadable {
        reason: String,
        /// The container's name, if that part of the record is intact.
        name: Option<String>,
    },
}

/// The directory of records. All methods block.
#[derive(Clone)]
pub(super) struct Records(pub(super) PathBuf);

impl Records {
    /// Returns the two paths that a container's record can have.
    fn paths(&self, id: TaskId) -> [PathBuf; 2] {
        [false, true].map(|is_temporary| self.0.join(file_name(id, is_temporary)))
    }

    /// Returns the path of a container's record; if it has none, that of a container without `--rm`.
    pub(super) fn path(&self, id: TaskId) -> PathBuf {
        let [lasting, temporary] = self.paths(id);
        if temporary.exists() {
            temporary
        } else {
            lasting
        }
    }

    /// Reads the files that are named by an id, and removes unfinished ones.
    pub(super) fn read_all<I: FromStr>(&self) -> io::Result<Vec<(I, io::Result<Vec<u8>>)>> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.0)?;
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.ends_with(".new") {
                drop(fs::remove_file(&path));
            }
            found.extend(name.parse::<I>().ok().map(|id| (id, fs::read(&path))));
        }
        Ok(found)
    }

    /// Reads the records, and reserves the space for one.
    pub(super) fn load(&self) -> io::Result<BTreeMap<TaskId, Loaded>> {
        self.read().inspect(|_| reserve::create(&self.0))
    }

    pub(super) fn read(&self) -> io::Result<BTreeMap<TaskId, Loaded>> {
        let loaded = |name: &FileName, read: io::Result<Vec<u8>>| match read {
            Ok(bytes) if bytes.starts_with(REMOVED) => Loaded::Removed {
                with_volumes: bytes.starts_with(REMOVED_WITH_VOLUMES),
            },
            Ok(bytes) => match Record::from_bytes(&bytes) {
                Ok(record) => Loaded::Container(Box::new(record)),
                Err(_) if name.is_temporary && bytes.first().is_none_or(|it| *it <= FORMAT) => {
                    Loaded::Torn
                }
                Err(error) => Loaded::Unreadable {
                    reason: error.to_string(),
                    name: leading_name(&bytes),
                },
            },
            Err(error) => Loaded::Unreadable {
                reason: error.to_string(),
                name: None,
            },
        };
        let all = self.read_all::<FileName>()?.into_iter();
        Ok(all
            .map(|(name, read)| (name.id, loaded(&name, read)))
            .collect())
    }

    pub(super) fn save(&self, id: TaskId, record: &Record) -> io::Result<()> {
        let is_temporary = record.spec.options.auto_remove;
        let (name, bytes) = (file_name(id, is_temporary), record.to_bytes());
        match self.write(&name, &bytes, !is_temporary) {
            // A stop that is not recorded would be undone by the next daemon.
            Err(full) if record.history.stopped && reserve::is_needed(&full) => {
                reserve::replace(&self.0, &name, &bytes).map_err(|_| full)
            }
            written => written,
        }
    }

    /// Replaces a file atomically.
    pub(super) fn write(&self, name: &str, bytes: &[u8], is_durable: bool) -> io::Result<()> {
        let path = self.0.join(name);
        if is_durable {
            atomic::replace(&path, bytes, 0o600)
        } else {
            atomic::replace_unsynced(&path, bytes, 0o600)
        }
    }

    /// Notes that a container is to be removed.
    pub(super) fn mark_removed(
        &self,
        id: TaskId,
        with_volumes: bool,
        is_durable: bool,
    ) -> io::Result<()> {
        // The newline overwrites the suffix of an earlier attempt.
        let marker = if with_volumes {
            REMOVED_WITH_VOLUMES
        } else {
            b"removed\n"
        };
        for path in self.paths(id) {
            let mut file = match OpenOptions::new().write(true).open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            file.write_all(marker)?;
            if is_durable {
                file.sync_data()?;
            }
        }
        Ok(())
    }

    /// Makes the next daemon remove a container whose creation is interrupted. Its first record replaces the mark.
    pub(super) fn mark_creating(&self, id: TaskId, auto_remove: bool) -> io::Result<()> {
        self.write(&file_name(id, auto_remove), REMOVED_WITH_VOLUMES, false)
    }

    /// Makes the next daemon remove whatever has this ID.
    pub(super) fn mark_leftover(&self, id: TaskId) -> io::Result<()> {
        self.write(&file_name(id, true), REMOVED, false)
    }

    pub(super) fn delete(&self, id: TaskId) -> io::Result<()> {
        let paths = self.paths(id);
        paths.iter().try_for_each(|it| skep_fs::tree::remove(it))
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, TaskSpec};
    use skep_proto::standalone::{Restart, StandaloneOptions, StandaloneSpec};

    use super::*;

    #[test]
    fn only_the_marker_removes_a_container_that_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let (records, id) = (Records(directory.path().into()), TaskId::standalone(1));
        let [path, temporary] = records.paths(id);
        let mut record = Record {
            name: "db".into(),
            spec: StandaloneSpec {
                task: TaskSpec::new(ContainerSpec::new("postgres:17")),
                options: StandaloneOptions {
                    restart: Restart::OnFailure(3),
                    terminal: Some((24, 80)),
                    ..StandaloneOptions::default()
                },
            },
            mounts: vec![skep_proto::mount::short("data:/data:ro").unwrap()],
            ports: Vec::new(),
            history: History {
                exit_code: 3,
                ..History::default()
            },
        };
        let load = || records.load().unwrap().remove(&id);
        records.save(id, &record).unwrap();
        let unfinished = path.with_extension("new");
        fs::write(&unfinished, [FORMAT]).unwrap();
        assert_eq!(load(), Some(Loaded::Container(Box::new(record.clone()))));
        assert!(!unfinished.exists());
        for damaged in [&[][..], &[0; 64], &[2], &[FORMAT], &record.to_bytes()[..9]] {
            fs::write(&path, damaged).unwrap();
            let Some(Loaded::Unreadable { name, .. }) = load() else {
                panic!("{damaged:?}");
            };
            assert_eq!(name.as_deref(), (damaged.len() == 9).then_some("db"));
        }
        for with_volumes in [true, false] {
            records.mark_removed(id, with_volumes, true).unwrap();
            assert_eq!(load(), Some(Loaded::Removed { with_volumes }));
        }
        records.delete(id).unwrap();
        assert_eq!(load(), None);

        record.spec.options.auto_remove = true;
        records.save(id, &record).unwrap();
        assert_eq!(load(), Some(Loaded::Container(Box::new(record))));
        fs::write(&temporary, []).unwrap();
        assert_eq!(load(), Some(Loaded::Torn));
        fs::write(&temporary, [FORMAT + 1]).unwrap();
        assert!(matches!(load(), Some(Loaded::Unreadable { .. })));
        records.delete(id).unwrap();
        assert_eq!(load(), None);
    }
}
