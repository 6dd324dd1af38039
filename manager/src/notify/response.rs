//! Reads the response of a webhook's receiver: its reason, and its rate limit. Pure.

use std::time::{Duration, SystemTime};

use http::{HeaderMap, StatusCode};
use reqwest::Url;
use serde_json::Value;

const MAX_REASON_CHARS: usize = 200;
/// An alert that waits longer is of little use, and one request in this time harms no receiver.
const MAX_PAUSE_SECONDS: f64 = 600.0;
/// Shorter parts of a URL are no secret, and would match all over a reason.
const MIN_SECRET_BYTES: usize = 4;

/// For how long the receiver wants no further request.
pub(super) fn pause(
    url: &Url,
    status: StatusCode,
    headers: &HeaderMap,
    body: &str,
    now: SystemTime,
) -> Option<Duration> {
    let header = |name: &str| headers.get(name)?.to_str().ok();
    let retry_after = header("retry-after").and_then(|text| {
        let until_date = || {
            httpdate::parse_http_date(text)
                .ok()?
                .duration_since(now)
                .ok()
        };
        text.parse()
            .ok()
            .or_else(|| Some(until_date()?.as_secs_f64()))
    });
    // Discord also has it in the body, and announces its limit before that is exceeded.
    let in_body = || serde_json::from_str::<Value>(body).ok()?["retry_after"].as_f64();
    let reset =
        header("x-ratelimit-reset-after").filter(|_| header("x-ratelimit-remaining") == Some("0"));

    // Discord's URLs without a version get its version 6, which counts in milliseconds.
    let is_in_millis = url.path().starts_with("/api/webhooks/") && in_body().is_some();
    let seconds = retry_after
        .or_else(in_body)
        .map(|count| if is_in_millis { count / 1000.0 } else { count })
        .filter(|_| !status.is_success());
    let seconds: f64 = seconds.or_else(|| reset?.parse().ok())?;
    Duration::try_from_secs_f64(seconds.clamp(0.0, MAX_PAUSE_SECONDS)).ok()
}

/// The start of a body as one line. Servers often repeat the URL there, which is a secret.
pub(super) fn reason(body: &str, url: &Url) -> String {
    let mut secrets = Vec::from_iter(url.query_pairs().map(|(_, value)| value.into_owned()));
    for part in [
        Some(url.path()),
        url.query(),
        Some(url.username()),
        url.password(),
    ]
    .into_iter()
    .flatten()
    {
        // The server may have decoded or escaped the characters between the words.
        for (index, piece) in part.split('%').enumerate() {
            let piece = piece
                .get(if index == 0 { 0.. } else { 2.. })
                .unwrap_or_default();
            secrets.extend(
                piece
                    .split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c))
                    .map(str::to_owned),
            );
        }
    }
    secrets.retain(|secret| secret.len() >= MIN_SECRET_BYTES);
    secrets.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));

    let mut text = body.replace(char::is_control, " ");
    for secret in secrets {
        // Only as a whole word, so that the path `/hook` leaves "Unknown Webhook" readable.
        let starts = Vec::from_iter(text.rmatch_indices(&secret).map(|(start, _)| start));
        for start in starts {
            let before = &text[..start];
            let follows_escape = before.bytes().nth_back(2) == Some(b'%');
            if follows_escape
                || !before.ends_with(|c: char| c.is_ascii_lowercase())
                || secret.len() > 2 * MIN_SECRET_BYTES
            {
                text.replace_range(start..start + secret.len(), "***");
            }
        }
    }
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    line.chars().take(MAX_REASON_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_read_in_the_unit_of_its_receiver_and_has_a_maximum() {
        for (path, count, seconds) in [
            ("/api/webhooks/1/a", 2000, 2),
            ("/api/v10/webhooks/1/a", 2, 2),
            ("/hook", 2000, 600),
        ] {
            let url = format!("https://hooks.test{path}").parse().unwrap();
            let headers = HeaderMap::from_iter([(http::header::RETRY_AFTER, count.into())]);
            let body = format!("{{\"retry_after\": {count}}}");
            let pause = pause(
                &url,
                StatusCode::TOO_MANY_REQUESTS,
                &headers,
                &body,
                SystemTime::UNIX_EPOCH,
            );
            assert_eq!(pause, Some(Duration::from_secs(seconds)), "{path}");
        }
    }
}
