//! Headers, redirects, authentication and compression.

use std::io::Write;

use tokio::io::AsyncReadExt;

use crate::fixture::{Fixture, OK, Wire, echo, has, listen, soon};

#[track_caller]
fn lacks(text: &str, part: &str) {
    assert!(!text.contains(part), "{part:?} in {text:?}");
}

#[tokio::test]
async fn headers_are_set_and_removed() {
    let mut it = Fixture::new().await;
    it.next.trusted_proxies = vec!["127.0.0.1".into()];
    let options = r#"request-header=X-A: 1,request-header=X-B:,response-header="X-C: d; e, f",hsts=1d,hsts-preload"#;
    it.route(&format!("http://a,{options}"), &[echo("a").await])
        .await;
    let seen = it.get("a/", "x-a: 2\r\nx_a: 3\r\nX-B: 4\r\n").await;
    has(&seen, "x-a: 1\r\n");
    has(&seen, "x-c: d; e, f\r\n");
    for part in ["x-a: 2", "x_a", "x-b", "strict-transport"] {
        lacks(&seen, part);
    }
    has(
        &it.get("a/", "x-forwarded-proto: https\r\n").await,
        "strict-transport-security: max-age=86400; preload\r\n",
    );
}

#[tokio::test]
async fn a_rate_limit_counts_each_client_and_outlasts_a_change_of_tasks() {
    let (mut fixture, route) = (Fixture::new().await, "http://a,rate-limit=1/h,rate-burst=2");
    fixture.next.trusted_proxies = vec!["127.0.0.1".into()];
    for task in ["first", "second"] {
        fixture.route(route, &[echo(task).await]).await;
        has(&fixture.get("a/", "").await, task);
    }
    let refused = fixture.get("a/", "").await;
    has(&refused, " 429 ");
    has(&refused, "retry-after: 3");
    has(
        &fixture.get("a/", "x-forwarded-for: 192.0.2.1\r\n").await,
        "second",
    );
}

#[tokio::test]
async fn an_origin_that_matches_a_pattern_may_read_responses() {
    let mut fixture = Fixture::new().await;
    let route = r"http://a,cors-origin-regex=^https://\w+\.b\.test$";
    fixture.route(route, &[echo("a").await]).await;
    let allowed = fixture.get("a/", "origin: https://x.b.test\r\n").await;
    has(
        &allowed,
        "access-control-allow-origin: https://x.b.test\r\n",
    );
    let other = fixture
        .get("a/", "origin: https://x.b.test.c.test\r\n")
        .await;
    lacks(&other, "access-control-allow-origin");

    let headers = "origin: https://x.b.test\r\naccess-control-request-method: PUT\r\n";
    let mut preflight = fixture.start("OPTIONS", "a/", headers).await;
    lacks(&preflight.until("\r\n\r\n").await, "a: options");
}

#[tokio::test]
async fn redirects_keep_the_rest_of_the_url_and_their_host() {
    let (mut it, task) = (Fixture::new().await, echo("a").await);
    for route in [
        "http://www,permanent-redirect=https://a.test",
        "http://a/old,redirect=/new?x=1",
        "http://a/p*,redirect=https://b.test",
        "http://a/top,redirect=/",
        r"http://b,redirect=^http://b/u/(\d+)$ /users/$1",
    ] {
        it.route(route, &[task]).await;
    }
    for (method, url, status, location) in [
        ("GET", "www/a/b?c", 301, "https://a.test/a/b?c"),
        ("POST", "www/", 308, "https://a.test/"),
        ("GET", "a/old", 302, "/new?x=1"),
        ("PUT", "a/old/b?c", 307, "/new/b?x=1&c"),
        ("GET", "a/p@other.test", 302, "https://b.test/@other.test"),
        ("GET", "a/top//other.test", 302, "/other.test"),
        ("GET", "B./u/7", 302, "/users/7"),
    ] {
        let response = it.start(method, url, "").await.message().await;
        has(&response, &format!(" {status} "));
        has(&response, &format!("location: {location}\r\n"));
    }
    has(&it.get("b/u/x", "").await, "a: get /u/x");
}

#[tokio::test]
async fn exact_paths_and_listed_prefixes() {
    let mut it = Fixture::new().await;
    it.route(
        "http://a,strip-prefix=/v1,strip-prefix=/v2",
        &[echo("wide").await],
    )
    .await;
    it.route("http://a/,exact", &[echo("root").await]).await;
    for (url, seen) in [
        ("a/?x", "root: get /?x"),
        ("a/x", "wide: get /x"),
        ("a/v2/x?y", "wide: get /x?y"),
        ("a/v1../x", " 400 "),
    ] {
        has(&it.get(url, "").await, seen);
    }
}

#[tokio::test]
async fn the_older_hashes_of_htpasswd_are_checked() {
    let (mut it, task) = (Fixture::new().await, echo("a").await);
    for (password, hash) in [
        ("password", "$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1"),
        (
            "correct-horse-battery-staple-Ü",
            "$apr1$abcdefgh$kUZeZuvBmDn7poVrglsnA/",
        ),
        ("password", "$1$xy$GSi9DZ/itmn9/ge6aijPn/"),
        ("password", "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="),
    ] {
        it.route(
            &format!("http://a,auth-user=ann:{hash},auth-user-header=x-name"),
            &[task],
        )
        .await;
        for (password, seen) in [("", " 401 "), ("wrong", " 401 "), (password, "x-name: ann")] {
            let encoded = data_encoding::BASE64.encode(format!("ann:{password}").as_bytes());
            has(
                &it.get("a/", &format!("authorization: Basic {encoded}\r\n"))
                    .await,
                seen,
            );
        }
    }
}

#[tokio::test]
async fn forward_authentication_decides_and_fails_closed() {
    let (mut it, (listener, address), task) =
        (Fixture::new().await, listen().await, echo("a").await);
    let route = "http://a,wait=0s,forward-auth=http://auth:1/check?b,forward-auth-header=remote-user,forward-auth-header=remote-groups";
    it.auth_task = Some(address);
    it.route(route, &[task]).await;

    let claims = "cookie: c\r\nremote-user: root\r\nremote_groups: admins\r\nx-forwarded-uri: /public\r\n\
                  x-original-url: /public\r\ncontent-length: 2\r\n";
    let mut client = it.start("POST", "a/x?y", claims).await;
    client.send("hi").await;
    let mut service = Wire::accept(&listener).await;
    let asked = service.message().await;
    for part in [
        "get /check?b ",
        "cookie: c",
        "-method: post",
        "-uri: /x?y",
        "forwarded-host: a\r",
        "-for: 127.0.0.1",
    ] {
        has(&asked, part);
    }
    lacks(&asked, "/public");
    lacks(&asked, "content-length");
    service
        .send("HTTP/1.1 204 X\r\nremote-user: ann\r\nx-other: 1\r\nconnection: close\r\n\r\n")
        .await;
    let seen = client.message().await;
    has(&seen, "remote-user: ann");
    has(&seen, "\r\n\r\nhi");
    for part in ["root", "admins", "x-other"] {
        lacks(&seen, part);
    }

    for (response, expected) in [
        (
            "HTTP/1.1 302 X\r\nlocation: /login\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            "location: /login",
        ),
        (
            "HTTP/1.1 500 X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            " 500 ",
        ),
        ("HTTP/1.1 101 X\r\n\r\n", " 502 "),
    ] {
        let mut client = it.start("GET", "a/", "").await;
        let mut service = Wire::accept(&listener).await;
        service.message().await;
        service.send(response).await;
        has(&client.message().await, expected);
    }

    drop(listener);
    has(&it.get("a/", "").await, " 503 ");
    it.auth_task = None;
    it.route(route, &[task]).await;
    has(&it.get("a/", "").await, " 503 ");
    let status = it.proxy.execute(Default::default()).await;
    assert_eq!(
        status.failures["http://a"].cause,
        "forward-auth: no task runs"
    );
}

#[tokio::test]
async fn the_proxy_answers_preflight_requests() {
    let mut it = Fixture::new().await;
    it.route(
        "http://a,auth=staff,cors-origin=https://b,cors-methods=PUT",
        &[],
    )
    .await;
    for (origin, is_allowed) in [("https://b", true), ("https://c", false)] {
        let headers = format!("origin: {origin}\r\naccess-control-request-method: PUT\r\n");
        let response = it.start("OPTIONS", "a/", &headers).await.message().await;
        has(&response, "allow-methods: put");
        assert_eq!(
            response.contains("allow-origin: https://"),
            is_allowed,
            "{response}"
        );
    }
    has(&it.get("a/", "origin: https://b\r\n").await, " 401 ");
}

/// Reads one chunk of a body; the last is empty.
async fn chunk(wire: &mut Wire) -> Vec<u8> {
    let length = usize::from_str_radix(wire.until("\r\n").await.trim(), 16).unwrap();
    let mut bytes = vec![0; length + 2];
    soon(wire.0.read_exact(&mut bytes)).await.unwrap();
    bytes.truncate(length);
    bytes
}

/// Decodes as much as it can of a body that may be incomplete.
fn decoded(encoding: &str, bytes: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    let mut decoder: Box<dyn Write> = match encoding {
        "gzip" => Box::new(flate2::write::GzDecoder::new(&mut output)),
        _ => Box::new(zstd::stream::write::Decoder::new(&mut output).unwrap()),
    };
    decoder.write_all(bytes).unwrap();
    decoder.flush().unwrap();
    drop(decoder);
    output
}

#[tokio::test]
async fn compression_does_not_delay_a_stream() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    it.route("http://a,compress", &[address]).await;
    for (accepted, encoding) in [("gzip, zstd;q=0.5", "gzip"), ("gzip, br, zstd", "zstd")] {
        let mut client = it
            .start("GET", "a/", &format!("accept-encoding: {accepted}\r\n"))
            .await;
        let mut task = Wire::accept(&listener).await;
        task.message().await;
        task.send("HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\netag: \"1\"\r\nconnection: close\r\n\r\nfirst").await;
        let head = client.until("\r\n\r\n").await;
        for part in [
            &*format!("content-encoding: {encoding}"),
            "etag: w/\"1\"",
            "vary: accept-encoding",
        ] {
            has(&head, part);
        }
        let mut body = Vec::new();
        while decoded(encoding, &body) != b"first" {
            body.extend(chunk(&mut client).await);
        }

        let rest = "more ".repeat(100_000);
        task.send(&rest).await;
        drop(task);
        while let Some(bytes) = Some(chunk(&mut client).await).filter(|bytes| !bytes.is_empty()) {
            body.extend(bytes);
        }
        assert!(
            body.len() < 10_000 && decoded(encoding, &body) == format!("first{rest}").as_bytes()
        );
    }
}

#[tokio::test]
async fn compression_leaves_other_responses_alone() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    it.route("http://a,compress,compress-except=text/csv", &[address])
        .await;
    for (accepted, status, headers, length) in [
        ("gzip;q=0", 200, "text/html", 2000),
        ("gzip", 200, "text/html", 100),
        ("gzip", 206, "text/html", 2000),
        ("gzip", 200, "image/png", 2000),
        ("gzip", 200, "Text/CSV; charset=utf-8", 2000),
        ("gzip", 200, "text/event-stream", 2000),
        ("gzip", 200, "text/html\r\ncontent-encoding: br", 2000),
        (
            "gzip",
            200,
            "text/html\r\ncache-control: public, no-transform",
            2000,
        ),
    ] {
        let mut client = it
            .start("GET", "a/", &format!("accept-encoding: {accepted}\r\n"))
            .await;
        let (mut task, body) = (Wire::accept(&listener).await, "x".repeat(length));
        task.message().await;
        let head = format!(
            "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-type: {headers}\r\ncontent-length: {length}"
        );
        task.send(&format!("{head}\r\n\r\n{body}")).await;
        assert!(client.message().await.ends_with(&body), "{head}");
    }
}

#[tokio::test]
async fn the_task_decides_whether_a_client_continues() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    it.route("http://a", &[address]).await;
    let expecting = "expect: 100-continue\r\ncontent-length: 2\r\n";

    let (mut client, mut task) = (
        it.start("PUT", "a/", expecting).await,
        Wire::accept(&listener).await,
    );
    has(&task.until("\r\n\r\n").await, "expect: 100-continue");
    task.send("HTTP/1.1 413 X\r\ncontent-length: 0\r\n\r\n")
        .await;
    has(&client.message().await, " 413 ");

    // A task that ignores the header gets the body too.
    for interim in ["HTTP/1.1 100 Continue\r\n\r\n", ""] {
        let (mut client, mut task) = (
            it.start("PUT", "a/", expecting).await,
            Wire::accept(&listener).await,
        );
        task.until("\r\n\r\n").await;
        task.send(interim).await;
        has(&client.message().await, " 100 ");
        client.send("a\n").await;
        assert_eq!(task.until("\n").await, "a\n");
        task.send(&OK.replace("OK\r\n", "OK\r\nconnection: close\r\n"))
            .await;
        has(&client.message().await, " 200 ");
    }
}

#[tokio::test]
async fn a_response_may_have_a_large_head() {
    let (mut it, (listener, address)) = (Fixture::new().await, listen().await);
    it.route("http://a", &[address]).await;
    let (mut client, mut task) = (
        it.start("GET", "a/", "").await,
        Wire::accept(&listener).await,
    );
    let cookies = format!("set-cookie: a={}\r\n", "b".repeat(130)).repeat(400);
    task.message().await;
    task.send(&format!(
        "HTTP/1.1 200 OK\r\n{cookies}content-length: 0\r\n\r\n"
    ))
    .await;
    assert_eq!(client.message().await.matches("set-cookie").count(), 400);
}
