//! Patterns of cut links, and an in-memory network that follows them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;

use crate::raft::{Call, ChunkStream, Inbound, Lane, Target, Transport, TransportError};

/// The links that are cut among the managers 1 to `managers`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cuts {
    pub managers: u64,
    /// No request passes from the first manager to the second.
    blocked: BTreeSet<(u64, u64)>,
    /// Responses pass all the same, as through a stateful firewall.
    responses_pass: bool,
}

impl Cuts {
    /// Cuts, in both directions, each link for which `is_cut` holds.
    pub(super) fn between(managers: u64, is_cut: impl Fn(u64, u64) -> bool) -> Self {
        let blocked = directions(managers).filter(|(a, b)| is_cut(*a.min(b), *a.max(b)));
        Self {
            managers,
            blocked: blocked.collect(),
            responses_pass: false,
        }
    }

    /// Cuts each direction of each link at random.
    pub(super) fn one_way(managers: u64, rng: &mut StdRng) -> Self {
        let share = rng.random_range(0.2..0.6);
        let blocked = directions(managers).filter(|_| rng.random_bool(share));
        Self {
            managers,
            blocked: blocked.collect(),
            responses_pass: rng.random_bool(0.3),
        }
    }

    /// Returns every pattern of two-way cuts, up to a renaming of the managers other than 1.
    pub(super) fn all(managers: u64) -> BTreeSet<Self> {
        let links: Vec<_> = directions(managers).filter(|(a, b)| a < b).collect();
        let renamings = renamings(managers);
        let (mut seen, mut patterns) = (BTreeSet::new(), BTreeSet::new());
        for mask in 0..1_u32 << links.len() {
            let bit = |link| links.iter().position(|other| *other == link).unwrap();
            let cuts = Self::between(managers, |a, b| mask >> bit((a, b)) & 1 == 1);
            if seen.contains(&cuts) {
                continue;
            }
            for names in &renamings {
                let is_cut = |a, b| !cuts.connects(names[&a], names[&b]);
                seen.insert(Self::between(managers, is_cut));
            }
            patterns.insert(cuts);
        }
        patterns
    }

    fn connects(&self, a: u64, b: u64) -> bool {
        !self.blocked.contains(&(a, b)) && !self.blocked.contains(&(b, a))
    }

    /// Whether `manager` has working links to a majority, counting itself.
    pub(super) fn reaches_majority(&self, manager: u64) -> bool {
        let reached = (1..=self.managers).filter(|other| self.connects(manager, *other));
        reached.count() as u64 > self.managers / 2
    }

    /// Whether working links connect a majority. Of three managers that are connected, one reaches both others.
    pub(super) fn connects_majority(&self) -> bool {
        (1..=self.managers).any(|manager| self.reaches_majority(manager))
    }
}

/// Lists the links that work: `1-2` in both directions, and `1>2` in one.
impl fmt::Debug for Cuts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} managers with links", self.managers)?;
        for (a, b) in directions(self.managers).filter(|link| !self.blocked.contains(link)) {
            if !self.connects(a, b) {
                write!(f, " {a}>{b}")?;
            } else if a < b {
                write!(f, " {a}-{b}")?;
            }
        }
        if self.responses_pass {
            write!(f, " and all responses")?;
        }
        Ok(())
    }
}

fn directions(managers: u64) -> impl Iterator<Item = (u64, u64)> {
    let pairs = (1..=managers).flat_map(move |a| (1..=managers).map(move |b| (a, b)));
    pairs.filter(|(a, b)| a != b)
}

/// Returns the permutations of the managers that leave 1 in place.
fn renamings(managers: u64) -> Vec<BTreeMap<u64, u64>> {
    let mut orders = vec![vec![1]];
    for manager in 2..=managers {
        let mut longer = Vec::new();
        for order in orders {
            for at in 1..=order.len() {
                longer.push([&order[..at], &[manager], &order[at..]].concat());
            }
        }
        orders = longer;
    }
    let numbered = |order: Vec<u64>| (1..).zip(order).collect();
    orders.into_iter().map(numbered).collect()
}

/// The network. As with TCP, a message waits at a cut link until the link returns or the sender gives up.
pub(super) struct Network {
    pub cuts: watch::Sender<Cuts>,
    pub inbound: Mutex<BTreeMap<u64, Arc<dyn Inbound>>>,
    rng: Mutex<StdRng>,
}

impl Network {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        Arc::new(Self {
            cuts: watch::Sender::default(),
            inbound: Mutex::default(),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
        })
    }

    async fn travel(&self, passes: impl FnMut(&Cuts) -> bool) {
        let latency = Duration::from_millis(self.rng.lock().random_range(1..5));
        tokio::time::sleep(latency).await;
        self.cuts.subscribe().wait_for(passes).await.unwrap();
    }
}

type Response = BoxFuture<'static, Result<Bytes, TransportError>>;

/// One manager's access to the network.
pub(super) struct Port {
    pub network: Arc<Network>,
    pub from: u64,
}

impl Port {
    fn exchange(
        &self,
        to: u64,
        within: Duration,
        handle: impl FnOnce(&dyn Inbound) -> Response + Send + 'static,
    ) -> Response {
        let (network, from) = (self.network.clone(), self.from);
        let exchange = async move {
            let request_passes = |cuts: &Cuts| !cuts.blocked.contains(&(from, to));
            network.travel(request_passes).await;
            let inbound = network.inbound.lock().get(&to).cloned();
            let inbound = inbound.ok_or(TransportError::Unreachable("it has stopped".into()))?;
            let response = handle(&*inbound).await;
            let passes = |cuts: &Cuts| cuts.responses_pass || !cuts.blocked.contains(&(to, from));
            network.travel(passes).await;
            response
        };
        Box::pin(async move {
            let response = tokio::time::timeout(within, exchange).await;
            response.unwrap_or(Err(TransportError::Late(within)))
        })
    }
}

impl Transport for Port {
    fn call(&self, to: &Target, _: Lane, call: Call, body: Bytes, within: Duration) -> Response {
        let to = to.id;
        self.exchange(to, within, move |inbound| inbound.answer(to, call, body))
    }

    fn send_snapshot(
        &self,
        to: &Target,
        head: Bytes,
        pieces: ChunkStream,
        within: Duration,
    ) -> Response {
        let to = to.id;
        self.exchange(to, within, move |inbound| inbound.install(to, head, pieces))
    }
}
