//! Asks the CA when to renew its certificates (RFC 9773). That is how it announces a revocation.

use std::time::{Duration, Instant};

use serde_json::Value;
use skep_proto::time::WallTime;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tonic::Status;

use super::RouteCalls;
use super::acme::{Http, certificate_id, reason};
use crate::decision::Output;
use crate::routes::Settings;
use crate::state::Issued;

/// How often the schedules are read.
const TICK: Duration = Duration::from_secs(10);
/// The time until a host is asked about again: without advice from the CA, and at least and at most.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const MIN_INTERVAL: Duration = Duration::from_secs(3600);
const MAX_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// A new certificate keeps the schedule of its host, so a CA that wants each one renewed at once causes no loop.
pub(super) struct Schedule {
    next_check: Instant,
    renewal: Option<Renewal>,
}

struct Renewal {
    at: WallTime,
    /// The expiry of the certificate that it is about.
    not_after: WallTime,
}

impl RouteCalls {
    pub(crate) async fn check_renewals(&self) -> Result<Output, Status> {
        let mut schedules = self.renewals.lock().await;
        loop {
            let state = self.store.stale();
            let settings = state.route_settings();
            schedules.retain(|host, _| state.certificate(host).is_some());
            let is_due = |host: &String| {
                let schedule = schedules.get(host);
                schedule.is_none_or(|schedule| schedule.next_check <= Instant::now())
            };
            let mut due = Vec::new();
            for (host, record) in state.certificates() {
                if let Some(issued) = &record.issued
                    && record.source == settings.directory
                    && issued.not_after > WallTime::now()
                    && is_due(host)
                {
                    due.push((host.clone(), issued.clone()));
                }
            }
            if !due.is_empty() {
                schedules.extend(ask(settings, due).await);
            }

            let (now, mut hosts) = (WallTime::now(), Vec::new());
            for (host, schedule) in schedules.iter_mut() {
                if let Some(renewal) = schedule.renewal.take_if(|renewal| renewal.at <= now) {
                    tracing::info!(host, "the CA wants a certificate renewed");
                    hosts.push((host.clone(), renewal.not_after));
                }
            }
            if !hosts.is_empty() {
                return Ok(Output::Renewals(hosts));
            }
            tokio::time::sleep(TICK).await;
        }
    }
}

/// Returns a schedule for each certificate. Without a response it is renewed at the usual time.
async fn ask(settings: &Settings, certificates: Vec<(String, Issued)>) -> Vec<(String, Schedule)> {
    let warn = |error: instant_acme::Error| {
        let error = reason(&error);
        tracing::warn!(error, "cannot get the CA's renewal information");
    };
    let directory = async {
        let http = Http::new(settings)?;
        let (directory, _) = http.get(&settings.directory).await?;
        Ok::<_, instant_acme::Error>((http, directory))
    };
    let directory = directory.await.map_err(warn).ok();

    let mut schedules = Vec::new();
    for (host, issued) in certificates {
        let (mut interval, mut renewal) = (MIN_INTERVAL, None);
        if let Some((http, directory)) = &directory {
            let base = directory["renewalInfo"].as_str();
            match base.zip(certificate_id(&issued)) {
                None => interval = DEFAULT_INTERVAL,
                Some((base, id)) => {
                    let url = format!("{}/{id}", base.trim_end_matches('/'));
                    if let Ok((info, retry_after)) = http.get(&url).await.map_err(warn) {
                        interval = retry_after.map_or(DEFAULT_INTERVAL, Duration::from_secs);
                        let not_after = issued.not_after;
                        renewal = time_in_window(&info).map(|at| Renewal { at, not_after });
                    }
                }
            }
        }
        let next_check = Instant::now() + interval.clamp(MIN_INTERVAL, MAX_INTERVAL);
        schedules.push((
            host,
            Schedule {
                next_check,
                renewal,
            },
        ));
    }
    schedules
}

/// A random time in the suggested window, so that the CA's clients do not all come at its start.
fn time_in_window(info: &Value) -> Option<WallTime> {
    let millis = |key: &str| {
        let time = OffsetDateTime::parse(info["suggestedWindow"][key].as_str()?, &Rfc3339).ok()?;
        u64::try_from(time.unix_timestamp()).ok()?.checked_mul(1000)
    };
    let (start, end) = (millis("start")?, millis("end")?);
    let offset = rand::random::<u64>().checked_rem(end.checked_sub(start)?)?;
    Some(WallTime::from_unix_millis(start + offset))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_valid_window_gives_a_time() {
        let (first, second) = ("1970-01-01T00:01:00Z", "1970-01-01T01:02:00+01:00");
        for (start, end, is_valid) in [
            (first, second, true),
            (second, first, false),
            (first, first, false),
            (first, "soon", false),
        ] {
            let time = time_in_window(&json!({"suggestedWindow": {"start": start, "end": end}}));
            let is_inside = time.map(|time| (60_000..120_000).contains(&time.unix_millis()));
            assert_eq!(is_inside, is_valid.then_some(true), "{start} {end}");
        }
    }
}
