//! `skep task debug`.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use futures_util::{StreamExt, stream};
use skep_client::rpc;
use skep_proto::wire;

use super::args::DebugArgs;
use crate::commands::client::Client;
use crate::commands::exec::owned;
use crate::{login, output};

pub(super) async fn run(client: &Client, mut args: DebugArgs) -> anyhow::Result<ExitCode> {
    if args.command.is_empty() {
        args.process.interactive = true;
        args.process.tty |= io::stdin().is_terminal() && io::stdout().is_terminal();
    }
    if args.process.tty {
        output::notice("The task's files are in $TASK_ROOT/.");
    }

    let auth = if args.with_registry_auth {
        login::of_image(&args.image)?
    } else {
        None
    };
    let start = args.process.start(args.task, args.command)?;
    let first = wire::DebugInput {
        start: Some(start.clone()),
        image: Some(wire::ImageRef {
            name: args.image,
            digest: None,
        }),
        auth: auth.as_ref().map(wire::RegistryAuth::from),
        ..Default::default()
    };
    owned::attach(&start, |rest| {
        let rest = rest.map(|input| wire::DebugInput {
            input: Some(input),
            ..Default::default()
        });
        client.exchange(rpc::DEBUG_TASK, stream::iter([first]).chain(rest))
    })
    .await
}
