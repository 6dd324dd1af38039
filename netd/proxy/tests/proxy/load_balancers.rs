//! The health path, the default certificate and the PROXY protocol.

use std::sync::Arc;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::fixture::{Fixture, echo, has};

#[tokio::test]
async fn the_health_path_answers_where_no_route_does() {
    let mut it = Fixture::new().await;
    it.next.health_path = "/up".into();
    it.route("http://a", &[echo("a").await]).await;
    for (url, seen) in [
        ("10.0.0.1/up", "\r\nok\n"),
        ("[::1]:80/up?x", "\r\nok\n"),
        ("10.0.0.1/", " 404 "),
        ("a/up", "a: get /up"),
    ] {
        has(&it.get(url, "").await, seen);
    }
    let mut wire = it.connect().await;
    wire.send("OPTIONS /up HTTP/1.0\r\n\r\n").await;
    has(&wire.message().await, " 200 ");
}

#[tokio::test]
async fn other_names_get_the_default_certificate() {
    let mut it = Fixture::new().await;
    let new =
        rcgen::generate_simple_self_signed(["127.0.0.1".to_owned(), "b.test".to_owned()]).unwrap();
    it.next.certificates.insert(
        "*".into(),
        (new.cert.pem() + &new.signing_key.serialize_pem()).into(),
    );
    it.route("http://a", &[]).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(new.cert.der().clone()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(
        rustls::crypto::aws_lc_rs::default_provider().into(),
    )
    .with_safe_default_protocol_versions()
    .unwrap()
    .with_root_certificates(roots)
    .with_no_client_auth();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    // A client sends no name for an address.
    for name in ["127.0.0.1", "b.test"] {
        let stream = TcpStream::connect(it.https).await.unwrap();
        assert!(
            connector
                .connect(name.try_into().unwrap(), stream)
                .await
                .is_ok(),
            "{name}"
        );
    }
}

async fn after_header(it: &Fixture, header: &[u8]) -> String {
    let mut wire = it.connect().await;
    let bytes = [header, b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"].concat();
    wire.0.write_all(&bytes).await.unwrap();
    wire.message().await
}

#[tokio::test]
async fn only_listed_peers_name_the_client() {
    let (mut it, task) = (Fixture::new().await, echo("a").await);
    let v1 = b"PROXY TCP4 192.0.2.1 192.0.2.2 1 80\r\n";
    let v2 = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();
    it.next.proxy_protocol = vec!["192.0.2.0/24".into()];
    it.route("http://a", &[task]).await;
    has(&after_header(&it, v1).await, " 400 ");

    it.next.proxy_protocol = vec!["127.0.0.1".into()];
    it.route("http://a", &[task]).await;
    for (header, client) in [
        (v1.to_vec(), "192.0.2.1"),
        (
            b"PROXY TCP6 2001:db8::1 ::1 1 80\r\n".to_vec(),
            "2001:db8::1",
        ),
        (b"PROXY UNKNOWN\r\n".to_vec(), "127.0.0.1"),
        // With a field after the addresses.
        (
            v2(&[
                0x21, 0x11, 0, 16, 192, 0, 2, 3, 192, 0, 2, 2, 0, 1, 0, 80, 4, 0, 1, 0,
            ]),
            "192.0.2.3",
        ),
        (v2(&[0x20, 0, 0, 0]), "127.0.0.1"),
    ] {
        has(
            &after_header(&it, &header).await,
            &format!("x-real-ip: {client}\r"),
        );
    }
    for header in [
        Vec::new(),
        b"PROXY TCP4 ::1 ::1 1 80\r\n".to_vec(),
        format!("PROXY UNKNOWN {}\r\n", "x".repeat(100)).into(),
        v2(&[0x21, 0x11, 0, 4, 192, 0, 2, 3]),
        v2(&[0x31, 0, 0, 0]),
    ] {
        assert_eq!(after_header(&it, &header).await, "", "{header:?}");
    }
}
