//! What an operator needs when something is wrong. Each test uses a token's context, and a wide and a narrow screen.

use std::process::Command;
use std::time::Instant;

use serde_json::json;
use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::SKEP;
use crate::driver::{Browser, Process};

const ON: &str = "node-1";
const BOX: &str = "localhost/box:1";
const CREATE: &str = "service create --update-monitor 100ms --stop-signal KILL --name";

struct Page<'a> {
    cluster: &'a Cluster,
    browser: Browser,
    _dashboard: Process,
}

impl<'a> Page<'a> {
    /// Runs `test` in the network of the machine `outside`, where the dashboard and the browser then run too.
    fn outside(cluster: &'a Cluster, role: &str, test: impl FnOnce(&dyn Fn() -> Self) + Send) {
        let token = cluster.skep_ok(ON, &format!("token create --role {role} operator"));
        let host = format!("tcp://{}", cluster.lab.address(ON).unwrap());
        let open = || {
            let mut command = Command::new(SKEP);
            command
                .args(["dashboard", "-p", "0"])
                .env("SKEP_HOST", &host)
                .env("SKEP_TOKEN", token.trim());
            let (dashboard, url) = Process::start(&mut command, "http://");
            Self {
                cluster,
                browser: Browser::open(&url),
                _dashboard: dashboard,
            }
        };
        cluster.lab.in_network("outside", || test(&open)).unwrap();
    }

    fn go(&self, view: &str) {
        self.browser.run(&format!("location.hash = '{view}'"));
    }

    fn shows(&self, selector: &str, text: &str) {
        for width in [1100, 360] {
            self.browser.resize(width, 800);
            self.cluster.until(&format!("{selector} shows {text}"), || {
                self.browser.text(selector).contains(text)
            });
        }
        let fits = self
            .browser
            .run("return document.documentElement.scrollWidth <= 360");
        assert_eq!(fits, true, "{text}");
    }
}

fn load_busybox(cluster: &Cluster) {
    let config = json!({"Cmd": ["/bin/busybox", "sleep", "1000"]});
    let image = packages::image(BOX, &packages::tree(&["busybox-static"]), config);
    std::fs::write(
        cluster.lab.file(ON, "/run/box.tar".as_ref()).unwrap(),
        image,
    )
    .unwrap();
    cluster.skep_ok(ON, "image load -q -i /run/box.tar");
}

#[test]
fn an_outage_is_never_shown_as_current_and_a_redraw_disturbs_nothing() {
    let cluster = Cluster::up(SKEP, 3, 0);
    cluster.skep_ok(ON, &format!("{CREATE} agent --mode global skep/hello"));
    cluster.skep_ok(ON, &format!("{CREATE} brief skep/hello"));
    Page::outside(&cluster, "read", |open| {
        let page = open();
        page.go("services/brief");
        page.shows("h1", "brief 1/1");
        cluster.skep_ok(ON, "service rm brief");
        page.shows("main", "This service was removed");

        page.go("events?filter=agent");
        page.browser.reload();
        page.shows("main", "For older ones");
        assert!(!page.browser.text("main").contains("brief"));

        page.go("services/agent");
        page.shows("h1", "agent 3/3");
        let mark = "const link = document.querySelector('h2 button:enabled'); link.focus(); window.focused = link;
            const cell = document.querySelector('td[data-label=By]'); getSelection().selectAllChildren(cell);
            cell.scrollIntoView(); window.cell = cell; window.selected = String(getSelection()); window.top0 = cell.getBoundingClientRect().top";
        // New rows for tasks are then above the screen.
        page.browser.resize(360, 150);
        page.browser.run(mark);
        cluster.lab.kill("node-3").unwrap();
        cluster.until("the page shows the loss", || {
            page.browser.text("main").contains("unknown")
        });
        let kept = "return [document.activeElement === focused, selected !== '' && String(getSelection()) === selected,
            Math.abs(cell.getBoundingClientRect().top - top0) < 2]";
        assert_eq!(page.browser.run(kept), json!([true, true, true]));

        page.shows("h1", "agent 2/3");

        page.go("status");
        page.shows("[data-node=node-3]", "no heartbeat; down for");
        let silence = page.browser.text("[data-problem=node-down] div");
        cluster.until("the silence grows", || {
            page.browser.text("[data-problem=node-down] div") != silence
        });

        page.browser
            .run("getSelection().selectAllChildren(document.querySelector('td'))");
        cluster.lab.kill("node-2").unwrap();
        let lost = Instant::now();
        cluster.until("the page says so", || {
            page.browser.text("#stale").contains("No quorum")
        });
        println!("the page showed the lost quorum after {:?}", lost.elapsed());
        assert_eq!(page.browser.text("#freshness"), "");
        page.shows("[data-problem=no-quorum]", "node-2");
        page.browser.screenshot("no-quorum");

        open().shows("[data-problem=no-quorum]", "node-2");
    });
}

#[test]
fn the_cause_of_a_problem_is_beside_it() {
    let cluster = Cluster::up(SKEP, 1, 1);
    load_busybox(&cluster);
    cluster.skep_ok(
        ON,
        &format!("{CREATE} db --mount source=rows,target=/rows --standby 5s {BOX}"),
    );
    let program = "[ $SLOT != 2 ] || { echo no database; exit 1; }; while :; do /bin/busybox seq 300; /bin/busybox sleep 0.5; done";
    let line = format!(
        "{CREATE} api -d --replicas 2 --restart-delay 1s --env SLOT={{{{.Task.Slot}}}} {BOX} /bin/busybox sh -c"
    );
    cluster.skep(ON, &Vec::from_iter(line.split(' ').chain([program])));
    let routes =
        "--route https://shop.test,port=80 --route http://www.test,redirect=https://shop.test";
    cluster.skep_ok(ON, &format!("{CREATE} shop {routes} skep/hello"));
    let stack = format!(
        "services: {{slow: {{image: '{BOX}', deploy: {{update_config: {{monitor: 10m}}}}}}}}"
    );
    cluster.shell(
        ON,
        &format!(
            "echo \"{stack}\" >/run/stack.yaml; skep stack deploy --detach -c /run/stack.yaml next"
        ),
    );

    Page::outside(&cluster, "read", |open| {
        let page = open();
        page.shows(".release", "Stack next, release 1");
        page.shows("[data-problem=crash-loop]", "no database");
        page.shows("[data-problem=crash-loop]", "skep service logs");
        page.go("services/api");
        page.shows("[data-problem=crash-loop] pre", "no database");
        page.shows("main", "restarting");
        page.browser.screenshot("crash-loop");

        page.go("volumes");
        page.shows("main", "data from");

        page.go("routes");
        page.shows("main", "shop.1@node-");
        assert!(page.browser.text("main").contains("redirect"));
        assert_eq!(page.browser.text("td .bad"), "");
        let dns = "--dns-provider exec --dns-domain shop.test --dns-resolver 127.0.0.1 --dns-records on --dns-paused on";
        cluster.shell(ON, &format!("echo EXEC_PATH=/bin/true >/run/dns.env; skep route config {dns} --dns-credentials /run/dns.env"));
        page.shows("[data-label=\"DNS records\"]:not(:empty)", "paused");
        page.browser
            .run("const now = Date.now; Date.now = () => now() + 1e10; change({})");
        page.shows("td .bad", "expired");
    });
}

#[test]
fn old_runs_backups_and_drills_can_be_found() {
    let cluster = Cluster::up(SKEP, 1, 0);
    load_busybox(&cluster);
    let restic = packages::tree(&["restic"]).join("usr/bin/restic");
    cluster.shell(
        ON,
        &format!(
            "ln -s {} /run/lab/bin; echo sesame | skep secret create key -",
            restic.display()
        ),
    );
    cluster.skep_ok(
        ON,
        "backup config --repository /run/lab/store/repository --password-secret key",
    );
    cluster.skep_ok(
        ON,
        &format!("{CREATE} db --mount source=rows,target=/rows {BOX}"),
    );
    cluster.shell(ON, "skep task exec db /bin/busybox touch /rows/first");
    cluster.skep_ok(ON, "swarm update --task-history-limit 1");
    let job = format!(
        "service create -d --name report --mode replicated-job --schedule @yearly --restart-condition none {BOX}"
    );
    cluster.skep_ok(ON, &format!("{job} /bin/busybox cat /missing"));
    assert_ne!(cluster.skep_output(ON, "job run report").code, 0);
    cluster.skep(
        ON,
        &[
            "service",
            "update",
            "-d",
            "--args",
            "/bin/busybox echo fine",
            "report",
        ],
    );
    for _ in 0..3 {
        cluster.skep_ok(ON, "job run report");
    }

    Page::outside(&cluster, "admin", |open| {
        let page = open();
        page.go("services/report");
        page.shows("[data-key^=Run] [data-key=\"1\"]", "failed");
        page.browser
            .run("document.querySelector('[data-key=\"1\"] button').click()");
        page.browser.reload();
        page.shows("pre[data-key=run]", "/missing");
        assert!(!page.browser.text("pre[data-key=run]").contains("fine"));
        page.browser.screenshot("runs");

        cluster.skep_ok(ON, "service update --schedule @monthly report");
        page.go("jobs");
        page.shows("main", "report");
        let overlaps = "const cells = [...document.querySelectorAll('td:not(:empty)')];
            return cells.some(cell => cell.offsetHeight < parseFloat(getComputedStyle(cell, '::before').height))";
        assert_eq!(page.browser.run(overlaps), false);

        page.go("volumes");
        page.shows("main", "Backups");
        cluster.skep_ok(ON, "backup now db");
        page.shows("[data-key^=ID]", "db");
        cluster.skep_ok(ON, "drill restore db -- /bin/busybox ls /rows/first");
        page.shows("[data-key^=ID] .good", "20");

        cluster.skep_output(ON, "drill capacity");
        page.go("drills");
        page.shows("main", "Drill restore of db: passed");
        page.shows("main", "does not survive the loss of node-1");
    });
    let kinds = cluster.skep_ok(ON, "drill ls --format {{.Kind}}");
    assert_eq!(kinds, "capacity\nrestore\n");
}
