//! Work that waits for a server of files, on threads of its own: one that is gone may stay away for ever, and nobody
//! here waits that long.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

/// What a thread does, and where.
type Work = (&'static str, PathBuf);

/// All that is under way.
static ASKED: Mutex<BTreeSet<Work>> = Mutex::new(BTreeSet::new());
static ANSWERED: Condvar = Condvar::new();

/// Does `work` at `place` and waits for it for `time`. What takes longer goes on alone, and is the only one of its kind
/// there: who comes meanwhile waits for that one first, for the same time.
///
/// # Errors
/// For a person: that there was no answer in time, or no thread to ask.
pub(super) fn within<T: Send + 'static>(
    time: Duration,
    kind: &'static str,
    place: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let silent = || format!("its server has not answered for {time:?}");
    let key = (kind, place.to_owned());
    let waited = ANSWERED.wait_timeout_while(asked(), time, |asked| asked.contains(&key));
    let (mut asked, _) = waited.unwrap_or_else(PoisonError::into_inner);
    if !asked.insert(key.clone()) {
        return Err(silent());
    }
    drop(asked);
    let (under_way, (tell, told)) = (UnderWay(key), mpsc::channel());
    let thread = thread::Builder::new().name(kind.to_owned());
    let begun = thread.spawn(move || {
        let done = work();
        drop(under_way);
        // Who asked may have given up.
        drop(tell.send(done));
    });
    begun.map_err(|error| format!("its server cannot be asked: {error}"))?;
    told.recv_timeout(time).map_err(|_| silent())
}

/// Waits until work of this kind at `place` that was given up has ended. False if it goes on after `time`.
pub(super) fn settled(time: Duration, kind: &'static str, place: &Path) -> bool {
    let key = (kind, place.to_owned());
    let waited = ANSWERED.wait_timeout_while(asked(), time, |asked| asked.contains(&key));
    let (_asked, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
    !timeout.timed_out()
}

fn asked() -> MutexGuard<'static, BTreeSet<Work>> {
    ASKED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Until this goes, nobody else does the same.
struct UnderWay(Work);

impl Drop for UnderWay {
    fn drop(&mut self) {
        asked().remove(&self.0);
        ANSWERED.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn one_thread_alone_waits_for_a_server_and_the_next_goes_on_after_it() {
        let (server, begun) = (Arc::new(Mutex::new(())), Arc::new(AtomicUsize::new(0)));
        let ask = |time| {
            let (server, begun) = (Arc::clone(&server), Arc::clone(&begun));
            within(time, "ask", Path::new("/notes"), move || {
                begun.fetch_add(1, Ordering::Relaxed);
                drop(server.lock());
            })
        };
        let away = server.lock().unwrap();
        for _ in 0..3 {
            ask(Duration::from_millis(20)).unwrap_err();
        }
        assert_eq!(begun.load(Ordering::Relaxed), 1);
        drop(away);
        ask(Duration::from_secs(10)).unwrap();
        assert_eq!(begun.load(Ordering::Relaxed), 2);
    }
}
