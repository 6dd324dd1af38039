//! The standby process starts with the first task, and does not wait for a heartbeat to learn what it needs for new tasks.

use futures_util::FutureExt;
use skep_netd::standby::Feed;
use skep_proto::view::EndpointState;

use crate::world::*;

fn is_outdated(feed: &Feed) -> bool {
    feed.until_outdated().now_or_never().is_some()
}

#[test]
fn the_feed_starts_with_the_first_task_and_is_outdated_only_by_a_new_node_network_or_backend() {
    run(|place| async {
        let mut world = World::of(2, place).await;
        let second_node = world.view.nodes.pop().unwrap();
        let second_daemon = world.nodes.pop().unwrap();
        world.add_network(NET, 1, false);
        world.add_endpoint(NET, 2, WEB, 0);
        world.apply().await;

        let mut first_task = world.nodes[0].netd.standby_feed();
        assert!((&mut first_task).now_or_never().is_none());
        world.attach(2, &[]).await;
        let mut feed = first_task.now_or_never().unwrap().unwrap();
        feed.next_lines().unwrap();

        world.add_endpoint(NET, 3, WEB, 0);
        world.set_state(3, EndpointState::Draining);
        world.apply().await;
        assert!(!is_outdated(&feed));

        world.add_endpoint(NET, 4, WEB, 0);
        world.apply().await;
        assert!(is_outdated(&feed));
        let urgent = String::from_utf8(feed.urgent_lines().unwrap()).unwrap();
        assert!(
            urgent.contains("Beacons") && !urgent.contains("Names"),
            "{urgent}"
        );
        assert!(!is_outdated(&feed));
        assert!(feed.next_lines().unwrap().starts_with(b"{\"Names\""));

        world.view.nodes.push(second_node);
        world.apply().await;
        assert!(is_outdated(&feed));
        let lines = String::from_utf8(feed.next_lines().unwrap()).unwrap();
        assert!(
            lines.contains(&second_daemon.address.to_string()),
            "{lines}"
        );
        assert!(!is_outdated(&feed));

        world.add_network(INGRESS, 0, true);
        world.apply().await;
        assert!(is_outdated(&feed));
    });
}

#[test]
fn waiting_for_the_first_task_ends_when_netd_is_closed() {
    run(|place| async {
        let mut world = World::of(1, place).await;
        let first_task = world.nodes[0].netd.standby_feed();
        world.nodes.clear();
        assert!(first_task.await.is_none());
    });
}

#[test]
fn the_first_lines_of_a_restarted_daemon_name_its_peers() {
    run(|place| async {
        let mut world = World::of(2, place).await;
        world.add_network(NET, 1, false);
        world.add_endpoint(NET, 2, WEB, 0);
        world.apply().await;
        world.attach(2, &[]).await;
        world.restart(0).await;

        // A standalone container may ask for the empty view before the cluster's has arrived.
        assert!(world.nodes[0].netd.serve_without_view().await.is_empty());

        let first_task = world.nodes[0].netd.standby_feed();
        let first_lines = async { first_task.await.unwrap().next_lines().unwrap() };
        let (lines, ()) = tokio::join!(first_lines, world.take_up(0));
        let lines = String::from_utf8(lines).unwrap();
        let peer = world.nodes[1].address.to_string();
        assert!(lines.contains(&peer), "{lines}");
    });
}
