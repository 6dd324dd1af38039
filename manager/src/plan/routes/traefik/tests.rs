//! Tests of what is served for Traefik's labels.

#![expect(clippy::indexing_slicing, reason = "a panic fails the test")]

use skep_proto::option::ROUTE;
use std::sync::Arc;

use skep_proto::spec::{ContainerSpec, TaskSpec};

use super::*;
use crate::plan::routes::fixture::state_with;
use crate::plan::routes::sites::{check_withdrawals, withdrawal_warnings};
use crate::plan::routes::{read_traefik, served};
use crate::problems::tests::world::World;

/// A service with one HTTPS router, `a`, and more labels below `traefik.http`. A leading slash leaves that out.
fn spec(name: &str, more: &str) -> ServiceSpec {
    let base = "/enable=true\nrouters.a.rule=Host(`a.test`)\nrouters.a.entrypoints=websecure\n\
                services.a.loadBalancer.server.port=80\nmiddlewares.up.redirectscheme.scheme=https\n\
                middlewares.lan.ipallowlist.sourcerange=10.0.0.0/8\nmiddlewares.bad.basicauth.users=x";
    let mut spec = ServiceSpec::new(name, TaskSpec::new(ContainerSpec::new("web")));
    for (key, value) in base
        .lines()
        .chain(more.lines())
        .map(|line| line.split_once('=').unwrap())
    {
        let key = key
            .strip_prefix('/')
            .map_or_else(|| format!("http.{key}"), str::to_owned);
        spec.labels
            .insert(format!("traefik.{key}"), value.to_owned());
    }
    spec
}

fn state(specs: &[&ServiceSpec]) -> State {
    let settings = [
        ("traefik-http", "web"),
        ("traefik-https", "websecure"),
        ("traefik-default-entrypoint", "websecure"),
        ("traefik-selector", "constraint-label=public"),
        ("traefik-middleware", "zip.compress=true"),
    ];
    state_with(specs, &settings)
}

/// The served routes, without the options that all have.
fn routes(more: &str) -> String {
    let served = served(&state(&[&spec("web", more)]));
    assert!(
        !served.routes.is_empty() || !served.refused.is_empty(),
        "{more}"
    );
    let texts = Vec::from_iter(served.routes.iter().map(|(_, route)| route.to_string()));
    texts
        .join(" ")
        .replace(",port=80", "")
        .replace(",tls=internal", "")
}

#[test]
fn a_service_without_the_enable_label_is_served_only_if_that_is_the_default() {
    let mut unlabelled = spec("web", "");
    unlabelled.labels.remove(TRAEFIK_ENABLE);
    let (disabled, mut misspelled) = (spec("web", "/enable=false"), unlabelled.clone());
    misspelled
        .labels
        .insert("traefik.Enable".into(), "false".into());

    for (spec, default, routes) in [
        (&unlabelled, "off", 0),
        (&unlabelled, "on", 1),
        (&disabled, "on", 0),
        (&misspelled, "on", 0),
    ] {
        let settings = [
            ("traefik-https", "websecure"),
            ("traefik-exposed-by-default", default),
        ];
        let state = state_with(&[spec], &settings);
        assert_eq!(
            served(&state).routes.len(),
            routes,
            "{default} {:?}",
            spec.labels
        );
    }
}

#[test]
fn error_pages_are_left_out_only_on_request() {
    let spec = spec(
        "web",
        "routers.a.middlewares=m\nmiddlewares.m.errors.status=500",
    );
    for (skips, routes) in [("off", 0), ("on", 1)] {
        let settings = [
            ("traefik-https", "websecure"),
            ("traefik-skip-error-pages", skips),
        ];
        let state = state_with(&[&spec], &settings);
        assert_eq!(served(&state).routes.len(), routes, "{skips}");
    }
}

#[test]
fn rate_limits_and_patterns_of_origins_are_read() {
    for (options, fields) in [
        ("ratelimit.average=100", ",rate-limit=100/1s,rate-burst=1"),
        (
            "ratelimit.average=6\nmiddlewares.m.ratelimit.period=30\nmiddlewares.m.ratelimit.burst=3",
            ",rate-limit=6/30s,rate-burst=3",
        ),
        ("ratelimit.average=0", ""),
        (
            "headers.accessControlAllowOriginListRegex=^a$,^b$",
            ",cors-origin-regex=^a$,cors-origin-regex=^b$",
        ),
    ] {
        let labels = format!("routers.a.middlewares=m\nmiddlewares.m.{options}");
        assert_eq!(routes(&labels), format!("https://a.test{fields}"));
    }
}

#[test]
fn hosts_paths_and_redirects_are_read() {
    for (labels, urls) in [
        ("", "https://a.test"),
        (
            "routers.a.entrypoints=\nrouters.a.middlewares=",
            "https://a.test",
        ),
        ("/constraint-label=public", "https://a.test"),
        ("/frontend.rule=Host:a.test\n/web.port=80", "https://a.test"),
        (
            "/frontend.whiteList.sourceRange=10.0.0.0/8\nrouters.a.middlewares=lan",
            "https://a.test,allow=10.0.0.0/8",
        ),
        (
            "routers.a.entrypoints=web, websecure",
            "http://a.test https://a.test",
        ),
        (
            "routers.a.entrypoints=web,websecure\nrouters.a.tls.certResolver=le",
            "https://a.test",
        ),
        (
            "routers.a.rule=(Host(`a`) || Host(`b`)) && PathPrefix(`/x`)",
            "https://a/x* https://b/x*",
        ),
        (
            "routers.a.rule=Host(`a`,`b`) || Host(`c`) && PathPrefix(`/x/`)",
            "https://a https://b https://c/x/*",
        ),
        (
            "routers.a.rule=Host(`a`) && Path(`/`, `/x`)",
            "https://a/,exact https://a/x,exact",
        ),
        (
            "routers.b.rule=Host(`a.test`)\nrouters.b.entrypoints=web\nrouters.b.middlewares=up@swarm",
            "https://a.test",
        ),
        (
            "routers.b.rule=Host(`a.test`)\nrouters.b.entrypoints=web\nrouters.b.middlewares=up\nrouters.b.service=noop@internal",
            "https://a.test",
        ),
        (
            "routers.b.rule=Host(`a.test`) && PathPrefix(`/.git`)\nrouters.b.service=noop@internal",
            "https://a.test https://a.test/.git*,redirect=^$ /",
        ),
        (
            "routers.b.rule=Host(`b.test`)\nrouters.b.entrypoints=vpn",
            "https://a.test",
        ),
    ] {
        assert_eq!(routes(labels), urls, "{labels}");
    }
}

#[test]
fn middlewares_become_options() {
    for (definition, options) in [
        (
            "chain.middlewares=lan,zip@file",
            "allow=10.0.0.0/8,compress",
        ),
        (
            "ipWhiteList.sourceRange=10.0.0.1, ::1",
            "allow=10.0.0.1/32,allow=::1/128",
        ),
        (
            "stripprefix.prefixes=/a,/b",
            "strip-prefix=/a,strip-prefix=/b",
        ),
        (
            "basicauth.users=ann:$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1",
            "auth-user=ann:$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1,auth-keep-header",
        ),
        (
            "forwardauth.address=http://auth:9091/a?b\nforwardauth.authResponseHeaders=Remote-User",
            "forward-auth=http://auth:9091/a?b,forward-auth-header=remote-user",
        ),
        (
            "redirectregex.regex=^(.*)/a{1,2}$\nredirectregex.replacement=${1}/b\nredirectregex.permanent=true",
            "permanent-redirect=\"^(.*)/a{1,2}$ ${1}/b\"",
        ),
        (
            "headers.stsSeconds=60\nheaders.stsPreload=true",
            "hsts=60,hsts-preload",
        ),
        (
            "headers.frameDeny=true\nheaders.customFrameOptionsValue=SAMEORIGIN\nheaders.customRequestHeaders.Origin=",
            "request-header=origin:,response-header=x-frame-options:DENY,response-header=x-frame-options:SAMEORIGIN",
        ),
        (
            "headers.accessControlAllowOriginList=*\nheaders.accessControlAllowMethods=GET,PUT",
            "cors-origin=*,cors-methods=\"GET,PUT\"",
        ),
    ] {
        let labels = String::from_iter(
            definition
                .lines()
                .map(|line| format!("middlewares.m.{line}\n")),
        );
        assert_eq!(
            routes(&format!("{labels}routers.a.middlewares=m")),
            format!("https://a.test,{options}")
        );
    }
}

#[test]
fn a_restriction_is_never_dropped() {
    for labels in [
        "routers.a.entrypoints=vpn",
        "/constraint-label=private",
        "routers.a.middlewares=up,bad",
        "routers.a.middlewares=lan@file",
        "routers.a.middlewares=missing",
        "routers.a.middlewares=lan,m\nmiddlewares.m.ipallowlist.sourcerange=0.0.0.0/0",
        "routers.a.middlewares=m\nmiddlewares.m.ipallowlist.sourcerange=",
        "routers.a.middlewares=lan\nmiddlewares.lan.ipallowlist.ipstrategy.depth=2",
        "routers.a.middlewares=lan\nmiddlewares.lan.compress=true",
        "routers.a.middlewares=m\nmiddlewares.m.ratelimit.sourcecriterion.requesthost=true",
        "routers.a.middlewares=m\nmiddlewares.m.basicauth.usersfile=/users",
        "routers.a.middlewares=m\nmiddlewares.m.headers.allowedhosts=b.test",
        "routers.a.middlewares=m\nmiddlewares.m.forwardauth.address=https://auth.example.com",
        "routers.a.middlewares=h,m\nmiddlewares.m.forwardauth.address=http://auth\nmiddlewares.h.headers.customrequestheaders.x-admin=",
        "routers.a.tls.options=mtls",
        "routers.a.service=api@internal",
        "routers.a.entrypoints=web\nrouters.a.middlewares=up",
        "routers.a.rule=Host(`a`) && ClientIP(`10.0.0.0/8`)",
        "routers.a.rule=Host(`a`) && !PathPrefix(`/admin`)",
        "routers.a.rule=Host(`a`) && Host(`b`)",
        "routers.a.rule=Host(`a`) || PathPrefix(`/b`)",
        "routers.a.rule=Host(`a`) & Method(`GET`)",
        "routers.a.rule=(Host(`a`)",
        "routers.b.rule=Host(`a.test`)\nrouters.b.middlewares=lan",
        "routers.b.rule=Host(`a.test`) && PathPrefix(`/admin`)\nrouters.b.middlewares=bad",
        "services.a.loadbalancer.sticky.cookie.unknown=true",
        "router.a.middlewares=lan",
        "/frontend.auth.basic.users=ann:x",
        "/web.frontend.whiteList.sourceRange=10.0.0.0/8",
    ] {
        assert_eq!(routes(labels), "", "{labels}");
    }
}

#[test]
fn a_higher_priority_hides_narrower_routers() {
    let narrow = "routers.b.rule=Host(`a.test`) && PathPrefix(`/x`)";
    let long = "routers.a.rule=Host(`a.test`) || Host(`a.test`) || Host(`a.test`)";
    for (labels, urls) in [
        ("routers.a.priority=1", "https://a.test https://a.test/x*"),
        ("routers.a.priority=100", "https://a.test"),
        (long, "https://a.test https://a.test/x*"),
        (
            &*format!("{long}\nrouters.a.middlewares=lan"),
            "https://a.test,allow=10.0.0.0/8",
        ),
    ] {
        assert_eq!(routes(&format!("{narrow}\n{labels}")), urls, "{labels}");
    }

    let (site, page) = (spec("site", narrow), spec("page", "routers.a.priority=100"));
    let warnings = withdrawal_warnings(&state(&[&site]), &page, None);
    assert!(
        warnings.len() == 2 && warnings[1].contains("https://a.test/x* gets no requests"),
        "{warnings:?}"
    );
    let owners = served(&state(&[&site, &page])).routes.into_iter();
    assert_eq!(
        Vec::from_iter(owners.map(|(service, _)| service.spec.name.clone())),
        ["page"]
    );
}

#[test]
fn a_change_that_takes_a_site_down_is_refused_or_names_it() {
    let edge = spec("edge", "middlewares.m.compress=true");
    let shop = spec(
        "shop",
        "routers.a.rule=Host(`shop.test`)\nrouters.a.middlewares=m",
    );
    let state = state(&[&edge, &shop]);
    assert_eq!(served(&state).needs["shop"], ["edge".to_owned()].into());

    for (new, old) in [
        (spec("edge", ""), Some(&edge)),
        (spec("new", "middlewares.m.stripprefix.prefixes=/a"), None),
        (
            spec(
                "shop",
                "routers.a.rule=Host(`shop.test`)\nrouters.a.middlewares=bad",
            ),
            Some(&shop),
        ),
        (
            spec(
                "shop",
                "routers.a.rule=Host(`shop.test`)\nrouters.a.entrypoints=websecur",
            ),
            Some(&shop),
        ),
    ] {
        let error = check_withdrawals(&state, &new, old).unwrap_err();
        assert!(
            error.contains("withdraw https://shop.test of service shop"),
            "{error}"
        );
    }
    for labels in ["/enable=false", "routers.a.rule=Host(`b.test`)"] {
        let new = spec("shop", labels);
        assert_eq!(check_withdrawals(&state, &new, Some(&shop)), Ok(()));
        assert_eq!(
            withdrawal_warnings(&state, &new, Some(&shop)),
            ["this change of service shop withdraws https://shop.test"]
        );
    }
}

#[test]
fn a_change_that_opens_moves_or_breaks_a_site_names_it() {
    let with_route = |name: &str, route: &str| {
        let mut spec = spec(name, "");
        spec.labels.insert(ROUTE.label.to_owned(), route.to_owned());
        spec
    };
    let site = spec("site", "routers.a.middlewares=lan");
    let auth = with_route("auth", "https://login.test,port=80");
    let wiki = with_route("wiki", "https://wiki.test,port=80,forward-auth=http://auth");
    let state = state(&[&site, &auth, &wiki]);

    for (new, old, words) in [
        (
            with_route("site", "https://a.test,port=80"),
            Some(&site),
            "removes the allow list from https://a.test",
        ),
        (
            with_route("new", "https://a.test,port=80"),
            None,
            "what service site serves: https://a.test",
        ),
        (
            with_route("auth", "http://login.test,port=80"),
            Some(&auth),
            "withdraws https://login.test",
        ),
        (
            spec("auth", "/enable=false"),
            Some(&auth),
            "admits nobody to https://wiki.test",
        ),
        (
            with_route("wiki", "https://wiki.test,port=80,forward-auth=http://auht"),
            Some(&wiki),
            "admits nobody to https://wiki.test",
        ),
    ] {
        let warnings = withdrawal_warnings(&state, &new, old).join("\n");
        assert!(warnings.contains(words), "{words}: {warnings}");
    }
    let compressed = with_route("auth", "https://login.test,port=80,compress");
    assert!(withdrawal_warnings(&state, &compressed, Some(&auth)).is_empty());
}

#[test]
fn a_wider_route_does_not_get_the_path_of_a_blocked_router() {
    let rule = "routers.a.rule=Host(`a.test`) && PathPrefix(`/admin`)";
    let admin = spec("admin", &format!("{rule}\nrouters.a.middlewares=missing"));
    let blocked = served(&state(&[&spec("site", ""), &admin])).blocked;
    let urls = Vec::from_iter(blocked.iter().map(Route::url));
    assert_eq!(urls, ["https://a.test/admin*"]);
    assert!(served(&state(&[&admin])).blocked.is_empty());
}

#[test]
fn http_redirects_if_only_https_is_protected() {
    let plain =
        "routers.a.middlewares=lan\nrouters.b.entrypoints=web\nrouters.b.rule=Host(`a.test`)";
    for (more, count, note) in [
        ("", 1, "http://a.test redirects to HTTPS"),
        (
            " && PathPrefix(`/x`)",
            2,
            "http://a.test/x* redirects to HTTPS",
        ),
        (
            "\nrouters.b.middlewares=m\nmiddlewares.m.ipallowlist.sourcerange=0.0.0.0/0",
            2,
            "http://a.test redirects to HTTPS",
        ),
    ] {
        let site = spec("site", &format!("{plain}{more}"));
        let plan = crate::routes::migration::plan(&state(&[&site]), &BTreeMap::new()).unwrap();
        assert_eq!(plan.sites.len(), count, "{more}");
        let mut routes = served(&state(&[&site])).routes.into_iter();
        assert!(routes.all(|(_, route)| route.tls.is_some() || route.port == 0));
        assert!(plan.sites[0].note.contains(note), "{}", plan.sites[0].note);
        assert_eq!(
            withdrawal_warnings(&state(&[]), &site, None),
            [plan.sites[0].note.clone()]
        );
    }
}

#[test]
fn a_new_middleware_does_not_replace_the_protection_of_another_site() {
    let settings = [
        ("traefik-https", "websecure"),
        ("traefik-middleware", "m.ipallowlist.sourcerange=10.0.0.1"),
    ];
    let state = state_with(&[&spec("site", "routers.a.middlewares=m")], &settings);
    for (definition, is_refused) in [
        ("compress=true", true),
        ("ipallowlist.sourcerange=0.0.0.0/0", true),
        ("ipallowlist.sourcerange=10.0.0.1", false),
    ] {
        let other = spec(
            "other",
            &format!("routers.a.rule=Host(`b.test`)\nmiddlewares.m.{definition}"),
        );
        assert_eq!(
            check_withdrawals(&state, &other, None).is_err(),
            is_refused,
            "{definition}"
        );
    }
}

#[test]
fn labels_are_read_again_only_after_a_change_that_concerns_them() {
    let mut world = World::new();
    world.change(
        world
            .state
            .put_route_settings(Settings::clone(state(&[]).route_settings())),
    );
    let site = spec("site", "routers.a.middlewares=m");
    world.create(site.clone());
    let edge = |more: &str| spec("edge", &format!("routers.a.rule=Host(`b.test`)\n{more}"));
    let read = |state: &State| {
        let reading = read_traefik(state, &site).unwrap();
        let fresh = Reader::new(state, state.route_settings(), None).read(&site);
        assert!(reading.routes == fresh.routes && reading.needs == fresh.needs);
        reading
    };
    let mut last = read(&world.state);
    world.create(edge(""));

    for (new, is_kept) in [
        (edge("middlewares.other.compress=true"), true),
        (edge("middlewares.m.compress=true"), false),
        (edge("middlewares.m.compress=true"), true),
        (edge("middlewares.m.chain.middlewares=lan"), false),
        (
            ServiceSpec {
                labels: Labels::new().into(),
                ..edge("")
            },
            false,
        ),
    ] {
        let earlier = world.state.clone();
        world.update("edge", |spec| spec.labels = new.labels);
        assert_eq!(Arc::ptr_eq(&last, &read(&world.state)), is_kept);
        assert_eq!(read(&earlier).routes, last.routes);
        last = read(&world.state);
    }
}

#[test]
fn a_sign_in_page_is_served_or_its_loss_is_named() {
    let login = spec(
        "login",
        "routers.a.rule=Host(`login.test`)\nrouters.a.service=pages\nservices.pages.loadbalancer.server.port=4180",
    );
    for (service, skips, has_page) in [
        ("pages", "off", true),
        ("pages@swarm", "on", true),
        ("pages@file", "on", false),
    ] {
        let labels = format!(
            "routers.a.middlewares=e,m\nmiddlewares.m.forwardauth.address=http://login\n\
             middlewares.e.errors.status=401-403\nmiddlewares.e.errors.service={service}"
        );
        let settings = [
            ("traefik-https", "websecure"),
            ("traefik-skip-error-pages", skips),
        ];
        let served = served(&state_with(&[&spec("site", &labels), &login], &settings));
        assert_eq!(served.routes.len(), 2);
        assert_eq!(
            served.page(&served.routes[0].1).map(|page| page.port),
            has_page.then_some(4180)
        );
        assert_eq!(served.notes.is_empty(), has_page);
    }
}

#[test]
fn a_login_may_be_named_by_the_url_of_its_open_route() {
    let site = spec(
        "site",
        "routers.a.middlewares=m\nmiddlewares.m.forwardauth.address=https://login.test/auth",
    );
    for (middlewares, port) in [("", Some(80)), ("lan", None)] {
        let login = spec(
            "login",
            &format!("routers.a.rule=Host(`login.test`)\nrouters.a.middlewares={middlewares}"),
        );
        let served = served(&state(&[&site, &login]));
        assert_eq!(
            served.login(&served.routes[0].1).map(|login| login.port),
            port
        );
    }
}

#[test]
fn sticky_cookies_are_read() {
    for (options, fields) in [
        ("=true", "sticky=,sticky-attributes=Path=/"),
        (
            ".name=id .secure=true .httpOnly=false .maxAge=60",
            "sticky=id,sticky-attributes=\"Max-Age=60; Path=/; Secure\"",
        ),
    ] {
        let labels = String::from_iter(
            options
                .split(' ')
                .map(|option| format!("services.a.loadbalancer.sticky.cookie{option}\n")),
        );
        assert_eq!(routes(&labels), format!("https://a.test,{fields}"));
    }
}

#[test]
fn a_narrower_router_gets_no_request_that_a_longer_rule_redirects() {
    let rules = "routers.a.rule=Host(`a.test`) || Host(`a.test`) || Host(`a.test`)\n\
                 routers.b.rule=Host(`a.test`) && PathPrefix(`/x`)";
    for (labels, urls) in [
        (
            "routers.a.entrypoints=web,websecure\nrouters.a.middlewares=up\nrouters.b.entrypoints=web",
            "https://a.test",
        ),
        (
            "routers.a.middlewares=m\nmiddlewares.m.redirectregex.regex=\\d\nmiddlewares.m.redirectregex.replacement=y",
            "https://a.test,redirect=[[:digit:]] y https://a.test/x*,redirect=[[:digit:]] y",
        ),
    ] {
        assert_eq!(routes(&format!("{rules}\n{labels}")), urls);
    }
}

#[test]
fn a_blocked_router_keeps_the_requests_that_it_may_stop() {
    let site = spec("site", "routers.a.rule=Host(`a.test`) && PathPrefix(`/x`)");
    for (labels, is_served) in [
        ("routers.a.middlewares=missing", false),
        ("routers.a.middlewares=lan", false),
        ("routers.a.service=noop@internal", false),
        ("routers.a.middlewares=zip", true),
        ("routers.a.middlewares=missing\nrouters.a.priority=1", true),
        (
            "routers.a.middlewares=missing\nrouters.a.entrypoints=vpn",
            true,
        ),
        (
            "routers.a.middlewares=missing\n/constraint-label=private",
            true,
        ),
    ] {
        let blocked = spec(
            "blocked",
            &format!("routers.b.rule=Method(`GET`)\nrouters.a.priority=100\n{labels}"),
        );
        assert_eq!(
            served(&state(&[&site, &blocked])).routes.len(),
            usize::from(is_served),
            "{labels}"
        );
        assert_eq!(
            check_withdrawals(&state(&[&site]), &blocked, None).is_ok(),
            is_served,
            "{labels}"
        );
    }
}

#[test]
fn a_narrower_router_keeps_the_rate_limit_of_a_longer_rule() {
    let labels = "routers.a.rule=Host(`a.test`) || Host(`a.test`) || Host(`a.test`)\n\
                  routers.a.middlewares=m\nmiddlewares.m.ratelimit.average=5\n\
                  routers.b.rule=Host(`a.test`) && PathPrefix(`/x`)";
    for (own, rate) in [(0, 5), (9, 5), (2, 2)] {
        let served = routes(&format!(
            "{labels}\nrouters.b.middlewares=n\nmiddlewares.n.ratelimit.average={own}"
        ));
        assert!(
            served.contains(&format!("/x*,rate-limit={rate}/1s")),
            "{served}"
        );
    }
}

#[test]
fn a_sticky_cookie_that_another_service_sets_is_named() {
    let cookie = "services.a.loadbalancer.sticky.cookie.name";
    let state = state(&[&spec("site", &format!("{cookie}=lb"))]);
    for (name, count) in [("lb", 1), ("other", 0)] {
        let labels = format!("{cookie}={name}\nrouters.a.rule=Host(`a.test`) && Path(`/x`)");
        assert_eq!(
            withdrawal_warnings(&state, &spec("api", &labels), None).len(),
            count
        );
    }
}

#[test]
fn a_site_keeps_the_protection_of_its_entrypoint_or_is_blocked() {
    let site = spec("site", "routers.a.entrypoints=web,websecure");
    let list = "--entryPoints.websecure.http.middlewares";
    let redirect = "--entrypoints.web.http.redirections.entryPoint.to=websecure";
    let open = "http://a.test https://a.test";
    let protected = "http://a.test,allow=10.0.0.0/8 https://a.test,allow=10.0.0.0/8";
    for (words, expected) in [
        (&["--entrypoints.websecure.address=:443"][..], open),
        (&["--entrypoints.other.http.middlewares=lan"], open),
        (&[&format!("{list}=lan@swarm")], protected),
        (&[list, "lan"], protected),
        (
            &["sh", "-c", &format!("traefik {list}=lan --api")],
            protected,
        ),
        (
            &["TRAEFIK_ENTRYPOINTS_WEBSECURE_HTTP_MIDDLEWARES=lan"],
            protected,
        ),
        (&[redirect], "https://a.test"),
        (&[&format!("{list}=staff@file")], ""),
        (&["--entrypoints.websecure.address=10.0.0.1:443"], ""),
        (&["--entrypoints.websecure.http.tls.options=mtls@file"], ""),
        (&["--configFile=/run/static.yml"], ""),
    ] {
        let mut container = ContainerSpec::new("traefik:v3");
        let words = words.iter().map(|word| (*word).to_owned());
        (container.env, container.args) = words.partition(|word| word.starts_with("TRAEFIK_"));
        let traefik = ServiceSpec::new("traefik", TaskSpec::new(container));
        let named = [("traefik-http", "web"), ("traefik-https", "websecure")];
        let named = named.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let changes = with_options(&state_with(&[&traefik], &[]), &named.into());

        // Traefik's service is gone by now.
        let settings = Vec::from_iter(changes.iter().map(|(name, value)| (&**name, &**value)));
        let served = served(&state_with(&[&site], &settings));
        let texts = Vec::from_iter(served.routes.iter().map(|(_, route)| route.to_string()));
        let texts = texts
            .join(" ")
            .replace(",port=80", "")
            .replace(",tls=internal", "");
        assert_eq!(texts, expected, "{changes:?}");
        assert_eq!(served.refused.is_empty(), !expected.is_empty());
    }
}
