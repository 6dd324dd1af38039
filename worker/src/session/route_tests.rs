//! Tests of a session that changes its route.

use super::*;

#[tokio::test]
async fn a_silent_session_moves_to_a_manager_that_reaches_the_leader() {
    let node = Node::new().await;
    let (mut one, mut two) = (Manager::new().await, Manager::new().await);
    let managers = [one.address, two.address];
    let _stop = start(&node, &managers[..1]);
    let (silent, _) = one.greet(&managers[..1]).await;
    let joined = v1::Managers {
        addresses: managers.map(Into::into).to_vec(),
        ..Default::default()
    };
    silent.send(ToWorker::Managers(joined)).await;
    silent.send(ToWorker::BeatAck(v1::BeatAck {})).await;
    // The session stays open, but the manager takes no other.
    one.sessions.close();
    two.greet(&managers).await;
}
