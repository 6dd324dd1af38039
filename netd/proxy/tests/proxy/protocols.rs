//! TLS, HTTP/2, upgrades and streamed bodies.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;

use crate::fixture::{Fixture, Wire, echo, has, listen, soon};

/// Gives `*.a.test` a new certificate, and connects with HTTP/2, trusting only that.
async fn connect(it: &mut Fixture) -> SendRequest<Full<Bytes>> {
    let new = rcgen::generate_simple_self_signed(["*.a.test".to_owned()]).unwrap();
    it.next.certificates.insert(
        "*.a.test".into(),
        (new.cert.pem() + &new.signing_key.serialize_pem()).into(),
    );
    it.route("https://*.a.test", &[echo("a").await]).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(new.cert.der().clone()).unwrap();
    let mut config = rustls::ClientConfig::builder_with_provider(
        rustls::crypto::aws_lc_rs::default_provider().into(),
    )
    .with_safe_default_protocol_versions()
    .unwrap()
    .with_root_certificates(roots)
    .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(it.https).await.unwrap();
    let stream = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect("b.a.test".try_into().unwrap(), stream);
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream.await.unwrap()))
        .await
        .unwrap();
    tokio::spawn(connection);
    sender
}

#[tokio::test]
async fn http2_connections_outlast_their_certificate() {
    let mut it = Fixture::new().await;
    for mut client in [connect(&mut it).await, connect(&mut it).await] {
        let request = Request::post("https://b.a.test/x")
            .header("cookie", "a=1")
            .header("cookie", "b=2");
        let response = soon(client.send_request(request.body("order".into()).unwrap()))
            .await
            .unwrap();
        let seen = response.collect().await.unwrap().to_bytes();
        for part in [
            "post /x http/1.1",
            "\nhost: b.a.test",
            "cookie: a=1; b=2",
            "proto: https",
            "\norder",
        ] {
            has(str::from_utf8(&seen).unwrap(), part);
        }
    }
}

#[tokio::test]
async fn grpc_keeps_its_trailers() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    let service = hyper::service::service_fn(|request: Request<Incoming>| async {
        assert_eq!(request.headers()["te"], "trailers");
        assert_eq!(request.uri(), "http://b.a.test/Echo/Say");
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 5.into())]);
        Ok::<_, !>(Response::new(
            request
                .into_body()
                .with_trailers(async { Some(Ok(trailers)) }),
        ))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
    it.route("http://b.a.test,protocol=h2c", &[address]).await;
    let (plain, connection) = handshake(TokioExecutor::new(), TokioIo::new(it.connect().await.0))
        .await
        .unwrap();
    tokio::spawn(connection);
    for mut client in [plain, connect(&mut it).await] {
        // Larger than all windows, so both directions stream at once.
        let body = Bytes::from(vec![7; 12 << 20]);
        let request = Request::post("https://b.a.test/Echo/Say")
            .header("te", "trailers")
            .body(body.clone().into());
        let response = soon(client.send_request(request.unwrap())).await.unwrap();
        let received = soon(response.collect()).await.unwrap();
        assert_eq!(received.trailers().unwrap()["grpc-status"], "5");
        assert!(received.to_bytes() == body);
    }
}

#[tokio::test]
async fn a_websocket_is_a_request_until_it_closes() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
    it.route("http://a", &[address]).await;
    let (mut client, mut task) = (
        it.start("GET", "a/", upgrade).await,
        Wire::accept(&listener).await,
    );
    has(&task.message().await, "upgrade: websocket");
    task.send(&format!("HTTP/1.1 101 X\r\n{upgrade}\r\nping\n"))
        .await;
    has(&client.until("ping\n").await, " 101 ");
    assert_eq!(it.route("http://a", &[echo("b").await]).await.busy.len(), 1);
    client.send("pong\n").await;
    assert_eq!(task.until("\n").await, "pong\n");
    drop((client, task));
    it.until_drained().await;
    let seen = it.get("a/", &upgrade.replace("websocket", "h2c")).await;
    assert!(
        seen.contains("b: get") && !seen.contains("upgrade"),
        "{seen}"
    );
}

#[tokio::test]
async fn chunks_pass_as_they_arrive() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    let chunked = "transfer-encoding: chunked\r\n";
    it.route("http://a", &[address]).await;
    let (mut client, mut task) = (
        it.start("GET", "a/", chunked).await,
        Wire::accept(&listener).await,
    );
    has(&task.message().await, chunked);
    task.send(&format!("HTTP/1.1 200 OK\r\n{chunked}\r\n"))
        .await;
    has(&client.message().await, chunked);
    for chunk in ["1\r\na\r\n", "1\r\nb\r\n", "0\r\n\r\n"] {
        client.send(chunk).await;
        assert_eq!(task.until(chunk).await, chunk);
        task.send(chunk).await;
        assert_eq!(client.until(chunk).await, chunk);
    }
}
