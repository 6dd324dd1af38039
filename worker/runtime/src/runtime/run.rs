//! Runs an exec process to completion, as health checks need.

use super::process::{ExecPlan, Process, Reader};
use super::{Container, RuntimeError, descendants};
use std::time::Duration;

/// Bytes read at a time.
const CHUNK: usize = 16 << 10;

/// The result of a process that completed or timed out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunOutcome {
    /// Its exit code; `None` if it timed out and was killed.
    pub code: Option<i32>,
    /// The tail of its stdout and stderr, interleaved.
    pub output: Vec<u8>,
}

impl Container {
    /// Runs an exec process to completion and keeps the last `keep` bytes of its output. A process that takes longer
    /// than `within` is killed with its descendants. One that fails during a [`super::Pause`] is run once more.
    ///
    /// # Errors
    /// As [`Self::exec`].
    pub async fn run(
        &self,
        plan: &ExecPlan,
        within: Duration,
        keep: usize,
    ) -> Result<RunOutcome, RuntimeError> {
        let before = self.after_pause().await;
        let outcome = self.run_once(plan, within, keep).await;
        let has_succeeded = matches!(outcome, Ok(RunOutcome { code: Some(0), .. }));
        if has_succeeded || self.after_pause().await == before {
            return outcome;
        }
        self.run_once(plan, within, keep).await
    }

    async fn run_once(
        &self,
        plan: &ExecPlan,
        within: Duration,
        keep: usize,
    ) -> Result<RunOutcome, RuntimeError> {
        let mut process = self.exec(plan).await?;
        let mut tail = Tail::new(keep);
        let finished = async {
            process.drain(&mut tail).await;
            process.control.wait().await
        };
        let code = tokio::time::timeout(within, finished).await.ok();
        // The result is decided: what the process does once its children are killed does not count.
        if code.is_none() {
            descendants::kill(self.group(), process.control.pid()).await;
        }
        Ok(RunOutcome {
            code: code.map(|end| end.code),
            output: tail.kept(),
        })
    }
}

impl Process {
    /// Reads stdout and stderr until both are closed.
    async fn drain(&mut self, tail: &mut Tail) {
        // They stay open after a timeout: a shell that reports a killed child must not die of SIGPIPE before it reaps the
        // others.
        let (output, errors) = (&mut self.output, &mut self.errors);
        let (mut one, mut other) = (vec![0; CHUNK], vec![0; CHUNK]);
        let control = self.control.clone();
        let mut lingers = std::pin::pin!(control.lingers());
        while output.is_some() || errors.is_some() {
            tokio::select! {
                count = read(output, &mut one) => match count {
                    0 => *output = None,
                    count => tail.push(one.get(..count).unwrap_or_default()),
                },
                count = read(errors, &mut other) => match count {
                    0 => *errors = None,
                    count => tail.push(other.get(..count).unwrap_or_default()),
                },
                // Background processes that it started may hold the pipes open forever.
                () = &mut lingers => return,
            }
        }
    }
}

/// Reads once. Returns 0 at the end or on an error, and stays pending if there is no stream.
async fn read(from: &mut Option<Reader>, into: &mut [u8]) -> usize {
    use tokio::io::AsyncReadExt;
    match from {
        Some(pipe) => pipe.read(into).await.unwrap_or(0),
        None => std::future::pending().await,
    }
}

/// A buffer that keeps the last bytes of the output.
struct Tail {
    keep: usize,
    bytes: Vec<u8>,
}

impl Tail {
    fn new(keep: usize) -> Self {
        Self {
            keep,
            bytes: Vec::new(),
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        if self.bytes.len() > self.keep.saturating_mul(2) {
            self.cut();
        }
    }

    fn cut(&mut self) {
        let surplus = self.bytes.len().saturating_sub(self.keep);
        self.bytes.drain(..surplus);
    }

    fn kept(mut self) -> Vec<u8> {
        self.cut();
        self.bytes
    }
}
