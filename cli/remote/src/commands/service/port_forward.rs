//! `skep service port-forward`. Each connection is one call, for which a manager selects the task.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use skep_client::{Code, RpcError, rpc};
use skep_proto::tunnel;
use skep_proto::wire;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};

use crate::commands::client::Client;
use crate::output;

/// For how long a new connection waits for a task that runs, as during an update.
const TASK_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
pub(crate) struct PortForwardArgs {
    /// A service, a slot such as db.1, or a task.
    service: String,
    /// A TCP port of the task. LOCAL is the same by default, and 0 picks a free one.
    #[arg(required = true, value_name = "[LOCAL:]PORT", value_parser = ports)]
    ports: Vec<Ports>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ports {
    local: u16,
    target: u16,
}

fn ports(text: &str) -> anyhow::Result<Ports> {
    const EXPECTED: &str = "expected ports up to 65535, as in 5432 or 15432:5432";
    let (local, target) = text.split_once(':').unwrap_or((text, text));
    Ok(Ports {
        local: if local.is_empty() {
            0
        } else {
            local.parse().context(EXPECTED)?
        },
        target: target.parse::<NonZeroU16>().context(EXPECTED)?.get(),
    })
}

pub(super) async fn run(client: &Client, args: PortForwardArgs) -> anyhow::Result<ExitCode> {
    let request = wire::FindTaskRequest {
        reference: args.service.clone(),
    };
    client.call(rpc::FIND_TASK, &request).await?;

    let mut listeners = Vec::new();
    let mut lines = Vec::new();
    for Ports { local, target } in args.ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await;
        let listener = listener.with_context(|| {
            format!("cannot listen on 127.0.0.1:{local}; choose another port with LOCAL:{target}")
        })?;
        lines.push(format!(
            "Forwarding {} to port {target} of {}",
            listener.local_addr()?,
            args.service
        ));
        listeners.push(TcpListenerStream::new(listener).map_ok(move |socket| (socket, target)));
    }
    output::line(&lines.join("\n"))?;

    let mut accepted = stream::select_all(listeners);
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            next = accepted.select_next_some() => match next {
                Ok((socket, port)) => {
                    let first = wire::ForwardChunk { reference: args.service.clone(), port: port.into(), ..Default::default() };
                    connections.spawn(forward(skep_client::Client::clone(client), socket, first));
                }
                Err(error) => {
                    output::notice(&format!("Warning: cannot accept a connection: {error}"));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            },
            Some(ended) = connections.join_next() => match ended? {
                Ok(()) => {}
                // No later connection would work either.
                Err(error) if matches!(error.code, Code::NotFound | Code::PermissionDenied | Code::Unauthenticated) => {
                    return Err(error.into());
                }
                Err(error) => output::notice(&format!("Warning: {error}")),
            },
        }
    }
}

async fn forward(
    api: skep_client::Client,
    socket: TcpStream,
    first: wire::ForwardChunk,
) -> Result<(), RpcError> {
    let since = Instant::now();
    let (outgoing, incoming) = loop {
        let (outgoing, queued) = mpsc::channel(2);
        let requests = stream::iter([first.clone()]).chain(ReceiverStream::new(queued));
        match api.exchange(rpc::FORWARD_PORT, requests).await {
            Ok(incoming) => break (outgoing, incoming),
            Err(error) if error.is_transient() && since.elapsed() < TASK_TIMEOUT => {
                tokio::time::sleep(RETRY_DELAY).await
            }
            Err(error) => {
                drop(socket.set_zero_linger());
                return Err(error);
            }
        }
    };

    let mut incoming = incoming.map_err(Into::into).boxed();
    match tunnel::carry(socket, &mut incoming, outgoing).await {
        // Ending the call first would discard what the node has not written yet.
        Ok(()) => drop(incoming.next().await),
        // The program at either end may reset a connection.
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
        Err(error) => output::notice(&format!(
            "Warning: a connection to port {} was cut off: {error}",
            first.port
        )),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_port_is_optional_and_has_no_address() {
        for (text, local) in [("80", 80), ("8080:80", 8080), (":80", 0), ("0:80", 0)] {
            assert_eq!(ports(text).unwrap(), Ports { local, target: 80 });
        }
        for text in ["", "0", "80:", "65536", "0.0.0.0:80:80", "53/udp"] {
            assert!(ports(text).is_err(), "{text}");
        }
    }
}
