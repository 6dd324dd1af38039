//! The TXT records of DNS-01 challenges.
//!
//! Each is stored before it is added, and one call removes those that no order uses. So a record outlasts neither a
//! failed order nor its leader.

use std::collections::BTreeSet;
use std::time::Duration;

use hickory_proto::rr::{Record, RecordType};
use parking_lot::Mutex;
use prost::Message;
use skep_proto::encryption::is_public;
use skep_proto::file::Content;
use skep_proto::route::wildcard_of;
use skep_proto::time::WallTime;
use tonic::Status;

use super::DnsError;
use super::lookup::{Authority, Expectation, texts_in};
use super::provider::{Provider, Text};
use crate::decision::Output;
use crate::record::stored;
use crate::routes::calls::RouteCalls;
use crate::state::routes::dns::is_within;
use crate::state::{RouteOperation, State};

/// The name under which they are stored among the keys.
const KEY: &str = "challenges";
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_ALIASES: usize = 8;
/// After a day, a record that cannot be removed is left behind.
const MAX_AGE_MS: u64 = 24 * 3600 * 1000;

/// Whether a record may be left to remove.
pub(crate) fn any_stored(state: &State) -> bool {
    state
        .route_key(KEY)
        .is_some_and(|(_, list)| !list.bytes().is_empty())
}

fn stored_in(state: &State) -> Vec<stored::DnsChallenge> {
    let bytes = state
        .route_key(KEY)
        .map_or(&[][..], |(_, list)| list.bytes());
    stored::DnsChallenges::decode(bytes)
        .unwrap_or_default()
        .challenges
}

/// What the challenges of one term share.
#[derive(Default)]
pub(crate) struct Challenges {
    /// Held while a record is added or removed. Some scripts cannot run twice at once.
    turn: tokio::sync::Mutex<()>,
    /// The values that an order uses now.
    used: Mutex<BTreeSet<String>>,
}

/// The DNS-01 challenge of one order. Dropping it lets its record be removed.
pub(crate) struct DnsChallenge<'a> {
    calls: &'a RouteCalls,
    provider: Provider,
    authority: Authority,
    text: Text,
}

impl Drop for DnsChallenge<'_> {
    fn drop(&mut self) {
        self.calls
            .dns_challenges
            .used
            .lock()
            .remove(&self.text.value);
    }
}

impl<'a> DnsChallenge<'a> {
    /// Returns `None` if HTTP-01 is the better way for this host.
    pub(crate) async fn choose(
        calls: &'a RouteCalls,
        host: &str,
    ) -> Result<Option<Self>, DnsError> {
        let state = calls.store.stale();
        let dns = &state.route_settings().dns;
        let is_wildcard = host.starts_with('*');
        if !is_wildcard && (dns.provider.is_none() || dns.is_paused) {
            return Ok(None);
        }
        let located = async {
            let provider = Provider::of(&state).await?;
            let (name, authority) = locate(&provider, host).await?;
            Ok((provider, name, authority))
        };
        let (provider, mut name, mut authority) = match located.await {
            Ok(found) => found,
            Err(error) if is_wildcard => return Err(error),
            Err(error) => {
                tracing::info!(host, %error, "using HTTP-01");
                return Ok(None);
            }
        };

        // A wildcard record does not apply to a name that has another below it (RFC 4592), so this challenge would take
        // the host out of DNS. That of the wildcard does not.
        let mut host = host.to_owned();
        if !is_wildcard && is_within(&name, &host) {
            let addresses = wildcard_addresses(&provider, &host).await;
            let record = state.certificate(&host);
            let has_failed = record.is_some_and(|record| record.failures > 0);
            if !has_failed && addresses.iter().any(|address| is_public(*address)) {
                return Ok(None);
            }
            if !addresses.is_empty()
                && let Some(wildcard) = wildcard_of(&host)
                && let Ok(found) = locate(&provider, &wildcard).await
            {
                (name, authority) = found;
                host = wildcard;
            }
        }

        let text = Text {
            name,
            host,
            ..Text::default()
        };
        Ok(Some(Self {
            calls,
            provider,
            authority,
            text,
        }))
    }

    /// The name to order, which may be the wildcard of the requested host.
    pub(crate) fn host(&self) -> &str {
        &self.text.host
    }

    /// Adds the record, and waits until the CA finds it at whichever name server it asks.
    pub(crate) async fn publish(
        &mut self,
        authorization: &str,
        value: String,
    ) -> Result<(), DnsError> {
        let challenges = &self.calls.dns_challenges;
        let turn = challenges.turn.lock().await;
        challenges.used.lock().remove(&self.text.value);
        challenges.used.lock().insert(value.clone());
        self.text.value = value;
        authorization.clone_into(&mut self.text.authorization);

        let state = self.calls.store.stale();
        let text = &self.text;
        let mut all = stored_in(&state);
        all.retain(|known| known.value != text.value);
        all.push(stored::DnsChallenge {
            name: text.name.clone(),
            value: text.value.clone(),
            host: text.host.clone(),
            authorization: text.authorization.clone(),
            added: WallTime::now().unix_millis(),
        });
        self.calls.store_challenges(&state, all).await?;
        drop(state);
        self.provider.add_text(text).await?;
        drop(turn);

        let expected = Expectation {
            kinds: &[RecordType::TXT],
            is_met: &|records: &[Record]| texts_in(records).contains(&text.value),
            timeout: self.provider.given_timeout().unwrap_or(PROPAGATION_TIMEOUT),
        };
        let late = self
            .authority
            .await_propagation(vec![text.name.clone()], &expected);
        let Some(late) = late.await else {
            // The CA's validation shows whether the record has arrived.
            tokio::time::sleep(expected.blind_wait()).await;
            return Ok(());
        };
        late.into_values().next().map_or(Ok(()), Err)
    }
}

/// Returns the name at which the CA ends up looking, and its zone.
async fn locate(provider: &Provider, host: &str) -> Result<(String, Authority), DnsError> {
    let Provider {
        settings, resolver, ..
    } = provider;
    let first = format!("_acme-challenge.{}", host.trim_prefix("*."));
    let mut name = first.clone();
    // A wildcard CNAME is no delegation: a record at the name itself replaces it.
    let unused = format!("_skep-unused.{}", host.trim_prefix("*."));
    let of_wildcard = resolver.alias(&unused).await?;
    for _ in 0..MAX_ALIASES {
        match resolver.alias(&name).await? {
            Some(target) if name != first || of_wildcard.as_ref() != Some(&target) => name = target,
            _ => break,
        }
    }

    let Some(domain) = settings.domain_of(&name) else {
        return Err(DnsError(format!(
            "{name} is not below a --dns-domain; add its domain, or a CNAME record that leads into one"
        )));
    };
    let authority = resolver.authority(&name).await?;
    if !is_within(domain, &authority.zone) {
        return Err(DnsError(format!(
            "{} is a zone of its own; add it with --dns-domain",
            authority.zone
        )));
    }
    Ok((name, authority))
}

/// Returns the addresses of a host if they seem to come from a wildcard record, which also resolves any name below it.
async fn wildcard_addresses(provider: &Provider, host: &str) -> BTreeSet<std::net::IpAddr> {
    let own = provider.resolver.addresses(host).await;
    let below = provider
        .resolver
        .addresses(&format!("skep-unused.{host}"))
        .await;
    let parent = host.split_once('.').map_or(host, |(_, parent)| parent);
    let beside = provider
        .resolver
        .addresses(&format!("skep-unused.{parent}"))
        .await;
    if own == below && own == beside {
        own
    } else {
        BTreeSet::new()
    }
}

impl RouteCalls {
    /// Removes the records that no order uses.
    pub(crate) async fn clean_challenges(&self) -> Result<Output, Status> {
        let _turn = self.dns_challenges.turn.lock().await;
        let state = self.store.stale();
        let (mut kept, unused): (Vec<_>, Vec<_>) = stored_in(&state)
            .into_iter()
            .partition(|known| self.dns_challenges.used.lock().contains(&known.value));
        if unused.is_empty() {
            return Ok(Output::Nothing);
        }

        let count = kept.len() + unused.len();
        let provider = Provider::of(&state).await;
        let mut failure = None;
        for challenge in unused {
            let text = Text {
                name: challenge.name.clone(),
                value: challenge.value.clone(),
                host: challenge.host.clone(),
                authorization: challenge.authorization.clone(),
            };
            let result = match &provider {
                Ok(provider) => provider.remove_text(&text).await,
                Err(error) => Err(error.clone()),
            };
            let age = WallTime::now()
                .unix_millis()
                .saturating_sub(challenge.added);
            let is_retried = age < MAX_AGE_MS && state.route_settings().dns.provider.is_some();
            match result {
                Ok(()) => {}
                Err(error) if is_retried => {
                    failure = Some(error);
                    kept.push(challenge);
                }
                Err(error) => tracing::warn!(%error, "leaving the record of a challenge behind"),
            }
        }

        self.proxies.dns.lock().cleanup_error = failure.as_ref().map(ToString::to_string);
        if kept.len() < count {
            self.store_challenges(&state, kept).await?;
        }
        failure.map_or(Ok(Output::Nothing), |error| Err(error.into()))
    }

    async fn store_challenges(
        &self,
        state: &State,
        challenges: Vec<stored::DnsChallenge>,
    ) -> Result<(), DnsError> {
        let version = state.route_key(KEY).map_or(0, |(version, _)| *version);
        let list = Content::new(stored::DnsChallenges { challenges }.encode_to_vec());
        let put = RouteOperation::PutKey(KEY.to_owned(), version, list);
        self.store_key(put).await.map_err(DnsError)
    }
}
