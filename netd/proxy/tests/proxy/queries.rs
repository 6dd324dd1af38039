//! Raw quotes and angle brackets in a query.

use tokio::io::AsyncWriteExt;

use crate::fixture::{Fixture, OK, Wire, echo, has, listen};

/// `/q?up{job="é"}>0` as a string in the Huffman code of HPACK.
const HUFFMAN: &[u8] =
    b"\x95\x63\xb7\xf9\x6d\x7f\xff\xba\x1e\x38\x3f\x9f\xff\xe3\xff\xfe\xef\xf3\xff\xef\xfd\x83";

/// Sends bytes in pieces of `size`, each in a packet of its own.
async fn send_in_pieces(client: &mut Wire, bytes: &[u8], size: usize) {
    client.0.get_ref().set_nodelay(true).unwrap();
    for piece in bytes.chunks(size) {
        client.0.write_all(piece).await.unwrap();
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn only_the_queries_of_http1_are_encoded() {
    let mut fixture = Fixture::new().await;
    fixture.route("http://a", &[echo("a").await]).await;
    let body = "GET /?\"<> HTTP/1.1\r\n\r\n";
    let requests = format!(
        "POST /\"?q=up{{job=\"x\"}}>0 HTTP/1.1\r\nhost: a\r\nx-a: ?\"\r\ncontent-length: {}\r\n\r\n{body}\
         \r\nGET /?a=<b HTTP/1.1\nhost: a\n\nGET /?c=> HTTP/1.1\r\nhost: a\r\n\r\n",
        body.len()
    );
    for size in [1, 7, 1000] {
        let mut client = fixture.connect().await;
        send_in_pieces(&mut client, requests.as_bytes(), size).await;
        let first = client.message().await;
        has(&first, "post /\"?q=up{job=%22x%22}%3e0 http/1.1");
        has(&first, "x-a: ?\"");
        assert!(first.ends_with(body), "{first}");
        has(&client.message().await, "get /?a=%3cb http/1.1");
        has(&client.message().await, "get /?c=%3e http/1.1");
    }
}

#[tokio::test]
async fn chunks_that_look_like_a_request_are_not_changed() {
    let (mut fixture, (listener, address)) = (Fixture::new().await, listen().await);
    fixture.route("http://a", &[address]).await;
    let mut client = fixture
        .start("POST", "a/?\"", "transfer-encoding: chunked\r\n")
        .await;
    client.send("7\r\nGET /?\"\r\n0\r\n\r\n").await;
    let mut task = Wire::accept(&listener).await;
    let request = task.until("\r\n0\r\n\r\n").await;
    has(&request, "post /?%22 ");
    has(&request, "\r\nget /?\"\r\n");
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test]
async fn the_queries_of_http2_are_encoded() {
    let (mut fixture, (listener, address)) = (Fixture::new().await, listen().await);
    fixture.route("http://a", &[address]).await;
    let long = format!("/?{}\"", "a".repeat(122));
    let plain = [&[125], long.as_bytes()].concat();
    // Each string of a path, its flags, and what the task gets.
    let cases: [(&[u8], u8, String); 3] = [
        (HUFFMAN, 0x05, "/q?up{job=%22\u{e9}%22}%3e0".into()),
        (b"\x03/?<", 0x2d, "/?%3c".into()),
        (&plain, 0x05, long.replace('"', "%22")),
    ];
    for size in [1, 1000] {
        for (path, flags, expected) in &cases {
            // GET, http, the path without indexing, and the host.
            let mut block = [b"\x82\x86\x04", *path, b"\x41\x01a"].concat();
            if *flags == 0x2d {
                block = [b"\x02\0\0\0\0\x10", &*block, b"\0\0"].concat();
            }
            let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
            let mut client = fixture.connect().await;
            client.0.write_all(preface).await.unwrap();
            let frames = [frame(4, 0, 0, b""), frame(1, *flags, 1, &block)].concat();
            send_in_pieces(&mut client, &frames, size).await;

            let mut task = Wire::accept(&listener).await;
            has(&task.message().await, &format!("get {expected} http/1.1"));
            task.send(&OK.replace("OK\r\n", "OK\r\nconnection: close\r\n"))
                .await;
        }
    }
}
