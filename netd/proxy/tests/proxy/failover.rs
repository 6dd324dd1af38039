//! Requests while tasks come and go.

use tokio::net::TcpSocket;

use crate::fixture::{Fixture, OK, Wire, echo, has, listen};

#[tokio::test]
async fn a_removed_task_is_busy_until_its_response_ends_and_the_next_request_waits() {
    let (mut it, (old, address)) = (Fixture::new().await, listen().await);
    it.route("http://a", &[address]).await;
    let mut client = it.start("GET", "a/", "").await;
    let mut task = Wire::accept(&old).await;
    task.message().await;
    task.send("HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\none\n")
        .await;
    has(&client.until("one\n").await, " 200 ");
    assert_eq!(it.route("http://a", &[]).await.busy, [address.to_string()]);
    task.send("two\n").await;
    assert_eq!(client.until("\n").await, "two\n");
    it.until_drained().await;
    client.request("POST", "a/", "").await;
    assert_eq!(task.message().await, "");
    it.route("http://b,wait=50ms", &[]).await;
    has(&it.get("b/", "").await, " 503 ");
    it.route("http://a", &[echo("new").await]).await;
    has(&client.message().await, "new: post");
}

#[tokio::test]
async fn an_unsent_request_goes_to_another_task_with_its_body() {
    let (mut it, closed) = (Fixture::new().await, TcpSocket::new_v4().unwrap());
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    it.route(
        "http://a,wait=0s",
        &[closed.local_addr().unwrap(), echo("b").await],
    )
    .await;
    let mut client = it.start("POST", "a/", "content-length: 5\r\n").await;
    client.send("order").await;
    has(&client.message().await, "\r\n\r\norder");
}

#[tokio::test]
async fn a_sent_request_is_repeated_only_if_it_is_safe() {
    for (method, expected) in [("GET", "b: get"), ("POST", " 502 "), ("DELETE", " 502 ")] {
        let (mut it, (crashing, address)) = (Fixture::new().await, listen().await);
        it.route("http://a", &[address, echo("b").await]).await;
        let mut client = it.start(method, "a/", "").await;
        Wire::accept(&crashing).await.message().await;
        has(&client.message().await, expected);
        let failures = it.proxy.execute(Default::default()).await.failures;
        let is_named = |url| failures[url].cause.contains(&address.to_string());
        assert_eq!(failures.keys().any(is_named), method != "GET");
    }
}

#[tokio::test]
async fn a_silent_task_gets_no_more_requests_and_connections_are_reused() {
    let (mut it, silent, other) = (Fixture::new().await, listen().await, listen().await);
    it.route("http://a", &[silent.1, other.1]).await;
    let _stuck = (
        it.start("GET", "a/", "").await,
        Wire::accept(&silent.0).await,
    );
    let mut client = it.start("GET", "a/", "").await;
    let mut task = Wire::accept(&other.0).await;
    for _ in 0..10 {
        has(&task.message().await, "get / ");
        task.send(OK).await;
        has(&client.message().await, " 200 ");
        client.request("GET", "a/", "").await;
    }
}

#[tokio::test]
async fn the_refusal_of_an_unread_upload_reaches_its_client() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    it.route("http://a", &[address]).await;
    let body = "x".repeat(4 << 20);
    for _ in 0..5 {
        let length = format!("content-length: {}\r\n", body.len());
        let mut client = it.start("PUT", "a/", &length).await;
        let refuse = async {
            let mut task = Wire::accept(&listener).await;
            task.until("\r\n\r\n").await;
            task.send("HTTP/1.1 413 X\r\ncontent-length: 0\r\n\r\n")
                .await;
        };
        tokio::join!(client.send(&body), refuse);
        has(&client.message().await, " 413 ");
    }
}
