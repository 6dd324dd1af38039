//! The dashboard in a browser.

mod driver;
mod operator;

use std::process::Command;

use serde_json::json;
use skep_harness::cluster::Cluster;

use driver::{Browser, Process};

const SKEP: &str = env!("CARGO_BIN_EXE_skep-tested");
const MARKUP: &str = "<img/src=x/onerror=document.title='owned'>";

fn open_dashboard(cluster: &Cluster) -> (Process, Browser) {
    let socket = format!("unix://{}", cluster.lab.socket("node-1").unwrap().display());
    let (dashboard, url) = Process::start(
        Command::new(SKEP).args(["-H", &socket, "dashboard", "-p", "0"]),
        "http://",
    );
    (dashboard, Browser::open(&url))
}

/// Replaces the responses with 100 nodes and 5,000 tasks of 500 services.
const LARGE: &str = "
    const count = (n, make) => Array.from({length: n}, (_, i) => make(i));
    const data = JSON.stringify({
      nodes: count(100, i => ({id: 'n' + i, name: 'large-' + i, address: '192.0.2.1', role: 'worker', state: 'ready',
        availability: 'active', problem: '', labels: {}, nanoCpus: 4e9, memory: 8e9})),
      services: count(500, i => ({id: 's' + i, name: 'app-' + i, mode: 'replicated (10)', image: 'app:1', running: 10,
        desired: 10, update: null, ports: [], morePorts: 0})),
      tasks: count(5000, i => ({service: 's' + Math.floor(i / 10), node: 'n' + i % 100, state: 'running'}))});
    window.fetch = async path => new Response(path.endsWith('overview') ? data : '{}');
    location.hash = 'nodes';";

#[test]
fn the_page_follows_a_node_loss_shows_text_as_text_and_says_when_it_is_stale() {
    let cluster = Cluster::up(SKEP, 1, 2);
    for options in [
        "--name web --replicas 6 --publish 8080:80",
        "--name metrics --mode global",
        "--name api --autoscale min=2,max=8,cpu=70",
    ] {
        cluster.skep_ok("node-1", &format!("service create {options} skep/hello"));
    }
    let (_dashboard, browser) = open_dashboard(&cluster);
    let shows = |selector: &str, text: &str| {
        cluster.until(&format!("{selector} shows {text}"), || {
            browser.text(selector).contains(text)
        });
    };
    shows("[data-node=node-3]", "web \u{d7}2");
    shows("[data-node=node-3]", "Memory");
    browser.run("window.loadedOnce = true");
    browser.screenshot("nodes");
    cluster.skep_ok("node-1", "drill task web --no-probe");
    cluster.lab.kill("node-3").unwrap();
    shows("[data-node=node-3]", "down");
    shows("[data-problem=node-down]", "skep node rm node-3");
    shows("[data-node=node-1]", "web \u{d7}3");
    shows("[data-node=node-2]", "web \u{d7}3");
    assert!(!browser.text("[data-node=node-3]").contains("web"));
    browser.screenshot("node-lost");

    let options =
        format!("--label note={MARKUP} --replicas 3 --replicas-max-per-node 1 --reason {MARKUP}");
    cluster.skep_ok(
        "node-1",
        &format!("service create -d --name odd {options} skep/hello"),
    );
    for (view, text) in [
        ("services/odd", MARKUP),
        ("services/odd", "max replicas per node"),
        ("status", "replicas-missing"),
        ("nodes/node-2", "metrics.global"),
        ("events", "odd"),
        ("drills", "passed"),
    ] {
        browser.run(&format!("location.hash = '{view}'"));
        shows("main", text);
        assert_eq!(browser.run("return document.images.length"), 0);
        browser.screenshot(view.split('/').next().unwrap());
    }
    cluster.lab.stop_daemon("node-1").unwrap();
    shows("#stale", "Stale");
    browser.screenshot("stale");
    cluster.start("node-1");
    shows("#freshness", "Live");
    browser.run(LARGE);
    shows("main", "100 of 100 nodes ready, 5000 tasks");
    browser.screenshot("large");
    browser.run("filter.value = 'large-42'; filter.dispatchEvent(new Event('input'))");
    assert_eq!(
        browser.run("return document.querySelectorAll('.card').length"),
        1
    );
    assert_eq!(
        browser.run("return [window.loadedOnce, document.title]"),
        json!([true, "skep"])
    );
}

#[test]
fn services_and_nodes_show_their_history_and_every_page_fits_a_phone() {
    let cluster = Cluster::up(SKEP, 1, 1);
    for line in [
        "create --name web --replicas 8 --limit-memory 64m --update-monitor 100ms --route http://shop.test,port=80 skep/hello",
        "create --name db --constraint node.hostname==node-2 --mount src=rows,dst=/rows skep/hello",
        "create --name agent --mode global skep/hello",
        "update --update-parallelism 4 --limit-memory 96m --env-add PASSWORD=sesame web",
        "scale web=9",
    ] {
        cluster.skep_ok("node-1", &format!("service {line}"));
    }
    let (_dashboard, browser) = open_dashboard(&cluster);
    let shows = |view: &str, selector: &str, text: &str| {
        browser.run(&format!(
            "if (location.hash.split('?')[0] !== '#{view}') location.hash = '{view}'"
        ));
        cluster.until(&format!("{view}: {selector} shows {text}"), || {
            browser.text(selector).contains(text)
        });
    };
    let count = |selector: &str| {
        browser.run(&format!(
            "return document.querySelectorAll('{selector}').length"
        ))
    };
    browser.resize(1100, 1700);

    shows("services/web", "[data-chart=memory]", "peak");
    cluster.until("requests are charted", || {
        cluster.shell(
            "node-1",
            "curl -s --noproxy '*' -H 'Host: shop.test' 127.0.0.1",
        );
        !browser.text("[data-chart=requests]").contains("peak 0/")
    });
    shows(
        "services/web",
        "main",
        "Memory limit: 64 MiB \u{2192} 96 MiB\nUpdate parallelism: 1 \u{2192} 4\nVariable PASSWORD added",
    );
    assert!(!browser.text("main").contains("sesame"));
    assert_eq!(count("[data-chart=cpus] .deploy"), 2);
    browser.screenshot("service-history");
    browser.run("document.querySelector('h2 button:enabled').click()");
    shows("nodes/node-2", "#machine", "Disk");
    assert_ne!(count(".deploy"), 0);
    browser.screenshot("node-history");

    shows("events", "#pager", "1\u{2013}50 of");
    browser.run("document.querySelector('#pager button:enabled').click()");
    browser.reload();
    shows("events", "#pager", "51\u{2013}");
    browser.run("filter.value = 'agent'; filter.dispatchEvent(new Event('input'))");
    shows("events", "main", "agent.node-2");
    assert!(!browser.text("main").contains("service.id"));
    browser.screenshot("events-paged");

    cluster.lab.kill("node-2").unwrap();
    shows(
        "status",
        "[data-problem=node-down] + .effects",
        "service db",
    );
    shows("services/db", "[data-label=State]", "unknown");
    assert_eq!(count("td .good"), 0);

    shows("volumes", "[data-label=\"Last use\"]", "unknown");
    every_page_fits_a_phone(&browser, &shows);

    cluster.skep_ok("node-1", "node rm --force node-2");
    shows("services/agent", "main", "Node node-2 was removed");
}

fn every_page_fits_a_phone(browser: &Browser, shows: &dyn Fn(&str, &str, &str)) {
    browser.resize(360, 1700);
    for (view, text) in [
        ("services/db", "volume rows"),
        ("status", "nodes ready"),
        ("nodes/node-1", "Disk"),
        ("services", "skep/hello"),
        ("routes", "shop.test"),
        ("jobs", "No scheduled jobs"),
        ("volumes", "rows"),
        ("events", "Older"),
        ("drills", "No drills"),
    ] {
        shows(view, "main", text);
        assert_eq!(
            browser.run("return document.documentElement.scrollWidth <= 360"),
            true,
            "{view}"
        );
        browser.screenshot(&format!("phone-{}", view.replace('/', "-")));
    }
}
