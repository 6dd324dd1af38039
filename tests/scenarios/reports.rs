//! What happens to a worker whose report cannot be committed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_harness::in_process::{HEARTBEAT, SingleManager};
use skep_manager::Bootstrap;
use skep_manager::api::NoRegistry;
use skep_proto::channel::{self, Identity};
use skep_proto::node::{NodeDescription, Role};
use skep_proto::wire;
use skep_proto::wire::dispatch_client::DispatchClient;
use skep_proto::wire::worker_message::Message as ToManager;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// A manager gives a session up by itself after longer silence than this.
const SOON: Duration = Duration::from_secs(10);

type Sender = mpsc::Sender<wire::WorkerMessage>;

async fn send_message(sender: &Sender, message: ToManager) {
    let message = wire::WorkerMessage {
        conditions: None,
        message: Some(message),
    };
    sender.send(message).await.expect("a session");
}

/// A session of a node that joined before.
async fn session(
    manager: &SingleManager,
    identity: &Identity,
    generic: BTreeMap<String, u64>,
) -> (Sender, tonic::Streaming<wire::ManagerMessage>) {
    let (sender, receiver) = mpsc::channel(64);
    let description = NodeDescription {
        hostname: "one".into(),
        generic,
        ..NodeDescription::default()
    };
    let hello = wire::Hello {
        version: 1,
        description: Some(wire::NodeDescription::from(&description)),
        ..Default::default()
    };
    send_message(&sender, ToManager::Hello(hello)).await;
    let channel = channel::connect(manager.address, Some(Role::Manager), identity);
    let mut leader = DispatchClient::new(channel.await.expect("a connection"));
    let inbound = leader.session(ReceiverStream::new(receiver)).await;
    (sender, inbound.expect("a session").into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_reconnects_when_its_report_is_not_committed() {
    // Above the limit, as an earlier release could store it.
    let generic: BTreeMap<_, _> = (0..150).map(|it| (format!("{it:04000}"), 1)).collect();
    let stored = |it: &mut Bootstrap| it.node.description.generic = generic.clone();
    let manager = SingleManager::found_edited(Arc::new(NoRegistry), &stored).await;
    let (sender, mut inbound) = session(&manager, &manager.identity, generic).await;
    let volumes = wire::VolumeNames {
        // With the node's description, more than an entry may hold.
        names: vec!["v".repeat(1000); 500],
    };
    let report = wire::Report {
        volumes: Some(volumes),
        ..Default::default()
    };
    let report = wire::NumberedReport {
        number: 1,
        report: Some(report),
    };
    send_message(&sender, ToManager::Report(report)).await;
    let ended = async {
        let mut ticker = tokio::time::interval(HEARTBEAT);
        loop {
            tokio::select! {
                message = inbound.message() => if !matches!(message, Ok(Some(_))) { return },
                _ = ticker.tick() => drop(sender.try_send(wire::WorkerMessage {
                    conditions: None,
                    message: Some(ToManager::Beat(wire::Beat::default())),
                })),
            }
        }
    };
    let ended = tokio::time::timeout(SOON, ended).await;
    ended.expect("the worker is told to reconnect");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_list_past_the_limit_does_not_block_reports() {
    let manager = SingleManager::found().await;
    let identity = manager.worker("one").await.identity.clone();
    let (sender, mut responses) = session(&manager, &identity, BTreeMap::new()).await;
    let names = vec!["v".repeat(1000); 1500];
    let report = Some(wire::Report {
        volumes: Some(wire::VolumeNames { names }),
        ..Default::default()
    });
    let report = wire::NumberedReport { number: 1, report };
    send_message(&sender, ToManager::Report(report)).await;
    loop {
        let next = responses.message().await.expect("a session");
        let next = next.expect("the session stays open").message;
        if matches!(
            next,
            Some(wire::manager_message::Message::ReportCommitted(_))
        ) {
            break;
        }
    }
}
