//! Connects to one of several managers without waiting for those that are down.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use skep_proto::channel::has_address;
use skep_proto::node::Role;
use tonic::transport::Channel;

use crate::cluster::dial::Dial;

/// How long to wait for one manager before also dialing the next. A handshake takes a few milliseconds, a powered-off
/// machine never responds, and a node that searches for a leader for three seconds is marked down.
const HEAD_START: Duration = Duration::from_millis(250);

/// Returns the dial order: `named` first, then the managers in rotation.
pub(crate) fn order(
    managers: &[SocketAddr],
    named: Option<SocketAddr>,
    turn: usize,
) -> Vec<SocketAddr> {
    let from = turn % managers.len().max(1);
    let (before, after) = managers.split_at(from);
    let others = after.iter().chain(before).copied();
    let others = others.filter(|manager| Some(*manager) != named);
    named.into_iter().chain(others).collect()
}

/// Dials `managers` in order, starting the next after each failure or after [`HEAD_START`] without a response. Returns
/// the first connection and cancels the others.
///
/// # Errors
/// Returns the last error if none responds within `timeout`.
pub(crate) async fn first(
    dial: &Dial,
    managers: impl IntoIterator<Item = SocketAddr>,
    timeout: Duration,
) -> io::Result<(SocketAddr, Channel)> {
    let mut left: VecDeque<SocketAddr> = managers.into_iter().collect();
    let mut dialled = FuturesUnordered::new();
    let mut last_error = io::Error::other("no manager is known");
    loop {
        if let Some(manager) = left.pop_front() {
            let result = tokio::time::timeout(timeout, dial(manager, Some(Role::Manager)));
            dialled.push(async move {
                let response = result.await.unwrap_or_else(|_| {
                    let late = format!("{manager} does not answer within {timeout:?}");
                    Err(io::Error::new(io::ErrorKind::TimedOut, late))
                });
                response.map(|channel| (manager, channel))
            });
        } else if dialled.is_empty() {
            return Err(last_error);
        }
        tokio::select! {
            Some(response) = dialled.next() => match response {
                Ok(reached) => return Ok(reached),
                Err(error) => last_error = error,
            },
            () = tokio::time::sleep(HEAD_START), if !left.is_empty() => {}
        }
    }
}

/// Returns the loopback address of this node's own manager, if any, when the machine no longer has the advertised
/// address `addr`. A node whose address changed, or that has no network, can then keep running on its own.
pub(crate) fn loopback_fallback(addr: SocketAddr) -> Option<SocketAddr> {
    let here = match addr.ip() {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::LOCALHOST),
        IpAddr::V6(_) => IpAddr::from(Ipv6Addr::LOCALHOST),
    };
    let moved = !has_address(addr.ip());
    moved.then(|| SocketAddr::new(here, addr.port()))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use futures_util::FutureExt;
    use tonic::transport::Endpoint;

    use super::*;

    /// What a manager does, and who was dialled in which order.
    fn dial(answers: [&'static str; 3]) -> (Dial, Arc<Mutex<Vec<u16>>>) {
        let dialled = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&dialled);
        let dial: Dial = Arc::new(move |manager, _| {
            seen.lock().unwrap().push(manager.port());
            let response = answers[usize::from(manager.port())];
            async move {
                match response {
                    "there" => Ok(Endpoint::from_static("http://node").connect_lazy()),
                    "silent" => std::future::pending().await,
                    other => Err(io::Error::other(other)),
                }
            }
            .boxed()
        });
        (dial, dialled)
    }

    async fn reached(answers: [&'static str; 3]) -> (io::Result<u16>, Vec<u16>) {
        let (dial, dialled) = dial(answers);
        let managers = (0..3).map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let first = first(&dial, managers, 4 * HEAD_START).await;
        let dialled = dialled.lock().unwrap().clone();
        (first.map(|(manager, _)| manager.port()), dialled)
    }

    #[tokio::test]
    async fn the_first_response_wins_and_no_other_address_is_tried() {
        let (first, dialled) = reached(["there", "there", "there"]).await;
        assert_eq!((first.unwrap(), dialled), (0, vec![0]));
        let (first, dialled) = reached(["gone", "there", "there"]).await;
        assert_eq!((first.unwrap(), dialled), (1, vec![0, 1]));
    }

    #[tokio::test]
    async fn a_silent_address_does_not_delay_the_others() {
        let (first, dialled) = reached(["silent", "silent", "there"]).await;
        assert_eq!((first.unwrap(), dialled), (2, vec![0, 1, 2]));
    }

    #[tokio::test]
    async fn if_none_responds_the_last_error_is_returned() {
        let (first, dialled) = reached(["gone", "silent", "gone too"]).await;
        assert!(first.unwrap_err().to_string().contains("does not answer"));
        assert_eq!(dialled, vec![0, 1, 2]);
    }
}
