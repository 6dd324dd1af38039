//! Exec instances: processes in a container that a client creates, starts, resizes and inspects in separate requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use skep_docker::detach::{self, Matcher};
use skep_docker::read::finish_body;
use skep_proto::container_id;
use skep_proto::wire::{self, exec_input, exec_output};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::connection::Observer;
use crate::error::{Error, Result};
use crate::models::{self, Created};
use crate::phrases::{Operation, Phrase};
use crate::request::Call;
use crate::response::{Channel, Framing, Reply, created, empty, ok, streamed, with_body};
use crate::rpc::{self, Backend, Responses};
use crate::{containers, events};

/// How long an instance is kept before it is started and after it has ended.
const RETENTION: Duration = Duration::from_secs(300);
/// Maximum number of instances. At the limit, the one that ended first is dropped.
const MAX_INSTANCES: usize = 1024;
/// Input messages buffered for a slow process.
pub const QUEUE_LEN: usize = 4;
/// Bytes read from a client at a time.
const CHUNK: usize = 32 << 10;
/// How long input is discarded after the process has ended.
const DISCARD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
/// The exit code of a process that is killed because its client disconnected.
const KILLED: i32 = 137;

#[derive(Clone)]
enum State {
    Created,
    Running(mpsc::Sender<exec_input::What>),
    /// The exit code is not known after the detach keys.
    Ended(Option<i32>),
}

#[derive(Clone)]
struct Instance {
    start: wire::ExecStart,
    stdout: bool,
    stderr: bool,
    keys: Matcher,
    state: State,
    since: Instant,
}

/// The instances of this daemon, by ID.
#[derive(Clone, Default)]
pub struct Execs(Arc<Mutex<BTreeMap<String, Instance>>>);

fn unknown(id: &str) -> Error {
    Error::not_found(format!("No such exec instance: {id}"))
}

impl Execs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Instance>> {
        self.0.lock()
    }

    fn add(&self, instance: Instance) -> Result<String> {
        let mut all = self.lock();
        all.retain(|_, it| matches!(it.state, State::Running(_)) || it.since.elapsed() < RETENTION);
        if all.len() >= MAX_INSTANCES {
            let ended = all
                .iter()
                .filter(|(_, it)| matches!(it.state, State::Ended(_)));
            let oldest = ended
                .min_by_key(|(_, it)| it.since)
                .map(|(id, _)| id.clone());
            let message = format!(
                "{MAX_INSTANCES} exec instances are running or waiting to start; try again later"
            );
            all.remove(&oldest.ok_or_else(|| Error::new(StatusCode::TOO_MANY_REQUESTS, message))?);
        }
        let id = data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>());
        all.insert(id.clone(), instance);
        Ok(id)
    }

    fn get(&self, id: &str) -> Result<Instance> {
        self.lock().get(id).cloned().ok_or_else(|| unknown(id))
    }

    /// Marks an instance as running, which it can be only once.
    fn claim(&self, id: &str, input: mpsc::Sender<exec_input::What>) -> Result<Instance> {
        let mut all = self.lock();
        let instance = all.get_mut(id).ok_or_else(|| unknown(id))?;
        if !matches!(instance.state, State::Created) {
            return Err(Error::new(
                StatusCode::CONFLICT,
                format!("exec {id} has already been started"),
            ));
        }
        instance.state = State::Running(input);
        Ok(instance.clone())
    }
}

/// Marks its instance as ended when it is dropped, however the request ends.
pub struct Claim {
    execs: Execs,
    id: String,
    backend: Backend,
    has_started: bool,
    exit_code: Option<i32>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(instance) = self.execs.lock().get_mut(&self.id) {
            (instance.state, instance.since) = (State::Ended(self.exit_code), Instant::now());
            if let Some((code, runtime)) = self
                .exit_code
                .zip(tokio::runtime::Handle::try_current().ok())
            {
                let (backend, container) = (self.backend.clone(), instance.start.reference.clone());
                let details = [("execID", self.id.clone()), ("exitCode", code.to_string())];
                runtime.spawn(async move {
                    events::record(&backend, &container, "exec_die", &details).await
                });
            }
        }
    }
}

/// Adds the event of an instance that names its command.
async fn announce(backend: &Backend, action: &str, id: &str, start: &wire::ExecStart) {
    // Docker adds the arguments, which may be passwords. A whole shell line may have been given as the program.
    if let Some(program) = start
        .args
        .first()
        .and_then(|line| line.split([' ', '\t', '\n', '=']).next())
    {
        let action = format!("{action}: {program}");
        events::record(
            backend,
            &start.reference,
            &action,
            &[("execID", id.to_owned())],
        )
        .await;
    }
}

/// Takes `ConsoleSize`, which is `[rows, columns]`.
fn console_size(json: &serde_json::Value) -> Option<wire::TerminalSize> {
    let part = |index: usize| u32::try_from(json["ConsoleSize"][index].as_u64()?).ok();
    let (rows, columns) = part(0).zip(part(1))?;
    (rows > 0 && columns > 0).then_some(wire::TerminalSize { rows, columns })
}

pub async fn create(mut call: Call, execs: Execs) -> Reply {
    let json = call.json().await?;
    let size = console_size(&json).unwrap_or(wire::TerminalSize {
        rows: 24,
        columns: 80,
    });
    let (container, _) = containers::get(&call).await?;
    if container.state() != wire::ContainerState::Running {
        let state = skep_docker::state_name(container.state());
        let error = Error::new(StatusCode::CONFLICT, format!("it is {state}"));
        return Err(Phrase::wrong_state(&container, Operation::Exec).start(error));
    }
    let mut fields = skep_docker::DockerFields::new(json);
    let tty = fields.flag("Tty");
    let instance = Instance {
        start: wire::ExecStart {
            reference: container.id,
            args: fields.texts("Cmd"),
            env: fields.texts("Env"),
            workdir: fields.text("WorkingDir"),
            user: fields.text("User"),
            privileged: fields.flag("Privileged"),
            interactive: fields.flag("AttachStdin"),
            terminal: tty.then_some(size),
            detach: false,
        },
        stdout: fields.flag("AttachStdout"),
        stderr: fields.flag("AttachStderr"),
        keys: detach_keys(fields.text("DetachKeys").as_deref(), tty)?,
        state: State::Created,
        since: Instant::now(),
    };
    finish_body(fields, &[])?;
    if instance.start.args.is_empty() {
        return Err(Error::invalid("Cmd: a command is required"));
    }
    let (start, id) = (instance.start.clone(), execs.add(instance)?);
    announce(&call.backend, "exec_create", &id, &start).await;
    created(&Created::new(id))
}

/// Reads the detach keys of a request. They count only on a terminal.
pub fn detach_keys(text: Option<&str>, tty: bool) -> Result<Matcher> {
    let keys = detach::keys(text.unwrap_or(detach::DEFAULT)).map_err(Error::invalid)?;
    Ok(Matcher::new(if tty { keys } else { Vec::new() }))
}

pub type Outputs = BoxStream<'static, Result<exec_output::What>>;

pub fn outputs(responses: Responses<wire::ExecOutput>) -> Outputs {
    let known = |it: wire::ExecOutput| std::future::ready(Ok(it.what));
    responses.into_stream().try_filter_map(known).boxed()
}

/// Where the input of a client goes.
pub struct Input {
    pub sender: mpsc::Sender<exec_input::What>,
    pub keys: Matcher,
}

/// A started process.
pub struct Process {
    /// Absent for a container's main process, whose exit code and failure other requests report.
    pub claim: Option<Claim>,
    pub outputs: Outputs,
    pub framing: Framing,
    pub stdout: bool,
    pub stderr: bool,
}

impl Process {
    /// Returns the next output in the client's format, or `None` once the process has ended.
    pub async fn read(&mut self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        match self.outputs.next().await? {
            Ok(exec_output::What::Output(bytes)) if self.stdout => {
                self.framing.write(&mut out, Channel::Stdout, &[&bytes]);
            }
            Ok(exec_output::What::Errors(bytes)) if self.stderr => {
                self.framing.write(&mut out, Channel::Stderr, &[&bytes]);
            }
            Ok(exec_output::What::Exit(exit)) => self.claim.as_mut()?.exit_code = Some(exit.code),
            Ok(exec_output::What::Failure(failure)) => {
                self.claim.as_mut()?.exit_code = Some(failure.code);
                let message = crate::phrases::exec_failure(&failure);
                let text = [message.as_bytes(), b"\n"];
                self.framing.write(&mut out, Channel::Stderr, &text);
            }
            // It confirms the start of an exec, and after that only a detach.
            Ok(exec_output::What::Started(_)) => {
                let claim = self.claim.as_mut()?;
                if std::mem::replace(&mut claim.has_started, true) {
                    claim.exit_code = None;
                    return None;
                }
            }
            Ok(_) => {}
            Err(error) => out = self.framing.failure(&error),
        }
        Some(out)
    }
}

pub async fn start(mut call: Call, execs: Execs) -> Reply {
    let json = call.json().await?;
    let size = console_size(&json);
    let mut fields = skep_docker::DockerFields::new(json);
    let (detach, tty) = (fields.flag("Detach"), fields.flag("Tty"));
    finish_body(fields, &[])?;
    let (input, queue) = mpsc::channel(QUEUE_LEN);
    let Instance {
        mut start,
        stdout,
        stderr,
        keys,
        ..
    } = execs.claim(&call.name, input.clone())?;
    let claim = Claim {
        execs,
        id: call.name.clone(),
        backend: call.backend.clone(),
        has_started: false,
        exit_code: Some(KILLED),
    };
    announce(&call.backend, "exec_start", &call.name, &start).await;
    start.detach = detach;
    start.terminal = start.terminal.map(|created| size.unwrap_or(created));
    let interactive = start.interactive;
    let requests = futures_util::stream::iter([exec_input::What::Start(start)])
        .chain(ReceiverStream::new(queue));
    let requests = requests.map(|what| wire::ExecInput { what: Some(what) });
    let responses = call.backend.exchange(rpc::EXEC, requests.boxed()).await?;
    if detach {
        return follow_detached(claim, outputs(responses)).await;
    }
    // As in Docker, this request decides the framing, whether or not the process has a terminal.
    let framing = Framing { tty };
    let content_type = framing.content_type(call.version);
    let mut process = Process {
        claim: Some(claim),
        outputs: outputs(responses),
        framing,
        stdout,
        stderr,
    };
    if !call.http.headers().contains_key(UPGRADE) {
        return streamed(content_type, |sink| async move {
            drop(
                input
                    .send(exec_input::What::End(wire::ExecNothing {}))
                    .await,
            );
            while let Some(bytes) = process.read().await {
                sink.send(bytes).await;
            }
            Ok(())
        });
    }
    let upgrade = hyper::upgrade::on(&mut call.http);
    let observer = call.http.extensions_mut().remove();
    let input = interactive.then_some(Input {
        sender: input,
        keys,
    });
    tokio::spawn(hijack(upgrade, observer, process, input));
    switching_protocols(content_type)
}

/// Responds once a process has started, and notes its exit in the background.
async fn follow_detached(mut claim: Claim, mut outputs: Outputs) -> Reply {
    if let Some(exec_output::What::Failure(failure)) = outputs.try_next().await? {
        claim.exit_code = Some(failure.code);
        return Err(Error::invalid(crate::phrases::exec_failure(&failure)));
    }
    tokio::spawn(async move {
        claim.exit_code = match outputs.next().await {
            Some(Ok(exec_output::What::Exit(exit))) => Some(exit.code),
            _ => None,
        };
        drop(claim);
    });
    empty(StatusCode::OK)
}

pub fn switching_protocols(content_type: &'static str) -> Reply {
    let mut response = with_body(
        StatusCode::SWITCHING_PROTOCOLS,
        content_type,
        Default::default(),
    );
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response
        .headers_mut()
        .insert(UPGRADE, HeaderValue::from_static("tcp"));
    Ok(response)
}

/// Connects a process to the client's connection until the process ends or the client stops reading.
pub async fn hijack(
    upgrade: OnUpgrade,
    observer: Option<Observer>,
    mut process: Process,
    mut input: Option<Input>,
) {
    let Ok(connection) = upgrade.await else {
        return;
    };
    let (mut reader, mut writer) = tokio::io::split(TokioIo::new(connection));
    let watched = observer.clone().filter(|_| process.claim.is_none());
    let forward_input = async {
        let mut buffer = vec![0; CHUNK];
        while let Some(Input { sender, keys }) = &mut input {
            let count = reader.read(&mut buffer).await.unwrap_or(0);
            let (bytes, detaches) = keys.pass(buffer.get(..count).unwrap_or_default());
            if !bytes.is_empty() && sender.send(exec_input::What::Bytes(bytes)).await.is_err() {
                break;
            }
            let last = match (detaches, count) {
                (true, _) => exec_input::What::Detach(wire::ExecNothing {}),
                (false, 0) => exec_input::What::End(wire::ExecNothing {}),
                (false, _) => continue,
            };
            drop(sender.send(last).await);
            break;
        }
        // A client that has closed its input still reads. A main process outlives one that is gone altogether.
        match watched {
            Some(observer) => observer.closed().await,
            None => std::future::pending().await,
        }
    };
    let forward_output = async {
        if let Some(observer) = observer {
            observer.until_read().await;
        }
        while let Some(bytes) = process.read().await
            && writer.write_all(&bytes).await.is_ok()
        {}
    };
    tokio::select! {
        () = forward_input => {}
        () = forward_output => {}
    }
    // The client asks for the exit code as soon as the connection closes.
    drop(process);
    drop(writer.shutdown().await);
    // Closing with unread input would reset the connection, and the client would not ask.
    let discard = async { tokio::io::copy(&mut reader, &mut tokio::io::sink()).await };
    drop(tokio::time::timeout(DISCARD_TIMEOUT, discard).await);
}

pub async fn resize(call: Call, execs: Execs) -> Reply {
    let size = requested_size(&call)?;
    match execs.get(&call.name)?.state {
        // The process may end at any moment.
        State::Running(input) => drop(input.send(exec_input::What::Resize(size)).await),
        State::Ended(_) => {}
        State::Created => {
            return Err(Error::new(
                StatusCode::CONFLICT,
                "the exec instance has not been started",
            ));
        }
    }
    empty(StatusCode::OK)
}

pub async fn inspect(call: Call, execs: Execs) -> Reply {
    let Instance {
        start,
        stdout,
        stderr,
        state,
        ..
    } = execs.get(&call.name)?;
    ok(&models::Exec {
        id: call.name,
        container: container_id::for_docker(&start.reference),
        running: matches!(state, State::Running(_)),
        exit_code: if let State::Ended(code) = state {
            code
        } else {
            None
        },
        stdin: start.interactive,
        stdout,
        stderr,
        process: models::ProcessConfig {
            entrypoint: start.args.first().cloned(),
            arguments: start.args.get(1..).map(<[_]>::to_vec),
            tty: start.terminal.is_some(),
            privileged: start.privileged,
            user: start.user.unwrap_or_default(),
        },
    })
}

/// Reads the size of a resize request.
pub fn requested_size(call: &Call) -> Result<wire::TerminalSize> {
    let part = |name| {
        call.number::<u16>(name)?
            .ok_or_else(|| Error::invalid("h and w are required"))
    };
    Ok(wire::TerminalSize {
        rows: part("h")?.into(),
        columns: part("w")?.into(),
    })
}
