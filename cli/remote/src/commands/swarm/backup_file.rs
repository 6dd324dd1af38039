//! Verifies the file of `skep swarm backup`, and reads what the commands show of it.

use std::collections::BTreeSet;
use std::io::{self, Read, Seek};

use prost::Message;
use skep_proto::cluster::Cluster;
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::node::Node;
use skep_proto::state_file::{self, BackupError};
use skep_proto::wire;
use skep_proto::wire::object::Object;

/// The summary of a verified backup.
#[derive(Debug, Default)]
pub(super) struct Backup {
    pub(super) cluster: Option<ClusterId>,
    pub(super) revision: u64,
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) services: usize,
    pub(super) tasks: usize,
    pub(super) networks: usize,
    /// The ports at which the nodes reached its managers.
    pub(super) control_ports: BTreeSet<u16>,
}

impl Backup {
    /// Checks the format and the checksum. The full binary also decodes the records that only a manager knows.
    pub(super) fn read(input: &mut (impl Read + Seek)) -> Result<Self, BackupError> {
        // As a message, a number is field 1, which in the header is the revision.
        let (revision, backup) = state_file::read(input, Self::of_objects)?;

        if let Some(node) = crate::node::registered() {
            input.rewind()?;
            node.verify_backup(input)?;
        }
        Ok(Self { revision, ..backup })
    }

    fn of_objects(input: &mut dyn Read) -> io::Result<Self> {
        let mut backup = Self::default();
        while let Some(bytes) = state_file::next_object(input)? {
            let added = backup.add(&bytes);
            added.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
        Ok(backup)
    }

    fn add(&mut self, record: &[u8]) -> anyhow::Result<()> {
        let Some(wire::record::Content::Object(stored)) = wire::Record::decode(record)?.content
        else {
            return Ok(());
        };
        match stored.object {
            Some(Object::Cluster(cluster)) => {
                let cluster: Cluster = wire::message(Some(cluster), "cluster")?;
                self.cluster = Some(cluster.id);
            }
            Some(Object::Node(node)) => {
                let node: Node = wire::message(Some(node), "node")?;
                let manager = node.manager.as_ref().filter(|_| node.manages());
                self.control_ports
                    .extend(manager.map(|manager| manager.address.port()));
                self.nodes.insert(node.id);
            }
            Some(Object::Service(_)) => self.services += 1,
            Some(Object::Task(_)) => self.tasks += 1,
            Some(Object::Network(_)) => self.networks += 1,
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_backup_is_summarised_and_a_damaged_one_refused() {
        let read = |bytes: &[u8]| Backup::read(&mut io::Cursor::new(bytes));
        let bytes = include_bytes!("../../../../../tests/fixtures/d12057bd/backup");

        let backup = read(bytes).unwrap();
        assert!(backup.cluster.is_some() && backup.revision > 0);
        let counts = [
            backup.nodes.len(),
            backup.services,
            backup.tasks,
            backup.networks,
        ];
        assert!(!counts.contains(&0), "{counts:?}");
        assert_eq!(backup.control_ports, [2377].into());

        let mut changed = bytes.to_vec();
        changed[bytes.len() / 2] ^= 1;
        for damaged in [&changed[..], &bytes[..bytes.len() - 1]] {
            assert!(matches!(read(damaged), Err(BackupError::Damaged(_))));
        }
    }
}
