//! Benchmarks `pg_dump` through `service port-forward`, against `ssh -L` to the database's node.

use std::time::Instant;

use anyhow::ensure;
use skep_harness::programs;
use skep_harness::workstation::{Background, allow_ssh, postgres_client};

use crate::cluster;
use crate::report::{Line, Times};

const NODE: &str = "node-1";
const ROUNDS: usize = 5;
/// About 200 MB in a dump.
const FILL: &str = "create unlogged table rows as select n, repeat(md5(n::text), 3) from generate_series(1, 2000000) n";
/// The local ports of `ssh -L`, of the token context and of the SSH context.
const PORTS: [u16; 3] = [6000, 6001, 6002];

pub fn measure() -> anyhow::Result<Vec<Line>> {
    let cluster = cluster::up(1, 0)?;
    let _keys = allow_ssh(&cluster, NODE);
    cluster.skep_ok(
        NODE,
        &format!("image load -i {}", programs::postgres().display()),
    );
    // On the node's network, sshd reaches it without NAT.
    cluster.skep_ok(NODE, "service create --name db --network host postgres:15");

    let skep = cluster.lab.program()?.display().to_string();
    let token = cluster.skep_ok(NODE, "token create --role admin bench");
    let with_token = format!(
        "env SKEP_TOKEN={} {skep} -H tcp://{}",
        token.trim(),
        cluster.lab.address(NODE)?
    );
    let _tunnels = [
        format!(
            "ssh -L {}:127.0.0.1:5432 {NODE} 'echo Forwarding; cat'",
            PORTS[0]
        ),
        format!("{with_token} service port-forward db {}:5432", PORTS[1]),
        format!(
            "{skep} -H ssh://{NODE} service port-forward db {}:5432",
            PORTS[2]
        ),
    ]
    .map(|line| Background::start(&cluster, &line, "Forwarding"));
    let fill = format!(
        "{} -c '{FILL}' -c 'vacuum freeze'",
        postgres_client("psql", PORTS[0])
    );
    cluster.until("the database is filled", || {
        cluster.run("outside", &["sh", "-c", &fill]).code == 0
    });

    let mut times = PORTS.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (port, times) in PORTS.into_iter().zip(&mut times) {
            let dump = format!("{} | wc -l", postgres_client("pg_dump", port));
            let started = Instant::now();
            let lines: u64 = cluster.shell("outside", &dump).trim().parse()?;
            times.push(started.elapsed());
            ensure!(
                lines > 2_000_000,
                "the dump through port {port} has only {lines} lines"
            );
        }
    }

    let [floor, token, ssh] = times.map(Times::new);
    let lines = [("a token", token), ("an SSH context", ssh)].map(|(way, times)| Line {
        what: format!("pg_dump of 200 MB through port-forward, with {way}"),
        measured: times.shown(),
        floor: format!("ssh -L: {}", floor.shown()),
        ratio: times.median().div_duration_f64(floor.median()),
        goal: "1.2 x",
    });
    Ok(lines.into())
}
