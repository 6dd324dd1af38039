//! Connects a client to the main process of a container.

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::header::UPGRADE;
use skep_proto::time::WallTime;
use skep_proto::wire::{self, exec_input, exec_output};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::error::Result;
use crate::exec::{self, Input, Outputs, Process};
use crate::request::Call;
use crate::response::{Framing, Reply, streamed};
use crate::standalone::conflict;
use crate::{containers, logs, rpc};

/// Returns the output that a container has logged so far.
async fn logged(call: &Call, reference: String) -> Result<Outputs> {
    let request = wire::ContainerLogsRequest {
        reference,
        range: Some(wire::LogRange {
            until_ns: Some((WallTime::now().unix_millis() + 1).saturating_mul(1_000_000)),
            ..Default::default()
        }),
    };
    let responses = call.backend.stream(rpc::CONTAINER_LOGS, &request).await;
    let responses = responses.map_err(|it| it.refused_as(http::StatusCode::NOT_IMPLEMENTED))?;
    let output = |record: wire::LogRecord| match record.stream() {
        wire::OutputStream::Stderr => Ok(exec_output::What::Errors(record.line)),
        _ => Ok(exec_output::What::Output(record.line)),
    };
    let outputs = responses.into_stream().flat_map(move |batch| match batch {
        Ok(batch) => stream::iter(Vec::from_iter(batch.records.into_iter().map(output))),
        Err(error) => stream::iter(vec![Err(error)]),
    });
    Ok(outputs.boxed())
}

pub async fn attach(mut call: Call) -> Reply {
    let (container, details) = containers::get(&call).await?;
    let tty = logs::has_tty(details.spec.as_ref());
    let keys = exec::detach_keys(call.param("detachKeys"), tty)?;
    let interactive = call.flag("stdin") && call.flag("stream");
    let (sender, queue) = mpsc::channel(exec::QUEUE_LEN);
    let mut outputs: Outputs = stream::empty().boxed();
    if call.flag("stream") {
        let start = exec_input::What::Start(wire::ExecStart {
            reference: container.id.clone(),
            interactive,
            ..Default::default()
        });
        let requests = stream::iter([start]).chain(ReceiverStream::new(queue));
        let requests: BoxStream<'static, _> = requests
            .map(|it| wire::ExecInput { what: Some(it) })
            .boxed();
        let responses = call.backend.exchange(rpc::ATTACH, requests).await;
        outputs = exec::outputs(responses.map_err(conflict)?);
    }
    crate::events::record(&call.backend, &container.id, "attach", &[]).await;
    // After attaching, so that no output falls between the two.
    if call.flag("logs") && container.started_ms > 0 {
        outputs = logged(&call, container.id).await?.chain(outputs).boxed();
    }
    let framing = Framing { tty };
    let content_type = framing.content_type(call.version);
    let mut process = Process {
        claim: None,
        outputs,
        framing,
        stdout: call.flag("stdout"),
        stderr: call.flag("stderr"),
    };
    if !call.http.headers().contains_key(UPGRADE) {
        return streamed(content_type, |sink| async move {
            while let Some(bytes) = process.read().await {
                sink.send(bytes).await;
            }
            Ok(())
        });
    }
    let upgrade = hyper::upgrade::on(&mut call.http);
    let observer = call.http.extensions_mut().remove();
    let input = interactive.then_some(Input { sender, keys });
    tokio::spawn(exec::hijack(upgrade, observer, process, input));
    exec::switching_protocols(content_type)
}
