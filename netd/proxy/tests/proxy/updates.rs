//! What the proxy reports about the tasks of an update, and what each version gets.

use std::time::{Duration, Instant};

use tokio::net::TcpSocket;

use crate::fixture::{Fixture, OK, Wire, echo, has, listen};

async fn with_trials(requests: u64) -> Fixture {
    let mut it = Fixture::new().await;
    it.edit_backend = Box::new(move |backend| backend.trial_requests = requests);
    it
}

#[tokio::test]
async fn a_refusal_is_an_error_once_the_task_has_listened() {
    let (mut it, socket) = (with_trials(20).await, TcpSocket::new_v4().unwrap());
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let new = socket.local_addr().unwrap();
    it.route("http://a", &[new, echo("old").await]).await;
    has(&it.get("a/", "").await, "old: get");
    let starting = it.sample_when(new, |_| true).await;
    assert_eq!(
        (starting.closed_port, starting.errors),
        (new.port().into(), 0)
    );

    let listener = socket.listen(8).unwrap();
    it.sample_when(new, |sample| sample.closed_port == 0).await;
    drop(listener);
    // It keeps its turn, although it has failed.
    for _ in 0..4 {
        has(&it.get("a/", "").await, "old: get");
    }
    let sample = it.sample_when(new, |_| true).await;
    assert!(sample.refused >= 2, "{sample:?}");
    assert_eq!([sample.requests, sample.errors], [sample.refused; 2]);
}

#[tokio::test]
async fn a_reset_is_an_error_although_another_task_responds() {
    let (mut it, (listener, new)) = (with_trials(20).await, listen().await);
    it.route("http://a", &[new, echo("old").await]).await;
    let mut client = it.start("GET", "a/", "").await;
    Wire::accept(&listener).await.message().await;
    has(&client.message().await, "old: get");

    client.request("GET", "a/", "").await;
    let mut task = Wire::accept(&listener).await;
    task.message().await;
    task.send("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf")
        .await;
    drop(task);
    client.message().await;

    let sample = it.sample_when(new, |_| true).await;
    assert_eq!((sample.requests, sample.errors, sample.reset), (2, 2, 2));
}

#[tokio::test]
async fn a_request_is_unanswered_if_its_client_has_waited_for_the_task_in_vain() {
    wait_in_vain(20).await;
}

#[tokio::test]
async fn the_first_requests_of_a_task_are_timed_without_a_trial() {
    wait_in_vain(0).await;
}

async fn wait_in_vain(trial_requests: u64) {
    let (mut it, (listener, new)) = (with_trials(trial_requests).await, listen().await);
    it.route("http://a", &[new]).await;
    let mut open = Vec::new();
    for (method, headers) in [("GET", ""), ("PUT", "content-length: 9\r\n")] {
        let client = it.start(method, "a/", headers).await;
        let mut task = Wire::accept(&listener).await;
        task.until("\r\n\r\n").await;
        open.push((client, task));
    }
    // The second task waits for its client.
    assert_eq!(it.sample_when(new, |_| true).await.pending, 1);

    tokio::time::sleep(Duration::from_millis(600)).await;
    let _tasks = Vec::from_iter(open.into_iter().map(|(_, task)| task));
    let sample = it.sample_when(new, |sample| sample.pending == 0).await;
    assert_eq!(
        (sample.requests, sample.errors, sample.unanswered),
        (1, 1, 1)
    );
}

#[tokio::test]
async fn a_task_whose_clients_keep_giving_up_is_reported() {
    let mut fixture = Fixture::new().await;
    let (listener, hung) = listen().await;
    fixture.route("http://a", &[hung]).await;
    for expected in [0, 0, 1] {
        let client = fixture.start("GET", "a/", "").await;
        let mut task = Wire::accept(&listener).await;
        task.message().await;
        tokio::time::sleep(Duration::from_millis(600)).await;
        drop(client);
        // The proxy closes this connection too.
        task.message().await;
        assert_eq!(
            fixture.route("http://a", &[hung]).await.failures.len(),
            expected
        );
    }
}

#[tokio::test]
async fn each_version_gets_the_path_that_it_expects() {
    let (mut it, (listener, new)) = (Fixture::new().await, listen().await);
    it.edit_backend =
        Box::new(move |backend| backend.strip = Some(backend.task == new.to_string()));
    it.route("http://a/v1,strip", &[new, echo("old").await])
        .await;

    let mut client = it.start("GET", "a/v1/cart?q", "").await;
    let seen = Wire::accept(&listener).await.message().await;
    has(&seen, "get /cart?q ");
    has(&seen, "x-forwarded-prefix: /v1\r");
    let retried = client.message().await;
    has(&retried, "old: get /v1/cart?q ");
    assert!(!retried.contains("x-forwarded-prefix"), "{retried}");
}

#[tokio::test]
async fn a_drain_that_holds_up_requests_is_reported() {
    let (mut it, (listener, old)) = (Fixture::new().await, listen().await);
    it.route("http://a", &[old]).await;
    let mut client = it.start("GET", "a/", "").await;
    let mut task = Wire::accept(&listener).await;
    task.message().await;
    let status = it.route("http://a,wait=0s", &[]).await;
    assert_eq!((status.streaming.len(), status.starved.len()), (0, 0));

    task.send("HTTP/1.1 200 OK\r\n\r\n").await;
    has(&client.message().await, " 200 ");
    has(&it.get("a/", "").await, " 503 ");
    let status = it.proxy.execute(Default::default()).await;
    assert_eq!(status.streaming, [old.to_string()]);
    assert_eq!(status.starved, ["web"]);
    assert_eq!(status.failures["http://a"].status, 503);

    assert!(
        it.route("http://a", &[echo("new").await])
            .await
            .starved
            .is_empty()
    );
}

#[tokio::test]
async fn a_task_that_closes_each_connection_unannounced_fails_no_request() {
    let (mut it, (listener, address)) = (with_trials(20).await, listen().await);
    it.route("http://a", &[address]).await;
    let mut client = it.start("GET", "a/", "").await;
    let mut first = Wire::accept(&listener).await;
    first.message().await;
    first.send(OK).await;
    has(&client.message().await, " 200 ");

    // It closes only after the next request is on its way.
    client.request("GET", "a/", "").await;
    first.message().await;
    drop(first);
    let mut second = Wire::accept(&listener).await;
    second.message().await;
    let idle_since = Instant::now();
    second.send(OK).await;
    has(&client.message().await, " 200 ");

    client.request("POST", "a/", "").await;
    let mut byte = [0];
    let mut third = tokio::select! {
        third = Wire::accept(&listener) => third,
        _ = second.0.get_ref().peek(&mut byte) => {
            assert!(idle_since.elapsed() >= Duration::from_millis(250), "reused too early");
            second
        }
    };
    has(&third.message().await, "post / ");
    third.send(OK).await;
    has(&client.message().await, " 200 ");
    let sample = it.sample_when(address, |_| true).await;
    assert_eq!((sample.requests, sample.errors), (3, 0));
}

#[tokio::test]
async fn the_former_port_of_a_task_serves_and_is_not_in_its_sample() {
    let (mut fixture, socket) = (Fixture::new().await, TcpSocket::new_v4().unwrap());
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (new, former) = (socket.local_addr().unwrap(), echo("former").await);
    fixture.edit_backend = Box::new(move |backend| {
        backend.is_fallback = backend.address == former.to_string();
        backend.task = new.to_string();
    });
    fixture.route("http://a", &[new, former]).await;
    for _ in 0..3 {
        has(&fixture.get("a/", "").await, "former: get");
    }
    let sample = fixture.sample_when(new, |_| true).await;
    assert_eq!(
        (sample.closed_port, sample.requests),
        (new.port().into(), 0)
    );
}

#[tokio::test]
async fn the_former_port_of_a_task_gets_no_request_if_the_new_one_works() {
    let mut fixture = Fixture::new().await;
    let (new, former) = (echo("new").await, echo("former").await);
    fixture.edit_backend = Box::new(move |backend| {
        backend.is_fallback = backend.address == former.to_string();
        backend.task = new.to_string();
    });
    fixture.route("http://a", &[new, former]).await;
    for _ in 0..4 {
        has(&fixture.get("a/", "").await, "new: get");
    }
}

/// Starts a task that gives every request this status.
async fn responding(status: u16) -> std::net::SocketAddr {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut wire = Wire(tokio::io::BufReader::new(stream));
            tokio::spawn(async move {
                if !wire.until("\r\n\r\n").await.is_empty() {
                    let head = format!(
                        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                    );
                    wire.send(&head).await;
                }
            });
        }
    });
    address
}

#[tokio::test]
async fn a_task_is_compared_with_the_one_that_had_its_route_before() {
    for (before, after, has_failed) in [(200, 500, false), (401, 503, false), (500, 500, true)] {
        let mut fixture = Fixture::new().await;
        let mut samples = Vec::new();
        for status in [before, after] {
            let task = responding(status).await;
            // The old task stops first.
            fixture.route("http://a", &[]).await;
            fixture.route("http://a", &[task]).await;
            fixture
                .poll_sample(task, true, |sample| sample.check_status != 0)
                .await;
            for _ in 0..20 {
                fixture.get("a/", "").await;
            }
            samples.push(fixture.sample_when(task, |_| true).await);
        }

        let new = samples[1];
        assert_eq!(
            (new.check_status, new.is_unavailable),
            (after.into(), after == 503)
        );
        assert_eq!([new.recent_responses, new.recent_errors], [16; 2]);
        assert_eq!(
            [new.failed_before, new.check_failed_before],
            [has_failed; 2]
        );
    }
}
