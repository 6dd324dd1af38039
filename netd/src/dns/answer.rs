//! Turns a DNS query into a response, or decides to forward it.
//!
//! Pure: bytes in, bytes out.

use std::net::{IpAddr, Ipv4Addr};

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{A, PTR};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use skep_proto::ids::NetworkId;

use super::directory::Directory;

/// TTL of answers in seconds: zero, because tasks come and go.
const TTL: u32 = 0;

/// The transport of a query, which limits the response size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// What to do with a query.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Reply(Vec<u8>),
    /// Not a cluster name.
    Forward,
    /// Not a valid query; send no response.
    Ignore,
}

/// Decides how to handle a query from a task on the networks of `scope`.
pub(super) fn judge(
    bytes: &[u8],
    transport: Transport,
    directory: &Directory,
    scope: &[NetworkId],
) -> Verdict {
    let Ok(question) = Message::from_vec(bytes) else {
        return Verdict::Ignore;
    };
    if question.metadata.message_type != MessageType::Query {
        return Verdict::Ignore;
    }
    let [query] = question.queries.as_slice() else {
        return refuse(&question, ResponseCode::FormErr);
    };
    if question.metadata.op_code != OpCode::Query || query.query_class() != DNSClass::IN {
        return Verdict::Forward;
    }
    let answers = match query.query_type() {
        RecordType::PTR => name_of(directory, scope, query.name()),
        kind => addresses_of(directory, scope, (query.name(), kind), question.metadata.id),
    };
    match answers {
        Some(answers) => reply(&question, answers, transport),
        None => Verdict::Forward,
    }
}

/// Returns a response without records, with the code `why`.
pub(super) fn failure(bytes: &[u8], why: ResponseCode) -> Option<Vec<u8>> {
    let query = Message::from_vec(bytes).ok()?;
    match refuse(&query, why) {
        Verdict::Reply(bytes) => Some(bytes),
        _ => None,
    }
}

/// Returns the address records of a name.
fn addresses_of(
    directory: &Directory,
    scope: &[NetworkId],
    (name, kind): (&Name, RecordType),
    number: u16,
) -> Option<Vec<Record>> {
    let found = directory.addresses(scope, &name.to_ascii())?;
    // Cluster names have only IPv4 addresses. Other record types get an empty answer, not NXDOMAIN.
    let wanted = matches!(kind, RecordType::A | RecordType::ANY);
    let record = |address: &Ipv4Addr| Record::from_rdata(name.clone(), TTL, RData::A(A(*address)));
    Some(if wanted {
        rotated(found, number).map(record).collect()
    } else {
        Vec::new()
    })
}

/// Rotates addresses by the query's random id, because many programs use only the first.
pub(super) fn rotated(addresses: &[Ipv4Addr], id: u16) -> impl Iterator<Item = &Ipv4Addr> {
    let turn = usize::from(id).checked_rem(addresses.len()).unwrap_or(0);
    addresses.iter().cycle().skip(turn).take(addresses.len())
}

fn name_of(directory: &Directory, scope: &[NetworkId], name: &Name) -> Option<Vec<Record>> {
    let address = name.parse_arpa_name().ok()?;
    let IpAddr::V4(address) = address.addr() else {
        return None;
    };
    let found = Name::from_ascii(directory.name(scope, address)?).ok()?;
    Some(vec![Record::from_rdata(
        name.clone(),
        TTL,
        RData::PTR(PTR(found)),
    )])
}

pub(super) fn new_response(query: &Message, code: ResponseCode) -> Message {
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata.recursion_desired = query.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    response.metadata.authoritative = code == ResponseCode::NoError;
    response.metadata.response_code = code;
    response.add_queries(query.queries.iter().cloned());
    response
}

fn refuse(query: &Message, code: ResponseCode) -> Verdict {
    new_response(query, code)
        .to_vec()
        .map_or(Verdict::Ignore, Verdict::Reply)
}

fn reply(query: &Message, answers: Vec<Record>, transport: Transport) -> Verdict {
    let mut response = new_response(query, ResponseCode::NoError);
    response.add_answers(answers);
    encoded(&response, query, transport).map_or(Verdict::Ignore, Verdict::Reply)
}

/// Encodes as many answers as fit, and sets the truncation flag if there are more. Some clients, such as the C library
/// of older Alpine images, never retry over TCP and use the partial list.
pub(super) fn encoded(
    response: &Message,
    query: &Message,
    transport: Transport,
) -> Option<Vec<u8>> {
    let capacity = match transport {
        Transport::Udp => query.max_payload(),
        Transport::Tcp => u16::MAX,
    };
    let mut bytes = Vec::new();
    let end = {
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(capacity);
        response.emit(&mut encoder).ok()?;
        encoder.offset()
    };
    // Cut off the partly written record that did not fit.
    bytes.truncate(end);
    Some(bytes)
}

#[cfg(test)]
mod tests;
