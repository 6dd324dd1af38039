//! Copies between restic and a peer that writes or reads one file of a snapshot.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_proto::unit::duration_text;
use skep_runtime::runtime::{Reader, Writer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::BackupError;
use super::activity::Activity;

/// The capacity of a pipe.
pub(super) const CHUNK: usize = 64 << 10;
/// A dump may wait for a lock.
pub(super) const MAX_PRODUCER_SILENCE: Duration = Duration::from_secs(600);
/// A load reads nothing while the database builds an index.
const MAX_CONSUMER_SILENCE: Duration = Duration::from_secs(2 * 3600);

/// Waits for the end of a peer, and says whether it has succeeded.
pub(super) type Verdict = BoxFuture<'static, Result<(), BackupError>>;

pub(super) struct Producer {
    pub(super) output: Reader,
    pub(super) verdict: Verdict,
}

pub(super) struct Consumer {
    pub(super) input: Writer,
    pub(super) verdict: Verdict,
}

fn broken(error: io::Error) -> BackupError {
    BackupError::Failed(format!("the stream broke: {error}"))
}

async fn await_peer<T>(
    activity: &Activity,
    limit: Duration,
    step: impl Future<Output = T>,
) -> Result<T, BackupError> {
    activity.set_awaits_peer(true);
    let result = tokio::time::timeout(limit, step).await;
    activity.set_awaits_peer(false);
    result.map_err(|_| {
        BackupError::Refused(format!(
            "the command made no progress for {}",
            duration_text(limit)
        ))
    })
}

impl Producer {
    /// Returns the size of the output, if that is whole.
    pub(super) async fn copy_to(
        mut self,
        restic: &mut (dyn AsyncWrite + Send + Unpin),
        activity: &Activity,
    ) -> Result<u64, BackupError> {
        let mut buffer = vec![0; CHUNK];
        let mut bytes = 0;
        loop {
            let read = await_peer(
                activity,
                MAX_PRODUCER_SILENCE,
                self.output.read(&mut buffer),
            );
            let length = read.await?.map_err(broken)?;
            if length == 0 {
                break;
            }
            if restic.write_all(&buffer[..length]).await.is_err() {
                // restic has exited, and says why.
                return std::future::pending().await;
            }
            bytes += length as u64;
        }

        await_peer(activity, MAX_PRODUCER_SILENCE, self.verdict).await??;
        if bytes == 0 {
            return Err(BackupError::Refused(
                "the dump command wrote nothing to its standard output".to_owned(),
            ));
        }
        Ok(bytes)
    }
}

impl Consumer {
    /// Leaves the input open, because restic may yet fail.
    pub(super) async fn copy_from(
        &mut self,
        restic: &mut (dyn AsyncRead + Send + Unpin),
        activity: &Activity,
    ) -> Result<(), BackupError> {
        let mut buffer = vec![0; CHUNK];
        loop {
            let length = restic.read(&mut buffer).await.map_err(broken)?;
            if length == 0 {
                return Ok(());
            }
            let write = self.input.write_all(&buffer[..length]);
            if await_peer(activity, MAX_CONSUMER_SILENCE, write)
                .await?
                .is_err()
            {
                await_peer(activity, MAX_CONSUMER_SILENCE, &mut self.verdict).await??;
                return Err(BackupError::Refused(
                    "the load command exited before it had read the whole dump".to_owned(),
                ));
            }
        }
    }

    pub(super) async fn finish(self, activity: &Activity) -> Result<(), BackupError> {
        drop(self.input);
        await_peer(activity, MAX_CONSUMER_SILENCE, self.verdict).await?
    }
}
