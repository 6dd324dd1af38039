//! `skep task exec` and `skep container exec`: runs a command in a container, attached to this terminal.

pub(crate) mod args;
pub(crate) mod owned;
mod printer;
mod signals;

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use skep_client::{Responses, rpc};
use skep_docker::detach::Matcher;
use skep_proto::wire;
use skep_proto::wire::exec_input::What as In;
use skep_proto::wire::exec_output::What as Out;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::client::Client;
use super::environment::{read_entries, with_value};
use crate::output;
use crate::terminal::{self, RawMode};
use args::ExecArgs;
pub(super) use printer::Printer;
pub(super) use signals::Proxy;
use signals::{Reaction, Signals};

/// The capacity of the send queue.
const SEND_QUEUE: usize = 4;

/// Where the container is looked up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExecScope {
    /// In the whole cluster.
    Cluster,
    /// On this node.
    Node,
}

/// Runs the command and returns its exit code.
///
/// # Errors
/// Returns an error to show to the user.
pub(crate) async fn run(
    client: &Client,
    args: ExecArgs,
    place: ExecScope,
) -> anyhow::Result<ExitCode> {
    let (detach_keys, interactive) = (args.detach_keys.0.clone(), args.interactive);
    let (detach, tty) = (args.detach, args.tty);
    if tty && interactive && !io::stdin().is_terminal() {
        anyhow::bail!("standard input is not a TTY; remove --tty (-t)");
    }
    let (sender, input) = requests(start(args)?);
    let begun = match place {
        ExecScope::Cluster => client.exchange(rpc::CLUSTER_EXEC, input).await,
        ExecScope::Node => client.exchange(rpc::EXEC, input).await,
    };
    let mut outputs = begun?;
    match outputs.message().await {
        Ok(Some(wire::ExecOutput {
            what: Some(Out::Started(_)),
        })) => {}
        Ok(Some(wire::ExecOutput {
            what: Some(Out::Failure(failure)),
        })) => return Ok(failed(failure)),
        Ok(_) => anyhow::bail!("the daemon's response is not understood"),
        Err(error) => return Err(error.into()),
    }
    if detach {
        return Ok(ExitCode::SUCCESS);
    }
    // The guard restores the terminal on every return path.
    let _raw = (tty && interactive).then(RawMode::begin).transpose()?;
    let session = Session::new(sender, detach_keys, tty, Proxy::Exec)?;
    session
        .run(outputs, interactive, Printer::new(true, true))
        .await
}

fn variables(files: &[PathBuf], given: Vec<String>) -> anyhow::Result<Vec<String>> {
    let all = read_entries("--env-file", files)?.into_iter().chain(given);
    Ok(all.filter_map(with_value).collect())
}

fn start(args: ExecArgs) -> anyhow::Result<wire::ExecStart> {
    Ok(wire::ExecStart {
        reference: args.object,
        args: args.command,
        env: variables(&args.env_file, args.env)?,
        workdir: args.workdir,
        user: args.user,
        privileged: args.privileged,
        interactive: args.interactive,
        terminal: args.tty.then(terminal_size),
        detach: args.detach,
    })
}

/// Returns the sender of a session's requests, and their stream, which begins with `start`.
pub(super) fn requests(
    start: wire::ExecStart,
) -> (
    mpsc::Sender<wire::ExecInput>,
    ReceiverStream<wire::ExecInput>,
) {
    let (sender, receiver) = mpsc::channel(SEND_QUEUE);
    // The queue is empty, so this cannot fail.
    let _ = sender.try_send(message(In::Start(start)));
    (sender, ReceiverStream::new(receiver))
}

pub(super) fn terminal_size() -> wire::TerminalSize {
    let (rows, columns) = output::terminal_size();
    wire::TerminalSize {
        rows: rows.into(),
        columns: columns.into(),
    }
}

/// Reports a command that could not be run, and returns its exit code.
pub(super) fn failed(failure: wire::ExecFailure) -> ExitCode {
    output::notice(&format!("Error: {}", failure.reason));
    code(failure.code)
}

fn message(what: In) -> wire::ExecInput {
    wire::ExecInput { what: Some(what) }
}

fn code(number: i32) -> ExitCode {
    ExitCode::from(u8::try_from(number).unwrap_or(255))
}

/// The client side of an exec session.
pub(super) struct Session {
    sender: mpsc::Sender<wire::ExecInput>,
    keys: Matcher,
    signals: Signals,
    /// For a container that ends with its client: how many more messages may be sent.
    window: Option<Arc<Semaphore>>,
}

impl Session {
    /// Installs the signal handlers. The detach keys count only on a terminal.
    pub(super) fn new(
        sender: mpsc::Sender<wire::ExecInput>,
        detach_keys: Vec<u8>,
        tty: bool,
        proxy: Proxy,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            sender,
            window: None,
            keys: Matcher::new(if tty { detach_keys } else { Vec::new() }),
            signals: Signals::new(proxy, tty).context("cannot install signal handlers")?,
        })
    }

    pub(super) async fn run(
        mut self,
        mut outputs: Responses<wire::ExecOutput>,
        interactive: bool,
        mut printer: Printer,
    ) -> anyhow::Result<ExitCode> {
        let mut typed = interactive.then(terminal::input);
        if !interactive {
            self.send(In::End(wire::ExecNothing {})).await;
        }
        loop {
            tokio::select! {
                output = outputs.message() => {
                    if let Some(ended) = self.receive(output, &mut printer).await? {
                        return Ok(code(ended));
                    }
                }
                bytes = next(&mut typed, &self.sender) => match bytes {
                    Some(bytes) => {
                        let (bytes, detached) = self.keys.pass(&bytes);
                        if !bytes.is_empty() {
                            self.send(In::Bytes(bytes)).await;
                        }
                        if detached {
                            return self.detach(outputs).await;
                        }
                    }
                    None => {
                        typed = None;
                        self.send(In::End(wire::ExecNothing {})).await;
                    }
                },
                reaction = self.signals.next() => match reaction {
                    Reaction::Resize => drop(self.sender.try_send(message(In::Resize(terminal_size())))),
                    Reaction::Forward(number) => self.signal(number),
                    Reaction::Exit(number) => return Ok(code(128 + number)),
                },
            }
        }
    }

    /// Handles a message from the node, and returns an exit code if the session is over.
    async fn receive(
        &self,
        output: Result<Option<wire::ExecOutput>, skep_client::RpcError>,
        printer: &mut Printer,
    ) -> anyhow::Result<Option<i32>> {
        if let (Some(window), Ok(Some(output))) = (&self.window, &output) {
            match &output.what {
                None => {
                    window.add_permits(1);
                    return Ok(None);
                }
                Some(Out::Failure(failure)) => {
                    output::notice(&format!("Error: {}", failure.reason));
                    return Ok(Some(failure.code));
                }
                Some(_) => {}
            }
        }

        // A slow reader of the output must not stop the heartbeats of the connection.
        let mut moved = printer.clone();
        let (ended, moved) =
            tokio::task::spawn_blocking(move || (moved.print(output), moved)).await?;
        *printer = moved;
        ended
    }

    /// Sends input. A failure means that the session has ended; the output stream reports why.
    async fn send(&self, what: In) {
        drop(self.sender.send(message(what)).await);
    }

    /// Sends a signal without waiting: if the queue is full, another signal is already in it.
    fn signal(&self, number: i32) {
        drop(self.sender.try_send(message(In::Signal(number))));
    }

    /// Detaches and leaves the process running. Its node acknowledges by sending `Started` again.
    async fn detach(&self, mut outputs: Responses<wire::ExecOutput>) -> anyhow::Result<ExitCode> {
        self.send(In::Detach(wire::ExecNothing {})).await;
        let known = |output: &wire::ExecOutput| matches!(output.what, Some(Out::Started(_)));
        while let Ok(Some(output)) = outputs.message().await {
            if known(&output) {
                break;
            }
        }
        output::notice("\r\ndetached: the command keeps running");
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the next input once the queue has capacity for it and for a signal. Never resolves after the input has
/// ended.
///
/// Waiting for capacity after reading would stall the output, and a process that cannot write stops reading.
async fn next(
    typed: &mut Option<mpsc::Receiver<Vec<u8>>>,
    to: &mpsc::Sender<wire::ExecInput>,
) -> Option<Vec<u8>> {
    let Some(typed) = typed else {
        return std::future::pending().await;
    };
    // This fails once the process has exited, which the output stream reports.
    drop(to.reserve_many(2).await);
    typed.recv().await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn unsent_input_is_kept_until_it_can_be_sent() {
        let (sender, mut sent) = mpsc::channel(2);
        let (typing, typed) = mpsc::channel(1);
        typing.send(b"x".to_vec()).await.unwrap();
        let mut typed = Some(typed);
        sender.send(message(In::Signal(2))).await.unwrap();
        assert_eq!(next(&mut typed, &sender).now_or_never(), None);
        sent.recv().await.unwrap();
        assert_eq!(next(&mut typed, &sender).await, Some(b"x".to_vec()));
    }
}
