//! Dynamic updates (RFC 2136), signed with TSIG.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::op::{Message, OpCode, Query, ResponseCode, UpdateMessage};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{DNSClass, RData, Record, RecordType, TSigner};

use super::{ADDRESS_TYPES, Text, Variables};
use crate::routes::calls::dns::DnsError;
use crate::routes::calls::dns::lookup::{NameServer, ancestors, fqdn};

/// How far the clocks may differ, in seconds. RFC 8945 recommends it.
const FUDGE: u16 = 300;

pub(super) struct Rfc2136 {
    pub server: NameServer,
}

fn key(variables: &Variables) -> Result<TSigner, DnsError> {
    let name = variables.require(&["RFC2136_TSIG_KEY"])?;
    let secret = variables.require(&["RFC2136_TSIG_SECRET"])?;
    let secret = data_encoding::BASE64.decode(secret.as_bytes());
    let secret = secret.map_err(|_| DnsError("RFC2136_TSIG_SECRET is not in base64".to_owned()))?;
    let algorithm = variables
        .get(&["RFC2136_TSIG_ALGORITHM"])
        .unwrap_or("hmac-sha256");
    let algorithm = match algorithm.to_ascii_lowercase().trim_suffix('.') {
        "hmac-sha256" => TsigAlgorithm::HmacSha256,
        "hmac-sha384" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" => TsigAlgorithm::HmacSha512,
        _ => {
            let why = "RFC2136_TSIG_ALGORITHM must be hmac-sha256, hmac-sha384 or hmac-sha512";
            return Err(DnsError(why.to_owned()));
        }
    };
    let name = fqdn(&name.trim_suffix('.').to_ascii_lowercase())?;
    TSigner::new(secret, algorithm, name, FUDGE)
        .map_err(|error| DnsError::of("use the TSIG key", &error))
}

fn text_record(text: &Text, ttl: u32) -> Result<Record, DnsError> {
    let data = TXT::try_new(std::iter::once(text.value.as_bytes()));
    let data = RData::TXT(data.map_err(|error| DnsError::of("encode the record", &error))?);
    Ok(Record::from_rdata(fqdn(&text.name)?, ttl, data))
}

impl Rfc2136 {
    pub async fn new(variables: &Variables) -> Result<Self, DnsError> {
        let name = variables.require(&["RFC2136_NAMESERVER"])?;
        let key = Some(key(variables)?);
        let with_port = match name.parse::<IpAddr>() {
            Ok(address) => std::net::SocketAddr::new(address, 53).to_string(),
            Err(_) if name.ends_with(']') || !name.contains(':') => format!("{name}:53"),
            Err(_) => name.to_owned(),
        };
        let addresses = tokio::net::lookup_host(with_port).await;
        let addresses =
            addresses.map_err(|error| DnsError::of(format_args!("resolve {name}"), &error))?;
        let server = NameServer {
            name: name.to_owned(),
            addresses: addresses.collect(),
            key,
        };
        Ok(Self { server })
    }

    pub async fn add_text(&self, text: &Text, ttl: u32) -> Result<(), DnsError> {
        self.update(&text.name, vec![text_record(text, ttl)?]).await
    }

    pub async fn remove_text(&self, text: &Text) -> Result<(), DnsError> {
        let mut record = text_record(text, 0)?;
        record.dns_class = DNSClass::NONE;
        self.update(&text.name, vec![record]).await
    }

    /// The server applies one message as a whole.
    pub async fn set_addresses(
        &self,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
        ttl: u32,
    ) -> Result<(), DnsError> {
        let owner = fqdn(name)?;
        let mut records = Vec::new();
        for kind in ADDRESS_TYPES {
            let mut deletion = Record::update0(owner.clone(), 0, kind);
            deletion.dns_class = DNSClass::ANY;
            records.push(deletion);
        }
        for address in addresses {
            records.push(Record::from_rdata(
                owner.clone(),
                ttl,
                RData::from(*address),
            ));
        }
        self.update(name, records).await
    }

    async fn update(&self, name: &str, records: Vec<Record>) -> Result<(), DnsError> {
        let mut request = Message::query();
        request.metadata.op_code = OpCode::Update;
        request.add_zone(self.zone_of(name).await?);
        request.add_updates(records);
        let response = self.server.exchange(request).await?;
        (response.response_code == ResponseCode::NoError)
            .ok_or_else(|| self.server.refusal(&response))
    }

    async fn zone_of(&self, name: &str) -> Result<Query, DnsError> {
        for candidate in ancestors(name) {
            let response = self.server.query(candidate, RecordType::SOA).await?;
            // The response for a CNAME has the zone of its target.
            let is_alias = |record: &Record| record.record_type() == RecordType::CNAME;
            if response.answers.iter().any(is_alias) {
                continue;
            }
            let mut records = response.answers.into_iter().chain(response.authorities);
            if let Some(start) = records.find(|record| record.record_type() == RecordType::SOA) {
                return Ok(Query::query(start.name, RecordType::SOA));
            }
        }
        Err(DnsError(format!(
            "name server {} has no zone for it",
            self.server.name
        )))
    }
}
