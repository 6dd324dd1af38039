//! nftables over netlink. One batch of edits is one kernel transaction.
//!
//! The kernel responds synchronously during the send, so nothing here waits.

use std::cell::RefCell;
use std::io;

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, DevHookNumber, Hook as WireHook, HookNumber,
    InetHookNumber, ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute,
    SetElementAttribute, SetElementList, SetElementMessage, SetFlags, SetMessage, TableAttribute,
    TableFlags, TableMessage, Verdict, VerdictAttribute,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use netlink_sys::Socket;
use nix::sys::socket::{setsockopt, sockopt};

use super::nft_expr::encode;
use super::socket::{NETFILTER_BUFFER, receive_each};
use crate::nft::{Base, Datum, Edit, Family, Hook, Key, Kind, Policy, Table, Value};
use crate::ruleset::fingerprint;

type Message = NetlinkMessage<NetfilterMessage>;

/// The netfilter subsystem id of a batch.
const NFTABLES: u16 = 10;
/// Data type of a verdict map.
const VERDICT: u32 = 0xffff_ff00;
/// Data type ids, which the `nft` tool uses for listing.
const ADDRESS: u32 = 7;
const ADDRESS6: u32 = 8;
const PROTOCOL: u32 = 12;
const PORT: u32 = 13;
/// The `mark` type. `nft` would abort when listing a key with a plain integer part, because that type has no length.
const NUMBER: u32 = 19;
/// NF_DROP.
const DROP: u32 = 0;
/// NF_ACCEPT.
const ACCEPT: u32 = 1;
/// Map elements in one message, whose list of them is limited to 64 KiB.
const MAX_ELEMENTS: usize = 256;
/// The encoding of a batch with more edits than this is not kept.
const MAX_REMEMBERED: usize = 32;
/// The sequence number of the first message in a datagram. All responses to earlier ones have been read.
const FIRST_NUMBER: u32 = 1;

thread_local! {
    /// The last small batch and its encoding. All containers on a network get the same one for a change of backends.
    static LAST_BATCH: RefCell<(Vec<Edit>, Vec<u8>)> = const { RefCell::new((Vec::new(), Vec::new())) };
}

/// Applies all edits atomically.
pub(super) fn commit(socket: &Socket, edits: &[Edit]) -> io::Result<()> {
    if edits.is_empty() {
        return Ok(());
    }
    let runs = edits.chunk_by(|one, other| {
        elements_of(one).is_some() && elements_of(one) == elements_of(other)
    });
    let runs: Vec<&[Edit]> = runs.flat_map(|run| run.chunks(MAX_ELEMENTS)).collect();
    if edits.len() > MAX_REMEMBERED {
        send_datagram(socket, &encode_batch(&runs))?;
    } else {
        LAST_BATCH.with_borrow_mut(|(last, bytes)| {
            if last != edits {
                (*last, *bytes) = (edits.to_vec(), encode_batch(&runs));
            }
            send_datagram(socket, bytes)
        })?;
    }

    let mut acknowledged = false;
    for response in receive(socket)? {
        let NetlinkPayload::Error(error) = response.payload else {
            continue;
        };
        if error.code.is_none() {
            acknowledged = true;
            continue;
        }
        let place = response
            .header
            .sequence_number
            .wrapping_sub(FIRST_NUMBER)
            .wrapping_sub(1);
        let which = usize::try_from(place)
            .ok()
            .and_then(|place| runs.get(place));
        let cause = error.to_io();
        return Err(match which {
            Some([edit, rest @ ..]) => {
                let mut what = describe(edit);
                if !rest.is_empty() {
                    what = format!("{what}, with {} more elements", rest.len());
                }
                io::Error::new(cause.kind(), EditError { what, cause })
            }
            _ => cause,
        });
    }
    if acknowledged {
        Ok(())
    } else {
        Err(io::Error::from(io::ErrorKind::UnexpectedEof))
    }
}

/// Encodes a transaction with one message for each run of edits.
fn encode_batch(runs: &[&[Edit]]) -> Vec<u8> {
    let mut batch = vec![control(ControlMessage::BatchBegin)];
    batch.extend(
        (1u32..)
            .zip(runs)
            .filter_map(|(set_id, run)| Some(message(run.first()?, run, set_id))),
    );
    if let Some(last) = batch.last_mut() {
        last.header.flags |= NLM_F_ACK;
    }
    batch.push(control(ControlMessage::BatchEnd));
    serialize(&mut batch)
}

/// Returns the map whose elements an edit changes, and whether it adds one. Neighbours that agree share a message.
fn elements_of(edit: &Edit) -> Option<(Table, &str, bool)> {
    match edit {
        Edit::PutElement { table, map, .. } => Some((*table, map, true)),
        Edit::DropElement { table, map, .. } => Some((*table, map, false)),
        _ => None,
    }
}

/// The edit in a batch that the kernel rejected.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
struct EditError {
    what: String,
    #[source]
    cause: io::Error,
}

fn describe(edit: &Edit) -> String {
    match edit {
        Edit::AddTable(table) | Edit::HoldTable(table) => format!("add table {}", table.name),
        Edit::DropTable(table) => format!("drop table {}", table.name),
        Edit::AddChain { name, .. } => format!("add chain {name}"),
        Edit::AddMap { name, .. } => format!("add map {name}"),
        Edit::AddRule { chain, rule, .. } => format!("add a rule to chain {chain}: {rule:?}"),
        Edit::PutElement {
            map, key, value, ..
        } => format!("put {key:?} = {value:?} in map {map}"),
        Edit::DropElement { map, key, .. } => format!("drop {key:?} from map {map}"),
    }
}

/// Numbers the messages, sends them in one datagram, and returns the first sequence number.
pub(super) fn send(socket: &Socket, messages: &mut [Message]) -> io::Result<u32> {
    send_datagram(socket, &serialize(messages)).map(|()| FIRST_NUMBER)
}

fn serialize(messages: &mut [Message]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (number, message) in (FIRST_NUMBER..).zip(messages.iter_mut()) {
        message.header.sequence_number = number;
        message.finalize();
        let start = bytes.len();
        bytes.resize(start.saturating_add(message.buffer_len()), 0);
        if let Some(place) = bytes.get_mut(start..) {
            message.serialize(place);
        }
        let aligned = bytes.len().next_multiple_of(4);
        bytes.resize(aligned, 0);
    }
    bytes
}

fn send_datagram(socket: &Socket, bytes: &[u8]) -> io::Result<()> {
    if bytes.len() > NETFILTER_BUFFER {
        // A transaction is one datagram, and the kernel takes none that is larger than the buffer.
        setsockopt(socket, sockopt::SndBufForce, &bytes.len())?;
    }
    let sent = socket.send(bytes, 0)?;
    if sent == bytes.len() {
        Ok(())
    } else {
        Err(io::Error::from(io::ErrorKind::WriteZero))
    }
}

/// Reads all pending responses.
pub(super) fn receive(socket: &Socket) -> io::Result<Vec<Message>> {
    receive_where(socket, |_| true)
}

/// Like [`receive`], but parses and keeps only the messages whose bytes `wanted` accepts.
pub(super) fn receive_where(
    socket: &Socket,
    wanted: fn(&[u8]) -> bool,
) -> io::Result<Vec<Message>> {
    let (mut answers, mut damaged) = (Vec::new(), false);
    receive_each(socket, &mut |bytes| {
        if wanted(bytes) {
            match Message::deserialize(bytes) {
                Ok(message) => answers.push(message),
                Err(_) => damaged = true,
            }
        }
    })?;
    match damaged {
        true => Err(io::ErrorKind::InvalidData.into()),
        false => Ok(answers),
    }
}

fn control(which: ControlMessage) -> Message {
    let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFTABLES);
    let mut message = Message::from(NetfilterMessage::new(header, which));
    message.header.flags = NLM_F_REQUEST;
    message
}

/// Encodes an edit. If it changes an element, the message has all elements of `run`.
fn message(edit: &Edit, run: &[Edit], set_id: u32) -> Message {
    let (table, inner, flags) = match edit {
        Edit::AddTable(table) => (
            table,
            NfTablesMessage::NewTable(table_of(table)),
            NLM_F_CREATE,
        ),
        Edit::HoldTable(table) => {
            let mut held = table_of(table);
            held.attributes
                .push(TableAttribute::Flags(TableFlags::Owner));
            (table, NfTablesMessage::NewTable(held), NLM_F_CREATE)
        }
        Edit::DropTable(table) => (table, NfTablesMessage::DeleteTable(table_of(table)), 0),
        Edit::AddChain { table, name, base } => (
            table,
            NfTablesMessage::NewChain(chain(table, name, base.as_ref())),
            NLM_F_CREATE,
        ),
        Edit::AddMap {
            table,
            name,
            key,
            value,
        } => (
            table,
            NfTablesMessage::NewSet(map(table, name, *key, *value, set_id)),
            NLM_F_CREATE,
        ),
        Edit::AddRule { table, chain, rule } => (
            table,
            NfTablesMessage::NewRule(RuleMessage {
                attributes: vec![
                    RuleAttribute::Table(table.name.to_owned()),
                    RuleAttribute::Chain(chain.clone()),
                    RuleAttribute::Expressions(rule.iter().map(encode).collect()),
                    RuleAttribute::UserData(fingerprint(rule)),
                ],
            }),
            NLM_F_CREATE | NLM_F_APPEND,
        ),
        Edit::PutElement { table, map, .. } => (
            table,
            NfTablesMessage::NewSetElement(elements(table, map, run)),
            NLM_F_CREATE,
        ),
        Edit::DropElement { table, map, .. } => (
            table,
            NfTablesMessage::DeleteSetElement(elements(table, map, run)),
            0,
        ),
    };
    let header = NetfilterHeader::new(family_of(table), 0, 0);
    let mut message = Message::from(NetfilterMessage::new(header, inner));
    message.header.flags = NLM_F_REQUEST | flags;
    message
}

fn family_of(table: &Table) -> NetfilterProtoFamily {
    match table.family {
        Family::Ip => NetfilterProtoFamily::IPv4,
        Family::Ip6 => NetfilterProtoFamily::IPv6,
        Family::Bridge => NetfilterProtoFamily::Bridge,
        Family::Netdev => NetfilterProtoFamily::NetDev,
        Family::Inet => NetfilterProtoFamily::Inet,
    }
}

fn table_of(table: &Table) -> TableMessage {
    TableMessage {
        attributes: vec![TableAttribute::Name(table.name.to_owned())],
    }
}

fn chain(table: &Table, name: &str, base: Option<&Base>) -> ChainMessage {
    let mut attributes = vec![
        ChainAttribute::Table(table.name.to_owned()),
        ChainAttribute::Name(name.to_owned()),
    ];
    if let Some(base) = base {
        let number = match base.hook {
            Hook::Prerouting => HookNumber::from(InetHookNumber::PreRouting),
            Hook::Input => HookNumber::from(InetHookNumber::LocalIn),
            Hook::Forward => HookNumber::from(InetHookNumber::Forward),
            Hook::Output => HookNumber::from(InetHookNumber::LocalOut),
            Hook::Postrouting => HookNumber::from(InetHookNumber::PostRouting),
            Hook::Egress { .. } => HookNumber::from(DevHookNumber::Egress),
            Hook::Ingress { .. } => HookNumber::from(DevHookNumber::Ingress),
        };
        let mut hook = vec![
            WireHook::Number(number),
            WireHook::Priority(u32::from_ne_bytes(base.priority.to_ne_bytes())),
        ];
        if let Hook::Egress { device } | Hook::Ingress { device } = &base.hook {
            hook.push(WireHook::NetDeviceName(device.clone()));
        }
        attributes.push(ChainAttribute::Hook(hook));
        let kind = match base.kind {
            Kind::Filter => "filter",
            Kind::Nat => "nat",
            Kind::Route => "route",
        };
        attributes.push(ChainAttribute::Type(kind.to_owned()));
        attributes.push(ChainAttribute::Policy(match base.policy {
            Policy::Drop => 0,
            Policy::Accept => 1,
        }));
    }
    ChainMessage { attributes }
}

fn map(table: &Table, name: &str, key: Key, value: Value, set_id: u32) -> SetMessage {
    let parts: &[u32] = match key {
        Key::Address => &[ADDRESS],
        Key::AddressSlot => &[ADDRESS, NUMBER],
        Key::ProtocolPort => &[PROTOCOL, PORT],
        Key::ProtocolPortSlot => &[PROTOCOL, PORT, NUMBER],
        Key::ProtocolPortAddress => &[PROTOCOL, PORT, ADDRESS],
        Key::Address6 => &[ADDRESS6],
        Key::Number => &[NUMBER],
    };
    let mut attributes = vec![
        SetAttribute::Table(table.name.to_owned()),
        SetAttribute::Name(name.to_owned()),
        SetAttribute::Flags(SetFlags::Map),
        SetAttribute::KeyType(concatenation(parts)),
        SetAttribute::KeyLen(width(parts)),
    ];
    let data: &[u32] = match value {
        Value::Verdict => &[],
        Value::Address => &[ADDRESS],
        Value::AddressPort => &[ADDRESS, PORT],
    };
    if data.is_empty() {
        attributes.push(SetAttribute::DataType(VERDICT));
    } else {
        attributes.push(SetAttribute::DataType(concatenation(data)));
        attributes.push(SetAttribute::DataLen(width(data)));
    }
    attributes.push(SetAttribute::Id(set_id));
    SetMessage { attributes }
}

/// Each part of a key takes whole registers of four bytes.
fn width(parts: &[u32]) -> u32 {
    let size = |part: &u32| if *part == ADDRESS6 { 16 } else { 4 };
    parts.iter().map(size).sum()
}

fn concatenation(parts: &[u32]) -> u32 {
    parts.iter().fold(0, |sum, part| (sum << 6) | part)
}

fn elements(table: &Table, map: &str, edits: &[Edit]) -> SetElementMessage {
    let all = edits.iter().filter_map(|edit| match edit {
        Edit::PutElement { key, value, .. } => Some(element(key, Some(value))),
        Edit::DropElement { key, .. } => Some(element(key, None)),
        _ => None,
    });
    SetElementMessage {
        attributes: vec![
            SetElementList::Table(table.name.to_owned()),
            SetElementList::Set(map.to_owned()),
            SetElementList::Elements(all.collect()),
        ],
    }
}

fn element(key: &[u8], value: Option<&Datum>) -> ListAttribute<SetElementAttribute> {
    let mut parts = vec![SetElementAttribute::Key(DataAttribute::Value(key.to_vec()))];
    match value {
        None => {}
        Some(Datum::Bytes(bytes)) => {
            parts.push(SetElementAttribute::Data(DataAttribute::Value(
                bytes.clone(),
            )));
        }
        Some(Datum::Goto(chain)) => {
            let verdict = vec![
                VerdictAttribute::Code(Verdict::Goto),
                VerdictAttribute::Chain(chain.clone()),
            ];
            parts.push(SetElementAttribute::Data(DataAttribute::Verdict(verdict)));
        }
        Some(datum @ (Datum::Drop | Datum::Accept)) => {
            let code = if *datum == Datum::Drop { DROP } else { ACCEPT };
            let verdict = vec![VerdictAttribute::Code(Verdict::Other(code))];
            parts.push(SetElementAttribute::Data(DataAttribute::Verdict(verdict)));
        }
    }
    ListAttribute::Element(parts)
}
