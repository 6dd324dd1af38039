//! One interface to the DNS providers. Their variables have lego's names, so those of Traefik can be copied.

mod cloudflare;
mod rfc2136;
pub(super) mod script;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hickory_proto::rr::{Record, RecordType};
use skep_proto::env_file;
use skep_proto::file::Content;

use super::DnsError;
use super::lookup::{
    Authority, CONCURRENCY, Expectation, NameServer, Resolver, addresses_in, texts_in,
};
use crate::plan::routes::dns::mark_name;
use crate::state::routes::dns::{DnsSettings, ProviderKind};
use crate::state::{Change, RouteOperation, State};
use cloudflare::Cloudflare;
use rfc2136::Rfc2136;
use script::Script;

/// The credentials are stored among the keys, so that no service can mount them.
const KEY: &str = "dns";
const MAX_CREDENTIALS_BYTES: usize = 16 << 10;
/// How long the record of a script's test may take to reach the first name server.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long new addresses may take to reach all. After that, it is an error that users see. The comparison is repeated.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(45);
/// A shorter value is no secret, and hiding it would garble messages.
const MIN_HIDDEN_BYTES: usize = 6;
/// The variables that hold no secret, by the end of their name.
const PUBLIC: [&str; 5] = ["_PATH", "_MODE", "_NAMESERVER", "_ALGORITHM", "_TIMEOUT"];
const MAX_ERROR_CHARS: usize = 400;
const ADDRESS_TYPES: [RecordType; 2] = [RecordType::A, RecordType::AAAA];

pub(crate) fn stored_credentials(state: &State) -> &[u8] {
    state.route_key(KEY).map_or(&[], |(_, text)| text.bytes())
}

pub(crate) fn put_credentials(state: &State, text: &[u8]) -> Change {
    let version = state.route_key(KEY).map_or(0, |(version, _)| *version);
    RouteOperation::PutKey(KEY.to_owned(), version, Content::new(text.to_vec())).into()
}

/// The variables of a credentials file.
#[derive(Clone)]
struct Variables(BTreeMap<String, String>);

impl Variables {
    fn parse(file: &[u8]) -> Result<Self, DnsError> {
        if file.len() > MAX_CREDENTIALS_BYTES {
            return Err(DnsError(
                "--dns-credentials is larger than 16 KiB".to_owned(),
            ));
        }
        let mut variables = BTreeMap::new();
        // The parser's own error may quote the line.
        let invalid = |line| DnsError(format!("--dns-credentials, line {line}: write NAME=VALUE"));
        for statement in env_file::compose(&String::from_utf8_lossy(file)) {
            let statement = statement.map_err(|error| invalid(error.line))?;
            let value = statement.value.ok_or_else(|| invalid(statement.line))?;
            variables.insert(statement.name.to_owned(), value.text);
        }
        Ok(Self(variables))
    }

    /// Returns the first of `names` that is set.
    fn get(&self, names: &[&str]) -> Option<&str> {
        let mut values = names.iter().filter_map(|name| self.0.get(*name));
        values.find(|value| !value.is_empty()).map(String::as_str)
    }

    fn require(&self, names: &[&str]) -> Result<&str, DnsError> {
        let missing = || {
            DnsError(format!(
                "--dns-credentials must set {} to its value",
                names[0]
            ))
        };
        self.get(names).ok_or_else(missing)
    }

    /// A script or a server may repeat what it was given.
    fn hide_in(&self, DnsError(mut text): DnsError) -> DnsError {
        let is_public = |name: &str| PUBLIC.iter().any(|end| name.ends_with(end));
        let hidden = self.0.iter().filter(|(name, _)| !is_public(name));
        let mut hidden = Vec::from_iter(hidden.map(|(_, value)| value));
        hidden.sort_by_key(|value| std::cmp::Reverse(value.len()));
        for value in hidden
            .iter()
            .filter(|value| value.len() >= MIN_HIDDEN_BYTES)
        {
            text = text.replace(*value, "(hidden)");
        }
        DnsError(text.chars().take(MAX_ERROR_CHARS).collect())
    }
}

/// One value of a TXT record. A name may have others, which are left alone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Text {
    pub name: String,
    pub value: String,
    /// The host and the key authorization from which the value of a challenge is derived. Some scripts want those.
    pub host: String,
    pub authorization: String,
}

impl Text {
    pub(super) fn new(name: String, value: String) -> Self {
        Self {
            name,
            value,
            ..Self::default()
        }
    }
}

/// What resolves a name now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Existing {
    /// Its own, or else those of a wildcard.
    pub addresses: BTreeSet<IpAddr>,
    pub is_alias: bool,
    /// The longest TTL of the addresses, in seconds. Those behind Cloudflare's proxy have none.
    pub ttl: Option<u32>,
    /// The TXT values at the name of its mark.
    pub marks: Vec<String>,
}

enum Backend {
    Cloudflare(Cloudflare),
    Rfc2136(Rfc2136),
    Script(Script),
}

pub(crate) struct Provider {
    backend: Backend,
    variables: Variables,
    pub(super) settings: DnsSettings,
    pub(super) resolver: Resolver,
}

impl Provider {
    pub(crate) async fn new(settings: &DnsSettings, credentials: &[u8]) -> Result<Self, DnsError> {
        let variables = Variables::parse(credentials)?;
        let backend = match settings.provider {
            None => Err(DnsError(
                "the cluster has no DNS provider; set one with: skep route config --dns-provider"
                    .to_owned(),
            )),
            Some(ProviderKind::Cloudflare) => {
                Cloudflare::new(&variables).await.map(Backend::Cloudflare)
            }
            Some(ProviderKind::Rfc2136) => Rfc2136::new(&variables).await.map(Backend::Rfc2136),
            Some(ProviderKind::Exec) => Script::command(&variables).map(Backend::Script),
            Some(ProviderKind::Httpreq) => Script::webhook(&variables).await.map(Backend::Script),
        };
        Ok(Self {
            backend: backend.map_err(|error| variables.hide_in(error))?,
            variables,
            settings: settings.clone(),
            resolver: Resolver::new(settings.resolver)?,
        })
    }

    pub(super) async fn of(state: &State) -> Result<Self, DnsError> {
        Self::new(&state.route_settings().dns, stored_credentials(state)).await
    }

    /// How long a change takes to reach the name servers, if the user has said so.
    pub(super) fn given_timeout(&self) -> Option<Duration> {
        let mut variables = self.variables.0.iter();
        let (_, seconds) = variables.find(|(name, _)| name.ends_with("_PROPAGATION_TIMEOUT"))?;
        Some(Duration::from_secs(seconds.parse::<u32>().ok()?.into()))
    }

    /// The TTL in seconds.
    pub(super) fn ttl(&self) -> u32 {
        u32::try_from(self.settings.ttl().as_secs()).unwrap_or(u32::MAX)
    }

    /// Whether records with the right addresses are written again for their TTL. A script may ignore it.
    pub(super) fn corrects_ttl(&self, existing: &Existing) -> bool {
        !matches!(self.backend, Backend::Script(_))
            && existing.ttl.is_some_and(|ttl| ttl != self.ttl())
    }

    /// Adds and removes a record in each domain, under the first of two names that the credentials may change.
    pub(crate) async fn verify(&self) -> Result<(), DnsError> {
        for domain in &self.settings.domains {
            let mut text = Text::for_test(format!("_acme-challenge.{domain}"), domain);
            if let Err(error) = self.add_text(&text).await {
                text.name = format!("_skep-test.{domain}");
                self.add_text(&text).await.map_err(|_| error)?;
            }
            let arrival = self.check_arrival(domain, &text, TEST_TIMEOUT).await;
            self.remove_text(&text).await?;
            arrival?;
        }
        Ok(())
    }

    /// A script may report a success and do nothing, so its record has to show up in DNS.
    async fn check_arrival(
        &self,
        domain: &str,
        text: &Text,
        timeout: Duration,
    ) -> Result<(), DnsError> {
        if !matches!(self.backend, Backend::Script(_)) || self.given_timeout().is_some() {
            return Ok(());
        }
        let mut expected = Expectation {
            kinds: &[RecordType::TXT],
            // A script may write to the target of a CNAME.
            is_met: &|records: &[Record]| {
                is_alias(records) || texts_in(records).contains(&text.value)
            },
            timeout,
        };
        let name = &text.name;
        let authority = self.resolver.authority(domain).await?;
        let why = match authority.has_anywhere(name, &expected).await {
            Some(true) => return Ok(()),
            Some(false) => format!("no name server had the TXT record of {name} after {timeout:?}"),
            None => {
                // The name servers may have taken a third of the time.
                expected.timeout /= 3;
                let late = self
                    .resolver
                    .await_propagation(vec![name.clone()], &expected);
                if late.await.is_empty() {
                    return Ok(());
                }
                unconfirmed(&authority, name).0
            }
        };
        Err(DnsError(format!(
            "{why}; if the provider is that slow, set EXEC_PROPAGATION_TIMEOUT or HTTPREQ_PROPAGATION_TIMEOUT to the \
             seconds that it needs"
        )))
    }

    /// Waits until DNS has the address records of some names in `domain`. Returns those that it does not show.
    pub(super) async fn await_addresses(
        &self,
        domain: &str,
        names: Vec<String>,
        is_met: &(dyn Fn(&[Record]) -> bool + Sync),
    ) -> BTreeMap<String, DnsError> {
        let expected = Expectation {
            kinds: &ADDRESS_TYPES,
            is_met,
            timeout: self.given_timeout().unwrap_or(ADDRESS_TIMEOUT),
        };
        let authority = match self.resolver.authority(domain).await {
            Ok(authority) => authority,
            Err(error) => {
                let names = names.into_iter();
                return names.map(|name| (name, error.clone())).collect();
            }
        };
        if let Some(late) = authority.await_propagation(names.clone(), &expected).await {
            return late;
        }

        let late = self.resolver.await_propagation(names, &expected).await;
        late.into_iter()
            .map(|name| (name.clone(), unconfirmed(&authority, &name)))
            .collect()
    }

    /// It succeeds if the value is there already.
    pub(super) async fn add_text(&self, text: &Text) -> Result<(), DnsError> {
        let result = match &self.backend {
            Backend::Cloudflare(api) => api.add_text(text, self.ttl()).await,
            Backend::Rfc2136(server) => server.add_text(text, self.ttl()).await,
            Backend::Script(script) => script.change_text("present", text).await,
        };
        self.explain(result, format_args!("add a TXT record to {}", text.name))
    }

    /// It succeeds if the value is gone already.
    pub(super) async fn remove_text(&self, text: &Text) -> Result<(), DnsError> {
        let result = match &self.backend {
            Backend::Cloudflare(api) => api.remove_text(text).await,
            Backend::Rfc2136(server) => server.remove_text(text).await,
            Backend::Script(script) => script.change_text("cleanup", text).await,
        };
        self.explain(result, format_args!("remove a TXT record of {}", text.name))
    }

    /// Replaces the A and AAAA records of a name, without a moment in which it has none.
    pub(super) async fn set_addresses(
        &self,
        name: &str,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<(), DnsError> {
        let result = match &self.backend {
            Backend::Cloudflare(api) => api.set_addresses(name, addresses, self.ttl()).await,
            Backend::Rfc2136(server) => server.set_addresses(name, addresses, self.ttl()).await,
            Backend::Script(script) => script.set_addresses(name, addresses, self.ttl()).await,
        };
        self.explain(result, format_args!("change the addresses of {name}"))
    }

    pub(super) async fn read(
        &self,
        names: Vec<String>,
    ) -> BTreeMap<String, Result<Existing, DnsError>> {
        let read = |name: String| async move {
            let mark = mark_name(&self.settings, &name);
            let result = match &self.backend {
                Backend::Cloudflare(api) => api.read(&name, &mark).await,
                Backend::Rfc2136(server) => read_from(&server.server, &name, &mark).await,
                Backend::Script(_) => self.read_published(&name, &mark).await,
            };
            let result = self.explain(result, format_args!("read the records of {name}"));
            (name, result)
        };
        stream::iter(names)
            .map(read)
            .buffered(CONCURRENCY)
            .collect()
            .await
    }

    /// A script lists no records.
    async fn read_published(&self, name: &str, mark: &str) -> Result<Existing, DnsError> {
        let authority = self.resolver.authority(name).await?;
        let mut result = Err(DnsError("it has no name server".to_owned()));
        for server in &authority.servers {
            result = read_from(server, name, mark).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    fn explain<T>(
        &self,
        result: Result<T, DnsError>,
        operation: std::fmt::Arguments<'_>,
    ) -> Result<T, DnsError> {
        let hidden = result.map_err(|error| self.variables.hide_in(error));
        hidden.map_err(|error| DnsError(format!("cannot {operation}: {error}")))
    }
}

fn unconfirmed(authority: &Authority, name: &str) -> DnsError {
    DnsError(format!(
        "cannot confirm the new records of {name}: no name server of {} responds on port 53/tcp, and the resolver does not have them",
        authority.zone
    ))
}

fn is_alias(records: &[Record]) -> bool {
    records
        .iter()
        .any(|record| record.record_type() == RecordType::CNAME)
}

async fn read_from(server: &NameServer, name: &str, mark: &str) -> Result<Existing, DnsError> {
    let records = server.records(name, &ADDRESS_TYPES).await?;
    let marks = server.records(mark, &[RecordType::TXT]).await?;
    Ok(Existing {
        addresses: addresses_in(&records),
        is_alias: is_alias(&records),
        ttl: records.iter().map(|record| record.ttl).max(),
        marks: texts_in(&marks),
    })
}

impl Text {
    /// Has the form of a challenge, since some providers accept nothing else.
    fn for_test(name: String, domain: &str) -> Self {
        use sha2::Digest;

        let encode = |bytes: &[u8]| data_encoding::BASE64URL_NOPAD.encode(bytes);
        let authorization = format!("{}.skep-test", encode(&rand::random::<[u8; 32]>()));
        Self {
            name,
            value: encode(&sha2::Sha256::digest(&authorization)),
            host: domain.to_owned(),
            authorization,
        }
    }
}
