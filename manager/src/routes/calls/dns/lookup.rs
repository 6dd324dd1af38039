//! Asks resolvers and authoritative name servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt, stream};
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType, TSigner};
use hickory_resolver::TokioResolver;
use skep_machine::probe::resolver_builder;
use skep_proto::time::WallTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::DnsError;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_BLIND_WAIT: Duration = Duration::from_secs(60);
/// The names that are asked about, or changed, at once.
pub(super) const CONCURRENCY: usize = 8;

pub(super) fn fqdn(name: &str) -> Result<Name, DnsError> {
    Name::from_ascii(format!("{name}."))
        .map_err(|error| DnsError::of(format_args!("use the name {name}"), &error))
}

pub(super) fn text_of(name: &Name) -> String {
    name.to_lowercase().to_ascii().trim_suffix('.').to_owned()
}

/// Returns a name and its parents.
pub(super) fn ancestors(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1))
}

pub(super) fn addresses_in(records: &[Record]) -> BTreeSet<IpAddr> {
    let addresses = records.iter().filter_map(|record| record.data.ip_addr());
    addresses.collect()
}

pub(super) fn texts_in(records: &[Record]) -> Vec<String> {
    let text = |record: &Record| match &record.data {
        RData::TXT(text) => Some(text.to_string()),
        _ => None,
    };
    records.iter().filter_map(text).collect()
}

/// A recursive resolver, without a cache of its own.
pub(super) struct Resolver(TokioResolver);

impl Resolver {
    /// Without a `server`, it is that of this machine.
    pub fn new(server: Option<SocketAddr>) -> Result<Self, DnsError> {
        let failed = |error| DnsError::of("set up a DNS resolver", &error);
        let mut builder = resolver_builder(server).map_err(failed)?;
        builder.options_mut().cache_size = 0;
        builder.build().map(Self).map_err(failed)
    }

    async fn get(&self, name: &str, kind: RecordType) -> Result<Vec<Record>, DnsError> {
        match self.0.lookup(fqdn(name)?, kind).await {
            Ok(found) => Ok(found.answers().to_vec()),
            Err(error) if error.is_no_records_found() => Ok(Vec::new()),
            Err(error) => Err(DnsError::of(format_args!("resolve {name}"), &error)),
        }
    }

    /// Returns none for a name that cannot be resolved.
    pub async fn addresses(&self, name: &str) -> BTreeSet<IpAddr> {
        let (v4, v6) = tokio::join!(
            self.get(name, RecordType::A),
            self.get(name, RecordType::AAAA)
        );
        addresses_in(&[v4.unwrap_or_default(), v6.unwrap_or_default()].concat())
    }

    /// Returns the target of a name's CNAME record.
    pub async fn alias(&self, name: &str) -> Result<Option<String>, DnsError> {
        let records = self.get(name, RecordType::CNAME).await?;
        Ok(records.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if text_of(&record.name) == name => Some(text_of(target)),
            _ => None,
        }))
    }

    /// Stands in for the name servers where none can be asked. Returns the names that did not get here.
    pub async fn await_propagation(
        &self,
        names: Vec<String>,
        expected: &Expectation<'_>,
    ) -> Vec<String> {
        // A query that comes too early keeps the old response in the resolver's cache.
        sleep(expected.blind_wait()).await;
        let deadline = Instant::now() + expected.timeout;
        let late = await_source(Source::Resolver(self), names.clone(), expected, deadline);
        late.await.unwrap_or(names)
    }

    /// Finds the zone that holds a name.
    pub async fn authority(&self, name: &str) -> Result<Authority, DnsError> {
        let mut failure = None;
        for zone in ancestors(name) {
            let found = self.get(zone, RecordType::NS).await;
            let records = found.unwrap_or_else(|error| {
                failure.get_or_insert(error);
                Vec::new()
            });
            let mut servers = Vec::new();
            for record in records.iter().filter(|found| text_of(&found.name) == zone) {
                if let RData::NS(server) = &record.data {
                    let name = text_of(server);
                    let addresses = self.addresses(&name).await.into_iter();
                    servers.push(NameServer {
                        addresses: addresses.map(|address| (address, 53).into()).collect(),
                        name,
                        key: None,
                    });
                }
            }
            if !servers.is_empty() {
                let zone = zone.to_owned();
                return Ok(Authority { zone, servers });
            }
        }
        Err(failure.unwrap_or_else(|| DnsError(format!("{name} has no name servers"))))
    }
}

pub(super) struct NameServer {
    pub name: String,
    pub addresses: Vec<SocketAddr>,
    /// Signs the requests, and verifies the responses.
    pub key: Option<TSigner>,
}

impl NameServer {
    /// Sends a request to the address that connects first. TCP has no lost and no truncated messages.
    pub async fn exchange(&self, mut request: Message) -> Result<Message, DnsError> {
        let exchange = async {
            if self.addresses.is_empty() {
                return Err("it has no address".into());
            }
            let mut verifier = None;
            if let Some(key) = &self.key {
                verifier = request.finalize(key, WallTime::now().unix_millis() / 1000)?;
            }
            let request = request.to_vec()?;
            let length = u16::try_from(request.len())?.to_be_bytes();

            let connections = self.addresses.iter().map(TcpStream::connect);
            let (mut stream, _) = select_ok(connections.map(Box::pin)).await?;
            stream.write_all(&[&length, &*request].concat()).await?;
            let mut bytes = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut bytes).await?;

            let response = Message::from_vec(&bytes)?;
            // A server cannot sign its refusal of the key.
            if let Some(verifier) = &mut verifier
                && response.response_code == ResponseCode::NoError
            {
                verifier.verify(&bytes)?;
            }
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(response)
        };
        let result = timeout(QUERY_TIMEOUT, exchange).await;
        let result = result.unwrap_or_else(|_| Err("it does not respond".into()));
        result.map_err(|error| DnsError(format!("name server {}: {error}", self.name)))
    }

    /// Returns the authoritative response to a query.
    pub async fn query(&self, name: &str, kind: RecordType) -> Result<Message, DnsError> {
        let mut request = Message::query();
        request.add_query(Query::query(fqdn(name)?, kind));
        let response = self.exchange(request).await?;
        match response.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain if response.authoritative => {
                Ok(response)
            }
            ResponseCode::NotAuth => Err(self.refusal(&response)),
            _ => Err(DnsError(format!(
                "name server {} is not authoritative for {name}",
                self.name
            ))),
        }
    }

    pub fn refusal(&self, response: &Message) -> DnsError {
        let of_key = response.signature.as_ref().and_then(|tsig| tsig.data.error);
        let why = match of_key {
            Some(error) => format!(
                "refuses the TSIG key ({error:?}); check its name, secret and algorithm, and the clocks"
            ),
            None => format!("refuses the update: {}", response.response_code),
        };
        DnsError(format!("name server {} {why}", self.name))
    }

    /// Returns the records of some types. They may come from a wildcard, or through a CNAME.
    pub async fn records(&self, name: &str, kinds: &[RecordType]) -> Result<Vec<Record>, DnsError> {
        let mut records = Vec::new();
        for kind in kinds {
            records.extend(self.query(name, *kind).await?.answers);
        }
        Ok(records)
    }
}

pub(super) struct Authority {
    pub zone: String,
    pub servers: Vec<NameServer>,
}

/// What every name server should say.
pub(super) struct Expectation<'a> {
    pub kinds: &'a [RecordType],
    pub is_met: &'a (dyn Fn(&[Record]) -> bool + Sync),
    pub timeout: Duration,
}

impl Expectation<'_> {
    /// What a provider is given if a firewall keeps this manager from asking any name server.
    pub fn blind_wait(&self) -> Duration {
        MAX_BLIND_WAIT.min(self.timeout)
    }
}

impl Authority {
    /// Whether any server meets the expectation in time. `None` if no server responds.
    pub async fn has_anywhere(&self, name: &str, expected: &Expectation<'_>) -> Option<bool> {
        let deadline = Instant::now() + expected.timeout;
        let mut waits = FuturesUnordered::new();
        for server in &self.servers {
            waits.push(await_source(
                Source::Server(server),
                vec![name.to_owned()],
                expected,
                deadline,
            ));
        }
        let mut has_responded = false;
        while let Some(late) = waits.next().await {
            match late {
                Some(late) if late.is_empty() => return Some(true),
                late => has_responded |= late.is_some(),
            }
        }
        has_responded.then_some(false)
    }

    /// Waits for all servers that respond: resolvers skip the others too. Returns the names that did not get there,
    /// or `None` if no server responds.
    pub async fn await_propagation(
        &self,
        names: Vec<String>,
        expected: &Expectation<'_>,
    ) -> Option<BTreeMap<String, DnsError>> {
        let deadline = Instant::now() + expected.timeout;
        let mut waits = Vec::new();
        for server in &self.servers {
            let source = Source::Server(server);
            waits.push(await_source(source, names.clone(), expected, deadline));
        }
        let results = join_all(waits).await;
        if results.iter().all(Option::is_none) {
            tracing::warn!(
                zone = self.zone,
                "cannot ask any name server on port 53/tcp"
            );
            return None;
        }

        let mut late = BTreeMap::new();
        for (server, names) in self.servers.iter().zip(results) {
            for name in names.unwrap_or_default() {
                let error = DnsError(format!(
                    "name server {} does not have the new records of {name} after {}s",
                    server.name,
                    expected.timeout.as_secs()
                ));
                late.insert(name, error);
            }
        }
        Some(late)
    }
}

#[derive(Clone, Copy)]
enum Source<'a> {
    Server(&'a NameServer),
    Resolver(&'a Resolver),
}

impl Source<'_> {
    async fn records(self, name: &str, kinds: &[RecordType]) -> Result<Vec<Record>, DnsError> {
        let resolver = match self {
            Self::Server(server) => return server.records(name, kinds).await,
            Self::Resolver(resolver) => resolver,
        };
        let mut records = Vec::new();
        for kind in kinds {
            records.extend(resolver.get(name, *kind).await?);
        }
        Ok(records)
    }
}

/// Returns the names that a source lacks at the deadline, or `None` if it has never responded.
async fn await_source(
    source: Source<'_>,
    mut names: Vec<String>,
    expected: &Expectation<'_>,
    deadline: Instant,
) -> Option<Vec<String>> {
    let mut has_responded = false;
    loop {
        let examine = |name: String| async move {
            let records = source.records(&name, expected.kinds).await?;
            Ok::<_, DnsError>((!(expected.is_met)(&records)).then_some(name))
        };
        let round = stream::iter(names.clone()).map(examine);
        match round.buffered(CONCURRENCY).try_collect::<Vec<_>>().await {
            Ok(late) => names = late.into_iter().flatten().collect(),
            Err(_) if has_responded => {}
            Err(_) => return None,
        }
        has_responded = true;
        if names.is_empty() || Instant::now() >= deadline {
            return Some(names);
        }
        sleep(POLL_INTERVAL).await;
    }
}
