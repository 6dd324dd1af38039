//! Encodes the Raft messages between managers. The transport carries them as opaque bytes; a receiver rejects a message
//! with an unknown version or kind.

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use prost::Message;

use super::codec::{CodecError, entry_of};
use super::schema::{
    Append, EntryBytes, LogIdBytes, RelayedBytes, ReplyBytes, TransferRequestBytes, VoteBytes,
    VoteRequestBytes,
};
use super::types::{LogId, Types, Vote};

/// Version of every body in this file.
pub(crate) const VERSION: u32 = 1;

const SUCCESS: u32 = 1;
const PARTIAL: u32 = 2;
const CONFLICT: u32 = 3;
const HIGHER_VOTE: u32 = 4;
const GRANTED: u32 = 5;
const DENIED: u32 = 6;
const VOTE_CHANGED: u32 = 7;
const NOT_FLUSHED: u32 = 8;
const NOT_LEADER: u32 = 9;

fn ids(id: Option<LogId>) -> Option<LogIdBytes> {
    id.map(LogIdBytes::from)
}

fn vote_of(vote: Option<VoteBytes>) -> Result<Vote, CodecError> {
    vote.map(Vote::from).ok_or(CodecError::Missing("vote"))
}

/// A message that can be sent to another manager.
pub(crate) trait Wire: Sized {
    fn encode(&self) -> Bytes;
    fn decode(bytes: Bytes) -> Result<Self, CodecError>;
}

fn bytes(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl Wire for AppendEntriesRequest<Types> {
    fn encode(&self) -> Bytes {
        bytes(&Append {
            vote: Some(VoteBytes::from(&self.vote)),
            before: ids(self.prev_log_id),
            entries: self.entries.iter().map(EntryBytes::from).collect(),
            committed: ids(self.leader_commit),
        })
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let append = Append::decode(bytes)?;
        Ok(Self {
            vote: vote_of(append.vote)?,
            prev_log_id: append.before.map(LogId::from),
            entries: append
                .entries
                .into_iter()
                .map(entry_of)
                .collect::<Result<_, _>>()?,
            leader_commit: append.committed.map(LogId::from),
        })
    }
}

/// The response to an append request. It leaves out the log ids that the leader knows from its request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    Success,
    /// The follower has the entries up to this one only.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry before those of the request.
    Conflict,
    HigherVote(Vote),
}

/// Returns the id of the last entry that a follower has once it has accepted `request`.
pub(crate) fn last_log_id(request: &AppendEntriesRequest<Types>) -> Option<LogId> {
    let last = request.entries.last().map(|entry| entry.log_id);
    last.or(request.prev_log_id)
}

impl AppendResponse {
    /// Converts Raft's result for a request that ends at `last`.
    pub(crate) fn new(result: AppendResult<Types>, last: Option<LogId>) -> Self {
        match result {
            Ok(accepted) if accepted == last => Self::Success,
            Ok(accepted) => Self::PartialSuccess(accepted),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Restores Raft's result for `request`.
    pub(crate) fn into_result(
        self,
        request: &AppendEntriesRequest<Types>,
    ) -> Result<AppendResult<Types>, CodecError> {
        Ok(match self {
            Self::Success => Ok(last_log_id(request)),
            Self::PartialSuccess(accepted) => Ok(accepted),
            Self::Conflict => Err(AppendError::Conflict {
                log_id: (request.prev_log_id).ok_or(CodecError::Missing("log id of a conflict"))?,
                hint: None,
            }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

impl Wire for AppendResponse {
    fn encode(&self) -> Bytes {
        let reply = match self {
            Self::Success => ReplyBytes {
                kind: SUCCESS,
                ..ReplyBytes::default()
            },
            Self::PartialSuccess(id) => ReplyBytes {
                kind: PARTIAL,
                id: ids(*id),
                ..ReplyBytes::default()
            },
            Self::Conflict => ReplyBytes {
                kind: CONFLICT,
                ..ReplyBytes::default()
            },
            Self::HigherVote(vote) => ReplyBytes {
                kind: HIGHER_VOTE,
                vote: Some(vote.into()),
                ..ReplyBytes::default()
            },
        };
        bytes(&reply)
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let reply = ReplyBytes::decode(bytes)?;
        match reply.kind {
            SUCCESS => Ok(Self::Success),
            PARTIAL => Ok(Self::PartialSuccess(reply.id.map(LogId::from))),
            CONFLICT => Ok(Self::Conflict),
            HIGHER_VOTE => Ok(Self::HigherVote(vote_of(reply.vote)?)),
            other => Err(CodecError::UnknownKind(other)),
        }
    }
}

impl Wire for VoteRequest<Types> {
    fn encode(&self) -> Bytes {
        bytes(&VoteRequestBytes {
            vote: Some(VoteBytes::from(&self.vote)),
            last: ids(self.last_log_id),
            transfer: self.leadership_transfer_from.is_some(),
        })
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let ask = VoteRequestBytes::decode(bytes)?;
        let mut request = Self::new(vote_of(ask.vote)?, ask.last.map(LogId::from));
        // The message does not name the leader that handed over. `Timers::vote` replaces this placeholder.
        request.leadership_transfer_from = ask.transfer.then_some(request.vote);
        Ok(request)
    }
}

/// A vote or pre-vote request that the receiver passes on to the manager `to`.
pub(crate) struct Relayed {
    pub to: u64,
    pub request: VoteRequest<Types>,
}

impl Wire for Relayed {
    fn encode(&self) -> Bytes {
        bytes(&RelayedBytes {
            to: Some(self.to),
            request: self.request.encode(),
        })
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let relayed = RelayedBytes::decode(bytes)?;
        Ok(Self {
            to: relayed.to.ok_or(CodecError::Missing("recipient"))?,
            request: VoteRequest::decode(relayed.request)?,
        })
    }
}

impl Wire for VoteResponse<Types> {
    fn encode(&self) -> Bytes {
        bytes(&ReplyBytes {
            kind: if self.vote_granted { GRANTED } else { DENIED },
            vote: Some(VoteBytes::from(&self.vote)),
            id: ids(self.last_log_id),
            ..ReplyBytes::default()
        })
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let reply = ReplyBytes::decode(bytes)?;
        let granted = match reply.kind {
            GRANTED => true,
            DENIED => false,
            other => return Err(CodecError::UnknownKind(other)),
        };
        Ok(Self::new(
            vote_of(reply.vote)?,
            reply.id.map(LogId::from),
            granted,
        ))
    }
}

impl Wire for TransferLeaderRequest<Types> {
    fn encode(&self) -> Bytes {
        bytes(&TransferRequestBytes {
            from: Some(VoteBytes::from(self.from_leader())),
            to: *self.to_node_id(),
            last: ids(self.last_log_id().copied()),
        })
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let request = TransferRequestBytes::decode(bytes)?;
        Ok(Self::new(
            vote_of(request.from)?,
            request.to,
            request.last.map(LogId::from),
        ))
    }
}

impl Wire for Result<(), TransferLeaderError<Types>> {
    fn encode(&self) -> Bytes {
        let reply = match self {
            Ok(()) => ReplyBytes {
                kind: SUCCESS,
                ..ReplyBytes::default()
            },
            Err(TransferLeaderError::VoteChanged { expected, actual }) => ReplyBytes {
                kind: VOTE_CHANGED,
                vote: Some(expected.into()),
                other_vote: Some(actual.into()),
                ..ReplyBytes::default()
            },
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => ReplyBytes {
                kind: NOT_FLUSHED,
                id: ids(*expected),
                other_id: ids(*actual),
                ..ReplyBytes::default()
            },
        };
        bytes(&reply)
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let reply = ReplyBytes::decode(bytes)?;
        match reply.kind {
            SUCCESS => Ok(Ok(())),
            VOTE_CHANGED => Ok(Err(TransferLeaderError::VoteChanged {
                expected: vote_of(reply.vote)?,
                actual: vote_of(reply.other_vote)?,
            })),
            NOT_FLUSHED => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: reply.id.map(LogId::from),
                actual: reply.other_id.map(LogId::from),
            })),
            other => Err(CodecError::UnknownKind(other)),
        }
    }
}

/// The index that must be applied before a linearizable read; `None` from a manager that is not the leader.
pub(crate) struct ReadAt(pub Option<u64>);

impl Wire for ReadAt {
    fn encode(&self) -> Bytes {
        let id = self.0.map(|index| LogIdBytes { term: 0, index });
        bytes(&ReplyBytes {
            kind: if id.is_some() { SUCCESS } else { NOT_LEADER },
            id,
            ..ReplyBytes::default()
        })
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let reply = ReplyBytes::decode(bytes)?;
        match reply.kind {
            SUCCESS => Ok(Self(reply.id.map(|id| id.index))),
            NOT_LEADER => Ok(Self(None)),
            other => Err(CodecError::UnknownKind(other)),
        }
    }
}

impl Wire for Vote {
    fn encode(&self) -> Bytes {
        bytes(&VoteBytes::from(self))
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        Ok(VoteBytes::decode(bytes)?.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_results_keep_their_released_encoding() {
        let id = |index| LogId::new_term_index(1, index);
        let entry = |index| crate::raft::log::tests::entry(1, index, 0);
        let request = AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(4)),
            entries: vec![entry(5), entry(6)],
            leader_commit: None,
        };
        let conflict = AppendError::Conflict {
            log_id: id(4),
            hint: None,
        };
        let higher = AppendError::HigherVote(Vote::new(2, 3));
        let cases: [(AppendResult<Types>, &[u8]); 4] = [
            (Ok(Some(id(6))), &[8, 1]),
            (Ok(Some(id(5))), &[8, 2, 26, 4, 8, 1, 16, 5]),
            (Err(conflict), &[8, 3]),
            (Err(higher), &[8, 4, 18, 4, 8, 2, 16, 3]),
        ];
        for (result, released) in cases {
            let encoded = AppendResponse::new(result.clone(), last_log_id(&request)).encode();
            assert_eq!(encoded, released);
            let decoded = AppendResponse::decode(encoded).unwrap();
            assert_eq!(decoded.into_result(&request).unwrap(), result);
        }
    }

    #[test]
    fn relayed_and_direct_vote_requests_are_never_confused() {
        let request = VoteRequest::<Types>::new(Vote::new(3, 1), None);
        assert!(Relayed::decode(request.encode()).is_err());

        let relayed = Relayed { to: 2, request };
        assert!(VoteRequest::<Types>::decode(relayed.encode()).is_err());
        let decoded = Relayed::decode(relayed.encode()).unwrap();
        assert_eq!((decoded.to, decoded.request), (2, relayed.request));
    }
}
