//! Relays the streams of an exec process between a client and the container's node.

use std::time::Duration;

use skep_proto::limits::{ARGUMENT, ARGUMENTS, TEXT};

use skep_proto::wire;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{Caller, Relay, ResponseStream};
use crate::rpc::limits;

/// Messages buffered for a slow reader, in each direction.
const BUFFER: usize = 4;
/// Timeout for the first message.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads the message that says what a streaming call is for.
pub(crate) async fn first_message<T>(input: &mut Streaming<T>) -> Result<T, Status> {
    let first = tokio::time::timeout(START_TIMEOUT, input.message()).await;
    let first = first
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the start message"))??;
    first.ok_or_else(|| Status::invalid_argument("the start message is missing"))
}

pub(crate) fn check_command(start: &wire::ExecStart) -> Result<(), Status> {
    for (field, words) in [("COMMAND", &start.args), ("--env", &start.env)] {
        limits::check(ARGUMENTS, field, words.len())?;
        let longest = words.iter().map(String::len).max();
        limits::check(ARGUMENT, field, longest.unwrap_or(0))?;
    }
    for (field, text) in [("--workdir", &start.workdir), ("--user", &start.user)] {
        limits::check(TEXT, field, text.as_ref().map_or(0, String::len))?;
    }
    Ok(())
}

impl Relay {
    /// Relays an exec session to the node of the task named in the first message.
    pub(super) async fn pass_exec(
        &self,
        caller: Caller,
        mut input: Streaming<wire::ExecInput>,
    ) -> Result<ResponseStream<wire::ExecOutput>, Status> {
        let Some(wire::exec_input::What::Start(mut start)) = first_message(&mut input).await?.what
        else {
            return Err(Status::invalid_argument(
                "the first message must be an exec start message",
            ));
        };
        check_command(&start)?;
        let state = self.state().await;
        let task = caller.running_task(&state, &start.reference)?;
        if start.privileged && caller.access(&state)?.is_limited() {
            return Err(Status::permission_denied(
                "a stack token may not use --privileged",
            ));
        }
        let mut reached = self
            .reach(&state, &task)
            .await
            .map_err(Status::failed_precondition)?;
        start.reference = task.id.to_string();
        let (to_node, from_user) = mpsc::channel(BUFFER);
        let start = wire::ExecInput {
            what: Some(wire::exec_input::What::Start(start)),
        };
        // The channel is still empty, so this cannot fail.
        let _ = to_node.try_send(start);
        let opened = reached.client.exec(ReceiverStream::new(from_user)).await?;
        let (to_user, answers) = mpsc::channel(BUFFER);
        tokio::spawn(relay_streams(input, to_node, opened.into_inner(), to_user));
        Ok(ResponseStream::new(answers))
    }
}

/// Relays in both directions until one side disconnects, then closes the other.
async fn relay_streams(
    mut from_user: Streaming<wire::ExecInput>,
    to_node: mpsc::Sender<wire::ExecInput>,
    mut from_node: Streaming<wire::ExecOutput>,
    to_user: mpsc::Sender<Result<wire::ExecOutput, Status>>,
) {
    let there = async {
        loop {
            match from_user.message().await {
                Ok(Some(message)) => {
                    if to_node.send(message).await.is_err() {
                        // The process has exited; its exit status is still on its way to the client.
                        return std::future::pending().await;
                    }
                }
                // The client has closed its input but may still be reading.
                Ok(None) => return std::future::pending().await,
                // The client disconnected.
                Err(_) => return,
            }
        }
    };
    let back = async {
        loop {
            let message = match from_node.message().await {
                Ok(Some(message)) => Ok(message),
                Ok(None) => return,
                Err(status) => Err(Status::unavailable(format!(
                    "lost the connection to the node: {}",
                    status.message()
                ))),
            };
            let last = message.is_err();
            if to_user.send(message).await.is_err() || last {
                return;
            }
        }
    };
    tokio::select! {
        () = there => {}
        () = back => {}
        () = to_user.closed() => {}
    }
}
