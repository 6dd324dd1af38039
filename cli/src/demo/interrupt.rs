//! Removes the demo's lab when the user interrupts it. The handler exits the process itself, so the code that the demo
//! is blocked in needs no cancellation.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use skep_lab::{Lab, LabError, Roots};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::output;

/// 128 plus the number of SIGINT, by shell convention.
const INTERRUPTED: i32 = 130;

static SIGNALLED: AtomicBool = AtomicBool::new(false);
static ARMED: OnceLock<()> = OnceLock::new();

/// Makes SIGINT, SIGTERM and SIGHUP remove the lab `name` and exit the process.
///
/// # Errors
/// Fails if the thread or the signal handlers cannot be created.
#[expect(
    clippy::disallowed_methods,
    reason = "the thread that would return the code may wait for what is being ended"
)]
pub(crate) fn arm(name: &'static str) -> anyhow::Result<()> {
    if ARMED.set(()).is_err() {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot create the runtime for signal handling")?;
    let kinds = [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ];
    let entered = runtime.enter();
    let mut signals = kinds
        .map(signal)
        .into_iter()
        .collect::<Result<Vec<Signal>, _>>()
        .context("cannot install the signal handlers")?;
    drop(entered);
    std::thread::Builder::new()
        .name("interrupt".into())
        .spawn(move || {
            runtime.block_on(async {
                let all = signals.iter_mut().map(|signal| Box::pin(signal.recv()));
                futures_util::future::select_all(all).await
            });
            SIGNALLED.store(true, Ordering::SeqCst);
            std::process::exit(end(name));
        })
        .context("cannot start the signal handling thread")?;
    Ok(())
}

/// Never returns after an interrupt, since any later failure was caused by it.
pub(crate) fn park_if_interrupted() {
    while SIGNALLED.load(Ordering::SeqCst) {
        std::thread::park();
    }
}

fn end(name: &str) -> i32 {
    output::notice("\nInterrupted: removing the lab…");
    match Lab::down_in(&Roots::default(), name) {
        Ok(()) | Err(LabError::NoLab { .. }) => output::notice("The lab has been removed."),
        Err(error) => output::notice(&format!("Error: {error}")),
    }
    INTERRUPTED
}
