//! A proxy, tasks, and both ends of HTTP/1.1 as text.

use std::net::SocketAddr;
use std::time::Duration;

use skep_proto::route::Route;
use skep_proto::wire;
use skep_proxy::{Config, Proxy};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future)
        .await
        .unwrap()
}

pub async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

pub struct Fixture {
    pub proxy: Proxy,
    pub http: SocketAddr,
    pub https: SocketAddr,
    /// What the next change has besides its route.
    pub next: wire::ProxyTable,
    pub users: String,
    /// The task of the authentication service of the next routes.
    pub auth_task: Option<SocketAddr>,
    /// The task that has their error page.
    pub page_task: Option<SocketAddr>,
    /// Changes each backend of the next routes.
    pub edit_backend: Box<dyn Fn(&mut wire::ProxyBackend)>,
}

impl Fixture {
    pub async fn new() -> Self {
        Self::with(Config::default()).await
    }

    pub async fn with(config: Config) -> Self {
        let ((plain, http), (tls, https)) = (listen().await, listen().await);
        let proxy = Proxy::new([plain, tls], config).unwrap();
        Self {
            proxy,
            http,
            https,
            next: wire::ProxyTable {
                https_port: 8443,
                ..Default::default()
            },
            users: String::new(),
            auth_task: None,
            page_task: None,
            edit_backend: Box::new(|_| {}),
        }
    }

    /// Adds or replaces a route. A task's id is its address.
    pub async fn route(&mut self, text: &str, tasks: &[SocketAddr]) -> wire::ProxyStatus {
        let backends = tasks.iter().map(|it| {
            let mut backend = wire::ProxyBackend {
                task: it.to_string(),
                address: it.to_string(),
                h2c: text.contains("h2c"),
                ..Default::default()
            };
            (self.edit_backend)(&mut backend);
            backend
        });
        let text = format!("{text},port=1");
        let url = text.split(',').next().unwrap().to_owned();
        // As a manager writes it.
        let route = text.parse::<Route>().map_or(text, |it| it.to_string());
        let backend = |task: SocketAddr| wire::ProxyBackend {
            task: task.to_string(),
            address: task.to_string(),
            ..Default::default()
        };
        let route = wire::ProxyRoute {
            route,
            service: "web".into(),
            backends: backends.collect(),
            users: self.users.clone().into(),
            auth_backends: Vec::from_iter(self.auth_task.map(backend)),
            page_backends: Vec::from_iter(self.page_task.map(backend)),
            expects_backends: true,
            ..Default::default()
        };
        self.next.routes = [(url, route)].into();
        self.next.base = self.next.version;
        self.next.version += 1;
        self.proxy
            .execute(wire::ProxyCommand {
                table: Some(self.next.clone()),
                ..Default::default()
            })
            .await
    }

    /// Probes a task until its sample `holds`, and returns that.
    pub async fn sample_when(
        &mut self,
        task: SocketAddr,
        holds: impl Fn(&wire::ResponseSample) -> bool,
    ) -> wire::ResponseSample {
        self.poll_sample(task, false, holds).await
    }

    /// With `check`, the proxy also requests the route itself.
    pub async fn poll_sample(
        &mut self,
        task: SocketAddr,
        check: bool,
        holds: impl Fn(&wire::ResponseSample) -> bool,
    ) -> wire::ResponseSample {
        let command = wire::ProxyCommand {
            check,
            sampled: vec![task.to_string()],
            probe: true,
            ..Default::default()
        };
        soon(async {
            loop {
                let sample = self.proxy.execute(command.clone()).await.samples[&task.to_string()];
                if holds(&sample) {
                    return sample;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await
    }

    pub async fn until_drained(&mut self) {
        soon(async {
            while !self.proxy.execute(Default::default()).await.busy.is_empty() {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    pub async fn connect(&self) -> Wire {
        Wire(BufReader::new(TcpStream::connect(self.http).await.unwrap()))
    }

    /// Sends a request on a new connection.
    pub async fn start(&self, method: &str, url: &str, headers: &str) -> Wire {
        let mut wire = self.connect().await;
        wire.request(method, url, headers).await;
        wire
    }

    pub async fn get(&self, url: &str, headers: &str) -> String {
        self.start("GET", url, headers).await.message().await
    }
}

pub struct Wire(pub BufReader<TcpStream>);

impl Wire {
    pub async fn accept(listener: &TcpListener) -> Self {
        Self(BufReader::new(soon(listener.accept()).await.unwrap().0))
    }

    pub async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    pub async fn request(&mut self, method: &str, url: &str, headers: &str) {
        let (host, path) = url.split_once('/').unwrap();
        self.send(&format!(
            "{method} /{path} HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n"
        ))
        .await;
    }

    /// Reads lines until the text ends with `end`, or the connection does. Returns them in lower case.
    pub async fn until(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) && soon(self.0.read_line(&mut text)).await.unwrap_or(0) > 0 {}
        text.to_lowercase()
    }

    /// Reads a head, and a body of known length.
    pub async fn message(&mut self) -> String {
        let mut text = self.until("\r\n\r\n").await;
        let length = text
            .lines()
            .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        soon(
            (&mut self.0)
                .take(length.unwrap_or(0))
                .read_to_string(&mut text),
        )
        .await
        .unwrap();
        text
    }
}

/// Starts a task that responds with its name and the request.
pub async fn echo(name: &'static str) -> SocketAddr {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        loop {
            let mut wire = Wire::accept(&listener).await;
            tokio::spawn(async move {
                while let Some(request) = Some(wire.message().await).filter(|it| !it.is_empty()) {
                    let status = if request.contains("/fail") { 500 } else { 200 };
                    let body = format!("{name}: {request}");
                    wire.send(&format!(
                        "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}",
                        body.len()
                    ))
                    .await;
                }
            });
        }
    });
    address
}

#[track_caller]
pub fn has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in {text:?}");
}
