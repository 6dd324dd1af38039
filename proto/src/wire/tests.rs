//! Tests that values survive a round trip and that invalid messages are rejected with the field path.

use std::fmt::Debug;

use proptest::prelude::*;
use prost::Message;

use super::WireError;
use super::arbitrary::Generator;
use crate::assignment::{Assignment, Report};
use crate::cluster::Cluster;
use crate::difference::{Difference, difference};
use crate::file::File;
use crate::level::KNOWN;
use crate::network::Network;
use crate::node::Node;
use crate::service::Service;
use crate::task::Task;
use crate::wire;

fn round_trip<W, T>(value: &T)
where
    W: Message + Default + for<'a> From<&'a T>,
    T: TryFrom<W, Error = WireError> + PartialEq + Debug,
{
    let bytes = W::from(value).encode_to_vec();
    let message = W::decode(bytes.as_slice()).expect("it was encoded just now");
    assert_eq!(T::try_from(message).as_ref(), Ok(value));
}

proptest! {
    #[test]
    fn messages_round_trip(seed: u64) {
        let mut draw = Generator::new(seed);
        round_trip::<wire::Service, Service>(&draw.service());
        round_trip::<wire::Task, Task>(&draw.task());
        round_trip::<wire::Node, Node>(&draw.node());
        round_trip::<wire::Network, Network>(&draw.network());
        round_trip::<wire::StoredFile, File>(&draw.stored_file());
        round_trip::<wire::Cluster, Cluster>(&draw.cluster());
        round_trip::<wire::Report, Report>(&draw.report());
        let (old, new) = (draw.assignment(), draw.assignment());
        round_trip::<wire::Assignment, Assignment>(&new);
        round_trip::<wire::Difference, Difference>(&difference(&old, &new));
    }

    #[test]
    fn equal_objects_have_equal_bytes(seed: u64) {
        let service = |seed| wire::Service::from(&Generator::new(seed).service()).encode_to_vec();
        prop_assert_eq!(service(seed), service(seed));
    }
}

/// A task whose message `spoil` has changed, read again.
fn spoilt(spoil: impl FnOnce(&mut wire::Task)) -> Result<Task, WireError> {
    let mut message = wire::Task::from(&Generator::new(1).task());
    spoil(&mut message);
    Task::try_from(message)
}

#[test]
fn an_id_has_sixteen_bytes() {
    let error = spoilt(|task| task.service.truncate(3)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "field service: has 3 bytes instead of 16"
    );
}

#[test]
fn an_enumeration_without_a_value_is_refused() {
    let error = spoilt(|task| task.desired = 0).unwrap_err();
    assert_eq!(error, WireError::new("desired", "has no value"));
    let error = spoilt(|task| task.desired = 99).unwrap_err();
    assert_eq!(error, WireError::new("desired", "unknown value 99"));
}

#[test]
fn a_wrong_field_is_named_with_its_path() {
    let error = spoilt(|task| {
        if let Some(status) = &mut task.status {
            status.state = 0;
        }
    });
    assert_eq!(error.unwrap_err().field, "status.state");
    let error = spoilt(|task| task.status = None);
    assert_eq!(error, Err(WireError::missing("status")));
    let error = spoilt(|task| {
        task.attachments = vec![wire::NetworkAddress {
            network: vec![0; 16],
            address: vec![0; 5],
        }];
    });
    assert_eq!(error.unwrap_err().field, "attachments[0].address");
}

#[test]
fn a_number_that_is_too_large_is_refused() {
    let mut message = wire::Node::from(&Generator::new(1).node());
    message.number = 65536;
    let error = Node::try_from(message).unwrap_err();
    assert_eq!(error.to_string(), "field number: 65536 is out of range");
}

#[test]
fn secrets_are_not_printed() {
    let message = wire::Cluster::from(&Generator::new(7).cluster());
    let text = format!("{message:?}");
    assert!(text.contains("(not shown)"), "{text}");
    assert!(!text.contains("worker:"), "{text}");
}

#[test]
fn a_cluster_at_a_later_level_is_not_read() {
    let mut cluster = wire::Cluster::from(&Generator::new(1).cluster());
    cluster.feature_level = KNOWN;
    assert!(Cluster::try_from(cluster.clone()).is_ok());
    cluster.feature_level = KNOWN + 1;
    let why = Cluster::try_from(cluster).unwrap_err().to_string();
    let message = format!(
        "is {}, and this release of skep knows levels up to {KNOWN}",
        KNOWN + 1
    );
    assert!(why.contains(&message), "{why}");
}

#[test]
fn a_task_change_is_barely_larger_than_a_task() {
    assert!(size_of::<wire::Change>() <= 2 * size_of::<wire::Task>());
}

#[test]
fn a_mass_node_loss_is_read_from_the_field_or_from_the_message_of_an_older_release() {
    use crate::node::{NodeStatus, PACED_SUFFIX};
    for (message, field, paced) in [
        ("", false, false),
        ("", true, true),
        (PACED_SUFFIX, false, true),
    ] {
        let stored = wire::NodeStatus {
            state: wire::NodeState::Down.into(),
            since_ms: 1,
            message: format!("no heartbeat; {message}"),
            paced: field,
        };
        let read = NodeStatus::try_from(stored.clone()).unwrap();
        assert_eq!((read.paced, wire::NodeStatus::from(&read)), (paced, stored));
    }
}
