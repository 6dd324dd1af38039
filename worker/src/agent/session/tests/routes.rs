//! Tests of a session that changes its route.

use super::*;

#[tokio::test]
async fn a_silent_session_moves_to_a_manager_that_reaches_the_leader() {
    let node = Node::new().await;
    let (mut one, mut two) = (Manager::new().await, Manager::new().await);
    let managers = [one.address, two.address];
    let _stop = start(&node, &managers[..1]);
    let (silent, _) = one.greet(&managers[..1]).await;
    let joined = wire::Managers {
        addresses: managers.map(Into::into).to_vec(),
        ..Default::default()
    };
    silent.send(ToWorker::Managers(joined)).await;
    silent
        .send(ToWorker::BeatAck(wire::BeatAck::default()))
        .await;
    // The session stays open, but the manager takes no other.
    one.sessions.close();
    two.greet(&managers).await;
}

#[tokio::test]
async fn a_silent_session_is_reopened_if_its_manager_responds_on_a_new_connection() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let managers = [manager.address];
    let _stop = start(&node, &managers);
    let (silent, _) = manager.greet(&managers).await;
    silent
        .send(ToWorker::BeatAck(wire::BeatAck::default()))
        .await;
    let (_session, hello) = manager.greet(&managers).await;
    assert_eq!(hello.version, VERSION);
}

#[tokio::test]
async fn a_refused_node_keeps_its_tasks() {
    // A manager that does not know the node, and one from before the node's cluster was restored.
    for (key, value) in [("skep-unknown", 1), (channel::REMOVED, 0)] {
        let node = busy().await;
        let (refusing, mut other) = (Manager::refusing(key, value).await, Manager::new().await);
        let (_stop, updates) = listen(&node, &[refusing.address, other.address]);
        // It is asked after the first has refused.
        let (_session, hello) = other.greet(&[]).await;
        assert_eq!(hello.held.unwrap().index, 5);
        assert_eq!((tasks(&node), updates.borrow().removed), (1, false));
    }
}
