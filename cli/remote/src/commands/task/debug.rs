//! `skep task debug`.

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use clap::Args;
use futures_util::{StreamExt, stream};
use skep_client::rpc;
use skep_proto::wire;

use crate::commands::client::Client;
use crate::commands::exec::owned::{self, ProcessArgs};
use crate::{login, output};

#[derive(Args, Debug)]
pub(crate) struct DebugArgs {
    /// The image with the tools.
    #[arg(long, default_value = "busybox")]
    image: String,
    /// Send your login for the image's registry to the node.
    #[arg(long)]
    with_registry_auth: bool,
    #[command(flatten)]
    process: ProcessArgs,
    /// A service, a slot such as web.1, or a task.
    task: String,
    /// Command and arguments [default: the image's, run interactively].
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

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
        client
            .api()
            .exchange(rpc::DEBUG_TASK, stream::iter([first]).chain(rest))
    })
    .await
}
