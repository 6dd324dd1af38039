//! Decides when certificates are ordered, renewed and dropped. Pure.
//!
//! An attempt is committed before the CA hears of it, so its back-off holds for the next leader too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::route::{Issuer, wildcard_of};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::unit::duration_text;

use super::{Served, Settings, pem};
use crate::plan::routes::dns::Wildcards;
use crate::state::{Certificate, Change, Expiry, Issued, RouteOperation, State};

/// The seconds after the first, second and later attempts. The first covers a leader that was lost during an order.
const BACKOFF_SECONDS: [u64; 7] = [10, 60, 600, 1800, 3600, 3 * 3600, 6 * 3600];
/// Let's Encrypt allows 5 failed validations of a name in an hour, and 300 orders of an account in 3 hours.
const HOST_LIMIT: (usize, Duration) = (5, Duration::from_secs(3600));
const ACCOUNT_LIMIT: (usize, Duration) = (300, Duration::from_secs(3 * 3600));
/// A CA's response is stored, and repeated in events.
const MAX_ERROR_CHARS: usize = 600;
/// Keeps an entry far below its size limit.
const MAX_UPKEEP: usize = 8;

/// A certificate that a route needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Order {
    /// Its name.
    pub host: String,
    /// Where it comes from.
    pub issuer: Issuer,
    /// Identifies the directory, or the versions of the secrets. A certificate from another source is replaced, unless both are
    /// directories.
    source: String,
}

/// Returns the certificates that routes need, by host.
pub fn wanted(state: &State, served: &Served) -> BTreeMap<String, Order> {
    wanted_with(state, state.route_settings(), served)
}

/// Returns the order whose certificate a host is served with: its own, or that of its wildcard.
pub(crate) fn order_for<'a>(wanted: &'a BTreeMap<String, Order>, host: &str) -> Option<&'a Order> {
    wanted.get(host).or_else(|| wanted.get(&wildcard_of(host)?))
}

pub(super) fn wanted_with(
    state: &State,
    settings: &Settings,
    served: &Served,
) -> BTreeMap<String, Order> {
    let (mut wanted, stored) = (
        BTreeMap::new(),
        StoredCertificates::of(state, settings, served),
    );
    let wildcards = Wildcards::of(settings, served);
    for (service, route) in &served.routes {
        let (host, Some(named)) = (&route.host, &route.tls) else {
            continue;
        };
        // Traefik's labels cannot name a certificate.
        let is_free = !service.spec.options().routing.has_label;
        let issuer = stored
            .covering(state, host)
            .filter(|_| is_free)
            .unwrap_or(named);
        if *issuer == Issuer::Acme && wildcards.cover(state, host) {
            continue;
        }
        let version = |name: &String| state.secret_named(name).map_or(0, |(version, _)| version);
        let source = match issuer {
            Issuer::Acme => settings.directory.clone(),
            Issuer::Secret(chain, key) => format!(
                "secret {chain} {} {}",
                version(chain),
                key.as_ref().map_or(0, version)
            ),
            other => other.word().to_owned(),
        };
        wanted.entry(host.clone()).or_insert_with(|| Order {
            host: host.clone(),
            issuer: issuer.clone(),
            source,
        });
    }
    for host in wildcards.0 {
        wanted.entry(host.clone()).or_insert_with(|| Order {
            host,
            issuer: Issuer::Acme,
            source: settings.directory.clone(),
        });
    }
    wanted
}

/// The certificates in secrets that are for more than one host, by the names that they cover.
struct StoredCertificates(BTreeMap<String, Issuer>);

impl StoredCertificates {
    fn of(state: &State, settings: &Settings, served: &Served) -> Self {
        let mut by_name = BTreeMap::new();
        if let Some(secret) = settings.default_certificate()
            && let Some((_, content)) = state.secret_named(secret)
        {
            let issuer = Issuer::Secret(secret.to_owned(), None);
            by_name.extend(
                pem::names(content.bytes())
                    .into_iter()
                    .map(|name| (name, issuer.clone())),
            );
        }
        for (_, route) in served
            .routes
            .iter()
            .filter(|(_, route)| route.host.starts_with("*."))
        {
            if let Some(issuer @ Issuer::Secret(..)) = &route.tls {
                by_name.insert(route.host.clone(), issuer.clone());
            }
        }
        Self(by_name)
    }

    /// A host that has a certificate from ACME keeps to that.
    fn covering(&self, state: &State, host: &str) -> Option<&Issuer> {
        let wildcard = || self.0.get(&wildcard_of(host)?);
        let issuer = self.0.get(host).or_else(wildcard)?;
        let is_from_acme = state
            .certificate(host)
            .is_some_and(|record| record.is_from_acme());
        (!is_from_acme).then_some(issuer)
    }
}

/// Warns of the certificates that the present ACME directory has not issued.
pub(crate) fn from_other_directories(state: &State, served: &Served) -> Vec<String> {
    let warning = |order: Order| {
        let record = state.certificate(&order.host)?;
        order.is_of_other_directory(record).then(|| {
            format!(
                "{0} keeps its certificate from {1} until that is renewed; to get one from {2} now, run: skep route renew {0}",
                order.host, record.source, order.source
            )
        })
    };
    wanted(state, served)
        .into_values()
        .filter_map(warning)
        .collect()
}

impl Issued {
    /// When one `parts`th of its lifetime is left.
    fn last_part_starts(&self, parts: u64) -> WallTime {
        let end = self.not_after.unix_millis();
        let lifetime = end.saturating_sub(self.not_before.unix_millis());
        WallTime::from_unix_millis(end - lifetime / parts)
    }

    fn renewal_time(&self) -> WallTime {
        self.last_part_starts(3)
    }

    fn warning_time(&self) -> WallTime {
        self.last_part_starts(6)
    }

    fn is_due(&self, wall: WallTime) -> bool {
        self.renewal_time() <= wall
    }

    fn expiry(&self, wall: WallTime) -> Expiry {
        if self.not_after <= wall {
            Expiry::Expired
        } else if self.warning_time() <= wall {
            Expiry::Expiring
        } else {
            Expiry::Valid
        }
    }
}

fn put(host: &str, record: Certificate) -> Change {
    RouteOperation::PutCertificate(host.to_owned(), Arc::new(record)).into()
}

/// When a limit allows the next order.
fn allowed_at<'a>(
    orders: impl Iterator<Item = &'a ClusterTime>,
    (max, window): (usize, Duration),
) -> ClusterTime {
    let mut orders = Vec::from_iter(orders);
    orders.sort_unstable();
    orders
        .iter()
        .nth_back(max - 1)
        .map_or(ClusterTime::ZERO, |it| it.after(window))
}

/// Whether the CA's limit for the account allows another order.
pub(super) fn account_may_order(state: &State, now: ClusterTime) -> bool {
    let directory = &state.route_settings().directory;
    let orders = state
        .certificates()
        .flat_map(|(_, record)| record.orders_at(directory));
    state.route_settings().acme && allowed_at(orders, ACCOUNT_LIMIT) <= now
}

/// The first time after `wall` at which a certificate is due, about to expire, or expired.
pub(super) fn next_wall_time(state: &State, wall: WallTime) -> Option<WallTime> {
    let issued = state
        .certificates()
        .filter_map(|(_, record)| record.issued.as_ref());
    let times = issued.flat_map(|issued| {
        [
            issued.renewal_time(),
            issued.warning_time(),
            issued.not_after,
        ]
    });
    times.filter(|at| *at > wall).min()
}

/// The first time after `now` at which a back-off ends, or an order stops counting against a limit.
pub(super) fn next_cluster_time(state: &State, now: ClusterTime) -> Option<ClusterTime> {
    let times = state.certificates().flat_map(|(_, record)| {
        let orders = record.orders.iter();
        let windows = orders.flat_map(|at| [at.after(HOST_LIMIT.1), at.after(ACCOUNT_LIMIT.1)]);
        windows.chain([record.retry_at])
    });
    times.filter(|at| *at > now).min()
}

fn time_until(at: ClusterTime, now: ClusterTime) -> String {
    duration_text(Duration::from_secs(at.since(now).as_secs() + 1))
}

impl Order {
    /// Its record, without the failures of another source.
    fn record(&self, state: &State) -> Certificate {
        let mut record = state
            .certificate(&self.host)
            .map(|it| Certificate::clone(it))
            .unwrap_or_default();
        if record.attempted != self.source {
            record.reset_backoff();
            record.attempted.clone_from(&self.source);
        }
        record
    }

    /// Whether another ACME CA has issued a record. It stays until it is due, since the new directory may be for testing.
    fn is_of_other_directory(&self, record: &Certificate) -> bool {
        self.issuer == Issuer::Acme && record.source != self.source && record.is_from_acme()
    }

    fn issued<'a>(&self, state: &'a State) -> Option<&'a Issued> {
        state
            .certificate(&self.host)
            .filter(|record| record.source == self.source || self.is_of_other_directory(record))?
            .issued
            .as_ref()
    }

    /// Whether the cluster has this certificate, unexpired.
    pub fn is_met(&self, state: &State, wall: WallTime) -> bool {
        self.issued(state).is_some_and(|it| it.not_after > wall)
    }

    /// Why the CA may not be contacted now.
    fn refusal(&self, state: &State, now: ClusterTime) -> Option<String> {
        if self.issuer != Issuer::Acme {
            return None;
        }
        if !state.route_settings().acme {
            return Some(crate::plan::routes::validate::ACME_IS_OFF.to_owned());
        }
        let dns = &state.route_settings().dns;
        if dns.is_paused && (self.host.starts_with('*') || dns.domain_of(&self.host).is_some()) {
            return Some(
                "changes to DNS are paused; go on with: skep route config --dns-paused off"
                    .to_owned(),
            );
        }
        let own = state
            .certificate(&self.host)
            .into_iter()
            .flat_map(|it| it.orders_at(&self.source));
        let all = state
            .certificates()
            .flat_map(|(_, it)| it.orders_at(&self.source));
        let at = allowed_at(own, HOST_LIMIT).max(allowed_at(all, ACCOUNT_LIMIT));
        (at > now).then(|| {
            format!(
                "the CA's rate limits allow the next order in {}",
                time_until(at, now)
            )
        })
    }

    /// Why it was not issued or renewed. `None` during an attempt.
    pub(crate) fn obstacle(&self, state: &State, now: ClusterTime) -> Option<String> {
        let record = self.record(state);
        let refusal = self.refusal(state, now);
        if record.error.is_empty() {
            return refusal.filter(|_| record.retry_at <= now);
        }
        if self.issuer != Issuer::Acme {
            return Some(record.error);
        }
        let next = || {
            format!(
                "the next attempt is in {}, or after: skep route renew {}",
                time_until(record.retry_at, now),
                self.host
            )
        };
        Some(format!(
            "{}; {}",
            record.error,
            refusal.unwrap_or_else(next)
        ))
    }

    /// Whether the certificate is missing or should be renewed.
    pub(crate) fn is_due(&self, state: &State, wall: WallTime) -> bool {
        let renews = !matches!(self.issuer, Issuer::Secret(..));
        state.certificate(&self.host).is_some_and(|it| it.is_forced)
            || self
                .issued(state)
                .is_none_or(|it| renews && it.is_due(wall))
    }

    /// Records an attempt, if one is due and allowed. It may start once this is committed.
    pub fn start(&self, state: &State, (now, wall): (ClusterTime, WallTime)) -> Option<Change> {
        let mut record = self.is_due(state, wall).then(|| self.record(state))?;
        if record.retry_at > now || self.refusal(state, now).is_some() {
            return None;
        }
        let delay = BACKOFF_SECONDS[(record.attempts as usize).min(BACKOFF_SECONDS.len() - 1)];
        record.retry_at = now.after(Duration::from_secs(delay));
        record.attempts = record.attempts.saturating_add(1);
        record.error.clear();
        record.orders.retain(|at| now.since(*at) < ACCOUNT_LIMIT.1);
        record
            .order_directories
            .retain(|at, _| record.orders.contains(at));
        if self.issuer == Issuer::Acme {
            record.orders.push(now);
            record.order_directories.insert(now, self.source.clone());
        }
        Some(put(&self.host, record))
    }

    /// Records the certificate of an attempt.
    pub fn succeed(&self, state: &State, issued: Issued, wall: WallTime) -> Change {
        let mut record = self.record(state);
        // With a wrong clock every certificate is due at once, and only the back-off spares the CA.
        if !issued.is_due(wall) {
            record.reset_backoff();
        }
        put(
            &self.host,
            Certificate {
                issued: Some(issued),
                source: self.source.clone(),
                expiry: Expiry::Valid,
                is_forced: false,
                failures: 0,
                last_failure: String::new(),
                ..record
            },
        )
    }

    /// Records why an attempt failed, and the earliest time for the next.
    pub fn fail(&self, state: &State, error: &str, earliest: ClusterTime) -> Change {
        put(&self.host, self.failed(state, error, earliest))
    }

    /// Like [`Self::fail`], and takes back the order that the attempt was counted as.
    pub(crate) fn fail_before_order(
        &self,
        state: &State,
        error: &str,
        earliest: ClusterTime,
    ) -> Change {
        let mut record = self.failed(state, error, earliest);
        if let Some(at) = record.orders.pop() {
            record.order_directories.remove(&at);
        }
        put(&self.host, record)
    }

    fn failed(&self, state: &State, error: &str, earliest: ClusterTime) -> Certificate {
        let mut record = self.record(state);
        record.error = error.chars().take(MAX_ERROR_CHARS).collect();
        record.retry_at = record.retry_at.max(earliest);
        record.failures = record.failures.saturating_add(1);
        record.last_failure.clone_from(&record.error);
        record
    }

    /// Makes it due because the CA says so, unless the certificate that expires at `not_after` was replaced meanwhile.
    pub(super) fn renew_early(&self, state: &State, not_after: WallTime) -> Option<Change> {
        let mut record = self.record(state);
        let is_same =
            record.issued.as_ref()?.not_after == not_after && record.source == self.source;
        let was_forced = std::mem::replace(&mut record.is_forced, true);
        (is_same && !was_forced).then(|| put(&self.host, record))
    }

    /// Makes it due now, at a user's request.
    ///
    /// # Errors
    /// Says why it cannot be ordered.
    pub fn force(&self, state: &State, now: ClusterTime) -> Result<Change, String> {
        if let Issuer::Secret(name, _) = &self.issuer {
            return Err(format!(
                "it is from a secret; replace it with: skep secret rotate {name} FILE"
            ));
        }
        let mut record = Certificate {
            is_forced: true,
            ..self.record(state)
        };
        record.reset_backoff();
        self.refusal(state, now)
            .map_or_else(|| Ok(put(&self.host, record)), Err)
    }
}

/// Records which certificates are about to expire, and drops unused ones. One from ACME stays until it expires, so that
/// a stack which is removed and deployed again orders nothing.
pub fn upkeep(
    state: &State,
    wanted: &BTreeMap<String, Order>,
    (now, wall): (ClusterTime, WallTime),
) -> Vec<Change> {
    let operations = state.certificates().filter_map(|(host, record)| {
        let expiry = record.issued.as_ref().map(|it| it.expiry(wall));
        if let Some(order) = wanted.get(host) {
            // The route has returned to the source of its certificate.
            if record.failures > 0 && !order.is_due(state, wall) {
                let cleared = Certificate {
                    failures: 0,
                    last_failure: String::new(),
                    ..Certificate::clone(record)
                };
                return Some(put(host, cleared));
            }
            let expiry = expiry.filter(|it| *it > record.expiry)?;
            return Some(put(
                host,
                Certificate {
                    expiry,
                    ..Certificate::clone(record)
                },
            ));
        }
        let is_valid = expiry.is_some_and(|it| it != Expiry::Expired);
        let is_kept = is_valid && record.is_from_acme()
            || record
                .orders
                .iter()
                .any(|at| is_valid || now.since(*at) < ACCOUNT_LIMIT.1);
        // The proxies prefer a host's own certificate to its wildcard, and nothing renews it.
        let is_outdated = |issued: &Issued| issued.is_due(wall) || !record.is_from_acme();
        let is_replaced = record.issued.as_ref().is_some_and(is_outdated)
            && order_for(wanted, host).is_some_and(|order| order.is_met(state, wall));
        (!is_kept || is_replaced)
            .then(|| RouteOperation::DeleteCertificate(host.clone(), record.version).into())
    });
    operations.take(MAX_UPKEEP).collect()
}
