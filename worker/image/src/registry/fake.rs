//! A fake registry with canned responses over plain http on loopback, for behavior that a real one cannot produce on
//! demand.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// One answer.
#[derive(Clone, Debug)]
pub(super) struct FakeResponse {
    pub(super) status: u16,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
    /// The connection breaks after so many bytes of the body.
    pub(super) breaks_after: usize,
}

impl FakeResponse {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self {
            status,
            headers: Vec::new(),
            body: body.into(),
            breaks_after: usize::MAX,
        }
    }

    /// The connection ends without a word.
    pub(super) fn none() -> Self {
        Self::new(0, "")
    }

    pub(super) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }
}

/// A request: `GET /path`, and its headers in small letters.
#[derive(Clone, Debug)]
pub(super) struct FakeRequest {
    pub(super) line: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
    /// The body as it was sent.
    pub(super) bytes: Vec<u8>,
    pub(super) at: Instant,
}

type Responder = Arc<dyn Fn(&FakeRequest) -> FakeResponse + Send + Sync>;

pub(super) struct Fake {
    pub(super) address: SocketAddr,
    pub(super) requests: Arc<Mutex<Vec<FakeRequest>>>,
}

impl Fake {
    /// Answers by `handler` until the test ends.
    pub(super) async fn start(
        handler: impl Fn(&FakeRequest) -> FakeResponse + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests: Arc<Mutex<Vec<FakeRequest>>> = Arc::default();
        let (handler, log): (Responder, _) = (Arc::new(handler), requests.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, handler.clone(), log.clone()));
            }
        });
        Self { address, requests }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let requests = self.requests.lock().unwrap();
        requests.iter().map(|one| one.line.clone()).collect()
    }
}

async fn serve(mut stream: TcpStream, handler: Responder, log: Arc<Mutex<Vec<FakeRequest>>>) {
    let (mut head, mut byte) = (Vec::new(), [0]);
    loop {
        head.clear();
        while !head.ends_with(b"\r\n\r\n") {
            match stream.read(&mut byte).await {
                Ok(1) => head.push(byte[0]),
                _ => return,
            }
            // A TLS greeting is no request.
            if head[0] == 0x16 {
                return;
            }
        }
        let text = String::from_utf8_lossy(&head).into_owned();
        let mut lines = text.lines();
        let line = lines.next().unwrap().replace(" HTTP/1.1", "");
        let headers = lines.filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        let headers: BTreeMap<String, String> = headers.collect();
        let length = headers.get("content-length");
        let length = length.and_then(|length| length.parse().ok());
        let mut body = vec![0; length.unwrap_or_default()];
        if stream.read_exact(&mut body).await.is_err() {
            return;
        }
        let request = FakeRequest {
            line,
            headers,
            body: String::from_utf8_lossy(&body).into_owned(),
            bytes: body,
            at: Instant::now(),
        };
        log.lock().unwrap().push(request.clone());
        let response = handler(&request);
        if response.status == 0 {
            return;
        }
        let mut out = format!(
            "HTTP/1.1 {} X\r\ncontent-length: {}\r\n",
            response.status,
            response.body.len()
        );
        for (name, value) in &response.headers {
            out.push_str(&format!("{name}: {value}\r\n"));
        }
        out.push_str("\r\n");
        let body = match request.line.starts_with("HEAD") {
            true => &[],
            false => &response.body[..response.body.len().min(response.breaks_after)],
        };
        if stream.write_all(out.as_bytes()).await.is_err() || stream.write_all(body).await.is_err()
        {
            return;
        }
        if response.breaks_after < response.body.len() {
            return;
        }
    }
}
