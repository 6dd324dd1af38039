//! `skep node maintain`.

use std::process::ExitCode;

use anyhow::{Context, bail};
use skep_client::rpc;
use skep_proto::node::Node;
use skep_proto::wire;
use tokio::process::Command;

use crate::commands::client::Client;
use crate::commands::maintenance::{Stop, Turn, interrupted};
use crate::commands::node_lookup;
use crate::commands::swarm::args::MaintainArgs;
use crate::output;

pub(super) async fn run(client: &Client, args: MaintainArgs) -> anyhow::Result<ExitCode> {
    let node: Node = wire::message(node_lookup::get(client, &args.node).await?.node, "node")?;
    let stop = Stop {
        kind: wire::StopKind::Reboot,
        force: args.force,
        timeout: args.timeout,
    };

    if args.plan {
        stop.print_plan(client, &[node]).await?;
    } else if args.end {
        let request = wire::AdvanceTurnRequest {
            node: node.id.to_string(),
            step: wire::TurnStep::Cancel.into(),
            ..Default::default()
        };
        client.call(rpc::ADVANCE_TURN, &request).await?;
        output::line(&args.node)?;
    } else {
        let turn = stop.take_turn(client, &node).await?;
        return tokio::select! {
            code = run_program(&turn, &args) => code,
            Ok(()) = interrupted() => bail!(
                "interrupted, but {0} keeps its turn; end it with: skep node maintain --end {0}",
                args.node
            ),
        };
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_program(turn: &Turn<'_>, args: &MaintainArgs) -> anyhow::Result<ExitCode> {
    let node = &args.node;
    let (program, arguments) = args.command.split_first().context("name a program")?;
    if args.reboot && !turn.detects_reboot {
        turn.cancel().await;
        bail!("the managers would not notice a reboot of {node}; start its daemon first");
    }

    let status = turn
        .hold(Command::new(program).args(arguments).status())
        .await;
    if status.is_err() {
        turn.cancel().await;
    }
    let status = status.with_context(|| format!("cannot run {program}"))?;

    if !args.reboot {
        turn.finish().await?;
    } else if status.success() {
        turn.wait().await?;
    } else {
        // `ssh HOST reboot` fails if the reboot ends its connection.
        output::notice(&format!(
            "{program} has failed, but {node} keeps its turn in case it reboots; end it with: skep node maintain --end {node}"
        ));
    }
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}
