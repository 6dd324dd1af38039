//! Makes the provider's records and the floating addresses agree with what the leader has committed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hickory_proto::rr::Record;
use parking_lot::Mutex;
use skep_proto::ids::NodeId;
use skep_proto::route::wildcard_of;
use tokio::process::Command;
use tonic::Status;

use super::DnsError;
use super::lookup::{CONCURRENCY, Resolver, addresses_in};
use super::provider::{Existing, Provider, Text, script};
use crate::decision::{Output, RecordReport, RecordTarget, Ttls};
use crate::plan::routes::dns::{CallResult, mark, mark_name};
use crate::routes::calls::RouteCalls;
use crate::routes::served;
use crate::state::{Published, RecordOwner, State};

type Results<T> = BTreeMap<String, Result<T, DnsError>>;

/// Says whose the records of a name are. A name that nothing resolves, and that no cluster has marked, is free to take.
fn owner(name: &str, found: &Results<Existing>, mark: &str) -> Option<RecordOwner> {
    let existing = found.get(name)?.as_ref().ok()?;
    let is_marked = |existing: &Existing| existing.marks.iter().any(|value| value == mark);
    let is_of_other_cluster = |value: &String| value.starts_with("skep-cluster=") && value != mark;
    let wildcard = wildcard_of(name).filter(|wildcard| wildcard != name);
    let follows_wildcard = wildcard.is_some_and(|wildcard| {
        let same = |other: &Existing| other.addresses == existing.addresses;
        owner(&wildcard, found, mark) == Some(RecordOwner::Cluster)
            && found[&wildcard].as_ref().is_ok_and(same)
    });

    Some(if existing.is_alias {
        RecordOwner::Alias
    } else if existing.marks.iter().any(is_of_other_cluster) {
        RecordOwner::Other
    } else if is_marked(existing) {
        RecordOwner::Cluster
    } else if follows_wildcard {
        RecordOwner::Alias
    } else if existing.addresses.is_empty() {
        RecordOwner::Cluster
    } else {
        RecordOwner::Other
    })
}

fn note_ttl(ttls: &mut Ttls, address: IpAddr, ttl: Duration) {
    let longest = ttls.entry(address).or_default();
    *longest = ttl.max(*longest);
}

/// One comparison of all names.
struct Comparison<'a> {
    calls: &'a RouteCalls,
    target: &'a RecordTarget,
    provider: Provider,
    mark: String,
    found: Results<Existing>,
}

impl Comparison<'_> {
    /// Returns the output that has longer TTLs stored, if the records of the cluster's names have any.
    fn unknown_ttls(&self, published: &Published) -> Option<Output> {
        let mut names = BTreeSet::new();
        let mut ttls = Ttls::new();
        for name in &self.target.names {
            let is_own = owner(name, &self.found, &self.mark) == Some(RecordOwner::Cluster);
            let Some(existing) = self.found[name].as_ref().ok().filter(|_| is_own) else {
                continue;
            };
            let ttl = Duration::from_secs(existing.ttl.unwrap_or(0).into());
            for address in &existing.addresses {
                if self.target.concerns(*address) && !published.knows_ttl(*address, ttl) {
                    names.insert(name.clone());
                    note_ttl(&mut ttls, *address, ttl);
                }
            }
        }
        (!names.is_empty()).then_some(Output::UnknownTtls(names, ttls))
    }

    /// Changes the records. Returns the result for each name, and the TTLs that the name servers then have.
    async fn carry_out(&self) -> (Results<RecordOwner>, Ttls) {
        let change = |name: String| async move {
            let result = self.change(&name).await;
            (name, result)
        };
        let names = Vec::from_iter(self.found.keys().cloned());
        let changes = stream::iter(names).map(change).buffered(CONCURRENCY);
        let mut results = changes.collect().await;
        let ttls = self.await_propagation(&mut results).await;
        (results, ttls)
    }

    async fn change(&self, name: &str) -> Result<RecordOwner, DnsError> {
        let existing = self.found[name].as_ref().map_err(Clone::clone)?;
        let owner = owner(name, &self.found, &self.mark).unwrap_or(RecordOwner::Other);
        let is_marked = existing.marks.contains(&self.mark);
        let mark = Text::new(mark_name(&self.provider.settings, name), self.mark.clone());
        let is_current =
            existing.addresses == self.target.addresses && !self.provider.corrects_ttl(existing);

        if self.target.released.contains(name) {
            if is_marked {
                self.calls.confirm_quorum().await?;
                if owner == RecordOwner::Cluster {
                    self.provider.set_addresses(name, &[].into()).await?;
                }
                self.provider.remove_text(&mark).await?;
            }
        } else if owner == RecordOwner::Cluster && !is_current {
            self.calls.confirm_quorum().await?;
            // Addresses without the mark would be somebody else's for the next leader.
            if !is_marked {
                self.provider.add_text(&mark).await?;
            }
            self.provider
                .set_addresses(name, &self.target.addresses)
                .await?;
            tracing::info!(name, addresses = ?self.target.addresses, "changed DNS records");
        }
        Ok(owner)
    }

    /// The TTL counts only from when the last name server has the change. Cloudflare's proxy has addresses of its own.
    async fn await_propagation(&self, results: &mut Results<RecordOwner>) -> Ttls {
        let mut by_domain: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for name in &self.target.names {
            if let Some(domain) = self.provider.settings.domain_of(name)
                && matches!(results[name], Ok(RecordOwner::Cluster))
            {
                by_domain.entry(domain).or_default().push(name.clone());
            }
        }

        let ttls = Mutex::new(Ttls::new());
        let is_met = |records: &[Record]| {
            let addresses = addresses_in(records);
            if addresses.is_empty() || !addresses.is_disjoint(&self.target.withdrawn) {
                return false;
            }
            for record in records {
                let address = record.data.ip_addr();
                if let Some(address) = address.filter(|address| self.target.concerns(*address)) {
                    let ttl = Duration::from_secs(record.ttl.into());
                    note_ttl(&mut ttls.lock(), address, ttl);
                }
            }
            true
        };
        for (domain, names) in by_domain {
            let late = self.provider.await_addresses(domain, names, &is_met).await;
            results.extend(late.into_iter().map(|(name, error)| (name, Err(error))));
        }
        ttls.into_inner()
    }
}

impl RouteCalls {
    /// A deposed leader must not undo what its successor has changed.
    async fn confirm_quorum(&self) -> Result<State, DnsError> {
        let state = self.store.read().await;
        state.map_err(|error| DnsError::of("confirm the quorum", &error))
    }

    /// A name that fails holds up no other.
    pub(crate) async fn sync_records(&self, target: &RecordTarget) -> Result<Output, Status> {
        let (results, ttls) = match self.compare(target).await {
            Ok(comparison) => {
                let unknown = comparison.unknown_ttls(self.store.stale().published());
                if let Some(output) = unknown {
                    return Ok(output);
                }
                comparison.carry_out().await
            }
            Err(error) => {
                let names = target.names.union(&target.released);
                let results = names.map(|name| (name.clone(), Err(error.clone())));
                (results.collect(), Ttls::new())
            }
        };

        let mut owners = BTreeMap::new();
        let mut errors = BTreeMap::new();
        for (name, result) in results {
            match result {
                Ok(owner) if target.names.contains(&name) => drop(owners.insert(name, owner)),
                Ok(_) => {}
                Err(error) => drop(errors.insert(name, error.to_string())),
            }
        }
        let first = errors.values().next().cloned();
        self.proxies.dns.lock().records = Some(CallResult {
            settings: target.settings,
            errors,
        });
        Ok(Output::Records(RecordReport {
            owners,
            ttls,
            error: first,
        }))
    }

    async fn compare<'a>(&'a self, target: &'a RecordTarget) -> Result<Comparison<'a>, DnsError> {
        let state = self.store.stale();
        let provider = Provider::of(&state).await?;
        let mark = mark(&state);
        drop(state);
        let names = Vec::from_iter(target.names.union(&target.released).cloned());
        Ok(Comparison {
            calls: self,
            target,
            found: provider.read(names).await,
            provider,
            mark,
        })
    }

    pub(crate) async fn move_address(
        &self,
        holder: NodeId,
        generation: u64,
    ) -> Result<Output, Status> {
        let state = self.confirm_quorum().await?;
        let node = state.node(holder).cloned();
        let node =
            node.ok_or_else(|| Status::not_found("no node can take the floating address"))?;
        let settings = state.route_settings().clone();
        let version = state.route_settings_version();
        drop(state);

        let mut errors = BTreeMap::new();
        for address in &settings.dns.floating {
            let mut hook = Command::new(&settings.dns.hook);
            hook.args([
                address.to_string(),
                node.description.hostname.clone(),
                generation.to_string(),
            ])
            .env("SKEP_NODE_ADDRESS", node.address.to_string());
            if let Err(failure) = script::run(&mut hook).await {
                let host = &node.description.hostname;
                errors.insert(
                    address.to_string(),
                    format!("cannot move {address} to {host}: {failure}"),
                );
            }
        }
        let error = errors.values().next().cloned();
        self.proxies.dns.lock().hook = Some(CallResult {
            settings: version,
            errors,
        });
        error.map_or(Ok(Output::PhaseDone), |error| Err(Status::unknown(error)))
    }

    /// Looks up where visitors of the routed names are sent.
    pub(crate) async fn resolve_hosts(&self) -> Result<Output, Status> {
        let state = self.store.stale();
        let routes = served(&state).routes.into_iter();
        let hosts = BTreeSet::from_iter(routes.map(|(_, route)| route.host));
        // A machine without a resolver has nothing to report.
        let Ok(resolver) = &Resolver::new(state.route_settings().dns.resolver) else {
            return Ok(Output::Nothing);
        };
        drop(state);

        let resolve = |host: String| async move { (resolver.addresses(&host).await, host) };
        let mut found = stream::iter(hosts).map(resolve).buffered(CONCURRENCY);
        let mut resolved: BTreeMap<IpAddr, Vec<String>> = BTreeMap::new();
        while let Some((addresses, host)) = found.next().await {
            for address in addresses {
                resolved.entry(address).or_default().push(host.clone());
            }
        }
        self.proxies.dns.lock().resolved = resolved.into();
        Ok(Output::Nothing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RecordOwner::{Alias, Cluster, Other};

    #[test]
    fn only_a_free_or_marked_name_is_the_clusters() {
        let own = "skep-cluster=a";
        let foreign = "skep-cluster=b";
        let existing = |last: Option<u8>, marks: &[&str]| Existing {
            addresses: last
                .map(|last| IpAddr::from([192, 0, 2, last]))
                .into_iter()
                .collect(),
            marks: marks.iter().map(ToString::to_string).collect(),
            ..Existing::default()
        };
        let alias = Existing {
            is_alias: true,
            ..existing(Some(1), &[own])
        };
        let cases = [
            ("free.test", existing(None, &[]), Cluster),
            ("marked.test", existing(Some(9), &["text", own]), Cluster),
            ("taken.test", existing(Some(1), &[]), Other),
            ("claimed.test", existing(None, &[foreign]), Other),
            ("disputed.test", existing(Some(1), &[own, foreign]), Other),
            ("alias.test", alias, Alias),
            ("*.own.test", existing(Some(1), &[own]), Cluster),
            ("a.own.test", existing(Some(1), &[]), Alias),
            ("b.own.test", existing(Some(2), &[]), Other),
            ("*.new.test", existing(None, &[]), Cluster),
            ("a.new.test", existing(None, &[]), Alias),
            ("*.other.test", existing(Some(1), &[]), Other),
            ("a.other.test", existing(Some(1), &[]), Other),
        ];
        let found = cases
            .iter()
            .map(|(name, existing, _)| ((*name).to_owned(), Ok(existing.clone())));
        let found = found.collect();
        for (name, _, expected) in cases {
            assert_eq!(owner(name, &found, own), Some(expected), "{name}");
        }
    }
}
