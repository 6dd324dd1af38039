use skep_proto::view::EndpointView;

use super::*;
use crate::peers::beacon::Beacons;

const NET: NetworkId = NetworkId::new(1);
const WEB: u128 = 1;
const VPN: u128 = 2;

fn node(number: u16) -> NodeView {
    NodeView {
        id: NodeId::new(number.into()),
        address: Ipv4Addr::LOCALHOST.into(),
        number,
        ingress: None,
        keys: Vec::new(),
    }
}

fn address(task: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x0a00_0000 + task)
}

/// A network with a client on node 1, and these tasks, each with its service and node.
fn network(tasks: &[(u32, u128, u16)]) -> NetworkView {
    let endpoint = |&(task, service, number): &(u32, u128, u16)| EndpointView {
        task: TaskId::new(task.into()),
        service: ServiceId::new(service),
        name: String::new(),
        address: address(task),
        node: node(number).id,
        state: EndpointState::Live,
        hostname: None,
        targets: Vec::new(),
    };
    NetworkView {
        id: NET,
        name: "front".to_owned(),
        revision: 1,
        vni: 4096,
        subnet: "10.0.0.0/8".parse().unwrap(),
        gateway: address(1),
        mtu: 1450,
        internal: false,
        ingress: false,
        encrypted: false,
        endpoints: [(9999, 9, 1)].iter().chain(tasks).map(endpoint).collect(),
        services: Vec::new(),
    }
}

/// The monitor of node 1, and the replies that are on their way.
#[derive(Default)]
struct Bench {
    monitor: Monitor,
    millis: u128,
    round_trip: u128,
    replies: Vec<(u128, Request)>,
    sent: usize,
    is_quiet: bool,
}

impl Bench {
    fn of(tasks: &[(u32, u128, u16)]) -> Self {
        let mut bench = Self::default();
        bench.set(vec![network(tasks)]);
        bench
    }

    fn set(&mut self, networks: Vec<NetworkView>) {
        let view = View {
            networks,
            ..View::default()
        };
        self.monitor.set_view(&view, &node(1), |_| true);
    }

    /// Runs while the tasks in `silent` do not answer. Returns each change of the unreachable nodes, with its time.
    fn run(&mut self, millis: u128, silent: &[u32]) -> Vec<(u128, Vec<u128>)> {
        let (start, mut changes) = (self.millis, Vec::new());
        let mut before = self.monitor.unreachable();
        while self.millis < start + millis {
            let now = self.millis;
            for (_, request) in self.replies.extract_if(.., |(at, _)| *at <= now) {
                self.monitor.note_reply(request.network, request.echo);
            }
            self.monitor.check_traffic(|| self.is_quiet);
            let (requests, pause) = self.monitor.step();
            self.sent += requests.len();
            let answered = requests
                .into_iter()
                .filter(|it| silent.iter().all(|task| address(*task) != it.echo.target));
            self.replies
                .extend(answered.map(|it| (now + self.round_trip, it)));
            let after = self.monitor.unreachable();
            if after != before {
                changes.push((now - start, after.iter().map(|it| it.node.bits()).collect()));
            }
            before = after;
            self.millis += pause.as_millis();
        }
        changes
    }
}

#[test]
fn a_lost_peer_is_excluded_quickly_and_returns_slowly() {
    let mut bench = Bench::of(&[(2, WEB, 2), (3, WEB, 3)]);
    // It fails right after it has answered.
    assert_eq!(bench.run(1050, &[]), []);
    assert_eq!(bench.run(4950, &[3]), [(400, vec![3])]);
    for _ in 0..5 {
        assert_eq!(bench.run(1500, &[]), [], "a flapping path stays excluded");
        assert_eq!(bench.run(1000, &[3]), []);
    }
    assert_eq!(bench.run(5000, &[]), [(2050, vec![])]);
}

#[test]
fn a_short_loss_and_an_exited_task_do_not_count() {
    let mut bench = Bench::of(&[(2, WEB, 2), (3, VPN, 2)]);
    bench.run(1000, &[]);
    assert_eq!(bench.run(150, &[2, 3]), []);
    assert_eq!(bench.run(2000, &[]), []);
    assert_eq!(bench.run(2000, &[2]), []);
    assert_eq!(bench.run(2000, &[3]), []);
}

#[test]
fn a_distant_peer_is_reachable() {
    for round_trip in [40, 120, 240, 300, 480] {
        let mut bench = Bench::of(&[(2, WEB, 2), (3, WEB, 3)]);
        bench.round_trip = round_trip;
        assert_eq!(bench.run(10_000, &[]), [], "{round_trip} ms");
        assert_eq!(bench.run(3000, &[3]).len(), 1, "{round_trip} ms");
    }
}

#[test]
fn a_peer_that_never_answered_counts_if_its_service_answers_elsewhere() {
    // Replies are read sooner while another peer is probed too.
    for (witness, returns_after) in [(1, 250), (2, 50)] {
        let mut bench = Bench::of(&[(2, WEB, witness), (3, WEB, 3)]);
        assert_eq!(bench.run(3000, &[3]), [(600, vec![3])]);
        assert_eq!(bench.run(1000, &[]), [(returns_after, vec![])]);
    }
    let mut bench = Bench::of(&[(3, WEB, 3)]);
    assert_eq!(bench.run(3000, &[3]), []);
    bench.set(vec![network(&[(2, WEB, 2), (3, WEB, 3)])]);
    assert_eq!(bench.run(3000, &[3]).len(), 1);
}

#[test]
fn peers_with_many_tasks_that_died_before_the_first_probe_are_excluded() {
    let tasks = Vec::from_iter((20..80).map(|it| (it, WEB, [3, 2, 1][it as usize / 20 - 1])));
    let mut bench = Bench::of(&tasks);
    bench.run(1000, &Vec::from_iter(20..60));
    assert_eq!(bench.monitor.unreachable().len(), 2);
}

#[test]
fn a_service_that_ignores_pings_makes_no_peer_unreachable() {
    let mut bench = Bench::of(&[(2, WEB, 2), (3, VPN, 2), (4, VPN, 3), (5, WEB, 3)]);
    assert_eq!(bench.run(3000, &[3, 4]), []);
    bench.set(vec![network(&[(2, WEB, 2), (3, VPN, 2), (4, VPN, 3)])]);
    assert_eq!(bench.run(10_000, &[3, 4]), []);
}

#[test]
fn the_only_task_of_a_service_is_reported_while_its_node_never_answers() {
    let mut bench = Bench::of(&[(2, WEB, 2), (3, VPN, 3)]);
    bench.run(2000, &[3]);
    assert_eq!(bench.monitor.silent_tasks(), [].into());
    bench.run(2000, &[3]);
    assert_eq!(bench.monitor.silent_tasks(), [TaskId::new(3)].into());

    // Its successor gets its own time to answer.
    bench.set(vec![network(&[(2, WEB, 2), (4, VPN, 3)])]);
    bench.run(1000, &[4]);
    assert_eq!(bench.monitor.silent_tasks(), [].into());
    bench.run(3000, &[4]);
    assert_eq!(bench.monitor.silent_tasks(), [TaskId::new(4)].into());

    bench.set(vec![network(&[(2, WEB, 2), (4, VPN, 3), (5, WEB, 3)])]);
    bench.run(5000, &[4]);
    assert_eq!(bench.monitor.silent_tasks(), [].into());
}

#[test]
fn an_encrypted_path_fails_by_itself() {
    let mut bench = Bench::default();
    let mut secret = network(&[(3, WEB, 2)]);
    (secret.id, secret.encrypted) = (NetworkId::new(2), true);
    bench.set(vec![network(&[(2, WEB, 2)]), secret]);
    bench.run(1000, &[]);
    bench.run(1000, &[3]);
    let lost = PeerPath {
        node: node(2).id,
        encrypted: true,
    };
    assert_eq!(bench.monitor.unreachable(), [lost].into());
}

#[test]
fn the_rate_of_probes_is_bounded() {
    for (peers, expected) in [(100u16, 400), (1280, 512)] {
        let tasks: Vec<_> = (2..peers + 2).map(|it| (it.into(), WEB, it)).collect();
        let mut bench = Bench::of(&tasks);
        // The first round also finds out whether the service answers pings.
        assert_eq!(bench.run(5000, &[]), []);
        bench.sent = 0;
        assert_eq!(bench.run(5000, &[]), []);
        assert_eq!(bench.sent, 5 * expected);
        let all: Vec<u32> = tasks.iter().map(|it| it.0).collect();
        bench.run(5000, &all);
        assert_eq!(bench.monitor.unreachable().len(), usize::from(peers));
        bench.sent = 0;
        bench.run(5000, &all);
        assert_eq!(bench.sent, 2 * 5 * expected);
    }
}

#[test]
fn a_node_with_only_draining_tasks_is_reached_again_but_never_unreachable() {
    let mut bench = Bench::of(&[(2, WEB, 2)]);
    bench.run(1000, &[]);
    let mut down = network(&[(2, WEB, 2)]);
    down.endpoints[1].state = EndpointState::Draining;
    bench.set(vec![down]);

    assert_eq!(bench.run(5000, &[2]), []);
    assert_eq!(bench.monitor.reachable(), [].into());
    assert_eq!(bench.run(3000, &[]), []);
    assert_eq!(bench.monitor.reachable(), [node(2).id].into());
}

#[test]
fn only_lasting_loss_makes_a_peer_lossy() {
    let mut bench = Bench::of(&[(2, WEB, 2), (3, WEB, 3)]);
    bench.run(2000, &[]);
    bench.run(20_000, &[2]);
    bench.run(5000, &[]);
    assert_eq!(bench.monitor.lossy(), [].into(), "an outage is no loss");

    for _ in 0..20 {
        bench.run(50, &[3]);
        bench.run(1450, &[]);
    }
    assert_eq!(bench.monitor.lossy(), [NodeId::new(3)].into());

    bench.round_trip = 400;
    bench.run(40_000, &[]);
    assert_eq!(bench.monitor.lossy(), [].into(), "a delay is no loss");
}

#[test]
fn beacons_name_the_backends_that_have_exited() {
    use crate::peers::beacon::{self, Beacon};

    let view = |tasks: &[(u32, u128, u16)]| View {
        nodes: vec![node(1), node(2)],
        networks: vec![network(tasks)],
        ..View::default()
    };
    let assigned = view(&[(2, WEB, 2), (3, WEB, 2)]);
    let said = |running: &View, exited: u128| {
        let frames =
            Beacons::of(&assigned, running, node(2).id).frames(&[TaskId::new(exited)].into());
        Vec::from_iter(
            frames
                .iter()
                .filter_map(|(_, frame)| beacon::read(Echo::of_reply(frame)?, &assigned)),
        )
    };

    let no_backend = 7;
    assert_eq!(said(&assigned, no_backend), [Beacon::AllRun(node(2).id)]);
    assert_eq!(said(&assigned, 3), [Beacon::Exited(TaskId::new(3))]);
    assert_eq!(
        said(&view(&[(3, WEB, 2)]), no_backend),
        [Beacon::Exited(TaskId::new(2))]
    );
}

#[test]
fn peers_take_turns_at_beacons_but_all_hear_of_an_exit() {
    let view = |first: u16| View {
        nodes: (1..50).map(node).collect(),
        networks: vec![network(&Vec::from_iter(
            (first..50).map(|peer| (peer.into(), WEB, peer)),
        ))],
        ..View::default()
    };
    let mut beacons = Beacons::of(&view(2), &view(2), node(2).id);
    let sent = Vec::from_iter((0..4).flat_map(|_| beacons.frames_in_turn()));
    assert_eq!(sent, beacons.frames(&[].into()));

    let mut notices = Beacons::of(&view(2), &view(3), node(2).id);
    assert_eq!(notices.frames_in_turn().len(), 16);
}

#[test]
fn a_node_that_cannot_learn_sends_only_exit_notices() {
    let view = View {
        nodes: (1..4).map(node).collect(),
        networks: vec![network(&[(2, WEB, 2), (3, WEB, 3)])],
        ..View::default()
    };
    let mut beacons = Beacons::of(&view, &view, node(2).id);
    beacons.are_withheld = true;
    assert!(beacons.frames(&[].into()).is_empty());
    assert!(!beacons.frames(&[TaskId::new(2)].into()).is_empty());
}

fn at_rest(peers: u16) -> Bench {
    let tasks = Vec::from_iter((2..peers + 2).map(|peer| (peer.into(), WEB, peer)));
    let mut bench = Bench::of(&tasks);
    bench.is_quiet = true;
    bench.run(1000, &[]);
    bench
}

#[test]
fn at_rest_the_rate_of_probes_is_that_of_five_nodes() {
    for peers in [4, 100] {
        let mut bench = at_rest(peers);
        bench.sent = 0;
        assert_eq!(bench.run(10_000, &[]), []);
        assert_eq!(bench.sent, 20);
        assert_eq!(bench.run(u128::from(peers) * 500 + 2500, &[3]).len(), 1);
    }
}

#[test]
fn traffic_or_a_question_ends_the_rest() {
    let mut bench = at_rest(100);
    bench.is_quiet = false;
    assert_eq!(bench.run(1000, &[90]), [(200, vec![90])]);

    let mut bench = at_rest(100);
    let asked = BTreeSet::from([80, 90].map(NodeId::new));
    assert!(bench.monitor.reachable().is_disjoint(&asked));
    bench.monitor.hasten(&asked);
    assert_eq!(bench.run(1000, &[90]), [(200, vec![90])]);
    assert!(bench.monitor.reachable().contains(&NodeId::new(80)));
}

#[test]
fn a_lost_path_ends_the_rest() {
    let all = Vec::from_iter(2..102);
    let changes = at_rest(100).run(5000, &all);
    assert_eq!(changes.last().unwrap().1.len(), all.len());
}

#[test]
fn first_peers_and_a_dead_peer_cost_a_quiet_node_one_probe_of_each_path() {
    let mut bench = Bench::of(&[]);
    bench.is_quiet = true;
    bench.run(250, &[]);
    let tasks = Vec::from_iter((2..102).map(|peer: u16| (peer.into(), WEB, peer)));
    bench.set(vec![network(&tasks)]);
    bench.run(10_000, &[]);
    // Each first probe has a witness.
    assert!(bench.sent < 250, "{}", bench.sent);

    bench.sent = 0;
    bench.monitor.hasten(&[NodeId::new(3)].into());
    assert_eq!(bench.run(5000, &[3]).len(), 1);
    assert!(bench.sent < 250, "{}", bench.sent);
}

#[test]
fn the_rest_returns_soon_after_a_lost_probe() {
    let mut bench = at_rest(100);
    bench.is_quiet = false;
    bench.run(4750, &[]);
    assert_eq!(bench.run(50, &[3]), []);
    bench.is_quiet = true;
    bench.run(10_000, &[]);

    bench.sent = 0;
    bench.run(10_000, &[]);
    assert_eq!(bench.sent, 20);
}

#[test]
fn dead_peers_cost_a_quiet_node_two_probes_a_second_each() {
    let mut bench = at_rest(100);
    bench.run(60_000, &[3, 4]);
    bench.sent = 0;
    bench.run(10_000, &[3, 4]);
    assert!(bench.sent <= 2 * 20 + 20, "{}", bench.sent);
    bench.run(3500, &[]);
    assert_eq!(bench.monitor.unreachable(), [].into());
}

#[test]
fn a_path_that_loses_large_packets_is_found_and_cleared() {
    for is_quiet in [false, true] {
        let mut bench = Bench::of(&[(2, WEB, 2), (3, WEB, 3)]);
        bench.is_quiet = is_quiet;
        let mut narrow_after_half_a_minute = |loses: u32| {
            let end = bench.millis + 30_000;
            while bench.millis < end {
                bench.run(1, &[]);
                let request = bench.monitor.full_request();
                if let Some(it) = request.filter(|it| it.echo.target != address(loses)) {
                    bench.monitor.note_full_reply(it.network, it.echo);
                }
            }
            Vec::from_iter(bench.monitor.narrow().iter().map(|node| node.bits()))
        };
        assert!(narrow_after_half_a_minute(0).is_empty());
        assert_eq!(narrow_after_half_a_minute(3), [3]);
        assert!(narrow_after_half_a_minute(0).is_empty());
    }
}
