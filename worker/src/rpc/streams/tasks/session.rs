//! Containers that end with their client: those of `service run` and `task debug`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use skep_proto::error::with_causes;
use skep_proto::image::Digest;
use skep_proto::run::{CLIENT_TIMEOUT, HEARTBEAT, INPUT_WINDOW, RunClient};
use skep_proto::wire;
use skep_proto::wire::exec_output::What;
use skep_runtime::runtime::{Container, RuntimeError, State, TerminalSize};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::containers::entry::Entry;
use crate::containers::error::Error;
use crate::containers::table::Containers;
use crate::node::clock::since_boot;
use crate::rpc::streams::attach::{self, Inputs, Owner};
use crate::rpc::streams::exec::{QUEUE_LEN, Sender, send_output};
use crate::rpc::streams::response::ResponseStream;
use crate::standalone::{Access, DebugContainer, Standalone};

/// From the stop signal to SIGKILL. A shell ignores the signal.
const STOP_GRACE: Duration = Duration::from_secs(3);

/// Returns the client's input, and a future that has to be polled for it. That completes when the client is gone.
fn watch_client(mut input: Inputs, sender: &Sender) -> (Inputs, impl Future<Output = ()> + use<>) {
    let (queue, queued) = mpsc::channel(INPUT_WINDOW);
    let gone = async move {
        while let Ok(Some(Ok(message))) = timeout(CLIENT_TIMEOUT, input.next()).await {
            if message.what.is_some() && queue.send(message).await.is_err() {
                return;
            }
        }
    };

    let sender = sender.clone();
    let acknowledged = ReceiverStream::new(queued).then(move |message| {
        let sender = sender.clone();
        async move {
            drop(sender.send(Ok(wire::ExecOutput::default())).await);
            Ok(message)
        }
    });
    (acknowledged.boxed(), gone)
}

/// Has the supervisor kill a container if this daemon dies. Never returns.
async fn renew_lease(run: &Container) {
    loop {
        // This fails once the container has exited, which its output reports.
        drop(run.lease(since_boot().saturating_add(CLIENT_TIMEOUT)).await);
        tokio::time::sleep(HEARTBEAT).await;
    }
}

/// Attaches to the container of a run, and lets its task start.
pub(super) async fn run(
    table: Containers,
    run: Container,
    size: Option<TerminalSize>,
    is_fenced: bool,
    input: Inputs,
) -> Result<ResponseStream<wire::ExecOutput>, Status> {
    let failed = |error: RuntimeError| Status::failed_precondition(with_causes(&error));
    let is_created = matches!(run.state().await.map_err(failed)?, State::Created);
    if RunClient::of(run.labels()).is_none() || !is_created {
        return Err(Status::failed_precondition(
            "the task does not wait for a client",
        ));
    }
    let streams = run.attach_streams().await.map_err(failed)?;
    if let Some(size) = size {
        run.resize(size).await.map_err(failed)?;
    }

    let (sender, receiver) = mpsc::channel(QUEUE_LEN);
    tokio::spawn(async move {
        let (input, gone) = watch_client(input, &sender);
        let owner = Owner::Client {
            has_terminal: size.is_some(),
            table: &table,
        };
        table.set_attached(&run, true);
        tokio::select! {
            () = attach::relay(owner, &run, streams, input, &sender) => {}
            () = gone => {}
            // A fenced task has the managers' lease, which must not be extended.
            () = renew_lease(&run), if !is_fenced => {}
        }
        table.set_attached(&run, false);

        if run.ended().is_none()
            && let Err(error) = run.stop(STOP_GRACE).await
        {
            tracing::warn!(task.id = run.id(), %error, "cannot stop a run whose client is gone");
        }
    });
    Ok(ResponseStream::new(receiver))
}

/// Creates a debug container, runs it, and removes it.
pub(super) fn debug(
    node: Standalone,
    container: DebugContainer,
    image: Digest,
    size: Option<TerminalSize>,
    input: Inputs,
) -> ResponseStream<wire::ExecOutput> {
    let (sender, receiver) = mpsc::channel(QUEUE_LEN);
    tokio::spawn(async move {
        let result = async {
            let entry = container.create(&node, image).await?;
            let served = serve_debug(&node, &entry, size, input, &sender).await;
            // One that has exited has removed itself.
            if let Ok(left) = node.handle(&entry.id.to_string(), Access::Users)
                && let Err(error) = left.remove(true, true).await
            {
                tracing::warn!(container.id = %entry.id, %error, "cannot remove a debug container");
            }
            served
        };
        if let Err(error) = result.await {
            send_output(&sender, What::Failure(attach::failure(&error))).await;
        }
    });
    ResponseStream::new(receiver)
}

async fn serve_debug(
    node: &Standalone,
    entry: &Arc<Entry>,
    size: Option<TerminalSize>,
    input: Inputs,
    sender: &Sender,
) -> Result<(), Error> {
    let connected = entry.attach(size).await?;
    node.handle(&entry.id.to_string(), Access::Users)?
        .start()
        .await?;
    let removed = |_| Error::Conflict("the debug container was removed".to_owned());
    let (run, streams) = connected.await.map_err(removed)??;

    let (input, gone) = watch_client(input, sender);
    tokio::select! {
        () = attach::relay(Owner::User(entry), &run, streams, input, sender) => {}
        () = gone => {}
        () = renew_lease(&run) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_is_noticed_although_its_input_is_not_read() {
        let (client, input) = mpsc::channel(1);
        let (sender, _output) = mpsc::channel(1);
        let (_unread, gone) = watch_client(ReceiverStream::new(input).boxed(), &sender);
        let gone = tokio::spawn(gone);
        for _ in 0..INPUT_WINDOW {
            let what = Some(wire::exec_input::What::Bytes(vec![0]));
            client.send(Ok(wire::ExecInput { what })).await.unwrap();
        }

        for _ in 0..20 {
            client.send(Ok(wire::ExecInput::default())).await.unwrap();
            tokio::time::sleep(HEARTBEAT).await;
        }
        assert!(!gone.is_finished());
        timeout(CLIENT_TIMEOUT, gone).await.unwrap().unwrap();
    }
}
