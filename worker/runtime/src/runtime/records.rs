//! Reads the records of the containers that a former daemon left. A lost record does not lose its container.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::paths::{ContainerPaths, RECORD_VERSION, Record};
use super::{Inner, check_id};
use skep_proto::time::WallTime;

impl Inner {
    pub(super) fn records(&self) -> io::Result<Vec<(Record, ContainerPaths)>> {
        let mut ids = BTreeSet::new();
        for root in [&self.paths.state_root, &self.paths.exec_root] {
            for entry in std::fs::read_dir(root)? {
                ids.extend(entry?.file_name().into_string());
            }
        }
        let ids = ids.iter().filter(|id| check_id(id).is_ok());
        let found = ids.filter_map(|id| {
            let paths = ContainerPaths::new(&self.paths.exec_root, &self.paths.state_root, id);
            Some((self.record(id, &paths)?, paths))
        });
        Ok(found.collect())
    }

    fn record(&self, id: &str, paths: &ContainerPaths) -> Option<Record> {
        let error = match paths.read() {
            Ok(record) => return Some(record),
            Err(error) => error,
        };
        if paths.was_created() {
            let path = paths.record();
            tracing::warn!(container.id = id, path = %path.display(), %error, "cannot read a container's record; keeping the container");
            return Some(paths.read_spare().unwrap_or_else(|| self.bare_record(id)));
        }
        match error.kind() {
            // The daemon exited before it started a supervisor, or power was lost before the record reached the disk.
            // Either way there is no process.
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => {
                self.cgroups.discard(id);
                if let Err(error) = paths.clear() {
                    tracing::warn!(container.id = id, %error, "cannot remove a container's files; they remain until the next start");
                }
            }
            // It may be of a newer release.
            _ => {
                tracing::warn!(container.id = id, %error, "ignoring a container whose record cannot be read")
            }
        }
        None
    }

    /// Enough to watch, stop and remove a container. It is not written, so the real record can be put back.
    fn bare_record(&self, id: &str) -> Record {
        Record {
            version: RECORD_VERSION,
            id: id.to_owned(),
            labels: BTreeMap::new(),
            stop_signal: libc::SIGTERM,
            memory_limit: None,
            group: self.cgroups.existing(id),
            created_ms: WallTime::now().unix_millis(),
            program: None,
            logless: false,
            log_path: None,
            mounts: Vec::new(),
            stop_grace: None,
            ids: None,
            shares_ipc: false,
            anchors: Vec::new(),
        }
    }
}
