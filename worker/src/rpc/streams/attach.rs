//! Relays the streams of a container's main process over gRPC. The container outlives its clients.

use std::sync::Arc;

use futures_util::StreamExt;
use skep_proto::wire;
use skep_proto::wire::exec_input::What as In;
use skep_proto::wire::exec_output::What as Out;
use skep_runtime::runtime::{Attached, Container, Writer};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::exec::{QUEUE_LEN, Sender, copy, send_output, terminal_size};
use super::response::ResponseStream;
use crate::containers::entry::Entry;
use crate::containers::error::Error;
use crate::containers::table::Containers;

pub(super) type Inputs = tonic::codegen::BoxStream<wire::ExecInput>;

/// Whose container a client is attached to.
#[derive(Clone, Copy)]
pub(super) enum Owner<'a> {
    User(&'a Entry),
    Service,
    /// The task of a run.
    Client {
        has_terminal: bool,
        table: &'a Containers,
    },
}

pub(super) fn failure(error: &Error) -> wire::ExecFailure {
    wire::ExecFailure {
        code: error.exit_code(),
        reason: error.to_string(),
    }
}

/// Attaches a client. Once this returns, it misses no output of a later start.
pub(super) async fn begin(
    entry: Arc<Entry>,
    start: wire::ExecStart,
    input: Streaming<wire::ExecInput>,
) -> Result<ResponseStream<wire::ExecOutput>, Status> {
    let size = start.terminal.as_ref().map(terminal_size).transpose()?;
    let connected = entry.attach(size).await?;
    let (sender, receiver) = mpsc::channel(QUEUE_LEN);
    tokio::spawn(async move {
        let connected = tokio::select! {
            connected = connected => connected,
            () = sender.closed() => return,
        };
        match connected {
            Ok(Ok((run, mut streams))) => {
                streams.input = streams.input.take().filter(|_| start.interactive);
                relay(Owner::User(&entry), &run, streams, input.boxed(), &sender).await;
            }
            Ok(Err(error)) => {
                send_output(&sender, Out::Failure(failure(&error))).await;
            }
            // The container was removed.
            Err(_) => {}
        }
    });
    Ok(ResponseStream::new(receiver))
}

/// Attaches a client to the output of a task's container, which has no input.
pub(super) async fn to_task(
    run: Container,
    input: Streaming<wire::ExecInput>,
) -> Result<ResponseStream<wire::ExecOutput>, Status> {
    let streams = run.attach_streams().await;
    let mut streams = streams
        .map_err(|error| Status::failed_precondition(skep_proto::error::with_causes(&error)))?;
    streams.input = None;
    let (sender, receiver) = mpsc::channel(QUEUE_LEN);
    tokio::spawn(async move { relay(Owner::Service, &run, streams, input.boxed(), &sender).await });
    Ok(ResponseStream::new(receiver))
}

pub(super) async fn relay(
    owner: Owner<'_>,
    run: &Container,
    streams: Attached,
    input: Inputs,
    sender: &Sender,
) {
    let Attached {
        input: to,
        output,
        errors,
    } = streams;
    let closes = to.is_some()
        && match owner {
            Owner::User(entry) => {
                let spec = &entry.record().spec;
                spec.options.stdin_once && !spec.task.container.tty
            }
            Owner::Service => false,
            Owner::Client { has_terminal, .. } => !has_terminal,
        };
    let exited = async {
        // Only the supervisor writes to these pipes, so they end with the container.
        let out = copy(Some(output), sender, std::future::pending(), Out::Output);
        let err = copy(Some(errors), sender, std::future::pending(), Out::Errors);
        tokio::join!(out, err);
        let ended = run.wait().await;
        let code = ended.code;
        // A run is removed with its task, so nothing else would tell its user.
        if let (Owner::Client { .. }, Some(reason)) = (owner, ended.reason)
            && (ended.out_of_memory || (125..=127).contains(&code) && run.started().is_none())
        {
            send_output(sender, Out::Failure(wire::ExecFailure { code, reason })).await;
        } else if matches!(owner, Owner::Client { table, .. } if !table.is_attached(run)) {
            // Many programs exit with 0 on their stop signal, with half of their work done.
            let reason = "the run was stopped before its command had finished, such as by a drain; see: skep events --since 5m".to_owned();
            send_output(
                sender,
                Out::Failure(wire::ExecFailure { code: 125, reason }),
            )
            .await;
        }
        let Owner::User(entry) = owner else {
            return code;
        };
        // The client may use the container's name and ports again as soon as it has the exit code. So wait for the turn
        // that started this run, and then for the one that handles its exit.
        drop(entry.turn().await);
        entry
            .until(|_| entry.run().is_none_or(|current| current.ended().is_none()))
            .await;
        drop(entry.turn().await);
        code
    };
    let last = tokio::select! {
        code = exited => {
            send_output(sender, Out::Exit(wire::ExecExit { code })).await;
            return;
        }
        detached = take(input, to, run, closes) => detached,
        () = sender.closed() => false,
    };
    if last {
        send_output(sender, Out::Started(wire::ExecNothing {})).await;
    } else if closes && matches!(owner, Owner::User(_)) {
        // The container may have just exited.
        drop(run.close_input().await);
    }
}

/// Handles the client's messages. Returns true if it detaches, and false if it is gone.
async fn take(mut input: Inputs, mut to: Option<Writer>, run: &Container, closes: bool) -> bool {
    loop {
        let what = match input.next().await.transpose() {
            Ok(Some(message)) => message.what,
            Ok(None) if to.is_some() => Some(In::End(wire::ExecNothing {})),
            // The client has closed its input but may still be reading.
            Ok(None) => return std::future::pending().await,
            Err(_) => return false,
        };
        // A request fails if the container has just exited, which its output reports.
        match what {
            Some(In::Bytes(bytes)) => {
                if let Some(pipe) = &mut to
                    && pipe.write_all(&bytes).await.is_err()
                {
                    to = None;
                }
            }
            Some(In::End(_)) => {
                to = None;
                if closes {
                    drop(run.close_input().await);
                }
            }
            Some(In::Resize(size)) => {
                if let Ok(size) = terminal_size(&size) {
                    drop(run.resize(size).await);
                }
            }
            Some(In::Signal(signal)) => drop(run.kill(signal).await),
            Some(In::Detach(_)) => return true,
            Some(In::Start(_)) | None => {}
        }
    }
}
