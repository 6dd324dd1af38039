//! Encodes Raft's own records for the log, snapshots and the wire: ids, votes, memberships and entries. The content of
//! a command is encoded by its proposer. An unknown kind is an error and is never skipped.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::vote::RaftLeaderId;
use prost::Message;

use super::schema::{EntryBytes, LogIdBytes, MembershipBytes, PeerBytes, VoteBytes, VotersBytes};
use super::types::{Command, LogEntry, LogId, Membership, Peer, StoredMembership, Vote};

/// Why decoding failed.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("malformed message: {0}")]
    Malformed(#[from] prost::DecodeError),
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("entry of unknown kind {0}: written by a newer skep, upgrade this manager")]
    UnknownKind(u32),
    #[error("membership is not valid: {0}")]
    Membership(String),
}

const KIND_BLANK: u32 = 1;
const KIND_COMMAND: u32 = 2;
const KIND_MEMBERSHIP: u32 = 3;

impl From<LogId> for LogIdBytes {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            index: id.index,
        }
    }
}

impl From<LogIdBytes> for LogId {
    fn from(id: LogIdBytes) -> Self {
        Self::new_term_index(id.term, id.index)
    }
}

impl From<&Vote> for VoteBytes {
    fn from(vote: &Vote) -> Self {
        let leader = vote.leader_id();
        Self {
            term: leader.term(),
            node: *leader.node_id(),
            committed: vote.is_committed(),
        }
    }
}

impl From<VoteBytes> for Vote {
    fn from(vote: VoteBytes) -> Self {
        if vote.committed {
            Self::new_committed(vote.term, vote.node)
        } else {
            Self::new(vote.term, vote.node)
        }
    }
}

impl From<&Membership> for MembershipBytes {
    fn from(membership: &Membership) -> Self {
        let voters = |ids: &BTreeSet<u64>| VotersBytes {
            ids: ids.iter().copied().collect(),
        };
        Self {
            configs: membership.get_joint_config().iter().map(voters).collect(),
            peers: membership
                .nodes()
                .map(|(id, peer)| PeerBytes {
                    id: *id,
                    address: peer.address.clone(),
                })
                .collect(),
            at: None,
        }
    }
}

impl TryFrom<MembershipBytes> for Membership {
    type Error = CodecError;

    fn try_from(bytes: MembershipBytes) -> Result<Self, CodecError> {
        if bytes.configs.is_empty() && bytes.peers.is_empty() {
            return Ok(Self::default());
        }
        let configs = bytes
            .configs
            .into_iter()
            .map(|c| c.ids.into_iter().collect())
            .collect();
        let peers: BTreeMap<u64, Peer> = bytes
            .peers
            .into_iter()
            .map(|p| (p.id, Peer { address: p.address }))
            .collect();
        Self::new(configs, peers).map_err(|e| CodecError::Membership(e.to_string()))
    }
}

impl From<&StoredMembership> for MembershipBytes {
    fn from(stored: &StoredMembership) -> Self {
        let at = stored.log_id().map(LogIdBytes::from);
        Self {
            at,
            ..Self::from(stored.membership())
        }
    }
}

impl TryFrom<MembershipBytes> for StoredMembership {
    type Error = CodecError;

    fn try_from(bytes: MembershipBytes) -> Result<Self, CodecError> {
        let at = bytes.at.map(LogId::from);
        Ok(Self::new(at, Membership::try_from(bytes)?))
    }
}

impl From<&LogEntry> for EntryBytes {
    fn from(entry: &LogEntry) -> Self {
        let (kind, body) = match &entry.payload {
            EntryPayload::Blank => (KIND_BLANK, Bytes::new()),
            EntryPayload::Normal(command) => (KIND_COMMAND, command.0.clone()),
            EntryPayload::Membership(membership) => (
                KIND_MEMBERSHIP,
                MembershipBytes::from(membership).encode_to_vec().into(),
            ),
        };
        Self {
            id: Some(entry.log_id.into()),
            kind,
            body,
        }
    }
}

/// Decodes a log entry.
pub(crate) fn entry_of(bytes: EntryBytes) -> Result<LogEntry, CodecError> {
    let log_id = bytes
        .id
        .ok_or(CodecError::Missing("log id of an entry"))?
        .into();
    let payload = match bytes.kind {
        KIND_BLANK => EntryPayload::Blank,
        KIND_COMMAND => EntryPayload::Normal(Command(bytes.body)),
        KIND_MEMBERSHIP => {
            let membership = MembershipBytes::decode(bytes.body)?;
            EntryPayload::Membership(membership.try_into()?)
        }
        other => return Err(CodecError::UnknownKind(other)),
    };
    Ok(LogEntry { log_id, payload })
}
