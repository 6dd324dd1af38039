//! Compares the encoder with the model of a task.

use serde_json::json;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::wire::WireId;

use super::*;

#[test]
fn a_task_is_written_as_inspect_shows_it() {
    let network = NetworkId::new(4);
    let attachment = wire::NetworkAddress {
        network: network.to_bytes(),
        address: vec![10, 0, 0, 5],
    };
    let task = Task::try_from(wire::Task {
        id: TaskId::new(1).to_bytes(),
        version: 7,
        service: ServiceId::new(2).to_bytes(),
        slot: Some(wire::Slot {
            place: Some(wire::slot::Place::Replica(6)),
        }),
        node: Some(NodeId::new(3).to_bytes()),
        desired: wire::TaskState::Shutdown.into(),
        status: Some(wire::TaskStatus {
            state: wire::TaskState::Failed.into(),
            at_ms: 1_500,
            message: "a \"quote\"".into(),
            error: "two\nlines".into(),
            exit_code: Some(-1),
            pid: Some(8),
        }),
        attachments: vec![attachment.clone(), attachment],
        ..Default::default()
    })
    .unwrap();
    let encoder = Encoder {
        access: Access::Full,
        epoch_ms: 1_000,
        services: BTreeMap::new(),
        networks: [(network, ("{}".to_owned(), 24))].into(),
        specs: BTreeMap::new(),
        caches: Arc::default(),
    };
    let mut out = Vec::new();
    encoder.write(&mut out, &task, Vec::new()).unwrap();
    let mut expected = skep_docker::task_of(&task);
    let attached = json!({ "Network": {}, "Addresses": ["10.0.0.5/24"] });
    expected["NetworksAttachments"] = json!([attached, attached]);
    expected["CreatedAt"] = "1970-01-01T00:00:01Z".into();
    expected["Labels"] = json!({});
    expected["Spec"] = json!({ "ContainerSpec": {} });
    expected["Status"]["ContainerStatus"]["ContainerID"] =
        skep_proto::container_id::long(&task.id.to_string()).into();
    expected["Status"]["PortStatus"] = json!({});
    assert_eq!(serde_json::from_slice::<Value>(&out).unwrap(), expected);
}
