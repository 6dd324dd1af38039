//! Sets up the daemon's logging.

use std::fs::OpenOptions;
use std::io::IsTerminal;
use std::sync::Mutex;

use anyhow::Context;
use tracing_subscriber::EnvFilter;

use super::config::Settings;

/// Sends log lines to the log file or standard error. The manager logs Raft events itself, so openraft logs only errors
/// unless the level asks for more: `info,openraft=debug`.
///
/// # Errors
/// Fails if the file cannot be opened.
pub fn start(config: &Settings) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(format!("openraft=error,h2=error,{}", config.log_level))
        .with_context(|| format!("--log-level {}", config.log_level))?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_target(false);
    match &config.log_file {
        None => lines
            .with_ansi(std::io::stderr().is_terminal())
            .with_writer(std::io::stderr)
            .init(),
        Some(path) => {
            let file = OpenOptions::new().create(true).append(true).open(path);
            let file = file.with_context(|| format!("cannot log to {}", path.display()))?;
            lines.with_ansi(false).with_writer(Mutex::new(file)).init();
        }
    }
    Ok(())
}
