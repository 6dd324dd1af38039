//! Sends the same requests through Traefik and through the proxy, for seeded routers (`SKEP_SEED`, `SKEP_SEEDS`).
//! `differences.txt` lists the accepted differences.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use skep_manager::routes::served;

use crate::fixture::{
    Services, curl, labels, listen, program, proxy, response, server, state, until,
};

const MIDDLEWARES: &str = r"
    middlewares.users.basicauth.users=ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=
    middlewares.lan.ipallowlist.sourcerange=127.0.0.2/32
    middlewares.both.chain.middlewares=lan,users
    middlewares.up.redirectscheme.scheme=https
    middlewares.moved.redirectregex.regex=^(\w{4,32})://[\w-.]+/a/b$
    middlewares.moved.redirectregex.replacement=${1}://other.test/
    middlewares.strip.stripprefix.prefixes=/a
    middlewares.frame.headers.framedeny=true
    middlewares.page.errors.status=401-403
    middlewares.page.errors.service=login
    middlewares.page.errors.query=/page";
const PATHS: &str = "{,a,ab,a/,a/b,a/b/c,c,A,%61,/a,c/../a}";
const CLIENTS: [&str; 5] = [
    "-HX-Forwarded-For:127.0.0.2 -HX-Forwarded-Proto:https",
    "-uann:password",
    "-bsession=ann",
    "--interface 127.0.0.2 -XPOST -uann:wrong",
    "--interface 127.0.0.2 -uann:password -bsession=ann",
];

struct Router {
    service: String,
    labels: String,
    has_priority: bool,
    is_restricted: bool,
    has_http: bool,
}

const PATH_RULES: [&str; 7] = [
    "",
    "",
    "PathPrefix(`/a`)",
    "PathPrefix(`/a/`)",
    "PathPrefix(`/a/b`)",
    "Path(`/a`)",
    "Path(`/`)",
];

/// The routers of one host. The task of each responds with its index.
fn routers(seed: u64, tasks: &[u16]) -> Vec<Router> {
    let mut rng = StdRng::seed_from_u64(seed);
    let count = rng.random_range(2..=tasks.len());
    let mut pick = |items: &[&'static str]| *items.choose(&mut rng).unwrap();
    let mut priorities = BTreeSet::new();
    let mut routers = Vec::new();
    for (index, port) in tasks.iter().enumerate().take(count) {
        let name = format!("s{seed}r{index}");
        let path = pick(&PATH_RULES);
        let mut rule = format!("Host(`s{seed}.test`) && {path}")
            .trim_end_matches(['&', ' '])
            .to_owned();
        rule += &pick(&["", "", " || Host(`another-name-of-NAME.test`)"]).replace("NAME", &name);
        // Traefik's order of equal priorities is not defined.
        while !priorities.insert(rule.len()) {
            rule = format!("({rule})");
        }

        let restriction = pick(&["", "", "", "users", "lan", "sso", "both", "sso,lan"]);
        let chain = [
            pick(&["", "", "", "up", "page", "moved", "frame"]),
            restriction,
            pick(&["", "", "", "strip", "moved"]),
        ];
        let chain = Vec::from_iter(chain.into_iter().filter(|name| !name.is_empty())).join(",");
        let entrypoints = pick(&["web", "secure", "secure", "web,secure", ""]);
        let priority = pick(&["", "", "", "1", "100"]);
        let tls = if entrypoints == "web" {
            ""
        } else {
            pick(&["", "", "true"])
        };
        // Whether such a router on both entrypoints gets HTTPS depends on a setting of Traefik that no label shows.
        let may_be_noop =
            matches!(entrypoints, "web" | "secure") || tls == "true" || !chain.starts_with("up");
        let is_noop = pick(&["noop", "", "", "", "", "", "", ""]) == "noop" && may_be_noop;
        let mut labels = format!("services.{name}.loadbalancer.server.port={port}\n");
        for (key, value) in [
            ("rule", rule),
            ("entrypoints", entrypoints.to_owned()),
            ("middlewares", chain),
            (
                "priority",
                if priority.is_empty() {
                    String::new()
                } else {
                    format!("{priority}{index}")
                },
            ),
            ("tls", tls.to_owned()),
            (
                "service",
                if is_noop { "noop@internal" } else { &name }.to_owned(),
            ),
        ] {
            if !value.is_empty() {
                labels += &format!("routers.{name}.{key}={value}\n");
            }
        }
        routers.push(Router {
            service: format!("s{seed}{}", pick(&["a", "a", "a", "b"])),
            labels,
            has_priority: !priority.is_empty(),
            is_restricted: !restriction.is_empty(),
            has_http: entrypoints != "secure",
        });
    }
    routers
}

/// The labels for Traefik's file provider.
fn to_toml(services: &Services) -> String {
    let line = |(key, value): (&str, &str)| match key.rsplit('.').next().unwrap() {
        "port" => format!(
            "http.{} = [{{url = 'http://127.0.0.1:{value}'}}]\n",
            key.replace("server.port", "servers")
        ),
        "tls" => format!("http.{key} = {{}}\n"),
        "entrypoints" | "middlewares" | "users" | "sourcerange" | "prefixes" | "status" => {
            format!("http.{key} = ['{}']\n", value.replace(',', "', '"))
        }
        _ => format!(
            "http.{key} = '{}'\n",
            value.replace("//login:", "//127.0.0.1:")
        ),
    };
    services
        .values()
        .flat_map(|text| labels(text))
        .map(line)
        .collect()
}

#[derive(Debug)]
struct Outcome {
    url: String,
    status: u16,
    /// The router whose task got the request, and the path that it saw.
    task: Option<(usize, String)>,
}

async fn outcomes(ports: [u16; 2], seed: u64, client: &str) -> Vec<Outcome> {
    let urls = format!("{{http,https}}://s{seed}.test/{PATHS}");
    let mut arguments = vec!["-w", "\n= %{url} %{http_code} %header{x-task}\n", &urls];
    arguments.extend(client.split(' '));
    let output = curl(ports, &arguments).await;
    let outcomes = Vec::from_iter(output.lines().filter_map(|line| {
        let mut words = line.strip_prefix("= ")?.split_whitespace();
        Some(Outcome {
            url: words.next()?.to_owned(),
            status: words.next()?.parse().ok().filter(|status| *status > 0)?,
            task: words
                .next()
                .map(|index| (index.parse().unwrap(), words.collect())),
        })
    }));
    assert_eq!(outcomes.len(), 2 * PATHS.split(',').count(), "{output}");
    outcomes
}

/// Names how two outcomes relate; `None` for a difference that is not accepted.
fn judge(
    routers: &[Router],
    blocked: &BTreeSet<String>,
    traefik: &Outcome,
    skep: &Outcome,
) -> Option<&'static str> {
    let index = |outcome: &Outcome| outcome.task.as_ref().map(|(index, _)| *index);
    let is_secure = skep.url.starts_with("https:");
    let is_unclean = ["%", "test//", ".."]
        .iter()
        .any(|part| skep.url.contains(part));
    let has_restricted_http = routers
        .iter()
        .any(|router| router.has_http && router.is_restricted);
    let is_restricted_in_lower_case = skep.url.ends_with("/A")
        && routers
            .iter()
            .any(|router| router.is_restricted && router.labels.contains("(`/a"));
    Some(match (index(traefik), index(skep)) {
        (None, None) => "both-stop",
        (one, other) if one == other => {
            (is_unclean || traefik.task == skep.task).then_some("both-pass")?
        }
        (None, Some(_)) => return None,
        (_, Some(own)) if blocked.contains(&routers[own].service) => return None,
        _ if routers
            .iter()
            .any(|router| blocked.contains(&router.service)) =>
        {
            "blocked"
        }
        (_, None) if is_unclean && matches!(skep.status, 400 | 404) => "ambiguous-path",
        (_, None) if is_restricted_in_lower_case && skep.status == 400 => "other-case",
        (_, None) if !is_secure && matches!(skep.status, 301 | 308 | 403) => "https-redirect",
        (Some(wide), _) if routers[wide].is_restricted => return None,
        _ if is_secure && has_restricted_http => "restricted-http-router",
        (Some(wide), _) if !routers[wide].has_priority => "narrower-router",
        _ => return None,
    })
}

async fn start_tasks() -> Vec<u16> {
    let mut tasks = Vec::new();
    for index in 0..4 {
        let respond = move |head: &str| {
            let path = head.split(' ').nth(1).unwrap_or_default();
            response(200, &format!("x-task: {index} {path}"), "")
        };
        tasks.push(server(respond).await);
    }
    tasks
}

async fn start_traefik(services: &Services) -> (tokio::process::Child, [u16; 2]) {
    let file = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    std::fs::write(&file, to_toml(services)).unwrap();
    let ports @ [http, https] = [listen().await, listen().await].map(|(_, port)| port);
    let flags = format!(
        "--global.checknewversion=false --global.sendanonymoususage=false --providers.file.watch=false
        --entrypoints.web.address=127.0.0.1:{http} --entrypoints.secure.address=127.0.0.1:{https}
        --entrypoints.secure.http.tls=true --providers.file.filename"
    );
    let traefik = program("traefik")
        .args(flags.split_whitespace())
        .arg(file.path())
        .spawn();
    until(async || curl(ports, &["{http,https}://login.test/"]).await == "loginlogin").await;
    (traefik.unwrap(), ports)
}

/// Starts an authentication service, and returns its port.
async fn start_login() -> u16 {
    server(|head| {
        let status = if head.contains("session=ann") {
            200
        } else {
            401
        };
        response(status, "x-login: 1", "login")
    })
    .await
}

#[tokio::test]
async fn the_proxy_lets_no_request_through_that_traefik_stops() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().unwrap())
    };
    let seeds = (number("SKEP_SEED").unwrap_or(0)..)
        .take(number("SKEP_SEEDS").unwrap_or(300).try_into().unwrap());
    let tasks = start_tasks().await;
    let sites = BTreeMap::from_iter(seeds.map(|seed| (seed, routers(seed, &tasks))));

    let login = start_login().await;
    let shared = format!(
        "routers.login.rule=Host(`login.test`)\nrouters.login.service=login
        services.login.loadbalancer.server.port={login}
        middlewares.sso.forwardauth.address=http://login:{login}/{MIDDLEWARES}"
    );
    let mut services = Services::from([("login".to_owned(), shared)]);
    for router in sites.values().flatten() {
        *services.entry(router.service.clone()).or_default() += &router.labels;
    }
    let state = state(&services);
    let refused = served(&state)
        .refused
        .into_iter()
        .filter(|(_, why)| why.contains("not served"));
    let blocked = BTreeSet::from_iter(refused.map(|(service, _)| service.spec.name.clone()));
    let (_proxy, own_ports) = proxy(&state, login).await;
    let (_traefik, ports) = start_traefik(&services).await;

    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut faults = BTreeMap::new();
    for (seed, routers) in &sites {
        for client in CLIENTS {
            let (expected, found) = tokio::join!(
                outcomes(ports, *seed, client),
                outcomes(own_ports, *seed, client)
            );
            for (traefik, skep) in expected.iter().zip(found) {
                if let Some(name) = judge(routers, &blocked, traefik, &skep) {
                    *counts.entry(name).or_default() += 1;
                    continue;
                }
                let labels = String::from_iter(
                    routers
                        .iter()
                        .map(|router| format!("{}: {}", router.service, router.labels)),
                );
                faults.entry(seed).or_insert(format!(
                    "\n{client}\nTraefik: {traefik:?}\nskep: {skep:?}\n{labels}"
                ));
            }
        }
    }

    println!("{counts:?}");
    assert!(
        faults.is_empty(),
        "{}",
        String::from_iter(faults.into_values())
    );
    if number("SKEP_SEEDS").is_none() {
        let listed = include_str!("differences.txt")
            .lines()
            .skip(1)
            .filter_map(|line| line.split(':').next());
        assert_eq!(
            BTreeSet::from_iter(counts.into_keys()),
            listed.chain(["both-pass", "both-stop"]).collect()
        );
    }
}
