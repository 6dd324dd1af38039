//! Runs the commands that the client-only binary lacks.

use std::io::Read;
use std::process::ExitCode;

use anyhow::Context;
use skep_daemon::config;
use skep_manager::recovery::{Backup, BackupError};
use skep_remote::node::{LocalCommand, Node};

use crate::{check, demo, install, lab};

pub(crate) struct ThisNode;

impl Node for ThisNode {
    fn run(&self, command: LocalCommand) -> anyhow::Result<ExitCode> {
        match command {
            LocalCommand::Daemon { args, host } => {
                skep_daemon::run(config::read(*args, host.as_deref())?)
            }
            LocalCommand::Lab(args) => lab::run(args),
            LocalCommand::Demo(args) => demo::run(args.keep),
            LocalCommand::Check(args) if args.fix => check::fix_firewall(),
            LocalCommand::Check(args) => check::run(args),
            LocalCommand::Machine(command) => tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .context("cannot start the async runtime")?
                .block_on(install::run(command)),
        }
    }

    fn firewall_warning(&self, ports: Option<(u16, u16)>) -> Option<String> {
        check::warning::of_firewall(ports)
    }

    fn verify_backup(&self, input: &mut dyn Read) -> Result<(), BackupError> {
        Backup::read(input).map(drop)
    }
}
