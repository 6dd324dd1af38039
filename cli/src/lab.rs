//! `skep lab`: a whole cluster on this machine. This module prints results; `skep_lab` creates
//! the lab, and ordinary `skep` commands form its cluster.

mod form;

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, bail};
use serde::Serialize;
use skep_lab::{
    Cable, DaemonStatus, Lab, LabError, LabOptions, LabStatus, NodeStatus, Power, Roots,
};
use skep_remote::node::lab::{LabArgs, LabCommand, UpArgs};

use crate::args::objects::ListArgs;
use crate::output::{self, Column};

pub(crate) use form::{form, pause, skep};

/// The default lab name.
const DEFAULT_NAME: &str = "lab";

/// Runs a `skep lab` subcommand.
///
/// # Errors
/// Returns the error to show to the user.
pub(crate) fn run(args: LabArgs) -> anyhow::Result<ExitCode> {
    let LabArgs { name, command } = args;
    let name = name.as_deref();
    match command {
        LabCommand::Up(up_args) => up(name.unwrap_or(DEFAULT_NAME), &up_args)?,
        LabCommand::Ls(list) => ls(&list)?,
        LabCommand::Exec { node, command } => {
            let argv: Vec<&str> = command.iter().map(String::as_str).collect();
            return Ok(ExitCode::from(open(name)?.exec_interactive(&node, &argv)?));
        }
        LabCommand::Kill { node, daemon: true } => open(name)?.kill_daemon(&node)?,
        LabCommand::Kill {
            node,
            daemon: false,
        } => open(name)?.kill(&node)?,
        LabCommand::Start { node } => open(name)?.start(&node)?,
        LabCommand::Cut {
            node,
            peer,
            one_way,
        } => match peer {
            None => open(name)?.cut(&node)?,
            Some(peer) if one_way => open(name)?.cut_one_way(&node, &peer)?,
            Some(peer) => open(name)?.cut_between(&node, &peer)?,
        },
        LabCommand::HangDisk { node } => open(name)?.hang_disk(&node)?,
        LabCommand::Heal { node } => open(name)?.heal(&node)?,
        LabCommand::Logs { node } => logs(&open(name)?.logs(&node)?)?,
        LabCommand::Down => Lab::down_in(&Roots::default(), &chosen(name)?)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the lab name: the given one, else the default lab, else the only lab.
fn chosen(name: Option<&str>) -> anyhow::Result<String> {
    if let Some(name) = name {
        return Ok(name.to_owned());
    }
    let names: Vec<String> = Lab::ls()?.into_iter().map(|lab| lab.name).collect();
    match names.as_slice() {
        names if names.iter().any(|n| n == DEFAULT_NAME) => Ok(DEFAULT_NAME.to_owned()),
        [only] => Ok(only.clone()),
        [] => Err(LabError::NoLab {
            name: DEFAULT_NAME.to_owned(),
        }
        .into()),
        several => bail!(
            "there are several labs; select one with --name: {}",
            several.join(", ")
        ),
    }
}

fn open(name: Option<&str>) -> anyhow::Result<Lab> {
    Ok(Lab::open(&chosen(name)?)?)
}

fn up(name: &str, args: &UpArgs) -> anyhow::Result<()> {
    let lab = Lab::up(&LabOptions::new(name, args.managers, args.workers)?)?;
    if args.disks {
        let mut nodes = lab.nodes()?.into_iter().filter(|it| it.role.is_some());
        if let Err(error) = nodes.try_for_each(|node| lab.add_disk(&node.name)) {
            lab.down()?;
            return Err(error.into());
        }
    }
    output::notice(&format!(
        "lab {name}: {} machines are up",
        args.managers + args.workers
    ));
    if !args.bare {
        form(&lab, output::notice).with_context(|| {
            format!(
                "the machines are up, but the cluster could not be formed; remove them with `skep lab down --name \
                 {name}`"
            )
        })?;
    }
    output::line(&format!(
        "lab {name} is up. Try:\n\n    skep lab exec --name {name} node-1 -- skep node ls\n    \
         skep lab down --name {name}"
    ))?;
    Ok(())
}

fn logs(text: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().lock().write_all(text) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// One row of `skep lab ls`.
#[derive(Serialize, Debug)]
struct Row {
    lab: String,
    name: String,
    role: String,
    address: String,
    state: String,
    cable: String,
    disk: &'static str,
    daemon: String,
}

const COLUMNS: &[Column<Row>] = &[
    ("LAB", |row, _| row.lab.clone()),
    ("NODE", |row, _| row.name.clone()),
    ("ROLE", |row, _| row.role.clone()),
    ("ADDRESS", |row, _| row.address.clone()),
    ("STATE", |row, _| row.state.clone()),
    ("CABLE", |row, _| row.cable.clone()),
    ("DISK", |row, _| row.disk.to_owned()),
    ("DAEMON", |row, _| row.daemon.clone()),
];

fn ls(args: &ListArgs) -> anyhow::Result<()> {
    let labs = Lab::ls()?;
    for lab in labs.iter().filter(|lab| !lab.whole) {
        let name = &lab.name;
        output::notice(&format!(
            "lab {name} is incomplete; remove it with `skep lab down --name {name}`"
        ));
    }
    let rows: Vec<Row> = labs.iter().flat_map(rows_of).collect();
    output::list(&rows, COLUMNS, |row| &row.name, args)
}

fn rows_of(lab: &LabStatus) -> impl Iterator<Item = Row> {
    lab.nodes.iter().map(|node| row(&lab.name, node))
}

fn row(lab: &str, node: &NodeStatus) -> Row {
    let word = |role| match role {
        skep_lab::NodeRole::Manager => "manager",
        skep_lab::NodeRole::Worker => "worker",
    };
    Row {
        lab: lab.to_owned(),
        name: node.name.clone(),
        role: node.role.map_or("client", word).to_owned(),
        address: node.address.to_string(),
        state: if node.power == Power::On { "on" } else { "off" }.to_owned(),
        cable: match node.cable {
            Cable::Cut => "cut".to_owned(),
            Cable::Plugged if node.cut_to.is_empty() => "plugged".to_owned(),
            Cable::Plugged => format!("cut to {}", node.cut_to.join(",")),
        },
        disk: if node.hung { "hung" } else { "ok" },
        daemon: match &node.daemon {
            DaemonStatus::Running(pid) => format!("running (pid {pid})"),
            DaemonStatus::Stopped(Some(why)) => why.clone(),
            DaemonStatus::Stopped(None) => "never started".to_owned(),
            DaemonStatus::Absent => String::new(),
        },
    }
}
