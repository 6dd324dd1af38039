//! Sign-in pages, renewed cookies, sticky cookies, and the protection of each scheme.

use crate::fixture::{Fixture, Wire, echo, has, listen};

fn response(status: u16, headers: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n{headers}\r\n")
}

#[tokio::test]
async fn a_route_for_http_does_not_open_a_protected_site_over_https() {
    let mut fixture = Fixture::new().await;
    fixture.next.trusted_proxies.push("127.0.0.0/8".into());
    let tasks = [echo("task").await];
    for route in [
        "https://a,allow=192.0.2.1",
        "http://a/open",
        "https://*.b,tls=internal,allow=192.0.2.1",
        "http://www.b",
        "https://c",
        "http://c/admin,allow=192.0.2.1",
        "http://d",
    ] {
        fixture.route(route, &tasks).await;
    }
    for (url, plain, secure) in [
        ("a/open", " 200 ", " 403 "),
        ("www.b/", " 200 ", " 403 "),
        ("c/admin", " 403 ", " 403 "),
        ("d/", " 200 ", " 200 "),
    ] {
        has(&fixture.get(url, "").await, plain);
        has(
            &fixture.get(url, "x-forwarded-proto: https\r\n").await,
            secure,
        );
    }
}

#[tokio::test]
async fn the_login_gets_proxy_credentials_and_renews_the_named_cookies() {
    let mut fixture = Fixture::new().await;
    let (login, login_address) = listen().await;
    let (task, task_address) = listen().await;
    fixture.auth_task = Some(login_address);
    fixture
        .route(
            "http://a,forward-auth=http://login,forward-auth-cookie=id",
            &[task_address],
        )
        .await;
    let mut client = fixture
        .start("GET", "a/", "proxy-authorization: secret\r\n")
        .await;

    let mut login = Wire::accept(&login).await;
    has(&login.message().await, "proxy-authorization: secret");
    login
        .send(&response(
            202,
            "set-cookie: id=new; Path=/\r\nset-cookie: idle=1\r\nset-cookie: id_1=part\r\n",
        ))
        .await;
    let mut task = Wire::accept(&task).await;
    assert!(!task.message().await.contains("secret"));
    task.send(&response(
        200,
        "set-cookie: id=task\r\nset-cookie: cart=1\r\n",
    ))
    .await;

    let seen = client.message().await;
    let cookies = seen
        .lines()
        .filter_map(|line| line.strip_prefix("set-cookie: "));
    assert_eq!(
        Vec::from_iter(cookies),
        ["cart=1", "id=new; path=/", "id_1=part"]
    );
}

#[tokio::test]
async fn a_refused_client_gets_the_sign_in_page() {
    let mut fixture = Fixture::new().await;
    let (login, address) = listen().await;
    fixture.auth_task = Some(address);
    fixture.page_task = Some(echo("page").await);
    let route = "http://a,forward-auth=http://login,error-status=401-403,error-page=http://login/{status}?rd={url}";
    for (more, status, body) in [
        ("", " 401 ", "page: get /401?rd=http%3a%2f%2fa%2fb%3fc%26d "),
        (",error-rewrite=401:302", " 302 ", "page: get /302?"),
        (",error-after-login", " 401 ", "content-length: 0"),
    ] {
        fixture.route(&format!("{route}{more}"), &[]).await;
        let mut client = fixture
            .start(
                "POST",
                "a/b?c&d",
                "range: bytes=1-\r\nauthorization: secret\r\n",
            )
            .await;
        let mut login = Wire::accept(&login).await;
        login.message().await;
        login.send(&response(401, "")).await;

        let seen = client.message().await;
        has(&seen, status);
        has(&seen, body);
        assert!(
            !seen.contains("range") && !seen.contains("secret"),
            "{seen}"
        );
    }
}

#[tokio::test]
async fn an_error_stays_hidden_while_its_page_is_down() {
    let mut fixture = Fixture::new().await;
    let tasks = [echo("task").await];
    for (page, body) in [(Some(echo("page").await), "page: "), (None, "500 Internal")] {
        fixture.page_task = page;
        fixture
            .route("http://a,error-page=http://pages,error-status=500", &tasks)
            .await;
        has(&fixture.get("a/", "").await, "task: ");
        let seen = fixture.get("a/fail", "").await;
        has(&seen, " 500 ");
        has(&seen, body);
        assert!(!seen.contains("task: "), "{seen}");
    }
}

#[tokio::test]
async fn a_sticky_cookie_holds_on_every_node_until_its_task_fails() {
    let (listener, own) = listen().await;
    let mut first = Fixture::new().await;
    first.route("http://a,sticky", &[own]).await;
    let mut second = Fixture::new().await;
    second
        .route("http://a,sticky", &[echo("other").await, own])
        .await;
    let served_by_own = async |fixture: &Fixture, headers: &str| {
        let mut client = fixture.start("GET", "a/", headers).await;
        let mut task = Wire::accept(&listener).await;
        task.message().await;
        task.send(&response(200, "")).await;
        client.message().await
    };

    let seen = served_by_own(&first, "").await;
    let cookie = seen
        .lines()
        .find_map(|line| line.strip_prefix("set-cookie: "));
    let cookie = cookie
        .unwrap()
        .strip_suffix("; path=/; httponly; samesite=lax")
        .unwrap();
    let headers = format!("cookie: a=b; {cookie}\r\n");
    for _ in 0..4 {
        assert!(
            !served_by_own(&second, &headers)
                .await
                .contains("set-cookie")
        );
    }

    drop(listener);
    let seen = second.get("a/", &headers).await;
    has(&seen, "other: ");
    has(&seen, "set-cookie: skep_");
}

#[tokio::test]
async fn a_waiting_request_does_not_pass_a_restriction_that_came_after_it() {
    for (route, status) in [
        ("http://a,allow=192.0.2.1", " 503 "),
        ("http://a,forward-auth=http://login", " 503 "),
        (
            "http://a,auth-user=ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",
            " 503 ",
        ),
        ("http://a/admin,allow=192.0.2.1", " 503 "),
        ("http://a/other,allow=192.0.2.1", " 200 "),
        ("http://a,compress", " 200 "),
    ] {
        // The first task drops the request, which shows that the proxy has admitted it.
        let mut fixture = Fixture::new().await;
        let (first, address) = listen().await;
        fixture.route("http://a", &[address]).await;
        let mut client = fixture.start("GET", "a/admin", "").await;
        let mut connection = Wire::accept(&first).await;
        connection.message().await;

        let tasks = [echo("restored").await];
        fixture.route("http://a", &tasks).await;
        fixture.route(route, &tasks).await;
        drop((first, connection));
        has(&client.message().await, status);
    }
}
