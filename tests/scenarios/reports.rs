//! What happens to a worker whose report cannot be committed.

use std::time::Duration;

use skep_harness::in_process::{HEARTBEAT, SingleManager};
use skep_proto::channel::{self, Identity};
use skep_proto::node::{NodeDescription, Role};
use skep_proto::wire::v1;
use skep_proto::wire::v1::dispatch_client::DispatchClient;
use skep_proto::wire::v1::worker_message::Message as Said;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// A manager gives a session up by itself after longer silence than this.
const SOON: Duration = Duration::from_secs(10);

type Sender = mpsc::Sender<v1::WorkerMessage>;

async fn say(sender: &Sender, message: Said) {
    let message = v1::WorkerMessage {
        message: Some(message),
    };
    sender.send(message).await.expect("a session");
}

/// A session of a node that joined before.
async fn session(
    alone: &SingleManager,
    identity: &Identity,
) -> (Sender, tonic::Streaming<v1::ManagerMessage>) {
    let (sender, receiver) = mpsc::channel(64);
    let description = NodeDescription {
        hostname: "one".into(),
        generic: (0..150).map(|it| (format!("{it:04000}"), 1)).collect(),
        ..NodeDescription::default()
    };
    let hello = v1::Hello {
        version: 1,
        description: Some(v1::NodeDescription::from(&description)),
        ..Default::default()
    };
    say(&sender, Said::Hello(hello)).await;
    let channel = channel::connect(alone.address, Some(Role::Manager), identity);
    let mut leader = DispatchClient::new(channel.await.expect("a connection"));
    let told = leader.session(ReceiverStream::new(receiver)).await;
    (sender, told.expect("a session").into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_whose_report_is_not_committed_begins_anew_and_does_not_wait_for_ever() {
    let alone = SingleManager::found().await;
    let identity = alone.worker("one").await.identity.clone();
    let (sender, mut told) = session(&alone, &identity).await;
    let volumes = v1::VolumeNames {
        // With the node's description, more than an entry may hold.
        names: vec!["v".repeat(1000); 500],
    };
    let report = v1::Report {
        volumes: Some(volumes),
        ..Default::default()
    };
    let report = v1::NumberedReport {
        number: 1,
        report: Some(report),
    };
    say(&sender, Said::Report(report)).await;
    let ended = async {
        let mut beat = tokio::time::interval(HEARTBEAT);
        loop {
            tokio::select! {
                message = told.message() => if !matches!(message, Ok(Some(_))) { return },
                _ = beat.tick() => drop(sender.try_send(v1::WorkerMessage {
                    message: Some(Said::Beat(v1::Beat {})),
                })),
            }
        }
    };
    let ended = tokio::time::timeout(SOON, ended).await;
    ended.expect("the worker is told that it has to begin anew");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_list_past_the_limit_does_not_hold_up_reports() {
    let alone = SingleManager::found().await;
    let identity = alone.worker("one").await.identity.clone();
    let (sender, mut responses) = session(&alone, &identity).await;
    let names = vec!["v".repeat(1000); 1500];
    let report = Some(v1::Report {
        volumes: Some(v1::VolumeNames { names }),
        ..Default::default()
    });
    let report = v1::NumberedReport { number: 1, report };
    say(&sender, Said::Report(report)).await;
    loop {
        let next = responses.message().await.expect("a session");
        let next = next.expect("the session stays open").message;
        if matches!(next, Some(v1::manager_message::Message::ReportCommitted(_))) {
            break;
        }
    }
}
