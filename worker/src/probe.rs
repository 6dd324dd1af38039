//! Asks a service again and again while a drill goes on. An answer counts; whatever else happens is a lost request.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt};
use skep_proto::wire::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_stream::wrappers::IntervalStream;

/// Requests a second to one place, at most.
pub const FASTEST: u32 = 200;
/// Requests of one place that are on their way at most: further ones count as lost without being sent.
const ON_THE_WAY: usize = 256;
/// Bytes of an answer that are read.
const LARGEST: usize = 1 << 20;
/// Bytes of an answer's head.
const HEAD: usize = 16 << 10;

/// How a place is asked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum How {
    /// A connection that is taken is an answer.
    Tcp,
    /// An answer below 500 to `GET` of this path.
    Http(String),
}

/// A place to ask.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    /// Where.
    pub address: SocketAddr,
    /// For what.
    pub how: How,
    /// What HTTP calls it.
    pub host: String,
}

/// How often and how patiently a place is asked.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Requests a second.
    pub rate: u32,
    /// One that is not answered by then is lost.
    pub within: Duration,
}

impl Place {
    /// Asks for as long as this is read, and tells of each request as it ends.
    pub fn ask_again_and_again(
        &self,
        Pace { rate, within }: Pace,
    ) -> impl Stream<Item = v1::Probed> {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate.clamp(1, FASTEST));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let in_flight = Arc::new(Mutex::new(BTreeMap::new()));
        let requests = IntervalStream::new(ticks)
            .enumerate()
            .map(move |(number, _)| {
                let (in_flight, begin) = (Arc::clone(&in_flight), Instant::now());
                let admitted = {
                    let mut all = in_flight.lock().unwrap_or_else(PoisonError::into_inner);
                    all.len() < ON_THE_WAY && all.insert(number, begin).is_none()
                };
                async move {
                    let error = match admitted {
                        true => match tokio::time::timeout(within, ask(self)).await {
                            Ok(answered) => answered.err().map(|error| error.to_string()),
                            Err(_) => Some(format!("no answer within {within:?}")),
                        },
                        false => Some(format!(
                            "not sent: {ON_THE_WAY} requests are still unanswered"
                        )),
                    };
                    let mut all = in_flight.lock().unwrap_or_else(PoisonError::into_inner);
                    all.remove(&number);
                    v1::Probed {
                        took_ms: millis_since(&begin),
                        error,
                        oldest_pending_ms: Some(all.values().next().map_or(0, millis_since)),
                    }
                }
            });
        requests.buffer_unordered(ON_THE_WAY + 1)
    }
}

fn millis_since(begin: &Instant) -> u64 {
    u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Why a request is lost.
#[derive(Debug)]
enum Lost {
    Io(std::io::Error),
    Said(String),
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Said(text) => f.write_str(text),
        }
    }
}

impl From<std::io::Error> for Lost {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

async fn ask(place: &Place) -> Result<(), Lost> {
    let mut stream = TcpStream::connect(place.address).await?;
    let How::Http(path) = &place.how else {
        return Ok(());
    };
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {}\r\nUser-Agent: skep-drill\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        place.host
    );
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    let mut part = [0; 8 << 10];
    while answer.len() < LARGEST {
        let length = stream.read(&mut part).await?;
        if length == 0 || whole(&answer) {
            break;
        }
        answer.extend_from_slice(part.get(..length).unwrap_or_default());
        if whole(&answer) {
            break;
        }
    }
    judged(&answer)
}

/// Where the head ends, and what it says of the length of what follows.
fn head(answer: &[u8]) -> Option<(String, usize)> {
    let searched = answer.get(..answer.len().min(HEAD)).unwrap_or_default();
    let end = searched.windows(4).position(|it| it == b"\r\n\r\n")?;
    let text = String::from_utf8_lossy(searched.get(..end).unwrap_or_default());
    Some((text.into_owned(), end + 4))
}

fn length(head: &str) -> Option<usize> {
    let mut fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let (_, value) = fields.find(|(name, _)| name.trim().eq_ignore_ascii_case("content-length"))?;
    value.trim().parse().ok()
}

/// Whether all of an answer is there that says its length.
fn whole(answer: &[u8]) -> bool {
    let Some((head, body)) = head(answer) else {
        return false;
    };
    length(&head).is_some_and(|length| answer.len().saturating_sub(body) >= length)
}

fn judged(answer: &[u8]) -> Result<(), Lost> {
    let Some((head, body)) = head(answer) else {
        return Err(Lost::Said(match answer.is_empty() {
            true => "the connection was closed without an answer".to_owned(),
            false => "the answer is no HTTP, or was cut short".to_owned(),
        }));
    };
    let first = head.lines().next().unwrap_or_default();
    let status: Option<u16> = first.split(' ').nth(1).and_then(|code| code.parse().ok());
    match status {
        None => Err(Lost::Said("the answer is no HTTP".to_owned())),
        Some(status) if status >= 500 => Err(Lost::Said(format!("the answer is {status}"))),
        Some(_) => match length(&head) {
            Some(length) if length <= LARGEST && answer.len().saturating_sub(body) < length => {
                Err(Lost::Said("the answer was cut short".to_owned()))
            }
            _ => Ok(()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_when_it_is_whole_and_no_failure_of_the_server() {
        let judge = |text: &str| judged(text.as_bytes()).map_err(|lost| lost.to_string());
        assert_eq!(
            judge("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi"),
            Ok(())
        );
        assert_eq!(judge("HTTP/1.0 404 No\r\n\r\n"), Ok(()));
        assert_eq!(judge("HTTP/1.1 200 OK\r\n\r\nwhatever"), Ok(()));
        for (text, why) in [
            ("", "without an answer"),
            ("SSH-2.0", "no HTTP"),
            ("x y z\r\n\r\n", "no HTTP"),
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
    async fn what_is_silent_is_lost_unless_a_connection_is_enough() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let first = async |how, millis| {
            let place = Place {
                address: silent.local_addr().unwrap(),
                how,
                host: String::new(),
            };
            let pace = Pace {
                rate: 1,
                within: Duration::from_millis(millis),
            };
            let mut ends = std::pin::pin!(place.ask_again_and_again(pace));
            ends.next().await.unwrap().error
        };
        let lost = first(How::Http("/".to_owned()), 50).await;
        assert_eq!(lost.as_deref(), Some("no answer within 50ms"));
        assert_eq!(first(How::Tcp, 10_000).await, None);
    }
}
