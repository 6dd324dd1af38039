//! Commands that skip work give the same results as with it.

use std::time::{Duration, Instant};

use skep_deploy::rollout::{RolloutResult, SlotProgress};
use skep_deploy::stack::apply::{self, DeployAction, Observer, Removal, ServiceSummary, Session};
use skep_harness::cluster::Cluster;
use skep_proto::wire::scheduling_client::SchedulingClient;
use skep_proto::{channel, wire};

use crate::SKEP;
use crate::images::distribution::given;
use crate::support::archive::shell_root;

const NODE: &str = "node-1";

#[test]
#[ignore = "slow tier"]
fn commands_skip_the_work_that_they_do_not_need() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let import = ["image", "import", "-", "localhost/box"];
    assert_eq!(given(&cluster, NODE, &import, &shell_root("box")).code, 0);

    let url = "http://node/distribution/localhost/box/json";
    let curl = format!("curl -sS --unix-socket /run/skep/docker.sock {url}");
    let found = cluster.shell(NODE, &curl);
    assert!(found.contains("is an image of this cluster"), "{found}");

    a_trigger_gets_the_whole_context(&cluster);
    a_long_audit_log_is_one_table(&cluster);
    the_request_for_an_unchanged_run_waits(&cluster);
    a_removal_reads_no_service_of_other_stacks(&cluster);
}

fn a_trigger_gets_the_whole_context(cluster: &Cluster) {
    let script = r"mkdir /tmp/app; cd /tmp/app; echo unnamed >file
        printf 'FROM localhost/box\nONBUILD COPY . /app' >Dockerfile
        skep-tested build -q -t localhost/base . >/dev/null
        echo FROM localhost/base >Dockerfile
        skep-tested build -q -t localhost/app . >/dev/null
        skep-tested run --rm localhost/app cat /app/file";
    assert_eq!(cluster.shell(NODE, script), "unnamed\n");
}

fn a_long_audit_log_is_one_table(cluster: &Cluster) {
    let remove = "curl -s -X DELETE --unix-socket /run/skep/docker.sock 'http://node/volumes/gone[1001-1600]'";
    cluster.shell(NODE, remove);

    let [all, last] = ["all", "400"]
        .map(|tail| cluster.skep_ok(NODE, &format!("audit --object gone --tail {tail}")));
    let mut expected = Vec::from_iter(all.lines());
    assert_eq!(expected.len(), 601);
    assert!(expected[1].ends_with("gone1001"), "{}", expected[1]);
    expected.drain(1..201);
    assert_eq!(Vec::from_iter(last.lines()), expected);
}

fn the_request_for_an_unchanged_run_waits(cluster: &Cluster) {
    let create =
        "skep-tested service create -d --name job --schedule '0 3 29 2 *' localhost/box sh -c :";
    cluster.shell(NODE, create);
    cluster.skep_ok(NODE, "job run job");

    let socket = cluster.lab.socket(NODE).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = SchedulingClient::new(channel::connect_unix(&socket).await.unwrap());
        let mut request = wire::ListJobsRequest {
            job: "job".to_owned(),
            seen: None,
        };
        let listed = client.list_jobs(request.clone()).await.unwrap();
        request.seen = listed.into_inner().jobs.remove(0).runs.pop();

        let start = Instant::now();
        client.list_jobs(request).await.unwrap();
        assert!(start.elapsed() >= Duration::from_secs(1));
    });
}

struct Silent;

impl Observer for Silent {
    fn action(&self, _: DeployAction<'_>, _: &str) -> anyhow::Result<()> {
        Ok(())
    }
    fn notice(&self, _: &str) {}
    fn service(&self, _: ServiceSummary<'_>) {}
    fn tasks(&self, _: &str, _: &[SlotProgress]) {}
    fn ended(&self, _: &RolloutResult) {}
}

fn a_removal_reads_no_service_of_other_stacks(cluster: &Cluster) {
    // Allocations are counted on this thread only.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    let socket = cluster.lab.socket(NODE).unwrap();
    let count = || {
        let counted = allocation_counter::measure(|| {
            let client = runtime.block_on(skep_client::Client::local(&socket));
            let session = Session {
                client: &client.unwrap(),
                observer: &Silent,
            };
            let removal = runtime.block_on(apply::remove(session, "absent", Removal::Detached));
            assert!(
                removal
                    .unwrap_err()
                    .to_string()
                    .contains("there is no stack")
            );
        });
        counted.count_total
    };

    let before = count();
    let create = "for n in $(seq 30); do skep-tested service create -d --name s$n --replicas 0 localhost/box sh; done";
    cluster.shell(NODE, create);
    let after = count();
    assert!(after < before + 90, "{before} and {after} allocations");
}
