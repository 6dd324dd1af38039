//! Which task gets a request, and with which headers.

use skep_proto::route::{Route, users};
use skep_proto::wire;

use crate::fixture::{Fixture, echo, has};

#[test]
fn routes_are_parsed_strictly() {
    for text in [
        "https://A.test./x/,port=1,strip,wait=0s",
        "https://*.a.com/x*,port=1,cert=a,key=b,auth=c,allow=::1,protocol=h2c",
    ] {
        let route: Route = text.parse().unwrap();
        assert_eq!(route.to_string().parse(), Ok(route));
    }
    for (text, error) in [
        ("a.test,port=1", "does not start with"),
        ("http://a,port=70000", "needs the port"),
        ("http://a:80,port=1", "not a host name"),
        ("http://a.*.b,port=1", "not a host name"),
        ("http://a/../b,port=1", "not a path prefix"),
        ("http://a,port=1,strip", "no path"),
        ("http://a,port=1,auth=", "not one of"),
        ("http://a,port=1,allow=", "not an address"),
        ("http://a,port=1,tls=acme", "need https"),
        ("http://a,port=1;http://a/,port=2", "twice"),
        (
            "https://a,port=1;https://a/b,port=1,cert=c",
            "different certificates",
        ),
    ] {
        has(&Route::list(text).unwrap_err(), error);
    }
    has(&"http://a".parse::<Route>().unwrap_err(), "needs the port");
    has(&users(b"# staff\nann:plain").unwrap_err(), "line 2");
}

#[tokio::test]
async fn the_host_and_the_longest_prefix_choose_the_route() {
    let mut it = Fixture::new().await;
    it.next
        .challenges
        .insert("token".into(), "token.key".into());
    for (route, name) in [
        ("http://a.test", "root"),
        ("http://a.test/api,strip", "api"),
        ("http://a.test/v*", "partial"),
        ("http://a.test/admin,allow=192.0.2.0/24", "admin"),
        ("http://a.test/later,unknown=1", "later"),
        ("http://*.test", "wildcard"),
        ("http://*.test/staff,allow=192.0.2.0/24", "staff"),
        ("https://s.test", "secure"),
    ] {
        it.route(route, &[echo(name).await]).await;
    }
    for (url, expected) in [
        ("A.test.:80/", "root: get / "),
        ("a.test/apis", "root: get /apis "),
        ("a.test/api?q", "api: get /?q "),
        ("a.test/api/a%2fb", "api: get /a%2fb "),
        ("a.test/api/", "x-forwarded-prefix: /api\r"),
        ("a.test/v2", "partial: get /v2 "),
        ("b.test/api", "wildcard: get /api "),
        ("c.b.test/", " 404 "),
        ("a.test/later", " 503 "),
        ("a.test/admin/x", " 403 "),
        ("a.test//admin", " 400 "),
        ("a.test/%61dmin", " 400 "),
        ("a.test/admin;x", " 400 "),
        ("a.test/ADMIN/x", " 400 "),
        ("a.test/%41dmin", " 400 "),
        ("a.test/Admins", "root: get /admins "),
        ("a.test/API", "root: get /api "),
        ("b.test/Staff", " 400 "),
        ("a.test/Staff", "root: get /staff "),
        ("a.test/x/%2e./admin", " 400 "),
        ("s.test/x?y", "location: https://s.test/x?y\r"),
        ("s.test:8080/", "location: https://s.test:8443/\r"),
        ("s.test/.well-known/acme-challenge/token", "token.key"),
        ("a.test/.well-known/acme-challenge/other", "root: "),
    ] {
        has(&it.get(url, "").await, expected);
    }
    has(&it.get("a.test/", "host: b.test\r\n").await, " 400 ");
    it.next.removed_routes.push("http://a.test".into());
    it.route("http://other", &[]).await;
    has(&it.get("a.test/", "").await, "wildcard: ");
}

#[tokio::test]
async fn forwarded_headers_count_only_from_trusted_proxies() {
    let (mut it, task) = (Fixture::new().await, [echo("a").await]);
    it.route("http://open", &task).await;
    it.route("https://office,allow=192.0.2.1", &task).await;
    let claims = "x-forwarded-for: 192.0.2.1\r\nx-forwarded-proto: https\r\nx_real_ip: 192.0.2.1\r\nforwarded: for=192.0.2.1\r\n";
    let seen = it
        .get("open/", &format!("{claims}connection: x-real-ip\r\n"))
        .await;
    assert!(!seen.contains("192.0.2.1"), "{seen}");
    for header in [
        "for: 127.0.0.1\r",
        "proto: http\r",
        "forwarded-host: open\r",
        "port: 80\r",
        "x-real-ip: 127.0.0.1\r",
    ] {
        has(&seen, header);
    }
    has(&it.get("office/", claims).await, " 403 ");
    it.next.trusted_proxies.push("127.0.0.0/8".into());
    it.route("http://open", &task).await;
    has(
        &it.get("office/", claims).await,
        "for: 192.0.2.1, 127.0.0.1\r",
    );
    for last in ["192.0.2.2", "unknown"] {
        has(
            &it.get("office/", &format!("{claims}x-forwarded-for: {last}\r\n"))
                .await,
            " 403 ",
        );
    }
}

#[tokio::test]
async fn basic_authentication_follows_the_password_file() {
    let (mut it, task) = (Fixture::new().await, [echo("a").await]);
    let header = |login: &str| {
        format!(
            "authorization: Basic {}\r\n",
            data_encoding::BASE64.encode(login.as_bytes())
        )
    };
    it.users = format!("ann:{}\n", bcrypt::hash("right", 4).unwrap());
    it.route("http://a,auth=users", &task).await;
    has(&it.get("a/", "").await, "www-authenticate: basic");
    for (login, expected) in [
        ("ann:right", "user: ann"),
        ("ann:wrong", " 401 "),
        ("bob:right", " 401 "),
        ("ann:right", " 200 "),
    ] {
        let response = it.get("a/", &header(login)).await;
        has(&response, expected);
        assert!(!response.contains("authorization"));
    }
    it.users.clear();
    it.route("http://a,auth=users", &task).await;
    has(&it.get("a/", &header("ann:right")).await, " 401 ");
}

#[tokio::test]
async fn responses_are_counted_across_changes() {
    let (mut it, task) = (Fixture::new().await, echo("a").await);
    for url in ["a/", "a/fail", "a/"] {
        it.route("http://a", &[task]).await;
        it.get(url, "").await;
    }
    let status = it
        .proxy
        .execute(wire::ProxyCommand {
            metrics: true,
            sampled: vec![task.to_string()],
            ..Default::default()
        })
        .await;
    let sample = status.samples[&task.to_string()];
    assert_eq!((sample.requests, sample.errors), (3, 1));
    has(
        &status.metrics,
        r#"skep_route_errors_total{route="http://a",service="web"} 1"#,
    );
    has(&status.metrics, r#"le="+Inf"} 3"#);
}

#[tokio::test]
async fn a_guarded_header_is_removed_in_each_spelling() {
    let mut fixture = Fixture::new().await;
    let route = "http://a,request-header=X-Admin:";
    fixture.route(route, &[echo("a").await]).await;
    let spoofed = "x.admin: spoofed\r\nx_admin: spoofed\r\nx.forwarded~for: spoofed\r\nx.real.ip: spoofed\r\nx.own: kept\r\n";
    let seen = fixture.get("a/", spoofed).await;
    assert!(!seen.contains("spoofed") && seen.contains("kept"), "{seen}");
}
