//! Runs the blocking steps of containers on a few threads, however many containers start or stop at once.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle};

/// Steps that run at once. Most wait for a kernel lock that all containers share.
const CONCURRENT: usize = 8;
/// A step stops counting when no step has finished for this long, so that a hung file server holds up no other
/// container. While steps finish, the machine is only busy, and more threads would not help.
const STALL: Duration = Duration::from_secs(1);
/// After this many such periods, a step stops counting in any case.
const MAX_PERIODS: usize = 10;

static TURNS: Semaphore = Semaphore::const_new(CONCURRENT);
static FINISHED: AtomicUsize = AtomicUsize::new(0);
static POOL: OnceLock<Runtime> = OnceLock::new();
/// A permit for each free thread of the pool. A step that hangs keeps its permit.
static THREADS: Semaphore = Semaphore::const_new(CONCURRENT);

/// Gives the steps threads of their own. The runtime's pool starts a thread whenever none is idle at that instant, which
/// on a busy machine adds dozens. Only for a process whose threads all have the same namespaces.
///
/// # Errors
/// Fails if the pool cannot be created.
pub fn use_own_threads() -> std::io::Result<()> {
    let mut pool = Builder::new_current_thread();
    let pool = pool.max_blocking_threads(CONCURRENT).thread_name("skep");
    let pool = pool.build()?;
    POOL.get_or_init(|| pool);
    Ok(())
}

/// Work and its result are boxed, so that tokio's task is compiled once and not for every caller.
type Work = Box<dyn FnOnce() -> Output + Send>;
struct Output(Box<dyn std::any::Any + Send>);

impl Output {
    fn boxed<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Work {
        Box::new(move || Self(Box::new(work())))
    }

    fn value<T: 'static>(self) -> T {
        match self.0.downcast() {
            Ok(value) => *value,
            Err(_) => unreachable!("each caller asks for the type that its work returns"),
        }
    }
}

/// [`tokio::task::spawn_blocking`] without a task type for each caller. The work starts at once, and waits for no turn.
pub fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let running = spawn_shared(Output::boxed(work));
    async { running.await.map(Output::value) }
}

fn spawn_shared(work: Work) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

fn spawn_step(work: Work) -> JoinHandle<Output> {
    let Some((pool, thread)) = POOL.get().zip(THREADS.try_acquire().ok()) else {
        return spawn_shared(work);
    };
    let runtime = Handle::current();
    pool.spawn_blocking(move || {
        let (_thread, _entered) = (thread, runtime.enter());
        work()
    })
}

/// Like [`tokio::task::spawn_blocking`], but waits for its turn first.
///
/// # Errors
/// Fails if `work` panics or the runtime shuts down.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    run_boxed(Output::boxed(work)).await.map(Output::value)
}

async fn run_boxed(work: Work) -> Result<Output, JoinError> {
    let turn = TURNS.acquire().await;
    let mut running = spawn_step(work);
    for _ in 0..MAX_PERIODS {
        let finished = FINISHED.load(Ordering::Relaxed);
        if let Ok(done) = tokio::time::timeout(STALL, &mut running).await {
            FINISHED.fetch_add(1, Ordering::Relaxed);
            return done;
        }
        if FINISHED.load(Ordering::Relaxed) == finished {
            break;
        }
    }
    drop(turn);
    running.await
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    #[tokio::test]
    async fn steps_that_hang_do_not_hold_up_the_next() {
        let all = Arc::new(Barrier::new(CONCURRENT + 1));
        let mut steps = tokio::task::JoinSet::new();
        for all in std::iter::repeat_n(all, CONCURRENT + 1) {
            steps.spawn(run(move || all.wait().is_leader()));
        }
        let leaders = steps.join_all().await.into_iter().flatten();
        assert_eq!(leaders.filter(|it| *it).count(), 1);
    }
}
