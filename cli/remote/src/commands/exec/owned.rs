//! The client side of a container that ends with its client: that of `service run` or `task debug`.

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use skep_client::{Responses, RpcError};
use skep_proto::run::{HEARTBEAT, INPUT_WINDOW};
use skep_proto::wire;
use tokio::sync::{Semaphore, mpsc};

use super::args::ProcessArgs;
use super::signals::Reaction;
use super::{Printer, Proxy, SEND_QUEUE, Session, code, terminal_size, variables};
use crate::terminal::RawMode;

impl ProcessArgs {
    pub(crate) fn start(
        self,
        reference: String,
        args: Vec<String>,
    ) -> anyhow::Result<wire::ExecStart> {
        if self.tty && self.interactive && !io::stdin().is_terminal() {
            anyhow::bail!("standard input is not a TTY; remove --tty (-t)");
        }
        Ok(wire::ExecStart {
            reference,
            args,
            env: variables(&self.env_file, self.env)?,
            workdir: self.workdir,
            user: self.user,
            interactive: self.interactive,
            terminal: self.tty.then(terminal_size),
            ..wire::ExecStart::default()
        })
    }
}

type Opening = BoxFuture<'static, Result<Responses<wire::ExecOutput>, RpcError>>;

/// Connects this terminal to the call that `open` makes, and returns the program's exit code. `open` gets the requests
/// that follow the first. A signal ends the call.
pub(crate) async fn attach(
    start: &wire::ExecStart,
    open: impl FnOnce(BoxStream<'static, wire::ExecInput>) -> Opening,
) -> anyhow::Result<ExitCode> {
    let (sender, queued) = mpsc::channel(SEND_QUEUE);
    let window = Arc::new(Semaphore::new(INPUT_WINDOW));
    let mut session = Session::new(sender, Vec::new(), start.terminal.is_some(), Proxy::Off)?;
    session.window = Some(Arc::clone(&window));

    let requests = stream::unfold((queued, window), |(mut queued, window)| async move {
        let next = async {
            let permit = window.acquire().await.ok()?;
            let message = queued.recv().await;
            permit.forget();
            message
        };
        let message = tokio::time::timeout(HEARTBEAT, next)
            .await
            .unwrap_or(Some(wire::ExecInput::default()))?;
        Some((message, (queued, window)))
    });

    // The node may have to pull the image first.
    let mut opening = open(requests.boxed());
    let outputs = loop {
        tokio::select! {
            opened = &mut opening => break opened?,
            reaction = session.signals.next() => if let Reaction::Exit(number) = reaction {
                return Ok(code(128 + number));
            },
        }
    };

    let _raw = (start.terminal.is_some() && start.interactive)
        .then(RawMode::begin)
        .transpose()?;
    session
        .run(outputs, start.interactive, Printer::new(true, true))
        .await
}
