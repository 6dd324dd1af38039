//! Registries that fail mid-pull or have untrusted certificates, and disks too small for the image.

use serde_json::{Value, json};
use skep_harness::cluster::Cluster;
use skep_harness::gate::Gate;
use skep_harness::images::{OciImage, tar};
use skep_harness::registry::{Kind, Registry};

use crate::SKEP;
use crate::support::archive::{PROGRAM, root};

/// Where a node of a lab keeps what it has.
const STORE: &str = "/run/lab/store/data";
/// What a large layer takes.
const LARGE: usize = 24 << 20;

/// An image of a program and a layer that no compression makes smaller.
fn image(large: usize) -> OciImage {
    let noise = tar(&[("noise".to_owned(), noise(large))]);
    OciImage::new(
        vec![root("app"), noise],
        json!({"Cmd": [PROGRAM, "100000"]}),
    )
}

fn noise(length: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let words = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.take(length / 8).flatten().collect()
}

fn shell(cluster: &Cluster, node: &str, command: &str) -> String {
    let output = cluster.run(node, &["sh", "-c", command]);
    assert_eq!(output.code, 0, "{command}: {}", output.err);
    output.out
}

/// One replica on the only worker.
fn create(cluster: &Cluster, name: &str, image: &str) {
    // Between two attempts there is time to look.
    let on = [
        "--restart-delay",
        "5s",
        "--constraint",
        "node.role==worker",
        image,
    ];
    let create = ["service", "create", "-d", "--name", name];
    cluster.skep("node-1", &[&create[..], &on].concat());
}

/// Some task of the service is in this state and says this.
fn says(cluster: &Cluster, service: &str, state: &str, words: &str) -> bool {
    let tasks = cluster.try_list("node-1", &["service", "ps", service]);
    let says = |task: &Value| task["state"] == state && task.to_string().contains(words);
    tasks.is_some_and(|tasks| tasks.iter().any(says))
}

fn runs(cluster: &Cluster, service: &str) -> bool {
    cluster.running("node-1", service).len() == 1
}

struct CloseOnDrop<'a>(&'a Gate);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

#[test]
#[ignore = "slow tier"]
fn a_pull_resumes_after_a_registry_outage() {
    let plain = "--insecure-registry=outside:5000";
    let cluster = Cluster::up_with(SKEP, 1, 1, &[plain]);
    let mut registry = Registry::new(5001, Kind::Plain);
    image(LARGE).put(&registry.store(), "app", "1");
    registry.start(&cluster);
    let half = u64::try_from(LARGE / 2).unwrap();
    let gate = Gate::new(half);
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.lab.in_network("outside", || gate.serve(5000, 5001)));
        // Closes the proxy even if the test panics.
        let _end = CloseOnDrop(&gate);
        create(&cluster, "app", "outside:5000/app:1");
        cluster.until("half of it is there", || gate.holds());
        registry.stop();
        gate.cut();
        cluster.until("the task says what it waits for", || {
            says(&cluster, "app", "preparing", "cannot get image")
        });
        registry.start(&cluster);
        cluster.until("it runs", || runs(&cluster, "app"));
    });
    let tasks = cluster.list("node-1", &["service", "ps", "app"]);
    assert_eq!(tasks.len(), 1, "it is the same attempt: {tasks:?}");
    let (passed, all) = (gate.passed(), 2 * half);
    assert!(passed < all + half / 2, "{passed} bytes for {all}");
}

#[test]
#[ignore = "slow tier"]
fn a_pull_on_a_full_disk_leaves_nothing_and_succeeds_later() {
    let plain = "--insecure-registry=outside:5000";
    let cluster = Cluster::up_with(SKEP, 1, 1, &[plain]);
    let mut registry = Registry::new(5000, Kind::Plain);
    image(LARGE).put(&registry.store(), "app", "1");
    registry.start(&cluster);
    cluster.lab.kill_daemon("node-2").unwrap();
    // Enough space for the layer either compressed or unpacked, but not for both.
    let own = format!(
        "cp -a {STORE} {STORE}.old && mount -t tmpfs -o size=40m tmpfs {STORE} && \
         cp -a {STORE}.old/. {STORE}/ && rm -rf {STORE}.old"
    );
    shell(&cluster, "node-2", &own);
    cluster.start("node-2");
    cluster.until("it is back", || cluster.ready() == 2);
    create(&cluster, "before", "skep/hello");
    cluster.until("it runs", || runs(&cluster, "before"));
    let used = || {
        let used = shell(
            &cluster,
            "node-2",
            &format!("df --output=used -k {STORE} | tail -n 1"),
        );
        used.trim().parse::<u64>().unwrap()
    };
    let before = used();

    create(&cluster, "app", "outside:5000/app:1");
    cluster.until("it is refused with a reason", || {
        says(&cluster, "app", "rejected", "there is no room for image")
    });
    let tasks = cluster.list("node-1", &["service", "ps", "app"]);
    let text = Value::from(tasks).to_string();
    assert!(
        text.contains("No space left") && text.contains("image prune"),
        "{text}"
    );
    // Between two attempts nothing half-made stands in anybody's way.
    cluster.until("the partial download is removed", || {
        let images = format!("{STORE}/images");
        let halves = shell(
            &cluster,
            "node-2",
            &format!("ls {images}/partial {images}/tmp"),
        );
        let files = halves
            .lines()
            .filter(|line| !line.is_empty() && !line.ends_with(':'));
        files.count() == 0 && used() < before + (8 << 10)
    });
    assert!(runs(&cluster, "before"), "it never noticed");

    shell(
        &cluster,
        "node-2",
        &format!("mount -o remount,size=200m {STORE}"),
    );
    cluster.until("it runs by itself", || runs(&cluster, "app"));
    assert!(runs(&cluster, "before"));
    // What it did meanwhile is durable: a daemon that starts again finds all of it.
    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.start("node-2");
    cluster.until("it is back", || cluster.ready() == 2);
    assert!(runs(&cluster, "app") && runs(&cluster, "before"));
}

#[test]
#[ignore = "slow tier"]
fn a_custom_ca_is_trusted_only_for_its_registry() {
    let mut trusted = Registry::new(5443, Kind::Mutual);
    let mut stranger = Registry::new(5444, Kind::Tls);
    let config = format!("--config={}", trusted.config().display());
    let cluster = Cluster::up_with(SKEP, 1, 1, &[&config]);
    for registry in [&mut trusted, &mut stranger] {
        image(1024).put(&registry.store(), "app", "1");
        registry.start(&cluster);
    }
    create(&cluster, "app", "outside:5443/app:1");
    cluster.until("it runs", || runs(&cluster, "app"));
    let pull = |name: &str| cluster.attempt("node-2", &["image", "pull", name]);
    let refused = pull("outside:5444/app:1");
    assert_ne!(refused.code, 0, "{refused:?}");
    assert!(refused.err.contains("certificate"), "{}", refused.err);
    // Who is known by no certificate of his own is sent away.
    std::fs::remove_file(trusted.path("certs.d/outside:5443/client.cert")).unwrap();
    std::fs::remove_file(trusted.path("certs.d/outside:5443/client.key")).unwrap();
    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.start("node-2");
    cluster.until("it is refused", || {
        let refused = pull("outside:5443/app:1");
        refused.code != 0
            && refused
                .err
                .contains("registry outside:5443 cannot be reached")
    });
}

#[test]
#[ignore = "slow tier"]
fn a_filling_disk_loses_its_oldest_images_that_can_be_pulled_again() {
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--insecure-registry=outside:5000"]);
    let mut registry = Registry::new(5000, Kind::Plain);
    let images: Vec<OciImage> = (0..7).map(|number| image((2 << 20) + 8 * number)).collect();
    for (tag, image) in images.iter().enumerate() {
        image.put(
            &registry.store(),
            if tag == 1 { "gone" } else { "app" },
            &tag.to_string(),
        );
    }
    registry.start(&cluster);
    cluster.lab.kill_daemon("node-2").unwrap();
    let own = format!(
        "cp -a {STORE} {STORE}.old && mount -t tmpfs -o size=100m tmpfs {STORE} && cp -a {STORE}.old/. {STORE}/ && rm -rf {STORE}.old"
    );
    shell(&cluster, "node-2", &own);
    cluster.start("node-2");
    cluster.until("it is back", || cluster.ready() == 2);
    // By age: a rollback target, one that the registry loses, and then four that nothing needs.
    for name in ["app:0", "gone:1", "app:2", "app:3", "app:4", "app:5"] {
        cluster.skep_ok("node-2", &format!("image pull outside:5000/{name}"));
    }
    std::fs::remove_dir_all(
        registry
            .store()
            .join("docker/registry/v2/repositories/gone"),
    )
    .unwrap();
    cluster.skep_ok(
        "node-1",
        "service create -d --name app --replicas 0 outside:5000/app:0",
    );
    cluster.skep_ok("node-1", "service update --image outside:5000/app:6 app");
    let held = || {
        let here = cluster.list("node-2", &["image", "ls"]);
        let has = |image: &OciImage| {
            here.iter()
                .any(|it| it["digest"] == image.digest() && it["here"] == true)
        };
        images.iter().map(has).collect::<Vec<_>>()
    };
    assert_eq!(held(), [true, true, true, true, true, true, false]);

    let age = format!("for it in {STORE}/images/pulled/*; do touch -r $it -d '-1 hour' $it; done");
    shell(&cluster, "node-2", &age);
    // 86 % are used then, and each image takes 4 %.
    let fill = format!(
        "fallocate -l $(( $(df --output=avail -k {STORE} | tail -n 1) - 14 * 1024 ))k {STORE}/filler"
    );
    shell(&cluster, "node-2", &fill);
    cluster.until("space is freed", || !held()[3]);
    assert_eq!(held(), [true, true, false, false, true, true, false]);
    shell(&cluster, "node-2", &format!("rm {STORE}/filler"));
    cluster.skep_ok("node-2", "image pull outside:5000/app:2");
}

#[test]
#[ignore = "slow tier"]
fn a_capacity_drill_asks_the_registry_that_a_failover_relies_on() {
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--insecure-registry=outside:5000"]);
    let mut registry = Registry::new(5000, Kind::Plain);
    image(8).put(&registry.store(), "app", "1");
    let names_image = || {
        cluster
            .skep_output("node-1", "drill capacity")
            .out
            .contains("cannot pull outside:5000/app:1")
    };

    for flag in ["--spare-image=none", "--pull=always"] {
        registry.start(&cluster);
        cluster.skep(
            "node-1",
            &[
                "service",
                "create",
                "--name=app",
                flag,
                "outside:5000/app:1",
            ],
        );
        cluster.until("the image can be had", || !names_image());
        registry.stop();
        assert!(names_image(), "{flag}");
        cluster.skep("node-1", &["service", "rm", "app"]);
    }
}
