//! Clients that send too much or too slowly.

use std::time::Duration;

use skep_proxy::Config;
use tokio::io::AsyncWriteExt;

use crate::fixture::{Fixture, OK, Wire, echo, has, listen};

#[tokio::test]
async fn a_large_head_gets_431() {
    let mut it = Fixture::new().await;
    it.route("http://a", &[echo("a").await]).await;
    for (bytes, status) in [(60_000, " 200 "), (66_000, " 431 ")] {
        has(
            &it.get("a/", &format!("x: {}\r\n", "x".repeat(bytes))).await,
            status,
        );
    }
    has(&it.get("a/", &"x: y\r\n".repeat(101)).await, " 431 ");
}

#[tokio::test]
async fn too_many_requests_or_connections_get_503() {
    let mut it = Fixture::with(Config {
        max_connections: 2,
        max_requests: 1,
        ..Default::default()
    })
    .await;
    let (listener, address) = listen().await;
    it.route("http://a", &[address]).await;
    let (mut first, mut task) = (
        it.start("GET", "a/", "").await,
        Wire::accept(&listener).await,
    );
    let mut second = it.start("GET", "a/", "").await;
    has(&second.message().await, "too many requests");
    has(&it.get("a/", "").await, "too many connections");
    task.message().await;
    task.send(OK).await;
    has(&first.message().await, " 200 ");
    it.route("http://a", &[echo("b").await]).await;
    second.request("GET", "a/", "").await;
    has(&second.message().await, " 200 ");
}

#[tokio::test]
async fn slow_clients_are_dropped_and_slow_tasks_are_not() {
    let mut it = Fixture::with(Config {
        client_timeout: Duration::from_secs(1),
        ..Default::default()
    })
    .await;
    let (listener, address) = listen().await;
    it.route("http://a", &[address]).await;
    let (mut patient, mut slow) = (
        it.start("GET", "a/", "").await,
        Wire::accept(&listener).await,
    );
    let (_unread, mut endless) = (
        it.start("GET", "a/", "").await,
        Wire::accept(&listener).await,
    );
    let mut body = it.start("POST", "a/", "content-length: 9\r\n").await;
    let mut head = it.connect().await;
    head.send("GET / HTTP/1.1\r\nho").await;
    endless.message().await;
    endless.send("HTTP/1.1 200 OK\r\n\r\n").await;
    let mut sent = 0;
    while let Ok(bytes) = endless.0.write(&[0; 1 << 16]).await {
        sent += bytes;
        assert!(sent < 256 << 20, "the response is buffered");
    }
    has(&head.message().await, " 408 ");
    has(&body.message().await, " 408 ");
    assert_eq!(it.connect().await.message().await, "");
    slow.message().await;
    slow.send(OK).await;
    has(&patient.message().await, " 200 ");
}
