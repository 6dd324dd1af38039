//! Reads the access log of this node's proxy, and sends it to the collector that the table names.
//!
//! The proxy's memory is the only buffer, so a collector that is down costs old entries, and never delays a request.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use skep_proto::access_log::AccessRecord;
use skep_proto::spec::LogDriver;
use skep_proto::wire;
use skep_worker::LogSender;
use tokio::task::JoinHandle;

/// The name and the default tag of the lines.
const NAME: &str = "skep-proxy";
/// Beside the proxy's socket: the number of the first entry that was not delivered, for the next daemon.
const CURSOR: &str = "log-cursor";
const PAGE_ENTRIES: u32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns an empty page if the node has no proxy, or the proxy no log.
pub(super) async fn read(
    socket: &Path,
    query: wire::AccessLogQuery,
) -> io::Result<wire::AccessLogPage> {
    let from = query.from;
    let command = wire::ProxyCommand {
        access_log: Some(query),
        ..Default::default()
    };
    let page = skep_proxy::call(socket, &command)
        .await?
        .and_then(|status| status.access_log);
    Ok(page.unwrap_or_else(|| wire::AccessLogPage {
        next: from,
        end: from,
        ..Default::default()
    }))
}

/// Sends the log until it is dropped.
pub(super) struct Forwarder {
    pub settings: wire::AccessLogSettings,
    stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.abort();
    }
}

impl Forwarder {
    pub fn start(socket: PathBuf, settings: wire::AccessLogSettings) -> Self {
        let driver = LogDriver {
            name: settings.driver.clone(),
            options: settings.options.clone(),
        };
        let stop = Arc::<AtomicBool>::default();
        let task = tokio::spawn(forward(socket, driver, stop.clone()));
        Self {
            settings,
            stop,
            task,
        }
    }
}

async fn forward(socket: PathBuf, driver: LogDriver, stop: Arc<AtomicBool>) {
    let sender = match LogSender::new(NAME, &driver) {
        Ok(sender) => Arc::new(Mutex::new(sender)),
        Err(error) => {
            tracing::error!(%error, "cannot send the access log to its collector");
            return;
        }
    };
    let cursor = socket.with_file_name(CURSOR);
    let saved = tokio::fs::read_to_string(&cursor).await.ok();
    let (mut from, mut is_failing) = (saved.and_then(|text| text.parse().ok()).unwrap_or(0), false);
    loop {
        match deliver(&socket, from, &sender, &stop).await {
            Ok((next, has_more)) => {
                is_failing = false;
                if std::mem::replace(&mut from, next) != next {
                    // Without it, the next daemon only sends some lines again.
                    let _ = tokio::fs::write(&cursor, next.to_string()).await;
                }
                if !has_more {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(%error, "cannot send the access log to its collector; retrying");
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Sends one page. Returns where the next starts, and whether it has entries already.
async fn deliver(
    socket: &Path,
    from: u64,
    sender: &Arc<Mutex<LogSender>>,
    stop: &Arc<AtomicBool>,
) -> io::Result<(u64, bool)> {
    let query = wire::AccessLogQuery {
        from,
        limit: PAGE_ENTRIES,
        ..Default::default()
    };
    let page = read(socket, query).await?;
    if !page.entries.is_empty() {
        let (sender, stop, entries) = (sender.clone(), stop.clone(), page.entries);
        let send = move || {
            let node = rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned();
            let mut lines = Vec::new();
            for entry in entries {
                let at = SystemTime::UNIX_EPOCH + Duration::from_millis(entry.time_ms);
                lines.push((at, serde_json::to_string(&AccessRecord::new(&node, entry))?));
            }
            sender.lock().send(lines, &stop)
        };
        skep_runtime::blocking::spawn(send).await??;
    }
    if page.lost > 0 {
        tracing::warn!(
            entries = page.lost,
            "a part of the access log was dropped before it reached its collector"
        );
    }
    Ok((page.next, page.next < page.end))
}
