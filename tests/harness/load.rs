//! A load generator: sends requests at a steady rate, each on its own connection, and records every result.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

/// Requests that may be under way at once: at the rates of tests an answer may take half a second.
const CALLERS: usize = 256;
/// An answer that takes longer is lost. The kernel repeats a lost packet within it several times.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The least part of the requests that were to be sent: with less, nothing is shown under load. A machine that does
/// other things besides may well halve the rate.
const MIN_SENT_RATIO: f64 = 0.2;

/// Requests that are sent until somebody says stop.
pub struct Load {
    /// Asked in turn.
    pub to: Vec<SocketAddr>,
    /// Requests in a second.
    pub rate: u32,
    next: AtomicU64,
    stop: AtomicBool,
    seen: Mutex<LoadResults>,
    /// From the first request to the word to stop.
    elapsed: OnceLock<Duration>,
    begun: OnceLock<Instant>,
}

/// What became of requests.
#[derive(Clone, Debug, Default)]
pub struct LoadResults {
    /// How many had which body.
    pub answers: BTreeMap<String, u64>,
    /// How the others ended, and when after the beginning.
    pub lost: Vec<String>,
}

/// Ends a load when it goes, on whatever way.
pub struct Stop<'a>(pub &'a Load);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl Load {
    /// Nothing is sent yet.
    pub fn new(to: Vec<SocketAddr>, rate: u32) -> Self {
        Self {
            to,
            rate,
            next: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            seen: Mutex::default(),
            elapsed: OnceLock::new(),
            begun: OnceLock::new(),
        }
    }

    /// Returns whether every address answers one request, which is not counted. A node publishes a port some time after
    /// the tasks behind it are reported as running.
    pub fn is_answered(&self) -> bool {
        self.to.iter().all(|to| ask(*to).is_ok())
    }

    /// Sends until [`Load::stop`], from the network that the caller is in, and waits for the last answer.
    pub fn run(&self) {
        let begin = *self.begun.get_or_init(Instant::now);
        std::thread::scope(|scope| {
            for _ in 0..CALLERS {
                scope.spawn(|| self.call(begin));
            }
        });
    }

    /// No further request is begun.
    pub fn stop(&self) {
        if let Some(started) = self.begun.get() {
            self.elapsed.get_or_init(|| started.elapsed());
        }
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Shows that the load was one: that of the requests that were to be sent while it lasted, at least a fifth was.
    ///
    /// # Panics
    /// When it was less, with both numbers; and when it has not been stopped.
    pub fn was_real(&self) {
        let elapsed = self.elapsed.get().expect("a load that was stopped");
        let seen = self.seen();
        let ended = seen.answers.values().sum::<u64>() + seen.lost.len() as u64;
        let asked = elapsed.as_secs_f64() * f64::from(self.rate);
        assert!(
            ended as f64 >= asked * MIN_SENT_RATIO,
            "{ended} requests in {elapsed:?} are no load of {} a second",
            self.rate
        );
    }

    /// So far.
    ///
    /// # Panics
    /// Never: no caller panics.
    pub fn seen(&self) -> LoadResults {
        self.seen.lock().expect("a caller does not panic").clone()
    }

    fn call(&self, begin: Instant) {
        while !self.stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let due = Duration::from_secs(1).mul_f64(number as f64 / f64::from(self.rate));
            while let Some(early) = due.checked_sub(begin.elapsed()) {
                std::thread::park_timeout(early);
            }
            let turn = usize::try_from(number).unwrap_or_default() % self.to.len();
            let asked = wall();
            let ended = ask(self.to[turn]);
            let mut seen = self.seen.lock().expect("a caller does not panic");
            match ended {
                Ok(body) => *seen.answers.entry(body).or_default() += 1,
                Err(error) => {
                    let (to, lost) = (self.to[turn], wall());
                    seen.lost
                        .push(format!("{to}, asked at {asked}, lost at {lost}: {error}"));
                }
            }
        }
    }
}

/// The time of day as daemons write it into their logs.
fn wall() -> String {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let since = since.unwrap_or_default();
    let seconds = since.as_secs() % 86_400;
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!(
        "{hour:02}:{minute:02}:{second:02}.{:06}",
        since.subsec_micros()
    )
}

/// The body of the page, all of it.
fn ask(at: SocketAddr) -> std::io::Result<String> {
    let named = |what: &'static str| {
        move |error: std::io::Error| std::io::Error::new(error.kind(), format!("{what}: {error}"))
    };
    let mut stream = TcpStream::connect_timeout(&at, REQUEST_TIMEOUT).map_err(named("connect"))?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream
        .write_all(b"GET / HTTP/1.0\r\nHost: test\r\n\r\n")
        .map_err(named("send"))?;
    let mut response = String::new();
    if let Err(error) = stream.read_to_string(&mut response) {
        let from = stream.local_addr()?;
        let words = format!("read by {from} after {response:?}: {error}");
        return Err(std::io::Error::new(error.kind(), words));
    }
    let parts = response.split_once("\r\n\r\n");
    let (head, body) = parts.ok_or_else(|| std::io::Error::other(format!("cut: {response:?}")))?;
    let length = head.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        name.eq_ignore_ascii_case("Content-Length").then_some(value)
    });
    let whole = length.and_then(|length| length.parse().ok()) == Some(body.len());
    if head.split(' ').nth(1) != Some("200") || !whole {
        return Err(std::io::Error::other(format!(
            "not a whole page: {response:?}"
        )));
    }
    Ok(body.to_owned())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn an_empty_load_is_detected() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let at = listener.local_addr().unwrap();
        let load = Load::new(vec![at], 20);
        std::thread::scope(|scope| {
            let sending = scope.spawn(|| load.run());
            let _stop = Stop(&load);
            for stream in listener.incoming().take(3) {
                let page = b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok";
                stream.unwrap().write_all(page).unwrap();
            }
            drop(_stop);
            drop(listener);
            sending.join().unwrap();
        });
        load.was_real();
        let idle = Load::new(vec![at], 1_000_000);
        idle.begun
            .set(Instant::now() - Duration::from_secs(1))
            .unwrap();
        idle.stop();
        assert!(std::panic::catch_unwind(|| idle.was_real()).is_err());
    }
}
