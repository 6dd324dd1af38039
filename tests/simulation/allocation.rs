//! Allocation of numbers, ports, subnets and addresses; the most recently allocated value is reused last.

use skep_harness::builders;
use skep_manager::plan::{Ids, NetworkError, new_network};
use skep_manager::state::Change;
use skep_manager::testing::why;
use skep_proto::ids::NetworkId;
use skep_proto::network::NetworkSpec;
use skep_proto::service::Service;
use skep_proto::spec::{PublishMode, ServiceSpec};
use skep_proto::time::{ClusterTime, WallTime};

use crate::fixture::{Bench, NET, OTHER, attached, edited, other, plain, running, two};

fn ports(service: &Service) -> Vec<(u16, u16)> {
    service
        .ports
        .iter()
        .map(|it| (it.target, it.published))
        .collect()
}

/// Each target is published there, or where a manager chooses.
fn publishing(wanted: &[(u16, Option<u16>)]) -> impl Fn(&mut ServiceSpec) {
    move |spec| {
        spec.ports.clear();
        for (target, number) in wanted {
            let mut port = builders::publish(*number, PublishMode::Ingress);
            port.target = *target;
            spec.ports.push(port);
        }
    }
}

#[test]
fn a_chosen_port_is_free_and_stays_with_its_target() {
    let mut bench = running(
        1,
        0,
        publishing(&[
            (80, None),
            (80, None),
            (81, Some(30_000)),
            (82, None),
            (83, Some(83)),
        ]),
    );
    assert_eq!(
        ports(&bench.service()),
        [
            (80, 30_001),
            (80, 30_002),
            (81, 30_000),
            (82, 30_003),
            (83, 83)
        ]
    );
    bench.put(other(0, publishing(&[(80, None)])));
    assert!(bench.state.lacking().eq([OTHER]));
    bench.settle();
    assert_eq!(ports(bench.state.service(OTHER).unwrap()), [(80, 30_004)]);
    bench.change(publishing(&[(82, None), (83, None)]));
    assert_eq!(ports(&bench.service()), [(82, 30_003), (83, 30_000)]);
}

#[test]
fn node_numbers_continue_after_the_highest() {
    let mut bench = running(3, 0, plain);
    bench.refuses(
        Change::PutNode(edited(&bench.node(1), |it| it.number = 2)),
        "node number 2 is already in use",
    );
    bench.remove_node(2);
    bench.remove_node(3);
    assert_eq!(bench.state.node_numbered(3), None);
    bench.label(1, "a", "b");
    bench.join(builders::up_node(9));
    bench.settle();
    assert_eq!(bench.node(9).number, 4);
}

#[test]
fn a_released_address_is_not_reused_at_once() {
    let mut bench = running(1, 0, attached);
    assert_eq!(
        bench.state.network(NET).unwrap().last_given,
        bench.service().vips[&NET]
    );
    let mut given = Vec::new();
    for replicas in [1, 0, 1] {
        bench.scale(replicas);
        bench.converge();
        bench.acknowledge();
        bench.converge();
        given.extend(
            bench
                .tasks(|_| true)
                .iter()
                .map(|it| it.attachments[0].address.to_string()),
        );
    }
    assert_eq!(given, ["10.0.0.3", "10.0.0.4"]);
}

#[test]
fn a_task_without_an_address_reports_the_network() {
    let mut bench = two();
    bench.small_network();
    let mut task = builders::task_spec();
    task.networks = vec![builders::on(NET), builders::on(NET)];
    bench.create(3, task);
    bench.settle();
    assert_eq!(bench.state.addresses(NET).count(), 5);
    let waits = bench.tasks(|it| it.node.is_none()).remove(0);
    let explanation = why(&bench.state, &waits, ClusterTime::ZERO).reason;
    assert_eq!(
        explanation,
        "it has no address yet: no free address on network \"front\""
    );
}

#[test]
fn a_released_range_is_not_reused_at_once_and_a_used_one_is_refused() {
    let mut bench = two();
    for expected in ["10.0.0.0/24", "10.0.1.0/24", "10.0.2.0/24"] {
        bench.network();
        let subnet = bench.state.network(NET).unwrap().subnet;
        assert_eq!(subnet.to_string(), expected);
        let same = NetworkSpec {
            subnet: Some(subnet),
            ..builders::network_spec("back")
        };
        let refused = new_network(&bench.state, NetworkId::new(9), same, WallTime::default());
        assert!(matches!(refused, Err(NetworkError::Overlaps { .. })));
        bench.put(bench.no_network());
    }
}

#[test]
fn the_ingress_subnet_avoids_node_addresses_and_routes() {
    for (address, routes, expected) in [
        ("192.168.0.1", &[][..], "10.0.0.0/20"),
        ("10.0.200.1", &[], "10.1.0.0/20"),
        ("192.168.0.1", &["10.0.0.0/8"], "10.0.0.0/20"),
        (
            "192.168.0.1",
            &["10.0.0.0/8", "10.0.0.2/32"],
            "10.0.16.0/20",
        ),
    ] {
        let mut node = builders::up_node(1);
        node.address = address.parse().unwrap();
        node.description.routes = routes.iter().map(|it| it.parse().unwrap()).collect();
        let mut bench = Bench::new(vec![node]);
        bench.edit_cluster(|it| it.spec.pool = "10.0.0.0/15".parse().unwrap());
        bench.settle();
        assert_eq!(
            bench.state.ingress().unwrap().subnet.to_string(),
            expected,
            "{address} {routes:?}"
        );
    }
}

#[test]
fn ids_are_mixed_with_splitmix64() {
    // The lower half comes to 0, and the upper one is that generator's first number for the seed 0.
    let seed = 0xd1b5_4a32_d192_ed03_u64.wrapping_neg();
    assert_eq!(
        Ids::new(seed.into()).next_bits(),
        0xe220_a839_7b1d_cdaf << 64
    );
}

#[test]
fn a_further_pool_is_used_when_the_first_is_routed() {
    let mut bench = two();
    bench.edit_node(2, |node| {
        node.description.routes = vec!["10.0.0.0/8".parse().unwrap()]
    });
    let create = |bench: &Bench| {
        new_network(
            &bench.state,
            NET,
            builders::network_spec("back"),
            WallTime::default(),
        )
    };
    assert!(matches!(
        create(&bench),
        Err(NetworkError::PoolEmpty { .. })
    ));
    bench.edit_cluster(|it| it.spec.extra_pools = vec!["172.28.0.0/16".parse().unwrap()]);
    assert_eq!(create(&bench).unwrap().subnet.to_string(), "172.28.0.0/24");
}
