//! Tests of the options of routes.

use super::*;
use crate::option::ROUTE;

#[test]
fn options_survive_their_text_form() {
    for options in [
        r#"response-header="Content-Security-Policy: default-src 'self'; img-src a, b""#,
        r#"request-header="X-Quote: say ""hi""",request-header=Cookie:"#,
        "response-header=X-City: Zürich",
        "hsts=180d,hsts-subdomains,hsts-preload",
        r#"redirect="^https://a\.test/(.{1,3})$ /$1",permanent-redirect=https://b.test"#,
        "forward-auth=http://auth:9091?rd=https://a.test/,forward-auth-header=Remote-User",
        "auth=staff,auth-keep-header,auth-user-header=X-User",
        "compress,compress-except=text/html,strip-prefix=/a,exact",
        r#"cors-origin=*,cors-methods="GET,PUT",cors-headers=x-a,cors-max-age=1h"#,
        "cors-origin-regex=^https://a$,cors-methods=PUT",
        "rate-limit=5/10m,rate-burst=2",
        "rate-limit=100",
        "sticky",
        r#"sticky=node,sticky-attributes="Path=/a; Secure""#,
        "forward-auth=http://auth,forward-auth-cookie=a,forward-auth-cookie=B",
        "error-page=http://pages/{status}?rd={url},error-status=401,error-status=500-599",
        "error-page=http://pages,error-status=401,error-rewrite=401:302,error-after-login",
        r#"redirect="^https://(\w{1,32})\.test/ /$1""#,
    ] {
        let text = format!("https://a.test,port=1,{options};http://b.test,port=2");
        let routes = Route::list(&text).unwrap();
        assert_eq!(routes.len(), 2, "{options}");
        assert_eq!(routes[0].to_string().parse().as_ref(), Ok(&routes[0]));
    }
}

#[test]
fn invalid_options_are_refused_with_their_reason() {
    for (options, reason) in [
        ("response-header=X-A: b\r\nX-C: d", "line break"),
        ("response-header=X-A: b; c", "does not start with"),
        ("response-header=X-A: b, c", "double quotes"),
        (r#"response-header="X-A: b"#, "double quotes"),
        (
            "request-header=Transfer-Encoding: chunked",
            "only the proxy",
        ),
        ("request-header=Host:", "needs its Host"),
        ("request-header=X-A", "NAME:VALUE"),
        ("hsts-preload", "need hsts"),
        ("sticky=a b", "name of a cookie"),
        ("sticky-attributes=Secure", "needs sticky"),
        ("forward-auth-cookie=a", "needs forward-auth"),
        ("error-page=http://pages", "needs both"),
        ("error-status=404", "needs both"),
        ("error-status=599-500", "such as 500-599"),
        ("error-rewrite=401:101", "such as 401:302"),
        ("redirect=(a{999}){999} /", "too large"),
        ("rate-limit=0/s", "such as 100/s"),
        ("rate-limit=1/0s", "such as 100/s"),
        ("rate-burst=5", "needs rate-limit"),
        ("cors-origin-regex=(", "regular expression"),
        ("redirect=example.com", "expected a URL"),
        ("redirect=( /a", "regular expression"),
        ("redirect=/a,redirect=/b", "must be the last"),
        ("forward-auth=https://auth.example.com", "this cluster"),
        ("forward-auth=http://10.0.0.1", "this cluster"),
        ("forward-auth=http://auth:99999", "this cluster"),
        ("forward-auth-header=X-User", "needs forward-auth"),
        ("auth-user=ann:plain", "hash of htpasswd"),
        (
            "auth-user=ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",
            "labels are public",
        ),
    ] {
        let error = ROUTE.check(&format!("https://a.test,port=1,{options}"));
        assert!(
            error.as_ref().is_err_and(|it| it.contains(reason)),
            "{options}: {error:?}"
        );
    }
}

#[test]
fn only_a_redirect_needs_no_port() {
    assert!(
        "http://a.test,redirect=https://b.test"
            .parse::<Route>()
            .is_ok()
    );
    assert!(
        "http://a.test,port=x,redirect=https://b.test"
            .parse::<Route>()
            .is_err()
    );
    assert!("http://a.test,compress".parse::<Route>().is_err());
}

#[test]
fn an_exact_route_matches_one_path() {
    for (url, path) in [("", "/"), ("/a", "/a"), ("/a/", "/a/")] {
        let route: Route = format!("http://a.test{url},port=1,exact").parse().unwrap();
        let paths = ["/", "/a", "/a/", "/a/b", "/ab"].into_iter();
        assert_eq!(Vec::from_iter(paths.filter(|it| route.matches(it))), [path]);
    }
}

#[test]
fn a_pattern_of_go_keeps_its_meaning() {
    for (pattern, matching, other) in [
        (r"^\w{1,32}\W\d$", "a_/1", "é/1"),
        (r"^[\w-.]+$", "a-b.c", "a/b"),
        (r"^[^\d[:upper:]]\\w$", r"a\w", r"A\w"),
        (r"^[][&&~]+\d$", "[&]~1", "a1"),
        (r"^/{id}/a{,2}$", "/{id}/a{,2}", "/id/aa"),
        (r"^\Qa.b\E\<\/\p{Greek}é$", "a.b</αé", "axb</αé"),
    ] {
        let regex = regex::Regex::new(&pattern_from_go(pattern)).unwrap();
        assert!(
            regex.is_match(matching) && !regex.is_match(other),
            "{regex}"
        );
    }
}
