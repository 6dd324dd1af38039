//! The daemon: the only place that wires manager, worker and netd together.
//!
//! `node` is the daemon's life in and out of a cluster, `local` its door for users, `node_door` the one for
//! other nodes. Nothing is decided here: managers decide, workers obey.

pub mod address;
mod again;
mod caller;
pub mod config;
mod copies;
mod founding;
mod halt;
mod images;
mod joining;
mod local;
pub(crate) mod lock;
mod logging;
pub mod membership;
mod metrics;
mod node;
mod notify;
mod serve;
mod streams;
mod volumes;

use std::process::ExitCode;

use anyhow::Context;
use rustix::fs::Mode;

use config::Config;

/// Threads of the daemon's own runtime; Raft and netd have others.
const THREADS: usize = 2;

/// Runs the daemon until it is told to stop (SIGTERM, SIGINT) or cannot go on. Containers stay either way.
///
/// # Errors
/// What keeps it from starting or from going on.
pub fn run(config: Config) -> anyhow::Result<ExitCode> {
    open_to_containers();
    logging::start(&config)?;
    if let Err(error) = skep_netd::descriptors::raise_limit() {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    skep_proto::channel::install_provider();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name("skep")
        .enable_all()
        .build()
        .context("cannot start threads")?;
    runtime.block_on(serve::serve(config))?;
    Ok(ExitCode::SUCCESS)
}

/// Lets everybody read what the daemon makes, as Docker's does: roots of containers and their /etc/resolv.conf are among it,
/// and what runs there is seldom root. The mask of an administrator's shell may be 027, and then no such program could even
/// be begun. What is secret has a mode of its own, and the data root is closed.
fn open_to_containers() {
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn containers_read_what_a_careful_shell_started_a_daemon_for() {
        // A mask is the whole program's, save for a thread that takes its own.
        let made = std::thread::spawn(|| {
            unshare(CloneFlags::CLONE_FS).unwrap();
            rustix::process::umask(Mode::RWXG | Mode::RWXO);
            open_to_containers();
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("resolv.conf");
            std::fs::write(&path, "").unwrap();
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o777
        });
        assert_eq!(made.join().unwrap(), 0o644);
    }
}
