//! A proxy that serves the labels of some services, scripted tasks, and outside programs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_harness::{builders, packages};
use skep_manager::routes::Settings;
use skep_manager::state::{Change, Entry, RouteOperation, State};
use skep_proto::route::Route;
use skep_proto::wire;
use skep_proxy::{Config, Proxy};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy, sink};
use tokio::net::TcpListener;
use tokio::process::Command;

pub const DEADLINE: Duration = Duration::from_secs(120);

/// The labels of each service below `traefik.http.`, one `KEY=VALUE` on each line.
pub type Services = BTreeMap<String, String>;

pub fn labels(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.trim().split_once('='))
}

pub fn state(services: &Services) -> State {
    let mut changes = vec![Change::PutCluster(Arc::new(builders::cluster()))];
    for (id, (name, text)) in (1..).zip(services) {
        let mut spec = builders::service_spec(name, 0, builders::task_spec());
        spec.labels.extend(
            labels(text).map(|(key, value)| (format!("traefik.http.{key}"), value.to_owned())),
        );
        changes.push(Change::PutService(Arc::new(builders::service(id, spec))));
    }
    let settings = [
        ("traefik-http", "web"),
        ("traefik-https", "secure"),
        ("traefik-default-entrypoint", "web;secure"),
        ("traefik-exposed-by-default", "on"),
    ];
    let settings = Settings::default().with(
        &settings
            .map(|(name, text)| (name.into(), text.into()))
            .into(),
    );
    let operation = RouteOperation::PutSettings(0, Arc::new(settings.unwrap()));

    let mut state = State::default();
    let entry = Entry {
        changes,
        ..Entry::default()
    }
    .with(vec![operation.into()]);
    assert!(state.apply(1, &entry).is_fully_applied());
    state
}

/// Returns the proxy, with its ports for HTTP and HTTPS. Each route's task is its port on loopback.
pub async fn proxy(state: &State, login: u16) -> (Proxy, [u16; 2]) {
    let task = |port: u16| {
        vec![wire::ProxyBackend {
            task: port.to_string(),
            address: format!("127.0.0.1:{port}"),
            ..Default::default()
        }]
    };
    let mut table = skep_manager::testing::proxy_table(state);
    for entry in table
        .routes
        .values_mut()
        .filter(|entry| !entry.service.is_empty())
    {
        entry.backends = task(entry.route.parse::<Route>().unwrap().port);
        entry.auth_backends = task(login);
        entry.page_backends = task(login);
    }
    let signed = rcgen::generate_simple_self_signed(["site.test".to_owned()]).unwrap();
    let pem = signed.cert.pem() + &signed.signing_key.serialize_pem();
    table.certificates.insert("*".into(), pem.into());

    let (plain, http) = listen().await;
    let (tls, https) = listen().await;
    let mut proxy = Proxy::new([plain, tls], Config::default()).unwrap();
    proxy
        .execute(wire::ProxyCommand {
            table: Some(table),
            ..Default::default()
        })
        .await;
    (proxy, [http, https])
}

pub async fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

pub fn response(status: u16, header: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n{header}\r\n\r\n{body}",
        body.len()
    )
}

/// Starts a server that responds to the head of each request, and returns its port.
pub async fn server(respond: impl Fn(&str) -> String + Copy + Send + 'static) -> u16 {
    let (listener, port) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await? > 0 {}
                let response = respond(&head);
                stream.write_all(response.as_bytes()).await?;
                copy(&mut stream, &mut sink()).await
            });
        }
    });
    port
}

/// A program of conda-forge, which ends with the test.
pub fn program(name: &str) -> Command {
    let mut command = Command::new(packages::conda(name, name).join(name));
    command.env_clear().kill_on_drop(true);
    command
}

/// Runs curl with every host on these ports of loopback, and returns its output.
pub async fn curl([http, https]: [u16; 2], arguments: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args(["-qsk", "--noproxy", "*", "--max-time", "30", "--path-as-is"]);
    command.args(["--connect-to", &format!(":443:127.0.0.1:{https}")]);
    command.args(["--connect-to", &format!("::127.0.0.1:{http}")]);
    String::from_utf8(command.args(arguments).output().await.unwrap().stdout).unwrap()
}

pub async fn until(condition: impl AsyncFn() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(DEADLINE, poll).await.unwrap();
}
