//! Asks the leader which nodes hold an image, and explains why if none can serve it.

use std::net::SocketAddr;
use std::time::Duration;

use skep_proto::image::Digest;
use skep_proto::node::Role;
use skep_proto::wire;

use crate::cluster::dial::Dial;

/// Timeout for the leader's response.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The nodes that hold an image.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Holders {
    /// Addresses of the holders that are up.
    pub(crate) addrs: Vec<SocketAddr>,
    /// Addresses of the others. One that keeps going down may respond.
    pub(crate) fallbacks: Vec<SocketAddr>,
    /// Names of the holders that are down.
    down: Vec<String>,
    /// Names of nodes that are down and may hold it.
    unheard: Vec<String>,
}

impl Holders {
    /// Queries the leader. Returns `None` if it does not respond or the response is invalid.
    pub(crate) async fn ask(dial: &Dial, leader: SocketAddr, image: Digest) -> Option<Self> {
        let call = async {
            let channel = dial(leader, Some(Role::Manager)).await.ok()?;
            let mut client = wire::dispatch_client::DispatchClient::new(channel);
            let image = image.0.to_vec();
            let name = String::new();
            let response = client.holders(wire::HoldersRequest { image, name }).await;
            Some(response.ok()?.into_inner())
        };
        let response = tokio::time::timeout(QUERY_TIMEOUT, call).await.ok()??;
        Self::read(response)
    }

    fn read(response: wire::HoldersAnswer) -> Option<Self> {
        let mut holders = Self::default();
        for holder in response.holders {
            let state = holder.state();
            let addr = holder.door.map(SocketAddr::try_from).transpose().ok()?;
            match state {
                wire::HolderState::Up => holders.addrs.extend(addr),
                wire::HolderState::Down => {
                    holders.fallbacks.extend(addr);
                    holders.down.push(holder.name);
                }
                wire::HolderState::Unheard => holders.unheard.push(holder.name),
                wire::HolderState::Unspecified => {}
            }
        }
        Some(holders)
    }

    /// Returns whether no node holds the image or might hold it.
    pub(crate) fn is_empty(&self) -> bool {
        self.addrs.is_empty() && self.down.is_empty() && self.unheard.is_empty()
    }

    /// Returns a message that explains why no node can serve the image.
    pub(crate) fn reason(&self) -> String {
        let are = |names: &[String]| if names.len() == 1 { "is" } else { "are" };
        let listed = |names: &[String]| names.join(", ");
        match (&*self.down, &*self.unheard) {
            ([], []) => {
                "no node of the cluster holds it; add it again with: skep image load, or skep image import"
                    .to_owned()
            }
            ([], names) => format!(
                "no node that is up holds it; {}, which {} down, may hold it",
                listed(names),
                are(names)
            ),
            (names, _) => format!(
                "it is held only by {}, which {} down",
                listed(names),
                are(names)
            ),
        }
    }
}

#[cfg(test)]
mod tests;
