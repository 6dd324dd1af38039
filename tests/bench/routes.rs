//! Benchmarks the proxy for routes beside HAProxy, Caddy and Traefik. All run on one node, with the same certificate,
//! and send their requests to one nginx in the network namespace of a task.

use std::path::Path;

use anyhow::{Context, ensure};
use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::report::Line;

const PACKAGES: [&str; 6] = [
    "haproxy",
    "caddy",
    "nginx",
    "nghttp2-client",
    "curl",
    "iproute2",
];
const NODE: &str = "node-1";
const ROUNDS: usize = 5;
/// The name and port of each proxy, and the goal against it.
const PROXIES: [(&str, u16, &str); 4] = [
    ("skep", 443, ""),
    ("HAProxy", 8441, "0.8 x"),
    ("Caddy", 8442, "2 x"),
    ("Traefik", 8443, "2 x"),
];

/// The files in `/run`. `TASK` stands for the address of the task.
const FILES: [(&str, &str); 4] = [
    (
        "nginx.conf",
        "user root; pid /run/nginx.pid; events {}
         http {
           access_log off; keepalive_requests 100000000; client_max_body_size 0;
           client_body_temp_path /run/t; proxy_temp_path /run/t; fastcgi_temp_path /run/t; uwsgi_temp_path /run/t; scgi_temp_path /run/t;
           server { listen 81; return 200 hello; }
         }",
    ),
    (
        "haproxy.cfg",
        "global\n maxconn 1000
         listen web\n mode http\n option forwardfor\n timeout client 1m\n timeout server 1m\n timeout connect 5s
           bind :8441 ssl crt /run/tls.pem alpn h2,http/1.1\n http-reuse always\n server task TASK:81\n",
    ),
    (
        "Caddyfile",
        "{\n admin off\n auto_https off\n ocsp_stapling off\n}
         https://bench.test:8442 {\n tls /run/tls.pem /run/tls.pem
           reverse_proxy TASK:81 {\n transport http {\n keepalive_idle_conns_per_host 256\n}\n}\n}\n",
    ),
    (
        "traefik.yml",
        "{tls: {certificates: [{certFile: /run/tls.pem, keyFile: /run/tls.pem}]},
          http: {routers: {web: {rule: 'Host(`bench.test`)', service: web, tls: {}}},
                 services: {web: {loadBalancer: {servers: [{url: 'http://TASK:81'}]}}}}}",
    ),
];

fn shell(cluster: &Cluster, script: &str) -> String {
    crate::traffic::shell_with(&PACKAGES, cluster, NODE, script)
}

fn curl(port: u16) -> String {
    format!(
        "curl -sf --cacert /run/tls.pem --resolve bench.test:{port}:127.0.0.1 https://bench.test:{port}"
    )
}

fn start(cluster: &Cluster) -> anyhow::Result<()> {
    let put = |name: &str, text: String| {
        anyhow::Ok(std::fs::write(
            cluster.lab.file(NODE, &Path::new("/run").join(name))?,
            text,
        )?)
    };
    let new = rcgen::generate_simple_self_signed(["bench.test".to_owned()])?;
    put("tls.pem", new.cert.pem() + &new.signing_key.serialize_pem())?;
    cluster.skep_ok(NODE, "secret create tls /run/tls.pem");
    let routes = "--route https://bench.test,port=81,cert=tls --route https://bench.test/upload,port=80,cert=tls";
    cluster.skep_ok(
        NODE,
        &format!("service create -d --name web {routes} skep/hello"),
    );
    cluster.until("the task runs", || cluster.running(NODE, "web").len() == 1);
    let task = cluster.running(NODE, "web").pop().context("no task runs")?;
    let listed = cluster.list(NODE, &["route", "ls"]);
    let (address, _) = listed[0]["backends"][0]
        .as_str()
        .and_then(|it| it.split_once(':'))
        .context("no backend")?;
    for (name, text) in FILES {
        put(name, text.replace("TASK", address))?;
    }
    let script = format!(
        "ip route add {address} dev skep-in0
         nsenter --net=/proc/{}/ns/net nginx -e /run/nginx.log -c /run/nginx.conf
         exec </dev/null >/run/proxies.log 2>&1
         setsid -f haproxy -f /run/haproxy.cfg
         HOME=/run setsid -f caddy run --adapter caddyfile --config /run/Caddyfile
         setsid -f {}/traefik --global.checknewversion=false --global.sendanonymoususage=false \
           --entrypoints.web.address=:8443 --providers.file.filename=/run/traefik.yml",
        task["pid"],
        packages::conda("traefik", "traefik").display()
    );
    shell(cluster, &script);
    for (name, port, _) in PROXIES {
        cluster.until(name, || {
            shell(cluster, &format!("{} || true", curl(port))) == "hello"
        });
    }
    Ok(())
}

fn rate(cluster: &Cluster, port: u16, flags: &str) -> anyhow::Result<f64> {
    let out = shell(
        cluster,
        &format!("h2load {flags} -D 2 --connect-to 127.0.0.1:{port} https://bench.test:{port}/"),
    );
    ensure!(
        out.contains(" 0 failed") && out.contains(" 0 3xx, 0 4xx, 0 5xx"),
        "{out}"
    );
    let rate = out
        .split(", ")
        .find_map(|it| it.strip_suffix(" req/s")?.parse().ok());
    rate.with_context(|| format!("no rate in: {out}"))
}

/// Compares the request rates with and without the access log, in alternating rounds.
fn access_log(cluster: &Cluster) -> anyhow::Result<Line> {
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (rates, setting) in rates.iter_mut().zip(["on", "off"]) {
            cluster.skep_ok(NODE, &format!("route config --access-log {setting}"));
            // The proxy has the new table before this run ends.
            rate(cluster, 443, "--h1 -c 64")?;
            rates.push(rate(cluster, 443, "--h1 -c 64")?);
        }
    }
    let [on, off] = rates.map(|mut it| *it.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1);
    Ok(Line {
        what: "proxy: HTTP/1.1 over TLS with the access log".to_owned(),
        measured: format!("{on:.0} requests/s"),
        floor: format!("without it: {off:.0} requests/s"),
        ratio: on / off,
        goal: "0.9 x",
    })
}

/// Sets `$proxy` to the proxy's directory in `/proc`.
const FIND: &str = "proxy=$(dirname $(grep -lsx skep-proxy /proc/[0-9]*/comm))";

fn mebibytes(cluster: &Cluster, field: &str) -> anyhow::Result<f64> {
    let text = shell(
        cluster,
        &format!("{FIND}; grep {field} $proxy/status | tr -dc 0-9"),
    );
    Ok(text.parse::<f64>()? / 1024.0)
}

fn memory(cluster: &Cluster) -> anyhow::Result<[Line; 2]> {
    let before = mebibytes(cluster, "VmRSS")?;
    shell(
        cluster,
        &format!(
            "{FIND}; echo 5 >$proxy/clear_refs; truncate -s 5GB /run/big; {}/upload -T /run/big",
            curl(443)
        ),
    );
    let added = mebibytes(cluster, "VmHWM")? - before;
    let routes =
        String::from_iter((0..1000).map(|it| format!("--route https://h{it}.test,port=80 ")));
    cluster.skep_ok(
        NODE,
        &format!("service create --name many --replicas 3 {routes} skep/hello"),
    );
    cluster.skep_ok(NODE, "rollout status many");
    // A key is parsed at its first handshake.
    shell(
        cluster,
        "curl -sfk --connect-to ::127.0.0.1: 'https://h[0-999].test/' >/dev/null",
    );
    let line = |what: &str, used: f64, max: f64, goal| Line {
        what: what.to_owned(),
        measured: format!("{used:.1} MiB"),
        floor: String::new(),
        ratio: used / max,
        goal,
    };
    Ok([
        line(
            "proxy: memory that a 5 GB upload adds",
            added,
            10.0,
            "10 MiB",
        ),
        line(
            "proxy: memory with 1,000 routes and certificates",
            mebibytes(cluster, "VmRSS")?,
            30.0,
            "30 MiB",
        ),
    ])
}

/// Measures the memory of the proxy, and the request rates of all.
pub fn measure() -> anyhow::Result<Vec<Line>> {
    let cluster = crate::cluster::up(1, 0)?;
    start(&cluster)?;
    let mut lines = Vec::from(memory(&cluster)?);
    cluster.skep_ok(NODE, "service rm many");
    for (protocol, flags) in [("HTTP/1.1", "--h1 -c 64"), ("HTTP/2", "-c 8 -m 8")] {
        let mut rates = PROXIES.map(|_| Vec::new());
        for _ in 0..ROUNDS {
            for (rates, (_, port, _)) in rates.iter_mut().zip(PROXIES) {
                rates.push(rate(&cluster, port, flags)?);
            }
        }
        let medians = rates.map(|mut it| *it.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1);
        lines.extend(
            PROXIES
                .iter()
                .zip(medians)
                .skip(1)
                .map(|((name, _, goal), rate)| Line {
                    what: format!("proxy: {protocol} over TLS, 64 requests at a time"),
                    measured: format!("{:.0} requests/s", medians[0]),
                    floor: format!("{name}: {rate:.0} requests/s"),
                    ratio: medians[0] / rate,
                    goal,
                }),
        );
    }
    lines.push(access_log(&cluster)?);
    Ok(lines)
}
