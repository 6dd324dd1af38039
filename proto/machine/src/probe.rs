//! Probes a service repeatedly during a drill. Any outcome other than a good response counts as a lost request.

mod site;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use skep_proto::wire;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_stream::wrappers::IntervalStream;

pub use site::{Visitor, resolver_builder};

/// Maximum requests per second to one target.
pub const MAX_RATE: u32 = 200;
/// Requests of one place that are on their way at most: further ones count as lost without being sent.
const MAX_IN_FLIGHT: usize = 256;
/// Maximum bytes read of a response.
const MAX_RESPONSE: usize = 1 << 20;
/// Maximum header fields of a response; common proxies accept 100.
const MAX_HEADERS: usize = 256;

/// How a target is probed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeKind {
    /// An accepted connection is a success.
    Tcp,
    /// A status below 500 for a `GET` of this path is a success.
    Http(String),
}

/// A target to probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeEndpoint {
    /// Its address.
    pub address: SocketAddr,
    /// The probe type.
    pub how: ProbeKind,
    /// The HTTP `Host` header.
    pub host: String,
}

/// The rate and timeout of probes.
#[derive(Clone, Copy, Debug)]
pub struct ProbeTiming {
    /// Requests per second.
    pub rate: u32,
    /// A request without a response in this time is lost.
    pub within: Duration,
}

impl ProbeEndpoint {
    /// Sends probes while the stream is polled, and yields each result as it completes.
    pub fn ask_again_and_again(&self, timing: ProbeTiming) -> impl Stream<Item = wire::Probed> {
        repeat(timing, move || async move {
            exchange(TcpStream::connect(self.address).await?, self).await
        })
    }
}

fn repeat<F: Future<Output = Result<(), ProbeError>>>(
    ProbeTiming { rate, within }: ProbeTiming,
    ask: impl Fn() -> F,
) -> impl Stream<Item = wire::Probed> {
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate.clamp(1, MAX_RATE));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let in_flight = Arc::new(Mutex::new(BTreeMap::new()));
    let requests = IntervalStream::new(ticks)
        .enumerate()
        .map(move |(number, _)| {
            let (in_flight, begin) = (Arc::clone(&in_flight), Instant::now());
            let admitted = {
                let mut all = in_flight.lock();
                all.len() < MAX_IN_FLIGHT && all.insert(number, begin).is_none()
            };
            let request = ask();
            async move {
                let error = match admitted {
                    true => match tokio::time::timeout(within, request).await {
                        Ok(answered) => answered.err().map(|error| error.to_string()),
                        Err(_) => Some(format!("no answer within {within:?}")),
                    },
                    false => Some(format!(
                        "not sent: {MAX_IN_FLIGHT} requests are still unanswered"
                    )),
                };
                let mut all = in_flight.lock();
                all.remove(&number);
                wire::Probed {
                    took_ms: millis_since(&begin),
                    error,
                    oldest_pending_ms: Some(all.values().next().map_or(0, millis_since)),
                }
            }
        });
    requests.buffer_unordered(MAX_IN_FLIGHT + 1)
}

fn millis_since(begin: &Instant) -> u64 {
    u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Why a request is lost.
#[derive(Debug)]
enum ProbeError {
    Io(std::io::Error),
    Response(String),
}

impl fmt::Display for ProbeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Response(text) => f.write_str(text),
        }
    }
}

impl From<std::io::Error> for ProbeError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    endpoint: &ProbeEndpoint,
) -> Result<(), ProbeError> {
    let ProbeKind::Http(path) = &endpoint.how else {
        return Ok(());
    };
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: skep-drill\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        endpoint.host
    );
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    let mut part = [0; 8 << 10];
    while response.len() < MAX_RESPONSE {
        let length = match stream.read(&mut part).await {
            // Many servers end TLS without saying so.
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => 0,
            read => read?,
        };
        response.extend_from_slice(part.get(..length).unwrap_or_default());
        if length == 0 || is_complete(&response) {
            break;
        }
    }
    check_response(&response)
}

/// What a probe needs of a response's header section.
struct Head {
    status: u16,
    content_length: Option<usize>,
    /// The bytes received after the header section.
    body_bytes: usize,
}

impl Head {
    /// Returns `None` unless `response` starts with a complete and valid header section.
    fn parse(response: &[u8]) -> Option<Self> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Response::new(&mut headers);
        let Ok(httparse::Status::Complete(head_bytes)) = parsed.parse(response) else {
            return None;
        };

        let content_length = parsed
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("content-length"))
            .and_then(|header| str::from_utf8(header.value).ok()?.parse().ok());
        Some(Self {
            status: parsed.code?,
            content_length,
            body_bytes: response.len() - head_bytes,
        })
    }
}

/// Returns whether a response with a `Content-Length` is complete.
fn is_complete(response: &[u8]) -> bool {
    Head::parse(response).is_some_and(|head| {
        head.content_length
            .is_some_and(|length| head.body_bytes >= length)
    })
}

fn check_response(response: &[u8]) -> Result<(), ProbeError> {
    let lost = |reason: &str| Err(ProbeError::Response(reason.to_owned()));
    if response.is_empty() {
        return lost("the connection was closed without an answer");
    }
    let Some(head) = Head::parse(response) else {
        return lost("the response is not HTTP, or was cut short");
    };
    if head.status >= 500 {
        return lost(&format!("the response status is {}", head.status));
    }

    // A longer body is not read to its end.
    let expected = head.content_length.filter(|length| *length <= MAX_RESPONSE);
    if expected.is_some_and(|length| head.body_bytes < length) {
        return lost("the response was cut short");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complete_response_counts_unless_it_is_a_server_error() {
        let judge = |text: &str| check_response(text.as_bytes()).map_err(|lost| lost.to_string());
        assert_eq!(
            judge("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi"),
            Ok(())
        );
        assert_eq!(judge("HTTP/1.0 404 No\r\n\r\n"), Ok(()));
        assert_eq!(judge("HTTP/1.1 200 OK\r\n\r\nwhatever"), Ok(()));
        for (text, why) in [
            ("", "without an answer"),
            ("SSH-2.0", "not HTTP"),
            ("x y z\r\n\r\n", "not HTTP"),
            ("HTTP/1.1 503 Later\r\n\r\n", "503"),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhi",
                "cut short",
            ),
        ] {
            assert!(judge(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[tokio::test]
    async fn a_silent_endpoint_fails_unless_a_connection_is_enough() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let first = async |how, millis| {
            let place = ProbeEndpoint {
                address: silent.local_addr().unwrap(),
                how,
                host: String::new(),
            };
            let pace = ProbeTiming {
                rate: 1,
                within: Duration::from_millis(millis),
            };
            let mut ends = std::pin::pin!(place.ask_again_and_again(pace));
            ends.next().await.unwrap().error
        };
        let lost = first(ProbeKind::Http("/".to_owned()), 50).await;
        assert_eq!(lost.as_deref(), Some("no answer within 50ms"));
        assert_eq!(first(ProbeKind::Tcp, 10_000).await, None);
    }
}
