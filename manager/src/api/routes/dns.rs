//! Checks new settings for DNS against the provider.

use std::time::Duration;

use skep_proto::level::Feature;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{Control, POLL_INTERVAL, Settings};
use crate::api::require;
use crate::plan::routes::dns::{CallResult, lack_of_addresses};
use crate::routes::calls::dns::provider::{Provider, put_credentials, stored_credentials};
use crate::routes::served;
use crate::state::routes::dns::DnsSettings;
use crate::state::{Change, State};

/// It comes with the settings, but is stored apart from them and never shown.
pub(super) const CREDENTIALS: &str = "dns-credentials";
/// Both are below the time for which a client waits.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(25);
const RESULT_TIMEOUT: Duration = Duration::from_secs(20);

/// Refuses settings that cannot work. `credentials` replace the stored ones.
pub(super) async fn verify(
    state: &State,
    new: &Settings,
    credentials: Option<&str>,
) -> Result<(), Status> {
    let old = &state.route_settings().dns;
    let new = &new.dns;
    if *new != DnsSettings::default() {
        require(state, Feature::Dns)?;
    }
    if new.provider.is_none() {
        let error = || Status::invalid_argument("--dns-credentials needs --dns-provider");
        return credentials.is_none_or(str::is_empty).ok_or_else(error);
    }
    let identity = |dns: &DnsSettings| (dns.provider, dns.domains.clone(), dns.is_paused);
    if credentials.is_none() && identity(old) == identity(new) {
        return Ok(());
    }

    let credentials = credentials.map_or(stored_credentials(state), str::as_bytes);
    let provider = Provider::new(new, credentials).await;
    let is_paused = new.is_paused;
    // It goes on after the timeout, to remove its record. In a pause nothing is written, so the test follows when that ends.
    let test = tokio::spawn(async move {
        let provider = provider?;
        if is_paused {
            Ok(())
        } else {
            provider.verify().await
        }
    });
    let why = match timeout(VERIFY_TIMEOUT, test).await {
        Ok(Ok(Ok(()))) => return Ok(()),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("a test record took more than {VERIFY_TIMEOUT:?}"),
    };
    Err(Status::invalid_argument(format!(
        "the DNS provider was not set: {why}"
    )))
}

/// Returns the operation that stores new credentials, or drops those of a removed provider.
pub(super) fn store(state: &State, new: &Settings, credentials: Option<&str>) -> Option<Change> {
    if new.dns.provider.is_none() {
        return (!stored_credentials(state).is_empty()).then(|| put_credentials(state, &[]));
    }
    credentials.map(|text| put_credentials(state, text.as_bytes()))
}

impl Control {
    /// Waits until the records and the floating addresses follow the stored settings.
    pub(super) async fn await_dns(&self) -> Result<(), Status> {
        let failed =
            |why: &str| Status::failed_precondition(format!("the settings are stored, but {why}"));
        let state = self.store.stale();
        let dns = &state.route_settings().dns;
        let version = state.route_settings_version();
        if !dns.directs_visitors() {
            return Ok(());
        }
        if let Some(why) = lack_of_addresses(&state) {
            return Err(failed(&why));
        }
        // No proxy runs, so no node gets visitors yet.
        if served(&state).routes.is_empty() {
            return Ok(());
        }

        let results = async {
            loop {
                let report = self.live.proxies().dns_report();
                let awaited = [
                    (dns.keeps_records, report.records),
                    (!dns.floating.is_empty(), report.hook),
                ];
                let awaited = awaited.into_iter().filter(|(is_needed, _)| *is_needed);
                let current =
                    awaited.map(|(_, result)| result.filter(|result| result.settings >= version));
                if let Some(results) = current.collect::<Option<Vec<CallResult>>>() {
                    return results;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let Ok(results) = timeout(RESULT_TIMEOUT, results).await else {
            return Err(failed(
                "they have not taken effect yet; skep keeps trying; in a minute, see: skep status",
            ));
        };
        if let Some(error) = results
            .into_iter()
            .find_map(|result| result.errors.into_values().next())
        {
            return Err(failed(&format!("skep {error}; it keeps trying")));
        }
        // The names that are somebody else's are committed in the next scan, and the client lists them.
        let routes = served(&state).routes;
        let is_known = |state: &State| {
            let mut wanted = routes
                .iter()
                .filter(|(_, route)| dns.wants_records(&route.host));
            wanted.all(|(_, route)| state.published().names.contains_key(&route.host))
        };
        let mut changes = self.store.watch();
        let known = changes.wait_for(|published| is_known(&published.state));
        drop(timeout(Duration::from_secs(3), known).await);
        Ok(())
    }
}
