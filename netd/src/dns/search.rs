//! Applies search domains to names without a dot.
//!
//! Pure. Containers have `ndots:0`, so that a service name is tried first. With that option musl never uses the search
//! domains, so the resolver tries them and responds with an alias.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::answer::{Transport, encoded, new_response};

/// Returns whether a query asks for the addresses of a name without a dot.
pub(super) fn applies(query: &[u8]) -> bool {
    Message::from_vec(query).is_ok_and(|query| {
        matches!(query.queries.as_slice(), [question]
            if question.name().num_labels() == 1 && matches!(question.query_type(), RecordType::A | RecordType::AAAA))
    })
}

/// Returns whether a response has records.
pub(super) fn has_answers(response: &[u8]) -> bool {
    response.get(6..8).is_some_and(|count| count != [0, 0])
}

/// Returns the query for the same name in `domain`.
pub(super) fn in_domain(query: &[u8], domain: &str) -> Option<Vec<u8>> {
    let mut query = Message::from_vec(query).ok()?;
    let question = query.queries.first_mut()?;
    let name = question
        .name()
        .clone()
        .append_domain(&Name::from_ascii(domain).ok()?);
    question.set_name(name.ok()?);
    query.to_vec().ok()
}

/// Turns the response for the longer name into the response to `query`. Returns `None` if that name does not exist.
pub(super) fn as_alias(query: &[u8], found: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let (query, found) = (
        Message::from_vec(query).ok()?,
        Message::from_vec(found).ok()?,
    );
    if found.metadata.response_code != ResponseCode::NoError {
        return None;
    }
    let (short, long) = (query.queries.first()?.name(), found.queries.first()?.name());
    let mut response = new_response(&query, ResponseCode::NoError);
    response.metadata.truncation = found.metadata.truncation;
    response.add_answer(Record::from_rdata(
        short.clone(),
        0,
        RData::CNAME(CNAME(long.clone())),
    ));
    response.add_answers(found.answers.iter().cloned());
    encoded(&response, &query, transport)
}

/// Returns the search domains of a `resolv.conf`. The last line wins, as in the C library.
pub(super) fn domains(resolv_conf: &str) -> Vec<String> {
    let mut lines = resolv_conf.lines().rev().map(str::split_whitespace);
    let line = lines.find_map(|mut words| (words.next() == Some("search")).then_some(words));
    line.into_iter().flatten().map(str::to_owned).collect()
}
