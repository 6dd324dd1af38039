//! Runs an exec process in a container and relays its streams over gRPC.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use skep_proto::wire;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::response::ResponseStream;
use skep_proto::error::with_causes;
use skep_runtime::runtime::{
    Container, ExecPlan, Privileges, Process, ProcessControl, Reader, RuntimeError, Streams,
    TerminalSize, Writer,
};

/// Messages buffered for a slow reader.
pub(super) const QUEUE_LEN: usize = 4;
/// Bytes read from a program at a time.
const CHUNK: usize = 32 << 10;
/// Maximum bytes that a process can leave in its pipe: the largest pipe size that it may set (pipe(7)).
const MAX_PIPE_BYTES: usize = 1 << 20;
/// Time allowed for draining a pipe, not counting the time spent sending.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(50);
/// Timeout for the first message.
const START_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Sender = mpsc::Sender<Result<wire::ExecOutput, Status>>;

/// Reads the start message, which must come first.
pub(super) async fn first(
    input: &mut Streaming<wire::ExecInput>,
) -> Result<wire::ExecStart, Status> {
    let message = tokio::time::timeout(START_TIMEOUT, input.message()).await;
    let message = message
        .map_err(|_| Status::deadline_exceeded("timed out waiting for the exec start message"))??;
    match message.and_then(|message| message.what) {
        Some(wire::exec_input::What::Start(start)) => Ok(start),
        _ => Err(Status::invalid_argument(
            "the first exec message is not a start message",
        )),
    }
}

/// Starts the requested process and streams its output. If it `follows` a detached process, it sends its exit too.
pub(super) fn begin(
    container: Container,
    start: wire::ExecStart,
    input: Streaming<wire::ExecInput>,
    follows: bool,
) -> Result<ResponseStream<wire::ExecOutput>, Status> {
    let plan = plan(start)?;
    let (sender, receiver) = mpsc::channel(QUEUE_LEN);
    tokio::spawn(async move {
        match container.exec(&plan).await {
            Ok(process) => {
                let started = wire::exec_output::What::Started(wire::ExecNothing {});
                if plan.streams == Streams::Detached && !follows {
                    send_output(&sender, started).await;
                } else if send_output(&sender, started).await {
                    serve(process, input, &sender).await;
                }
            }
            Err(error) => {
                let code = match &error {
                    RuntimeError::Start { code, .. } => *code,
                    _ => 125,
                };
                let reason = with_causes(&error);
                let failure = wire::ExecFailure { code, reason };
                send_output(&sender, wire::exec_output::What::Failure(failure)).await;
            }
        }
    });
    Ok(ResponseStream::new(receiver))
}

fn plan(start: wire::ExecStart) -> Result<ExecPlan, Status> {
    let streams = match (start.terminal, start.interactive, start.detach) {
        (_, _, true) => Streams::Detached,
        (Some(size), ..) => Streams::Terminal(terminal_size(&size)?),
        (None, true, _) => Streams::All,
        (None, false, _) => Streams::Output,
    };
    Ok(ExecPlan {
        args: start.args,
        env: start.env,
        cwd: start.workdir.map(PathBuf::from),
        user: start.user,
        privileges: if start.privileged {
            Privileges::All
        } else {
            Privileges::Container
        },
        streams,
    })
}

pub(super) fn terminal_size(size: &wire::TerminalSize) -> Result<TerminalSize, Status> {
    let number = |number: u32| {
        u16::try_from(number)
            .map_err(|_| Status::invalid_argument("the terminal size is too large"))
    };
    Ok(TerminalSize {
        rows: number(size.rows)?,
        columns: number(size.columns)?,
    })
}

/// Sends a message. Returns false if the client is gone.
pub(super) async fn send_output(sender: &Sender, what: wire::exec_output::What) -> bool {
    let output = wire::ExecOutput { what: Some(what) };
    sender.send(Ok(output)).await.is_ok()
}

/// How the client left.
enum ClientExit {
    /// It disconnected, so the process is killed.
    Gone,
    /// It detached, and the process keeps running.
    Detached,
}

/// Relays a process's streams until it exits. If the client disconnects, the process is dropped, which kills it.
async fn serve(mut process: Process, input: Streaming<wire::ExecInput>, sender: &Sender) {
    use wire::exec_output::What;
    let control = process.control.clone();
    let (output, errors) = (process.output.take(), process.errors.take());
    let asking = take(input, process.input.take(), control.clone());
    tokio::pin!(asking);
    let code = async {
        let out = copy(output, sender, control.lingers(), What::Output);
        let err = copy(errors, sender, control.lingers(), What::Errors);
        tokio::join!(out, err);
        control.wait().await.code
    };
    tokio::pin!(code);
    let detached = tokio::select! {
        code = &mut code => {
            send_output(sender, What::Exit(wire::ExecExit { code })).await;
            false
        }
        asked = &mut asking => matches!(asked, ClientExit::Detached),
        () = sender.closed() => false,
    };
    if detached {
        // Confirm the detach, so that the client stops waiting for the exit.
        send_output(sender, What::Started(wire::ExecNothing {})).await;
        // Further output is discarded without blocking the process: sending fails at once.
        code.await;
    }
    drop(process);
}

/// Sends a process's output until the pipe closes. Background processes may hold it open forever, so once `lingers`
/// completes only the data already in the pipe is sent, however slowly the client reads.
pub(super) async fn copy(
    from: Option<Reader>,
    sender: &Sender,
    lingers: impl Future<Output = ()>,
    what: fn(Vec<u8>) -> wire::exec_output::What,
) {
    let Some(mut from) = from else { return };
    let mut chunk = vec![0; CHUNK];
    let mut lingers = std::pin::pin!(lingers);
    let (mut over, mut held, mut time_left) = (false, MAX_PIPE_BYTES, DRAIN_TIMEOUT);
    while held > 0 {
        let begin = Instant::now();
        let count = tokio::select! {
            biased;
            () = &mut lingers, if !over => {
                over = true;
                continue;
            }
            count = from.read(&mut chunk) => count.unwrap_or(0),
            () = tokio::time::sleep(time_left), if over => 0,
        };
        if count == 0 {
            return;
        }
        if over {
            held = held.saturating_sub(count);
            time_left = time_left.saturating_sub(begin.elapsed());
        }
        let bytes = chunk.get(..count).unwrap_or_default().to_vec();
        send_output(sender, what(bytes)).await;
    }
}

/// Handles the client's messages until it disconnects or detaches.
async fn take(
    mut input: Streaming<wire::ExecInput>,
    mut to: Option<Writer>,
    control: ProcessControl,
) -> ClientExit {
    use wire::exec_input::What;
    loop {
        let message = match input.message().await {
            Ok(Some(message)) => message,
            // The client closed its input but may still be reading.
            Ok(None) => {
                drop(to.take());
                return std::future::pending().await;
            }
            Err(_) => return ClientExit::Gone,
        };
        match message.what {
            Some(What::Bytes(bytes)) => {
                // Input for a process that has closed its stdin is discarded, as in a shell.
                if let Some(pipe) = &mut to
                    && pipe.write_all(&bytes).await.is_err()
                {
                    to = None;
                }
            }
            Some(What::End(_)) => drop(to.take()),
            Some(What::Resize(size)) => {
                if let Ok(size) = terminal_size(&size) {
                    // The terminal may have just closed.
                    let _ = control.resize(size);
                }
            }
            Some(What::Signal(signal)) => control.signal(signal).await,
            Some(What::Detach(_)) => return ClientExit::Detached,
            Some(What::Start(_)) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::exec_output::What;

    #[tokio::test]
    async fn output_left_in_the_pipe_reaches_a_slow_reader() {
        let (mut pipe, from) = tokio::net::unix::pipe::pipe().unwrap();
        let written: Vec<u8> = (0..=250).cycle().take(60_000).collect();
        pipe.write_all(&written).await.unwrap();
        let (sender, mut receiver) = mpsc::channel(1);
        // It ended long ago, and what it left running holds the pipe.
        let ended = std::future::ready(());
        let copied = async move {
            copy(Some(Box::new(from)), &sender, ended, What::Output).await;
        };
        let read = async {
            let mut read = Vec::new();
            while let Some(Ok(output)) = receiver.recv().await {
                match output.what {
                    Some(What::Output(bytes)) => read.extend(bytes),
                    other => panic!("{other:?}"),
                }
            }
            read
        };
        let ((), read) = tokio::join!(copied, read);
        assert!(read == written, "{} bytes came", read.len());
        drop(pipe);
    }
}
