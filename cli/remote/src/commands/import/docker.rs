//! A read-only client for Docker's Engine API on a Unix socket.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixStream;

/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum response size: configs include their content, up to a megabyte each.
const MAX_RESPONSE_BYTES: usize = 256 * 1024 * 1024;

/// A client for one Docker socket.
pub(crate) struct Docker {
    socket: PathBuf,
}

impl Docker {
    /// Creates a client for `unix:///PATH`.
    ///
    /// # Errors
    /// Fails if the address is not a Unix socket path.
    pub(crate) fn at(address: &str) -> anyhow::Result<Self> {
        let path = address.trim_prefix("unix://");
        if !path.starts_with('/') {
            bail!(
                "--from {address}: expected a socket, as in unix:///var/run/docker.sock; forward one from another \
                 machine with: ssh -nNT -L /tmp/docker.sock:/var/run/docker.sock HOST"
            );
        }
        Ok(Self {
            socket: path.into(),
        })
    }

    /// Lists all objects of a kind.
    ///
    /// # Errors
    /// Fails if Docker does not respond or returns an error.
    pub(crate) async fn list(&self, kind: &str) -> anyhow::Result<Vec<Value>> {
        let (status, response) = self.get(&format!("/{kind}")).await?;
        if !status.is_success() {
            return Err(self.refusal(kind, status, &response));
        }
        match response {
            Value::Array(items) => Ok(items),
            // Docker returns `null` for an empty list.
            Value::Null => Ok(Vec::new()),
            _ => bail!(
                "{}: the list of {kind} is not a JSON array",
                self.socket.display()
            ),
        }
    }

    /// Returns one object, or `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if Docker does not respond or returns an error.
    pub(crate) async fn one(&self, kind: &str, id: &str) -> anyhow::Result<Option<Value>> {
        let (status, response) = self.get(&format!("/{kind}/{id}")).await?;
        match status {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_success() => Ok(Some(response)),
            status => Err(self.refusal(kind, status, &response)),
        }
    }

    fn refusal(&self, kind: &str, status: StatusCode, response: &Value) -> anyhow::Error {
        let message = response["message"].as_str().unwrap_or_default();
        // Docker returns this status on a worker, or on a node that is not in a Swarm.
        let hint = match status {
            StatusCode::SERVICE_UNAVAILABLE => "; point --from at a manager of the Swarm",
            _ => "",
        };
        anyhow!(
            "Docker at {} cannot list its {kind}: {status}: {message}{hint}",
            self.socket.display()
        )
    }

    async fn get(&self, path: &str) -> anyhow::Result<(StatusCode, Value)> {
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(path)).await;
        let response =
            response.unwrap_or_else(|_| Err(anyhow!("no answer in {REQUEST_TIMEOUT:?}")));
        response.with_context(|| {
            format!(
                "cannot query Docker at {} for {path}",
                self.socket.display()
            )
        })
    }

    async fn exchange(&self, path: &str) -> anyhow::Result<(StatusCode, Value)> {
        let stream = UnixStream::connect(&self.socket).await.map_err(reason)?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task ends when the sender is dropped; its errors surface through the request.
        let connection = tokio::spawn(connection);
        let request = Request::get(path)
            .header(HOST, "docker")
            .body(Empty::<Bytes>::new())?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
            .collect()
            .await;
        connection.abort();
        let bytes = body.map_err(|error| anyhow!(error))?.to_bytes();
        let value = serde_json::from_slice(&bytes).context("the response is not valid JSON")?;
        Ok((status, value))
    }
}

fn reason(error: io::Error) -> anyhow::Error {
    let hint = match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            "; is Docker running here? Specify its socket with --from"
        }
        io::ErrorKind::PermissionDenied => "; run as root, or as a member of the docker group",
        _ => "",
    };
    anyhow!("{error}{hint}")
}
