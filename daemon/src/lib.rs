//! The daemon: the only place that wires manager, worker and netd together.
//!
//! `node` is the daemon's life cycle in and out of a cluster, `local` its gRPC service for clients, and `serve` and
//! `listener` its sockets. It makes no decisions: managers decide, and workers execute.

mod allocator;
mod audit;
mod audit_layer;
mod backup_stream;
mod bootstrap;
mod call;
mod caller;
pub mod check;
mod chunks;
pub mod config;
mod engine_api;
mod history;
mod image_push;
mod images;
mod joining;
mod listener;
mod local;
pub mod lock;
mod logging;
pub mod membership;
mod metrics;
mod node;
mod notify;
mod proxy;
mod reexec;
mod registry_errors;
mod serve;
mod shutdown;
mod socket;
mod streams;
pub mod teardown;
mod volumes;

use std::process::ExitCode;

use anyhow::Context;
use rustix::fs::Mode;
pub use skep_machine::{address, listen_addr};

use config::Settings;

/// The worker threads of the daemon's runtime; Raft and netd have their own.
const THREADS: usize = 2;

/// Runs the daemon until SIGTERM, SIGINT or a fatal error. Containers keep running in either case.
///
/// # Errors
/// Fails if the daemon cannot start or hits a fatal error.
pub fn run(settings: Settings) -> anyhow::Result<ExitCode> {
    #[cfg(target_env = "gnu")]
    allocator::glibc::configure();
    set_umask();
    logging::start(&settings)?;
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
    skep_worker::use_own_threads().context("cannot start threads")?;
    runtime.spawn(allocator::trim_periodically());
    runtime.block_on(serve::serve(settings))?;
    Ok(ExitCode::SUCCESS)
}

/// Sets the umask to 022, as dockerd does. The daemon creates container root directories and /etc/resolv.conf, which
/// non-root processes must read; with an inherited umask of 027 they could not even start. Secrets have explicit modes,
/// and other users cannot enter the data root.
fn set_umask() {
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    fn containers_can_read_files_despite_a_strict_umask() {
        // A mask is the whole program's, save for a thread that takes its own.
        let made = std::thread::spawn(|| {
            unshare(CloneFlags::CLONE_FS).unwrap();
            rustix::process::umask(Mode::RWXG | Mode::RWXO);
            set_umask();
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("resolv.conf");
            std::fs::write(&path, "").unwrap();
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o777
        });
        assert_eq!(made.join().unwrap(), 0o644);
    }
}
