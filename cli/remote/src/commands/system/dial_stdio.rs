//! `skep system dial-stdio`: connects standard input and output to the Docker Engine API, for clients over SSH.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use skep_client::rpc;
use skep_machine::api_socket::ApiSocket;

use super::args::DialStdioArgs;
use crate::commands::client::Client;

/// Relays until the daemon closes the connection.
pub(super) async fn run(client: &Client, args: DialStdioArgs) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        client.ssh().is_none(),
        "dial-stdio needs the daemon of this machine; use: skep --context default"
    );
    let machine = client.query(rpc::DESCRIBE).await?;
    let socket = match args.read_only {
        true => ApiSocket::ReadOnly,
        false => ApiSocket::Full,
    };
    let path = socket.on_node(Path::new(&machine.exec_root));
    let connection = UnixStream::connect(&path)
        .with_context(|| format!("cannot connect to {}", path.display()))?;
    connect(connection).await.map(|()| ExitCode::SUCCESS)
}

/// Connects standard input and output to a socket, until its peer closes it.
pub async fn connect(connection: UnixStream) -> anyhow::Result<()> {
    let requests = connection.try_clone()?;
    // Not joined: it may still be waiting for input when the connection closes.
    std::thread::spawn(move || {
        // A failure here also ends the other direction.
        drop(relay(&mut io::stdin(), &mut &requests));
        drop(requests.shutdown(Shutdown::Write));
    });
    // `Stdout` would split each chunk at its last newline.
    let mut output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let responses = tokio::task::spawn_blocking(move || relay(&mut &connection, &mut output));
    responses
        .await?
        .context("cannot relay the daemon's responses")
}

/// Like `io::copy`, with a buffer that holds a whole message of a transfer.
fn relay(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => to.write_all(&buffer[..count])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
