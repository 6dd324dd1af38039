//! The real decisions, with a provider and a hook that do at once what they are asked.

use skep_proto::ids::RequestId;

use super::*;
use crate::decision::CallId;
use crate::maintenance::requests::{self, TurnRequest};
use crate::plan::routes::dns::ADDRESS_LABEL;
use crate::problems::tests::world::{World, spec};
use crate::routes::{ProxyReport, ProxyReports, Settings};
use crate::state::{Stop, TurnPhase};

const RECORDS: [(&str, &str); 3] = [
    ("dns-provider", "exec"),
    ("dns-domain", "example.com"),
    ("dns-records", "on"),
];
const FLOATING: [(&str, &str); 2] = [
    ("floating-address", "192.0.2.99"),
    ("floating-hook", "/hook"),
];

struct Site {
    world: World,
    /// The last byte of each address at the provider.
    records: Vec<u8>,
    /// Their TTL.
    ttl: Duration,
    ignores_ttl: bool,
    /// The leader is lost between its next change and the end of that call.
    loses_leader: bool,
    holder: Option<u128>,
    released: BTreeSet<String>,
    is_provider_down: bool,
    is_hook_stuck: bool,
}

impl Site {
    fn new(settings: &[(&str, &str)]) -> Self {
        let mut world = World::new();
        let mut reports = ProxyReports::default();
        for number in 1..=3 {
            world.edit_node(number, |node| {
                node.spec
                    .labels
                    .insert(ADDRESS_LABEL.into(), format!("192.0.2.{number}"));
            });
            world.turn(number, NodeState::Up);
            let report = ProxyReport {
                listens: true,
                index: u64::MAX,
                ..ProxyReport::default()
            };
            reports.nodes.insert(NodeId::new(number), Arc::new(report));
        }
        world.proxies = Some(reports);
        let texts = settings
            .iter()
            .map(|(name, text)| ((*name).into(), (*text).into()));
        world.change(
            world
                .state
                .put_route_settings(Settings::default().with(&texts.collect()).unwrap()),
        );
        let mut shop = spec("shop", "works");
        shop.mode = skep_proto::spec::Mode::Replicated { replicas: 0 };
        shop.labels.insert(
            "skep.route".into(),
            "http://shop.example.com,port=80".into(),
        );
        world.create(shop);

        let mut site = Self {
            world,
            records: Vec::new(),
            ttl: Duration::ZERO,
            ignores_ttl: false,
            loses_leader: false,
            holder: None,
            released: BTreeSet::new(),
            is_provider_down: false,
            is_hook_stuck: false,
        };
        site.run(40);
        site
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.world.tick();
            for (id, call) in self.world.calls.clone() {
                let output = match call {
                    Call::SyncRecords(_, target) => self.compare(&target),
                    Call::MoveAddress { holder, .. } if !self.is_hook_stuck => {
                        self.holder = Some(holder.bits());
                        Output::PhaseDone
                    }
                    _ => continue,
                };
                if self.loses_leader && matches!(output, Output::Records(_)) {
                    self.loses_leader = false;
                    self.world.elect();
                    break;
                }
                self.world.calls.remove(&id);
                self.world
                    .decider
                    .call_ended(&id, Ok(output), self.world.facts.now);
            }
        }
    }

    fn compare(&mut self, target: &RecordTarget) -> Output {
        if self.is_provider_down {
            return Output::Records(RecordReport {
                error: Some("down".into()),
                ..RecordReport::default()
            });
        }
        let published = self.world.state.published();
        let mut unknown = self.ttls();
        unknown.retain(|address, ttl| {
            target.concerns(*address) && !published.knows_ttl(*address, *ttl)
        });
        if !unknown.is_empty() {
            return Output::UnknownTtls(target.names.clone(), unknown);
        }

        let last = |address: &IpAddr| address.to_string()["192.0.2.".len()..].parse().unwrap();
        self.records = target.addresses.iter().map(last).collect();
        if !self.ignores_ttl {
            self.ttl = self.world.state.route_settings().dns.ttl();
        }
        self.released.extend(target.released.iter().cloned());
        let names = target.names.iter().cloned();
        Output::Records(RecordReport {
            owners: names.map(|name| (name, RecordOwner::Cluster)).collect(),
            ttls: self.ttls(),
            error: None,
        })
    }

    fn ttls(&self) -> Ttls {
        let entry = |last: &u8| (IpAddr::from([192, 0, 2, *last]), self.ttl);
        self.records.iter().map(entry).collect()
    }

    fn configure(&mut self, changes: &[(&str, &str)]) {
        let texts = changes
            .iter()
            .map(|(name, text)| ((*name).into(), (*text).into()));
        let settings = Settings::clone(self.world.state.route_settings()).with(&texts.collect());
        self.world
            .change(self.world.state.put_route_settings(settings.unwrap()));
    }

    /// Gives the cluster a name whose records have these addresses, and a TTL of 400 s.
    fn hand_over(&mut self, records: &[u8]) {
        (self.records, self.ttl) = (records.to_vec(), Duration::from_secs(400));
        self.configure(&RECORDS);
    }

    fn turn(&mut self, number: u128, state: NodeState, seconds: u64) {
        self.world.turn(number, state);
        self.run(seconds);
    }

    fn request_reboot(&mut self) {
        let request = TurnRequest {
            id: RequestId::new(1),
            node: NodeId::new(1),
            stop: Stop::Reboot,
            force: false,
            timeout: Duration::from_secs(900),
            with_image_volumes: BTreeSet::new(),
        };
        let queued = requests::queue(&self.world.state, request, self.world.facts.now);
        self.world.change(queued.unwrap());
    }

    fn may_reboot(&self) -> bool {
        self.world.state.turn(NodeId::new(1)).unwrap().phase == TurnPhase::Ready
    }
}

#[test]
fn a_lost_node_leaves_the_records_at_once_and_returns_later_each_time() {
    let mut site = Site::new(&RECORDS);
    assert_eq!(site.records, [1, 2, 3]);
    for wait in [30, 60, 120] {
        site.turn(2, NodeState::Down, 3);
        assert_eq!(site.records, [1, 3]);
        site.turn(2, NodeState::Up, wait - 2);
        assert_eq!(site.records, [1, 3], "{wait}");
        site.run(6);
        assert_eq!(site.records, [1, 2, 3], "{wait}");
    }
}

#[test]
fn the_last_address_stays_until_any_node_serves() {
    let mut site = Site::new(&RECORDS);
    for number in 1..=3 {
        site.turn(number, NodeState::Down, 3);
    }
    assert_eq!(site.records, [3]);
    let shown = crate::plan::routes::dns::describe(&site.world.state, "shop.example.com");
    assert_eq!(shown, "192.0.2.3 (node-3)");
    site.turn(1, NodeState::Up, 3);
    assert_eq!(site.records, [1]);
}

#[test]
fn a_node_without_ipv4_does_not_replace_the_last_ipv4_address() {
    let mut site = Site::new(&[]);
    site.world.edit_node(2, |node| {
        node.spec
            .labels
            .insert(ADDRESS_LABEL.into(), "2001:db8::2".into());
    });
    let node = |number| site.world.state.node(NodeId::new(number)).unwrap();
    let old = [("192.0.2.1".parse().unwrap(), NodeId::new(1))].into();
    let chosen = choose_addresses(
        &old,
        &vec![(node(1), Fitness::Unfit), (node(2), Fitness::Steady)],
    );
    assert_eq!(
        Vec::from_iter(chosen.keys().map(ToString::to_string)),
        ["192.0.2.1", "2001:db8::2"]
    );
}

#[test]
fn a_new_leader_without_reports_removes_only_the_lost_node() {
    let mut site = Site::new(&RECORDS);
    site.world.elect();
    site.world.proxies = None;
    site.turn(1, NodeState::Down, 3);
    assert_eq!(site.records, [2, 3]);
}

#[test]
fn a_reboot_waits_for_the_provider_and_then_for_the_ttl() {
    let mut site = Site::new(&RECORDS);
    site.is_provider_down = true;
    site.request_reboot();
    site.run(100);
    assert!(!site.may_reboot());

    site.is_provider_down = false;
    site.world.elect();
    site.run(3);
    assert_eq!(site.records, [2, 3]);
    site.world.elect();
    site.run(58);
    assert!(!site.may_reboot());
    site.run(10);
    assert!(site.may_reboot());
}

#[test]
fn a_reboot_waits_for_the_longest_ttl_that_its_address_has_had() {
    type Case = (&'static str, fn(&mut Site), u64);
    let cases: [Case; 8] = [
        ("no change", |_| {}, 70),
        ("a handover", |site| site.hand_over(&[1]), 400),
        ("a handover of other nodes", |site| site.hand_over(&[2]), 70),
        (
            "a handover whose leader is lost",
            |site| {
                site.hand_over(&[1]);
                site.loses_leader = true;
            },
            400,
        ),
        (
            "a script that ignores the TTL",
            |site| {
                site.hand_over(&[2]);
                site.ignores_ttl = true;
            },
            410,
        ),
        (
            "a lowered TTL",
            |site| {
                site.configure(&[("dns-ttl", "300")]);
                site.run(5);
                site.configure(&[("dns-ttl", "5")]);
            },
            300,
        ),
        (
            "a TTL that is lowered while the node is withdrawn",
            |site| {
                site.configure(&[("dns-ttl", "300")]);
                site.run(5);
                site.turn(1, NodeState::Down, 3);
                site.configure(&[("dns-ttl", "5")]);
                site.world.turn(1, NodeState::Up);
            },
            297,
        ),
        (
            "a new floating address",
            |site| site.configure(&FLOATING),
            60,
        ),
    ];
    for (name, cause, seconds) in cases {
        let mut site = Site::new(&RECORDS);
        cause(&mut site);
        site.run(10);
        site.world.elect();
        site.request_reboot();
        site.run(seconds - 10);
        assert!(!site.may_reboot(), "{name}");
        site.run(15);
        assert!(site.may_reboot(), "{name}");
        let state = &site.world.state;
        assert_eq!(state.reloaded().published(), state.published(), "{name}");
    }
}

#[test]
fn a_handover_during_a_turn_lengthens_its_wait() {
    let mut site = Site::new(&RECORDS);
    site.request_reboot();
    site.run(30);
    site.hand_over(&[1]);
    site.run(400);
    assert!(!site.may_reboot());
    site.run(15);
    assert!(site.may_reboot());
}

#[test]
fn the_only_node_with_an_address_reboots_without_a_wait() {
    let mut site = Site::new(&RECORDS);
    for number in [2, 3] {
        site.world
            .edit_node(number, |node| node.spec.labels.clear());
    }
    site.request_reboot();
    site.run(5);
    assert!(site.may_reboot());
    assert_eq!(site.records, [1]);
}

#[test]
fn a_floating_address_leaves_a_node_that_stops_and_does_not_return() {
    let mut site = Site::new(&[&RECORDS[..], &FLOATING].concat());
    assert_eq!((site.holder, &*site.records), (Some(1), &[99][..]));
    // The records had the addresses of the nodes until the hook succeeded.
    site.run(30);
    site.request_reboot();
    site.run(10);
    assert!(site.may_reboot());
    assert_eq!(site.holder, Some(2));

    site.turn(2, NodeState::Down, 3);
    assert_eq!(site.holder, Some(3));
    site.turn(2, NodeState::Up, 120);
    assert_eq!(site.holder, Some(3));
}

#[test]
fn the_records_get_a_floating_address_only_once_it_has_moved() {
    let mut site = Site::new(&RECORDS);
    site.is_hook_stuck = true;
    site.configure(&FLOATING);
    site.turn(2, NodeState::Down, 10);
    assert_eq!(site.records, [1, 3]);
    site.is_hook_stuck = false;
    site.run(5);
    assert_eq!(site.records, [99]);
}

#[test]
fn a_restored_cluster_changes_nothing() {
    let mut site = Site::new(&[&RECORDS[..], &FLOATING].concat());
    site.world.change(site.world.state.pause_dns().unwrap());
    site.world.elect();
    (site.holder, site.records) = (None, Vec::new());
    site.turn(1, NodeState::Down, 120);
    assert_eq!((site.holder, site.records.len()), (None, 0));
    assert!(site.world.names().contains(&"dns-paused"));
}

#[test]
fn the_records_of_a_removed_route_follow_the_cluster_for_an_hour() {
    let mut site = Site::new(&RECORDS);
    site.world.update("shop", |spec| spec.labels.clear());
    site.turn(2, NodeState::Down, 3590);
    assert_eq!((&*site.records, site.released.len()), (&[1, 3][..], 0));
    site.run(20);
    assert_eq!(Vec::from_iter(&site.released), ["shop.example.com"]);
    assert!(site.world.state.published().names.is_empty());
}

#[test]
fn a_name_at_a_down_node_is_a_problem_without_any_setting() {
    let mut site = Site::new(&[]);
    site.turn(2, NodeState::Down, 1);
    let lookup = CallId::ResolveHosts(Duration::from_secs(10));
    assert!(site.world.calls.contains_key(&lookup));
    site.world.edit_node(2, |node| {
        let label = skep_proto::node::ADDRESSES_LABEL.to_owned();
        node.description.labels.insert(label, "2001:db8::2".into());
    });
    for (address, is_problem) in [
        ("192.0.2.1", false),
        ("192.0.2.2", true),
        ("2001:db8::2", true),
    ] {
        let resolved = [(address.parse().unwrap(), vec!["shop.example.com".into()])];
        site.world.facts.dns.resolved = Arc::new(resolved.into());
        site.run(1);
        assert_eq!(
            site.world.names().contains(&"name-at-down-node"),
            is_problem
        );
    }
}
