//! Counts what a large service costs, and checks the maps and conntrack deletions of its clients.

use std::ops::Range;

use proptest::prelude::*;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::view::EndpointState::{Draining, Live, Starting};
use skep_proto::view::{EndpointView, NetworkView, NodeView, ServiceView};

use super::*;
use crate::names::{Ns, task_ns};
use crate::nft::{Datum, Edit};
use crate::{Changes, Config, FakeKernel, Netd};

const ME: NodeId = NodeId::new(1);
const NET: NetworkId = NetworkId::new(2);
const WEB: ServiceId = ServiceId::new(3);
const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

fn address(task: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(VIP.to_bits() + 1 + task)
}

fn ns(task: u32) -> Ns {
    task_ns(&TaskId::new(task.into()).to_string())
}

struct Node {
    netd: Netd<FakeKernel>,
    backends: BTreeMap<u32, EndpointState>,
    _records: tempfile::TempDir,
}

impl Node {
    async fn new() -> Self {
        let records = tempfile::tempdir().unwrap();
        let netd = Netd::open(
            Arc::new(FakeKernel::new()),
            Config::new(records.path().into()),
        );
        Self {
            netd: netd.await.unwrap(),
            backends: BTreeMap::new(),
            _records: records,
        }
    }

    /// Applies a view in which these backends have a new state, or are gone.
    async fn set(&mut self, tasks: Range<u32>, state: Option<EndpointState>) {
        self.backends.retain(|task, _| !tasks.contains(task));
        self.backends
            .extend(tasks.filter_map(|task| Some((task, state?))));
        let endpoints = self.backends.iter().map(|(&task, &state)| EndpointView {
            task: TaskId::new(task.into()),
            service: WEB,
            name: format!("web.{task}"),
            address: address(task),
            node: NodeId::new(9),
            state,
            hostname: None,
            targets: Vec::new(),
        });
        let service = ServiceView {
            id: WEB,
            name: "web".to_owned(),
            aliases: Vec::new(),
            vip: Some(VIP),
            stack: String::new(),
            reserved_names: Vec::new(),
        };
        let network = NetworkView {
            id: NET,
            name: "front".to_owned(),
            revision: 1,
            vni: 4096,
            subnet: "10.0.0.0/16".parse().unwrap(),
            gateway: Ipv4Addr::new(10, 0, 0, 1),
            mtu: 1450,
            internal: true,
            ingress: false,
            encrypted: false,
            endpoints: endpoints.collect(),
            services: vec![service],
        };
        let node = NodeView {
            id: ME,
            address: [192, 0, 2, 1].into(),
            number: 1,
            ingress: None,
            keys: Vec::new(),
        };
        let view = View {
            nodes: vec![node],
            networks: vec![network],
            ..View::default()
        };
        let acks = self.netd.apply(ME, view.into()).await;
        assert!(acks.failures.is_empty(), "{acks:?}");
    }

    fn contact(&self, task: u32, backends: Range<u32>) {
        let contacts = &mut self.netd.kernel.trace.lock().contacts;
        contacts.insert(ns(task), backends.map(address).collect());
    }

    async fn attach(&self, tasks: Range<u32>) {
        for task in tasks {
            self.contact(task, 0..0);
            let attachments = [AssignedAttachment {
                network: NET,
                address: address(task),
                subnet: "10.0.0.0/16".parse().unwrap(),
                aliases: Vec::new(),
                ingress: false,
            }];
            self.netd
                .attach(
                    TaskId::new(task.into()),
                    None,
                    &attachments,
                    &[],
                    &Default::default(),
                )
                .await
                .unwrap();
        }
    }

    /// Returns the transactions, their edits and the conntrack requests since the last call.
    fn cost(&self) -> [usize; 3] {
        let mut trace = self.netd.kernel.trace.lock();
        [
            trace.transactions.len(),
            trace.transactions.drain(..).flatten().count(),
            trace.forgotten.drain(..).count(),
        ]
    }

    /// Returns the backends that a container's rules can pick.
    fn targets(&self, task: u32) -> BTreeSet<Ipv4Addr> {
        let [choices, slots] =
            ["choices", "targets"].map(|map| self.netd.kernel.elements(&ns(task), map));
        let Some(Datum::Goto(chain)) = choices.values().next() else {
            return BTreeSet::new();
        };
        let target = |place: u32| match &slots[&[VIP.octets(), place.to_ne_bytes()].concat()] {
            Datum::Bytes(bytes) => Ipv4Addr::from(*bytes.first_chunk::<4>().unwrap()),
            other => panic!("{other:?}"),
        };
        (0..chain.trim_start_matches("of").parse().unwrap())
            .map(target)
            .collect()
    }
}

#[tokio::test]
async fn a_replica_costs_the_same_in_a_service_of_any_size() {
    for size in [200, 1000] {
        let mut node = Node::new().await;
        node.set(0..size, Some(Starting)).await;
        for first in (0..size).step_by(50) {
            node.attach(first..first + 50).await;
            node.set(first..first + 50, Some(Live)).await;
        }
        let [transactions, edits, _] = node.cost().map(|it| it / size as usize);
        assert!(
            transactions <= 3 && edits <= 200,
            "{size}: {transactions}, {edits}"
        );

        node.set(size..size + 1, Some(Live)).await;
        assert_eq!(node.cost(), [0; 3], "one more beside {size}");
        let task = size / 2;
        node.set(task..task + 1, Some(Draining)).await;
        node.set(task..task + 1, None).await;
        let [transactions, _, scans] = node.cost();
        assert!(
            transactions.max(scans) <= 2 * SAMPLE_SIZE,
            "{size}: {transactions}, {scans}"
        );
    }
}

#[tokio::test]
async fn the_samples_of_many_clients_cover_a_grown_service_evenly() {
    let mut node = Node::new().await;
    node.set(0..70, Some(Live)).await;
    node.attach(1000..1200).await;
    node.set(70..140, Some(Live)).await;
    let mut clients = BTreeMap::new();
    for target in (1000..1200).flat_map(|task| node.targets(task)) {
        *clients.entry(target).or_insert(0) += 1;
    }
    assert_eq!(clients.len(), 140);
    assert!(
        clients.values().all(|it| (15..90).contains(it)),
        "{clients:?}"
    );
}

type Change = (u32, u32, Option<EndpointState>, bool);

async fn follow(changes: Vec<Change>) {
    const CLIENT: u32 = 1000;
    let (mut node, mut reached) = (Node::new().await, BTreeSet::new());
    node.set(0..0, None).await;
    node.attach(CLIENT..CLIENT + 1).await;
    for (first, count, state, uses) in changes {
        node.cost();
        node.set(first..first + count, state).await;
        node.contact(CLIENT, 0..if uses { 200 } else { 0 });
        node.netd
            .repair(Changes {
                all: true,
                ..Changes::default()
            })
            .await;

        let live = node.backends.iter().filter(|it| *it.1 == Live);
        let live: BTreeSet<_> = live.map(|it| address(*it.0)).collect();
        let targets = node.targets(CLIENT);
        assert!(targets.is_subset(&live) && targets.len() >= live.len().min(SAMPLE_SIZE));
        assert!(targets == live || (!uses && node.backends.len() > MAX_UNSAMPLED));

        let trace = node.netd.kernel.trace.lock();
        assert!(
            !trace
                .transactions
                .iter()
                .flatten()
                .any(|it| matches!(it, Edit::DropTable(_))),
            "a table was rewritten"
        );
        let existing: BTreeSet<_> = node.backends.keys().copied().map(address).collect();
        for filter in trace.forgotten.iter().flat_map(|it| &it.1) {
            let ConntrackFilter::Led { from, .. } = filter else {
                panic!("{filter:?}")
            };
            assert!(!existing.contains(from), "connections to {from} were cut");
            reached.remove(from);
        }
        assert!(
            reached.is_subset(&existing),
            "connections to a removed task stay"
        );
        reached.extend(targets);
    }
}

fn change() -> impl Strategy<Value = Change> {
    let states = vec![
        None,
        None,
        Some(Starting),
        Some(Live),
        Some(Live),
        Some(Draining),
    ];
    (
        0..70u32,
        1..70u32,
        prop::sample::select(states),
        prop::bool::weighted(0.1),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn a_client_has_live_backends_and_loses_only_dead_connections(changes in prop::collection::vec(change(), 20)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(follow(changes));
    }
}
