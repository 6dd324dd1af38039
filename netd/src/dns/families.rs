//! The queries and responses with which a node without IPv4 leaves containers only the IPv6 addresses of a name.
//!
//! Pure. A container always has an IPv4 default route, so its programs prefer IPv4, and some try nothing else.

use std::net::IpAddr;

use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;

/// Returns the addresses in a response.
pub(super) fn addresses(response: &[u8]) -> Vec<IpAddr> {
    let answers = Message::from_vec(response).map(|response| response.answers);
    let answers = answers.iter().flatten();
    answers.filter_map(|record| record.data.ip_addr()).collect()
}

/// Returns the query for the IPv6 addresses of the same name, if `query` is for its IPv4 addresses.
pub(super) fn for_ipv6(query: &[u8]) -> Option<Vec<u8>> {
    let mut query = Message::from_vec(query).ok()?;
    let question = query.queries.first_mut();
    let question = question.filter(|question| question.query_type() == RecordType::A)?;
    question.set_query_type(RecordType::AAAA);
    query.to_vec().ok()
}
