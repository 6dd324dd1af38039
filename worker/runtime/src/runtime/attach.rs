//! Connects clients to the standard streams of a container's main process.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use skep_shim::protocol::{Reply, Request};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;

use super::terminal::Master;
use super::{Container, Reader, RuntimeError, TerminalSize, Writer};
use crate::shim::{self, Connection, ShimError};

/// The streams of a container's main process. Dropping them detaches.
pub struct Attached {
    /// Its standard input or its terminal, if it was created with an input that is still open.
    pub input: Option<Writer>,
    /// Its standard output or its terminal, from now until it exits. The container waits for a slow reader.
    pub output: Reader,
    /// Its standard error.
    pub errors: Reader,
}

/// Returns the reading end of a new pipe, and its non-blocking writing end.
fn output_pipe() -> io::Result<(Reader, OwnedFd)> {
    let (sender, receiver) = pipe::pipe()?;
    Ok((Box::new(receiver), sender.into_nonblocking_fd()?))
}

fn input_writer(descriptor: OwnedFd) -> io::Result<Writer> {
    rustix::io::ioctl_fionbio(&descriptor, true)?;
    Ok(Box::new(Master::new(descriptor)?))
}

impl Container {
    /// Attaches to its main process. Before [`Self::start`], no output is missed.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`], also for a supervisor of release 08d0bc4.
    pub async fn attach_streams(&self) -> Result<Attached, RuntimeError> {
        let exchange = async {
            let (output, to_output) = output_pipe().map_err(ShimError::Gone)?;
            let (errors, to_errors) = output_pipe().map_err(ShimError::Gone)?;
            let (ours, theirs) = UnixStream::pair().map_err(ShimError::Gone)?;
            let mut connection = Connection::open(&self.place.socket()).await?;
            let passed = [to_output.as_fd(), to_errors.as_fd(), theirs.as_fd()];
            connection.send_with(&Request::Attach, &passed).await?;
            drop(theirs);
            match connection.receive().await? {
                Reply::Done => {}
                Reply::Refused(why) => return Err(ShimError::Refused(why)),
                _ => return Err(ShimError::Garbled),
            }
            let input = shim::receive_descriptor(ours).await;
            let input = input.and_then(|input| input.map(input_writer).transpose());
            Ok(Attached {
                input: input.map_err(ShimError::Gone)?,
                output,
                errors,
            })
        };
        self.within_timeout("attach to", exchange).await
    }

    /// Ends its standard input, once no client has it either. A terminal stays open.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`].
    pub async fn close_input(&self) -> Result<(), RuntimeError> {
        let asked = self.ask("close the input of", &Request::CloseInput).await;
        asked.map(drop)
    }

    /// Resizes its terminal, if it has one.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`].
    pub async fn resize(&self, size: TerminalSize) -> Result<(), RuntimeError> {
        let request = Request::Resize(size.rows, size.columns);
        self.ask("resize the terminal of", &request).await.map(drop)
    }
}
