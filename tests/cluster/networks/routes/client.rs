//! An HTTPS client in the lab's machine `outside`, which keeps its connection and repeats nothing.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use skep_harness::cluster::{Cluster, DEADLINE};

pub struct Client {
    stream: BufReader<StreamOwned<ClientConnection, TcpStream>>,
    host: &'static str,
}

pub fn connect(cluster: &Cluster, node: &str, port: u16) -> io::Result<TcpStream> {
    let address = (cluster.lab.address(node).unwrap(), port);
    let stream = cluster
        .lab
        .in_network("outside", || TcpStream::connect(address))
        .unwrap()?;
    stream.set_read_timeout(Some(DEADLINE))?;
    Ok(stream)
}

impl Client {
    /// Waits until the node presents a certificate for `host` below `root`.
    pub fn new(
        cluster: &Cluster,
        (node, port): (&str, u16),
        host: &'static str,
        root: &str,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(root.as_bytes()).unwrap())
            .unwrap();
        let config = Arc::new(
            ClientConfig::builder_with_provider(
                rustls::crypto::aws_lc_rs::default_provider().into(),
            )
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth(),
        );
        let mut stream = None;
        cluster.until(&format!("{node} has a certificate for {host}"), || {
            let mut tls = ClientConnection::new(config.clone(), host.try_into().unwrap()).unwrap();
            stream = connect(cluster, node, port)
                .and_then(|mut it| tls.complete_io(&mut it).map(|_| StreamOwned::new(tls, it)))
                .ok();
            stream.is_some()
        });
        Self {
            stream: BufReader::new(stream.unwrap()),
            host,
        }
    }

    pub fn certificate(&self) -> Vec<u8> {
        self.stream.get_ref().conn.peer_certificates().unwrap()[0].to_vec()
    }

    pub fn write(&mut self, text: &str) {
        self.stream.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// Returns the status and the body.
    pub fn response(&mut self) -> (u16, String) {
        let (mut head, mut body) = (String::new(), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert!(
                self.stream.read_line(&mut head).unwrap() > 0,
                "the connection was closed"
            );
        }
        let head = head.to_lowercase();
        let length = head
            .lines()
            .find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
        (&mut self.stream)
            .take(length.unwrap_or(0))
            .read_to_string(&mut body)
            .unwrap();
        while head.contains("chunked") && !body.ends_with("0\r\n\r\n") {
            assert!(self.stream.read_line(&mut body).unwrap() > 0);
        }
        (head[9..12].parse().unwrap(), body)
    }

    /// Sends a request such as `GET /`.
    pub fn request(&mut self, line: &str) -> (u16, String) {
        self.write(&format!("{line} HTTP/1.1\r\nhost: {}\r\n\r\n", self.host));
        self.response()
    }
}

/// Has each client repeat a request during `action`. Returns the responses other than 200.
pub fn failures(clients: Vec<Client>, line: &str, action: impl FnOnce()) -> Vec<(u16, String)> {
    std::thread::scope(|scope| {
        let start = |mut client: Client| {
            let (running, stopped) = mpsc::channel::<()>();
            let thread = scope.spawn(move || {
                let mut responses = vec![client.request(line)];
                while stopped.recv_timeout(Duration::from_millis(50))
                    == Err(RecvTimeoutError::Timeout)
                {
                    responses.push(client.request(line));
                }
                responses.push(client.request(line));
                responses
            });
            (running, thread)
        };
        let (running, threads): (Vec<_>, Vec<_>) = clients.into_iter().map(start).unzip();
        action();
        drop(running);
        let responses = threads.into_iter().flat_map(|it| it.join().unwrap());
        responses.filter(|it| it.0 != 200).collect()
    })
}
