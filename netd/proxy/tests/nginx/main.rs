//! Sends the same requests through nginx and through the proxy, on loopback. `differences.txt` lists the accepted differences.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test ends where its setup fails"
)]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use skep_proto::wire;
use skep_proxy::{Config, Proxy};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(60);
const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/nginx");
/// The host of each backend, and its command. Each is one process, or ends with its parent.
const BACKENDS: [(&str, &str); 4] = [
    ("gunicorn", "gunicorn --threads 2 -b 127.0.0.1:PORT app"),
    (
        "uwsgi",
        "uwsgi --plugin python3 --http-socket 127.0.0.1:PORT --buffer-size 32768 --wsgi-file app.py",
    ),
    ("node", "node app.js PORT"),
    ("scripted", "python3 app.py PORT"),
];
/// The paths of the scripted backend.
const RESPONSES: [&str; 14] = [
    "until-close",
    "http-1.0",
    "no-reason",
    "bare-newlines",
    "chunks",
    "many-headers",
    "long-header",
    "latin-1",
    "not-modified",
    "status-599",
    "two-lengths",
    "space-in-name",
    "no-head",
    "nothing",
];

/// The name, first line, headers and body of each request.
fn requests() -> Vec<(&'static str, String, String, String)> {
    let (large, long) = ("x".repeat(3 << 20), "x".repeat(3000));
    let get = |name, target: &str| {
        (
            name,
            format!("GET {target} HTTP/1.1"),
            String::new(),
            String::new(),
        )
    };
    let with = |name, method: &str, headers: &str, body: &str| {
        (
            name,
            format!("{method} / HTTP/1.1"),
            headers.to_owned(),
            body.to_owned(),
        )
    };
    let chunks = "2\r\nhi\r\n0\r\n\r\n";
    let chunked = "Transfer-Encoding: chunked\r\n";
    let both = format!("Content-Length: 3\r\n{chunked}");
    let large_length = format!("Content-Length: {}\r\n", large.len());
    let expecting = "Expect: 100-continue\r\nContent-Length: 2\r\n";
    let two_lengths = "Content-Length: 2\r\nContent-Length: 1\r\n";
    vec![
        get("plain", "/a/b?c=d"),
        get("encoded", "/a%20b%2Fc?d=%22"),
        get("brackets", "/a[1]|b?c[]={d}^`"),
        get("utf-8", "/ü?ü"),
        get("empty-segment", "/a//b;c"),
        get("dot-segment", "/a/../b"),
        get("quote-in-query", "/?a=\"b\"<c>"),
        get("long-query", &format!("/?{long}")),
        get("absolute", "http://HOST/a"),
        (
            "http-1.0",
            "GET / HTTP/1.0".to_owned(),
            String::new(),
            String::new(),
        ),
        with("head", "HEAD", "", ""),
        with("webdav", "PROPFIND", "Content-Length: 2\r\n", "hi"),
        with("get-with-body", "GET", "Content-Length: 2\r\n", "hi"),
        with("empty-post", "POST", "Content-Length: 0\r\n", ""),
        with("large-post", "POST", &large_length, &large),
        with("chunked-post", "POST", chunked, chunks),
        with("expect", "POST", expecting, "hi"),
        with("long-header", "GET", &format!("X-A: {long}\r\n"), ""),
        with("utf-8-header", "GET", "X-A: ü\r\n", ""),
        with("folded-header", "GET", "X-A: b\r\n c\r\n", ""),
        with("space-before-colon", "GET", "X-A : b\r\n", ""),
        with("two-hosts", "GET", "Host: other\r\n", ""),
        with("two-lengths", "POST", two_lengths, "hi"),
        with("signed-length", "POST", "Content-Length: +2\r\n", "hi"),
        with("length-and-chunks", "POST", &both, chunks),
    ]
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn start(command: &str, address: SocketAddr) -> Child {
    let command = command.replace("PORT", &address.port().to_string());
    let words = Vec::from_iter(command.split(' '));
    let mut program = Command::new(words[0]);
    program
        .args(&words[1..])
        .current_dir(HERE)
        .env("PYTHONDONTWRITEBYTECODE", "1");
    let child = program
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn();
    let child = child.unwrap_or_else(|error| panic!("this test needs {}: {error}", words[0]));
    let listens = async {
        while TcpStream::connect(address).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(DEADLINE, listens)
        .await
        .unwrap_or_else(|_| panic!("{command} does not listen"));
    child
}

fn nginx_config(directory: &Path, address: SocketAddr, backends: &[(&str, SocketAddr)]) -> String {
    let directory = directory.display();
    let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path {directory};"));
    let servers = backends.iter().map(|(host, task)| {
        format!("server {{ listen {address}; server_name {host}; location / {{ proxy_pass http://{task}; }} }}")
    });
    format!(
        "daemon off; master_process off; pid {directory}/pid; events {{}}
         http {{ access_log off; client_max_body_size 0; proxy_http_version 1.1; proxy_set_header Host $host;
           proxy_buffer_size 64k; proxy_buffers 4 64k; {} {} }}",
        paths.concat(),
        String::from_iter(servers)
    )
}

/// Returns the final status, with the body unless that may be a proxy's own page.
async fn outcome(proxy: SocketAddr, request: &str) -> String {
    let (mut stream, mut bytes) = (TcpStream::connect(proxy).await.unwrap(), Vec::new());
    // A proxy that refuses the request may reset the connection.
    let _ = stream.write_all(request.as_bytes()).await;
    let _ = timeout(DEADLINE, stream.read_to_end(&mut bytes))
        .await
        .unwrap();
    let text = String::from_utf8_lossy(&bytes);
    let text = text.trim_start_matches("HTTP/1.1 100 Continue\r\n\r\n");
    let Some((head, mut rest)) = text.split_once("\r\n\r\n") else {
        return "closed".to_owned();
    };
    let status = &head[9..12];
    if matches!(status, "400" | "502") {
        return status.to_owned();
    }
    if !head.to_lowercase().contains("transfer-encoding: chunked") {
        return format!("{status} {rest}");
    }
    let mut body = String::new();
    while let Some((length, after)) = rest.split_once("\r\n")
        && let Ok(length @ 1..) = usize::from_str_radix(length, 16)
    {
        body.push_str(&after[..length]);
        rest = &after[length + 2..];
    }
    format!("{status} {body}")
}

async fn start_proxy(backends: &[(&str, SocketAddr)]) -> (Proxy, SocketAddr) {
    let ((plain, address), (tls, _)) = (listen().await, listen().await);
    let mut proxy = Proxy::new([plain, tls], Config::default()).unwrap();
    let mut table = wire::ProxyTable {
        version: 1,
        ..Default::default()
    };
    for (host, task) in backends {
        let route = wire::ProxyRoute {
            route: format!("http://{host},port=1"),
            backends: vec![wire::ProxyBackend {
                task: (*host).to_owned(),
                address: task.to_string(),
                ..Default::default()
            }],
            expects_backends: true,
            ..Default::default()
        };
        table.routes.insert(format!("http://{host}"), route);
    }
    proxy
        .execute(wire::ProxyCommand {
            table: Some(table),
            ..Default::default()
        })
        .await;
    (proxy, address)
}

#[tokio::test]
async fn what_works_through_nginx_works_here() {
    let (mut children, mut backends) = (Vec::new(), Vec::new());
    for (host, command) in BACKENDS {
        let address = listen().await.1;
        children.push(start(command, address).await);
        backends.push((host, address));
    }
    let (directory, nginx) = (tempfile::tempdir().unwrap(), listen().await.1);
    let config = directory.path().join("nginx.conf");
    std::fs::write(&config, nginx_config(directory.path(), nginx, &backends)).unwrap();
    children.push(start(&format!("nginx -e stderr -c {}", config.display()), nginx).await);
    let (_proxy, skep) = start_proxy(&backends).await;

    let accepted = include_str!("differences.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let accepted =
        BTreeSet::from_iter(accepted.filter_map(|line| Some(line.split_once(':')?.0.to_owned())));
    let (mut found, mut unexpected) = (BTreeSet::new(), Vec::new());
    for (host, _) in BACKENDS {
        let mut cases = requests();
        if host == "scripted" {
            cases = RESPONSES
                .map(|name| {
                    (
                        name,
                        format!("GET /{name} HTTP/1.1"),
                        String::new(),
                        String::new(),
                    )
                })
                .into();
        }
        for (name, line, headers, body) in cases {
            let line = line.replace("HOST", host);
            let request =
                format!("{line}\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n{body}");
            let (theirs, ours) = (
                outcome(nginx, &request).await,
                outcome(skep, &request).await,
            );
            assert!(
                !matches!(name, "plain" | "until-close") || ours.starts_with("200 "),
                "{host}: {ours}"
            );
            let keys = [format!("{host} {name}"), format!("* {name}")];
            match keys.into_iter().find(|key| accepted.contains(key)) {
                _ if theirs == ours => {}
                Some(key) => drop(found.insert(key)),
                None => unexpected.push(format!(
                    "{host} {name}: nginx {theirs:.60?}, skep {ours:.60?}"
                )),
            }
        }
    }
    assert!(unexpected.is_empty(), "{}", unexpected.join("\n"));
    assert_eq!(found, accepted, "a listed difference is gone");
}
