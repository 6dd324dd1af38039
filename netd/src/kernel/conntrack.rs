//! Connection tracking: deletes exactly the entries that netd selects.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use netlink_packet_core::{
    DefaultNla, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage,
    NetlinkPayload, Nla, NlasIterator,
};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol,
    Status, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::Socket;

use super::nft::{receive, receive_where, send};
use super::reset::Connection;
use crate::step::ConntrackFilter;

/// CTA_ZONE: distinguishes connections with the same tuple.
const ZONE: u16 = 18;
/// CTA_ID: ensures that it is still the same connection.
const ID: u16 = 12;
/// NFNL_SUBSYS_CTNETLINK and IPCTNL_MSG_CT_NEW: a message that describes a connection.
const CONNECTION: u16 = 0x100;
/// IPCTNL_MSG_CT_GET_STATS, and its attribute CTA_STATS_GLOBAL_ENTRIES.
const STATISTICS: u16 = 0x105;
const ENTRIES: u16 = 1;
/// Bytes of a message before its attributes.
const HEADERS: usize = 20;
/// The nested attribute path CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE.
const TCP_STATE: [u16; 3] = [4, 1, 1];
/// TCP_CONNTRACK_LAST_ACK, _TIME_WAIT and _CLOSE: no more packets are sent that could be misrouted.
const CLOSED: std::ops::RangeInclusive<u8> = 6..=8;
/// TCP_CONNTRACK_ESTABLISHED: neither side has closed it.
const ESTABLISHED: u8 = 3;

/// The connections that were deleted.
#[derive(Default)]
pub(super) struct Forgotten {
    pub(super) count: usize,
    /// Those whose backend has gone without closing them.
    pub(super) abandoned: Vec<Connection>,
}

/// Deletes the matching connections that are not closed.
///
/// Closed ones are left to expire. Between the dump and the delete, the client may reopen the same tuple, and the
/// kernel may reuse the old entry's memory and therefore its id, so the new connection would be deleted.
pub(super) fn forget(socket: &Socket, which: &[ConntrackFilter]) -> io::Result<Forgotten> {
    if is_empty(socket)? {
        return Ok(Forgotten::default());
    }
    Ok(scan(socket, which)?.0)
}

/// Does the work of [`forget`], and also returns the destinations of the remaining connections after NAT. It walks the
/// table of the whole machine, which takes milliseconds even for a namespace without entries.
pub(super) fn scan(
    socket: &Socket,
    which: &[ConntrackFilter],
) -> io::Result<(Forgotten, BTreeSet<Ipv4Addr>)> {
    let mut gone = Forgotten::default();
    let mut remaining = BTreeSet::new();
    // A range of ports names thousands, of which only one can match a connection.
    let (mut by_port, mut others) = (BTreeMap::new(), Vec::new());
    for one in which {
        match one {
            ConntrackFilter::Unled { port } | ConntrackFilter::Retargeted { port, .. } => {
                by_port.entry(*port).or_insert_with(Vec::new).push(one);
            }
            _ => others.push(one),
        }
    }
    for attributes in dump_open(socket, NetfilterProtoFamily::IPv4)? {
        let of_port = destination_port(&attributes).and_then(|port| by_port.get(&port));
        let mut candidates = others.iter().chain(of_port.into_iter().flatten());
        let named = candidates.any(|one| matches(one, &attributes));
        if !named {
            remaining.extend(attributes.iter().find_map(|attribute| match attribute {
                ConntrackAttribute::CtaTupleReply(tuple) => address(tuple, Side::Source),
                _ => None,
            }));
            continue;
        }

        let connection = established(&attributes);
        if delete(socket, NetfilterProtoFamily::IPv4, attributes)? {
            gone.count = gone.count.saturating_add(1);
            gone.abandoned.extend(connection);
        }
    }
    gone.count = gone.count.saturating_add(forget_ipv6(socket, which)?);
    Ok((gone, remaining))
}

/// Deletes the matching IPv6 connections, and returns their number.
fn forget_ipv6(socket: &Socket, which: &[ConntrackFilter]) -> io::Result<usize> {
    let is_ipv6 = |filter: &&ConntrackFilter| matches!(filter, ConntrackFilter::Unmasqueraded { range } if range.addr().is_ipv6());
    let filters: Vec<_> = which.iter().filter(is_ipv6).collect();
    if filters.is_empty() {
        return Ok(0);
    }

    let mut count = 0;
    for attributes in dump_open(socket, NetfilterProtoFamily::IPv6)? {
        if filters.iter().any(|filter| matches(filter, &attributes)) {
            count += usize::from(delete(socket, NetfilterProtoFamily::IPv6, attributes)?);
        }
    }
    Ok(count)
}

/// Returns the addresses of an established TCP connection. Only the filters for backends that are gone match one.
fn established(attributes: &[ConntrackAttribute]) -> Option<Connection> {
    let is_open = |info: &ProtoInfo| matches!(info, ProtoInfo::TCP(tcp) if tcp.contains(&ProtoInfoTCP::State(ESTABLISHED)));
    let mut is_established = false;
    let mut sent: &[Tuple] = &[];
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => sent = tuple,
            ConntrackAttribute::CtaProtoInfo(infos) => is_established = infos.iter().any(is_open),
            _ => {}
        }
    }

    let end = |side| Some(SocketAddrV4::new(address(sent, side)?, port(sent, side)?));
    let connection = Connection {
        client: end(Side::Source)?,
        server: end(Side::Destination)?,
    };
    (is_established && is_answered(attributes)).then_some(connection)
}

/// Returns whether the socket's namespace has no connections, not even one that is being set up.
pub(super) fn is_empty(socket: &Socket) -> io::Result<bool> {
    let mut request = [0; HEADERS];
    let mut header = NetlinkBuffer::new(&mut request);
    header.set_length(u32::try_from(HEADERS).map_err(io::Error::other)?);
    header.set_message_type(STATISTICS);
    header.set_flags(NLM_F_REQUEST);
    socket.send(&request, 0)?;
    let mut response = [0; 256];
    let length = socket.recv(&mut response, 0)?;
    let response = &response[..length];
    let is_answer =
        NetlinkBuffer::new_checked(&response).is_ok_and(|it| it.message_type() == STATISTICS);
    let attributes = response
        .get(HEADERS..)
        .filter(|_| is_answer)
        .unwrap_or_default();
    let entries = NlasIterator::new(attributes)
        .map_while(Result::ok)
        .find(|it| it.kind() == ENTRIES);
    Ok(entries.is_some_and(|it| it.value() == [0; 4]))
}

/// Dumps the connections that are not closed. Nearly all on a busy port are closed, and the node acknowledges a new
/// backend only after this.
fn dump_open(
    socket: &Socket,
    family: NetfilterProtoFamily,
) -> io::Result<Vec<Vec<ConntrackAttribute>>> {
    let mut request = message(family, ConntrackMessage::Get(Vec::new()));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    send(socket, &mut [request])?;
    let mut all = Vec::new();
    for response in receive_where(socket, |message| !closed(message))? {
        match response.payload {
            NetlinkPayload::InnerMessage(NetfilterMessage {
                inner: NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)),
                ..
            }) => all.push(attributes),
            NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
            _ => {}
        }
    }
    Ok(all)
}

fn delete(
    socket: &Socket,
    family: NetfilterProtoFamily,
    attributes: Vec<ConntrackAttribute>,
) -> io::Result<bool> {
    let which = attributes
        .into_iter()
        .filter(|attribute| match attribute {
            ConntrackAttribute::CtaTupleOrig(_) => true,
            ConntrackAttribute::Other(other) => is_kind(other, ZONE) || is_kind(other, ID),
            _ => false,
        })
        .collect();
    let mut request = message(family, ConntrackMessage::Delete(which));
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK;
    send(socket, &mut [request])?;
    for response in receive(socket)? {
        if let NetlinkPayload::Error(error) = response.payload {
            return match error.to_io() {
                _ if error.code.is_none() => Ok(true),
                error if error.raw_os_error() == Some(libc::ENOENT) => Ok(false),
                error => Err(error),
            };
        }
    }
    Ok(false)
}

fn is_kind(attribute: &DefaultNla, kind: u16) -> bool {
    attribute.kind() & 0x3fff == kind
}

fn matches(which: &ConntrackFilter, attributes: &[ConntrackAttribute]) -> bool {
    let (mut sent, mut back): (&[Tuple], &[Tuple]) = (&[], &[]);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => sent = tuple,
            ConntrackAttribute::CtaTupleReply(tuple) => back = tuple,
            _ => {}
        }
    }
    let to = address(sent, Side::Destination);
    let from = address(back, Side::Source);
    match which {
        ConntrackFilter::Led {
            to: wanted,
            from: task,
        } => {
            // A client may also have the address of the task itself, from `tasks.NAME`.
            from == Some(*task) && (wanted.is_none() || *wanted == to || to == from)
        }
        // Skip source-NATed flows: deleting them would break a container's egress.
        ConntrackFilter::Unled { port } => {
            let kept = address(sent, Side::Source) == address(back, Side::Destination);
            kept && to == from && is_datagram_to(sent, *port)
        }
        ConntrackFilter::Astray { range, kept } => from
            .is_some_and(|task| to != Some(task) && range.contains(&task) && !kept.contains(&task)),
        ConntrackFilter::Retargeted { port, target } => {
            let from_target = |part: &Tuple| matches!(part, Tuple::Proto(parts) if parts.contains(&ProtoTuple::SourcePort(*target)));
            to != from && is_datagram_to(sent, *port) && back.iter().any(from_target)
        }
        ConntrackFilter::Unmasqueraded { range } => {
            let source = any_address(sent, Side::Source).filter(|source| range.contains(source));
            source.is_some()
                && source == any_address(back, Side::Destination)
                && !is_answered(attributes)
        }
        ConntrackFilter::Unanswered { backends } => {
            let is_udp =
                destination_port(attributes).is_some_and(|port| is_datagram_to(sent, port));
            to != from
                && from.is_some_and(|task| backends.contains(&task))
                && (is_udp || !is_answered(attributes))
        }
    }
}

fn is_answered(attributes: &[ConntrackAttribute]) -> bool {
    let answered = |it: &ConntrackAttribute| matches!(it, ConntrackAttribute::CtaStatus(status) if status.contains(Status::SeenReply));
    attributes.iter().any(answered)
}

fn destination_port(attributes: &[ConntrackAttribute]) -> Option<u16> {
    let sent = attributes.iter().find_map(|attribute| match attribute {
        ConntrackAttribute::CtaTupleOrig(tuple) => Some(tuple),
        _ => None,
    })?;
    port(sent, Side::Destination)
}

fn port(tuple: &[Tuple], side: Side) -> Option<u16> {
    let parts = tuple.iter().find_map(|part| match part {
        Tuple::Proto(parts) => Some(parts),
        _ => None,
    })?;
    parts.iter().find_map(|part| match (part, side) {
        (ProtoTuple::SourcePort(port), Side::Source)
        | (ProtoTuple::DestinationPort(port), Side::Destination) => Some(*port),
        _ => None,
    })
}

fn is_datagram_to(tuple: &[Tuple], port: u16) -> bool {
    let is = |part: &Tuple| {
        matches!(part, Tuple::Proto(parts)
            if parts.contains(&ProtoTuple::Protocol(Protocol::Udp))
                && parts.contains(&ProtoTuple::DestinationPort(port)))
    };
    tuple.iter().any(is)
}

/// Returns whether a message describes a closed connection.
fn closed(message: &[u8]) -> bool {
    let shows_one =
        NetlinkBuffer::new_checked(message).is_ok_and(|it| it.message_type() == CONNECTION);
    let attributes = message.get(HEADERS..).filter(|_| shows_one);
    attributes
        .and_then(|all| byte_at(all, &TCP_STATE))
        .is_some_and(|state| CLOSED.contains(&state))
}

/// Returns the first byte of the attribute at the nested path `kinds`.
fn byte_at(attributes: &[u8], kinds: &[u16]) -> Option<u8> {
    let Some((kind, deeper)) = kinds.split_first() else {
        return attributes.first().copied();
    };
    let mut all = NlasIterator::new(attributes).map_while(Result::ok);
    byte_at(all.find(|it| it.kind() == *kind)?.value(), deeper)
}

#[derive(Clone, Copy, PartialEq)]
enum Side {
    Source,
    Destination,
}

fn address(tuple: &[Tuple], side: Side) -> Option<Ipv4Addr> {
    match any_address(tuple, side)? {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

fn any_address(tuple: &[Tuple], side: Side) -> Option<IpAddr> {
    tuple.iter().find_map(|part| {
        let Tuple::Ip(addresses) = part else {
            return None;
        };
        addresses.iter().find_map(|address| match (address, side) {
            (IPTuple::SourceAddress(found), Side::Source)
            | (IPTuple::DestinationAddress(found), Side::Destination) => Some(*found),
            _ => None,
        })
    })
}

fn message(
    family: NetfilterProtoFamily,
    inner: ConntrackMessage,
) -> NetlinkMessage<NetfilterMessage> {
    NetlinkMessage::from(NetfilterMessage::new(
        NetfilterHeader::new(family, 0, 0),
        inner,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_connection_is_recognised_in_a_raw_message() {
        let is_closed = |state: Option<u8>| {
            let tcp = state.map(|it| ProtoInfo::TCP(vec![ProtoInfoTCP::State(it)]));
            let mut shown = message(
                NetfilterProtoFamily::IPv4,
                ConntrackMessage::New(vec![
                    ConntrackAttribute::CtaTupleOrig(vec![Tuple::Ip(Vec::new())]),
                    ConntrackAttribute::CtaProtoInfo(tcp.into_iter().collect()),
                ]),
            );
            shown.finalize();
            let mut bytes = vec![0; shown.buffer_len()];
            shown.serialize(&mut bytes);
            closed(&bytes)
        };
        let states: Vec<u8> = (0..10).filter(|it| is_closed(Some(*it))).collect();
        assert_eq!(states, [6, 7, 8]);
        assert!(!is_closed(None) && !closed(&[]));
    }
}
