//! Images from Debian's docker-registry on the lab machine `outside`: over plain HTTP, with a private CA, and with a
//! login.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};
use skep_harness::cluster::{Cluster, CommandOutput, node};
use skep_harness::images::{self, OciImage};
use skep_harness::packages;
use skep_harness::registry::{Kind, Registry};

use crate::SKEP;
use crate::cli::terminal::skep;
use crate::images::distribution::given;
use crate::support::archive::{PROGRAM, root};

fn image(mark: &str) -> OciImage {
    OciImage::new(vec![root(mark)], json!({"Cmd": [PROGRAM, "100000"]}))
}

/// Files that the machines of a lab see: they have a /tmp of their own.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(packages::cache()).unwrap()
}

/// A registry at `outside:PORT`, with `app:1` and `app:2` in it.
fn with_images(port: u16, kind: Kind) -> Registry {
    let registry = Registry::new(port, kind);
    for tag in ["1", "2"] {
        image(tag).put(&registry.store(), "app", tag);
    }
    registry
}

fn create(cluster: &Cluster, name: &str, replicas: &str, rest: &[&str]) {
    let before = [
        "service",
        "create",
        "-d",
        "--name",
        name,
        "--replicas",
        replicas,
    ];
    cluster.skep("node-1", &[&before[..], rest].concat());
}

fn nodes(tasks: &[Value]) -> BTreeSet<String> {
    let names = tasks.iter().filter_map(|task| task["node"].as_str());
    names.map(str::to_owned).collect()
}

/// What a node says of an image of its own.
fn digest_on(cluster: &Cluster, node: &str, name: &str) -> Option<String> {
    let images = cluster.try_list(node, &["image", "ls"])?;
    let here = images
        .iter()
        .find(|image| image["name"] == name && image["here"] == true)?;
    here["digest"].as_str().map(str::to_owned)
}

/// Whether an image is on a node, under whatever name.
fn holds(cluster: &Cluster, node: &str, digest: &str) -> bool {
    let images = cluster.try_list(node, &["image", "ls"]);
    let held = |image: &Value| image["digest"] == digest && image["here"] == true;
    images.is_some_and(|images| images.iter().any(held))
}

/// What the tag of a service's image meant.
fn digest_of(cluster: &Cluster, service: &str) -> String {
    let entry = cluster.list("node-1", &["service", "inspect", service]);
    entry[0]["digest"].as_str().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "slow tier"]
fn three_nodes_run_the_digest_that_the_tag_resolved_to() {
    let mirror = "--registry-mirror=outside:5000=http://outside:5999";
    let plain = "--insecure-registry=outside:5000";
    let cluster = Cluster::up_with(SKEP, 1, 2, &[plain, mirror]);
    let mut registry = with_images(5000, Kind::Plain);
    registry.start(&cluster);
    let store = registry.store();
    // Node 3 has other content by that name, from when the tag meant that.
    image("2").put(&store, "app", "1");
    cluster.skep("node-3", &["image", "pull", "outside:5000/app:1"]);
    image("1").put(&store, "app", "1");
    create(
        &cluster,
        "app",
        "3",
        &["outside:5000/app:1", PROGRAM, "100000"],
    );
    cluster.until("three nodes run it", || {
        nodes(&cluster.running("node-1", "app")).len() == 3
    });
    assert_eq!(digest_of(&cluster, "app"), image("1").digest());
    for node in ["node-1", "node-2"] {
        let held = digest_on(&cluster, node, "outside:5000/app:1");
        assert_eq!(held, Some(image("1").digest()), "{node}");
    }
    for task in cluster.running("node-1", "app") {
        let mark = format!("/proc/{}/root/etc/mark", task["pid"]);
        let read = cluster.run(task["node"].as_str().unwrap(), &["cat", &mark]);
        assert_eq!(read.out, "1", "{task}");
    }
    // The tag means something else now: what runs stays what it was.
    image("2").put(&store, "app", "1");
    cluster.skep("node-1", &["service", "scale", "-d", "app=4"]);
    cluster.until("four run", || cluster.running("node-1", "app").len() == 4);
    assert_eq!(digest_of(&cluster, "app"), image("1").digest());
    // The program takes no signal as the first process of its container.
    let quick = ["--stop-grace-period", "1s", "--update-monitor", "1s"];
    let update = ["service", "update", "-q", "--update-parallelism", "0"];
    let forced = [&update[..], &quick, &["--force", "app"]].concat();
    cluster.skep("node-1", &forced);
    assert_eq!(digest_of(&cluster, "app"), image("1").digest());
    // Who names the image asks what it means now.
    let update = ["service", "update", "--image", "outside:5000/app:1", "app"];
    cluster.skep("node-1", &[&update[..], &["-q"]].concat());
    assert_eq!(digest_of(&cluster, "app"), image("2").digest());
    let again = cluster.attempt("node-1", &update);
    assert_eq!(again.code, 0, "{}", again.err);
    assert!(again.err.contains("nothing to do"), "{again:?}");
    // Which name an image of before has on a node is not the service's to change.
    for node in nodes(&cluster.running("node-1", "app")) {
        let held = || holds(&cluster, &node, &image("2").digest());
        cluster.until("the node holds what it runs", held);
    }
    refusals(&cluster);
}

#[test]
#[ignore = "slow tier"]
fn a_push_or_a_pull_hands_a_name_back_to_its_registry() {
    let cluster = Cluster::up_with(SKEP, 1, 0, &["--insecure-registry=outside:5000"]);
    let mut registry = with_images(5000, Kind::Plain);
    registry.start(&cluster);
    let name = "outside:5000/app:1";
    let deployed = |service: &str| {
        create(&cluster, service, "0", &[name]);
        digest_of(&cluster, service)
    };

    for command in ["push", "pull"] {
        let imported = given(&cluster, "node-1", &["import", "-", name], &root(command));
        assert_eq!(imported.code, 0, "{imported:?}");
        let own = digest_on(&cluster, "node-1", name).unwrap();
        assert_eq!(deployed(&format!("before-{command}")), own);

        cluster.skep("node-1", &[command, name]);
        // Another machine pushes.
        image("2").put(&registry.store(), "app", "1");
        assert_eq!(deployed(&format!("after-{command}")), image("2").digest());
    }
}

#[test]
#[ignore = "slow tier"]
fn a_loaded_name_does_not_hide_a_later_push_from_a_deploy() {
    let cluster = Cluster::up_with(SKEP, 1, 0, &["--insecure-registry=outside:5000"]);
    let mut registry = with_images(5000, Kind::Plain);
    registry.start(&cluster);
    let name = "outside:5000/app:own";
    let file = registry.path("compose.yml");
    let compose = format!("services: {{web: {{image: '{name}', deploy: {{replicas: 0}}}}}}");
    std::fs::write(&file, compose).unwrap();
    let argv = ["stack", "deploy", "-c", file.to_str().unwrap(), "shop"];
    given(&cluster, "node-1", &["import", "-", name], &root("own"));
    cluster.skep("node-1", &argv);
    cluster.skep("node-1", &argv);

    image("2").put(&registry.store(), "app", "own");
    let refused = cluster.attempt("node-1", &argv);
    assert_eq!(refused.code, 15, "{refused:?}");
    assert!(refused.err.contains("skep pull"), "{refused:?}");

    cluster.skep("node-1", &["pull", name]);
    cluster.skep("node-1", &argv);
    assert_eq!(digest_of(&cluster, "shop_web"), image("2").digest());
}

#[test]
#[ignore = "slow tier"]
fn any_manager_hands_a_name_back_and_a_worker_warns() {
    let cluster = Cluster::up_with(SKEP, 2, 1, &["--insecure-registry=outside:5000"]);
    let mut registry = with_images(5000, Kind::Plain);
    registry.start(&cluster);
    let name = "outside:5000/app:1";
    let import = |node: &str, mark: &str| {
        let imported = given(&cluster, node, &["import", "-", name], &root(mark));
        assert_eq!(imported.code, 0, "{imported:?}");
    };
    let deployed = |service: &str| {
        create(&cluster, service, "0", &[name]);
        digest_of(&cluster, service)
    };

    // Node 2 lacks the name at its pull, and has another image under it at its push.
    for command in ["pull", "push"] {
        import("node-1", command);
        let loaded = deployed(&format!("before-{command}"));

        import("node-3", "worker");
        let pushed = cluster.attempt("node-3", &["push", name]);
        assert!(pushed.err.contains("services keep getting"), "{pushed:?}");
        assert_eq!(deployed(&format!("worker-{command}")), loaded);

        cluster.skep("node-2", &[command, name]);
        image("2").put(&registry.store(), "app", "1");
        assert_eq!(deployed(&format!("after-{command}")), image("2").digest());
    }
}

#[test]
#[ignore = "slow tier"]
fn a_registry_without_the_tag_does_not_bring_back_the_first_build() {
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--insecure-registry=outside:5000"]);
    let mut registry = with_images(5000, Kind::Plain);
    registry.start(&cluster);
    let name = "outside:5000/app:1";
    for release in ["first", "second"] {
        let imported = given(&cluster, "node-2", &["import", "-", name], &root(release));
        assert_eq!(imported.code, 0, "{imported:?}");
    }
    let built = cluster.skep_ok(
        "node-2",
        &format!("image inspect --format {{{{.Id}}}} {name}"),
    );
    create(&cluster, "app", "0", &[name]);

    let tags = "docker/registry/v2/repositories/app/_manifests/tags";
    std::fs::remove_dir_all(registry.store().join(tags).join("1")).unwrap();
    let update = cluster.attempt(
        "node-1",
        &["service", "update", "-d", "--image", name, "app"],
    );
    assert!(update.err.contains("may be older"), "{update:?}");
    assert_eq!(digest_of(&cluster, "app"), image("1").digest());

    assert_ne!(cluster.attempt("node-2", &["pull", name]).code, 0);
    let kept = cluster.skep_ok(
        "node-2",
        &format!("image inspect --format {{{{.Id}}}} {name}"),
    );
    assert_eq!(kept, built);
}

#[test]
#[ignore = "slow tier"]
fn a_first_deploy_without_the_registry_gets_the_workers_last_build_and_warns() {
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--insecure-registry=outside:5000"]);
    let name = "outside:5000/app:1";
    let import = |release: &str| {
        let imported = given(&cluster, "node-2", &["import", "-", name], &root(release));
        assert_eq!(imported.code, 0, "{imported:?}");
        let id = format!("image inspect --format {{{{.Id}}}} {name}");
        cluster.skep_ok("node-2", &id).trim().to_owned()
    };
    import("first");
    let second = import("second");

    for command in [
        format!("service create -d --name app --replicas 0 {name}"),
        format!("service update -d --image {name} app"),
        format!("pull {name}"),
    ] {
        let output = cluster.skep_output("node-1", &command);
        assert!(
            output.code == 0 && output.err.contains("may be older"),
            "{command}: {output:?}"
        );
        assert_eq!(digest_of(&cluster, "app"), second);
        // Now that a service uses the name, the worker cannot change it.
        import("third");
    }
}

/// Unavailable images are reported with the alternatives; images in use are kept.
fn refusals(cluster: &Cluster) {
    let refused = |image: &str, words: &str| {
        let ended = cluster.attempt("node-1", &["service", "create", "-d", image]);
        assert_ne!(ended.code, 0, "{image}");
        assert!(ended.err.contains(words), "{image}: {}", ended.err);
    };
    refused("outside:5000/app:3", "app has 1, 2");
    refused("outside:5000/none:1", "no repository none");
    refused("outside:5998/app:1", "cannot be reached");
    let digest = image("2").digest();
    let remove = || cluster.attempt("node-2", &["image", "rm", &digest]);
    let ended = remove();
    assert!(ended.err.contains("is used by task"), "{}", ended.err);
    cluster.skep("node-1", &["service", "rm", "app"]);
    cluster.until("nothing uses it", || remove().code == 0);
}

#[test]
#[ignore = "slow tier"]
fn a_private_image_is_pulled_with_the_login_of_its_service() {
    let mut registry = with_images(5443, Kind::Private);
    let config = format!("--config={}", registry.config().display());
    let cluster = Cluster::up_with(SKEP, 1, 2, &[&config]);
    registry.start(&cluster);
    let name = "outside:5443/app:1";
    let create_it = [
        "service",
        "create",
        "-d",
        "--name",
        "app",
        "--replicas",
        "3",
    ];
    let output = cluster.attempt("node-1", &[&create_it[..], &[name]].concat());
    assert!(
        output.err.contains("skep login outside:5443"),
        "{}",
        output.err
    );

    let home = format!("HOME={}", registry.path("").display());
    let as_user = |args: &[&str]| {
        let argv = [&["env", &home, skep()], args].concat();
        cluster.run("node-1", &argv)
    };
    let wrong = as_user(&["login", "-u", "me", "-p", "wrong", "outside:5443"]);
    assert!(wrong.err.contains("password is wrong"), "{}", wrong.err);
    let right = as_user(&["login", "-u", "me", "-p", "sesame", "outside:5443"]);
    assert_eq!(right.code, 0, "{}", right.err);
    // The image is not resolved on creation, and each node's pull is denied; then the login is supplied.
    let blind = [&create_it[..], &["--no-resolve-image", name]].concat();
    let made = as_user(&blind);
    assert_eq!(made.code, 0, "{}", made.err);
    cluster.until("a task says that a login is missing", || {
        let tasks = cluster.try_list("node-1", &["service", "ps", "app"]);
        tasks.is_some_and(|tasks| tasks.iter().any(|task| task.to_string().contains("login")))
    });
    let update = ["service", "update", "-d", "--with-registry-auth", "app"];
    let given = as_user(&update);
    assert_eq!(given.code, 0, "{}", given.err);
    cluster.until("three nodes run it", || {
        nodes(&cluster.running("node-1", "app")).len() == 3
    });
    for args in [["service", "inspect", "app"], ["service", "ps", "app"]] {
        assert!(
            !cluster
                .skep("node-1", &[&args[..], &["--format", "json"]].concat())
                .contains("sesame")
        );
    }
    private_stack(&cluster, &registry, &as_user);
    let out = as_user(&["logout", "outside:5443"]);
    assert!(out.out.contains("Removed"), "{}", out.out);
}

/// The same image in a stack: with a login, and looked up again at the next deploy.
fn private_stack(
    cluster: &Cluster,
    registry: &Registry,
    as_user: &dyn Fn(&[&str]) -> CommandOutput,
) {
    let compose =
        "services:\n  one:\n    image: outside:5443/app:2\n  two:\n    image: outside:5443/app:2\n";
    let file = registry.path("compose.yml");
    std::fs::write(&file, compose).unwrap();
    let file = ["-c", file.to_str().unwrap()];
    let deploy = |rest: &[&str]| {
        let argv = [&["stack", "deploy"], rest, &file[..], &["shop"]].concat();
        as_user(&argv)
    };
    let refused = deploy(&[]);
    assert_eq!(refused.code, 15, "{refused:?}");
    assert!(refused.err.contains("skep login"), "{}", refused.err);
    let made = deploy(&["--with-registry-auth"]);
    assert_eq!(made.code, 0, "{made:?}");
    for service in ["shop_one", "shop_two"] {
        assert_eq!(digest_of(cluster, service), image("2").digest());
    }
    let same = deploy(&["--with-registry-auth"]);
    assert!(same.err.contains("nothing to do"), "{same:?}");
    image("3").put(&registry.store(), "app", "2");
    let kept = deploy(&["--resolve-image", "changed"]);
    assert!(kept.err.contains("nothing to do"), "{kept:?}");
    assert_eq!(deploy(&["--plan"]).code, 2);
    let followed = deploy(&["--with-registry-auth"]);
    assert_eq!(followed.code, 0, "{followed:?}");
    for service in ["shop_one", "shop_two"] {
        assert_eq!(digest_of(cluster, service), image("3").digest());
    }
}

/// External registries, each on its own port. The second has a mirror that is down.
const EVERY_KIND: [(u16, Kind); 6] = [
    (5000, Kind::Plain),
    (5001, Kind::Plain),
    (5002, Kind::PlainPrivate),
    (5443, Kind::Tls),
    (5444, Kind::Mutual),
    (5445, Kind::Private),
];

/// A configuration of daemons that know the authority of each registry, in a home of a user.
fn trusting(registries: &[Registry]) -> tempfile::TempDir {
    let home = directory();
    std::fs::write(home.path().join("skep.toml"), "").unwrap();
    let all = home.path().join("certs.d");
    std::fs::create_dir(&all).unwrap();
    for registry in registries {
        // There is none where plain http is spoken.
        let Ok(own) = std::fs::read_dir(registry.path("certs.d")) else {
            continue;
        };
        for place in own {
            let place = place.unwrap();
            symlink(place.path(), all.join(place.file_name())).unwrap();
        }
    }
    home
}

#[test]
fn three_nodes_pull_from_a_registry_of_every_kind() {
    let mut registries = EVERY_KIND.map(|(port, kind)| Registry::new(port, kind));
    let home = trusting(&registries);
    let config = format!("--config={}", home.path().join("skep.toml").display());
    let plain = EVERY_KIND.iter().filter(|(_, kind)| kind.is_plain());
    let plain = plain.map(|(port, _)| format!("--insecure-registry=outside:{port}"));
    let plain: Vec<String> = plain.collect();
    let mirror = "--registry-mirror=outside:5001=http://outside:5999";
    let mut args = vec![config.as_str(), mirror];
    args.extend(plain.iter().map(String::as_str));
    let cluster = Cluster::up_with(SKEP, 1, 2, &args);
    let whose = format!("HOME={}", home.path().display());
    let as_user = |args: &[&str]| {
        let argv = [&["env", &whose, skep()], args].concat();
        cluster.run("node-1", &argv)
    };
    let program = root("app");
    for (registry, (port, kind)) in registries.iter_mut().zip(EVERY_KIND) {
        registry.start(&cluster);
        let host = format!("outside:{port}");
        for number in 1..=3 {
            // Each node has an image of its own, which no other node could give it.
            let name = format!("app-{port}-{number}");
            let layers = vec![program.clone(), images::tar(&[("own", &name)])];
            let own = OciImage::new(layers, json!({"Cmd": [PROGRAM, "100000"]}));
            own.put(&registry.store(), "app", &number.to_string());
            let on = format!("node.hostname=={}", node(number));
            let image = format!("{host}/app:{number}");
            let create = ["service", "create", "-d", "--with-registry-auth", "--name"];
            let create = [&create[..], &[&name, "--constraint", &on, &image]].concat();
            if kind.is_private() && number == 1 {
                let refused = as_user(&create);
                assert!(refused.err.contains("skep login"), "{kind:?}: {refused:?}");
                let login = as_user(&["login", "-u", "me", "-p", "sesame", &host]);
                assert_eq!(login.code, 0, "{kind:?}: {login:?}");
            }
            let created = as_user(&create);
            assert_eq!(created.code, 0, "{kind:?}: {created:?}");
        }
    }
    cluster.until("every node runs its image of each registry", || {
        let services = cluster.try_list("node-1", &["service", "ls"]);
        let services = services.unwrap_or_default().into_iter();
        services.filter(|it| it["running"] == 1).count() == 3 * EVERY_KIND.len()
    });
    for (port, kind) in EVERY_KIND {
        pushes(&cluster, &format!("outside:{port}"), kind, &as_user);
    }
}

/// Node 1 has the image `own` under `name`.
fn another_platform_has_its_own_name(cluster: &Cluster, name: &str, own: &str) {
    let import = ["image", "import", "--platform", "linux/arm/v6", "-", name];
    let imported = given(cluster, "node-1", &import, &images::tar(&[("arm", "")]));
    assert_eq!(imported.code, 0, "{imported:?}");
    let unclear = cluster.skep_output("node-1", &format!("push {name}"));
    assert!(
        unclear.err.contains("choose one with --platform"),
        "{unclear:?}"
    );
    for command in ["push", "pull", "save -o /dev/null"] {
        cluster.skep_ok(
            "node-1",
            &format!("{command} --platform linux/arm/v6 {name}"),
        );
    }
    let id = cluster.skep_ok(
        "node-1",
        &format!("image inspect --format {{{{.Id}}}} {name}"),
    );
    assert_eq!(id.trim(), own);
}

/// Node 1 pushes an image that it has pulled, and one that it has imported.
fn pushes(cluster: &Cluster, host: &str, kind: Kind, as_user: &dyn Fn(&[&str]) -> CommandOutput) {
    let prints = |line: &str, part: &str| {
        let line = line.replace("HOST", host);
        let output = as_user(&line.split(' ').collect::<Vec<_>>());
        assert!(
            output.code == 0 && output.out.contains(part),
            "{kind:?}: {line}: {output:?}"
        );
    };
    prints("tag HOST/app:1 HOST/copy:1", "");
    if kind.is_private() {
        let refused = cluster.skep_output("node-1", &format!("push {host}/copy:1"));
        assert!(
            refused.code == 1 && refused.err.contains("skep login"),
            "{refused:?}"
        );
    }
    prints("push HOST/copy:1", "Mounted from app");
    prints("push HOST/copy:1", "Layer already exists");

    let name = format!("{host}/new:1");
    let import = ["import", "-m", "why", "-c", "USER 7", "-", &name];
    let imported = given(cluster, "node-1", &import, &images::tar(&[("own", host)]));
    assert_eq!(imported.code, 0, "{imported:?}");
    prints(
        "image inspect --format {{.Config.User}}{{.Comment}} HOST/new:1",
        "7why",
    );
    prints("push HOST/new:1", "Pushed");
    // The layer was compressed, so the digest is not the image's ID.
    let shown = cluster.skep(
        "node-1",
        &[
            "image",
            "inspect",
            "--format",
            "{{index .RepoDigests 0}}",
            &name,
        ],
    );
    let digest = shown.trim().split_once('@').unwrap().1.to_owned();
    assert_ne!(digest_on(cluster, "node-1", &name), Some(digest.clone()));
    prints("tag HOST/new:1 HOST/new:2", "");
    prints("image push -a HOST/new", &format!("2: digest: {digest}"));
    prints("rmi -f HOST/new:1", "Deleted");
    prints("pull --platform linux HOST/new:1", &digest);
    if kind == Kind::Plain {
        another_platform_has_its_own_name(cluster, &name, &digest);
        a_pruned_name_means_the_registry_again(cluster, &name);
    }
    let foreign = as_user(&["pull", "--platform", "linux/s390x", &name]);
    assert!(
        foreign.err.contains("not available for linux/s390x"),
        "{foreign:?}"
    );
}

fn a_pruned_name_means_the_registry_again(cluster: &Cluster, base: &str) {
    let name = format!("{base}-built");
    let build = ["build", "--push", "-t", &name, "-"];
    let built = given(cluster, "node-1", &build, b"FROM scratch\nCOPY <<E /f\nE");
    assert_eq!(built.code, 0, "{built:?}");
    // The push has removed the name from the cluster.
    cluster.skep_ok("node-1", &format!("tag {name} {name}"));
    cluster.skep_ok("node-1", "image prune -af");
    assert!(!cluster.skep_ok("node-1", "image ls").contains(&name));
    cluster.skep_ok("node-1", &format!("create --name pulled {name} /f"));
    cluster.skep_ok("node-1", "rm pulled");
}

#[test]
#[ignore = "slow tier"]
fn a_registry_that_is_a_service_itself_serves_the_cluster() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let files = directory();
    for tag in ["1", "2"] {
        image(tag).put(files.path(), "app", tag);
    }
    let config = json!({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": "/store"}},
        "http": {"addr": ":5000"},
    });
    let file = ("config.yml".to_owned(), config.to_string().into_bytes());
    let layers = vec![
        packages::layer(&packages::tree(&["docker-registry"])),
        images::tar(&[file]),
    ];
    let run = json!({"Cmd": ["/usr/bin/docker-registry", "serve", "/config.yml"]});
    let archive = files.path().join("registry.tar");
    std::fs::write(&archive, OciImage::new(layers, run).archive("registry:2")).unwrap();
    cluster.skep(
        "node-2",
        &["image", "load", "-i", archive.to_str().unwrap()],
    );
    let mount = format!("type=bind,source={},target=/store", files.path().display());
    let publish = ["--publish", "5000:5000", "--mount", &mount, "registry:2"];
    create(&cluster, "registry", "1", &publish);
    cluster.until("the registry runs", || {
        cluster.running("node-1", "registry").len() == 1
    });
    // Every node asks itself, and any of them reaches the one task.
    let name = "127.0.0.1:5000/app:1";
    cluster.until("the registry answers", || {
        cluster.attempt("node-3", &["image", "pull", name]).code == 0
    });
    create(&cluster, "app", "3", &[name]);
    cluster.until("three nodes run it", || {
        nodes(&cluster.running("node-1", "app")).len() == 3
    });
    assert_eq!(digest_of(&cluster, "app"), image("1").digest());
    // It moves, and its content with it: the directory is everybody's.
    let home = cluster.running("node-1", "registry").remove(0);
    let home = home["node"].as_str().unwrap().to_owned();
    cluster.skep(
        "node-1",
        &["node", "update", "--availability", "drain", &home],
    );
    cluster.until("it runs elsewhere", || {
        let tasks = cluster.running("node-1", "registry");
        tasks.len() == 1 && tasks[0]["node"] != home.as_str()
    });
    let name = "127.0.0.1:5000/app:2";
    cluster.until("it answers there", || {
        let update = ["service", "update", "-d", "--image", name, "app"];
        cluster.attempt("node-1", &update).code == 0
    });
    assert_eq!(digest_of(&cluster, "app"), image("2").digest());
}

#[test]
#[ignore = "slow tier"]
fn a_route_without_a_port_has_the_only_one_of_its_image() {
    let cluster = Cluster::up_with(SKEP, 1, 0, &["--insecure-registry=outside:5000"]);
    let mut registry = Registry::new(5000, Kind::Plain);
    for (tag, ports) in [
        ("8000", json!({"8000/tcp": {}, "53/udp": {}})),
        ("9000", json!({"9000/tcp": {}})),
        ("two", json!({"80/tcp": {}, "443/tcp": {}})),
    ] {
        let config = json!({"Cmd": [PROGRAM, "100000"], "ExposedPorts": ports});
        OciImage::new(vec![root(tag)], config).put(&registry.store(), "app", tag);
    }
    registry.start(&cluster);
    let port = || {
        let format = r#"{{index .Spec.Labels "skep.image-port"}}"#;
        cluster.skep("node-1", &["service", "inspect", "-f", format, "app"])
    };

    // No node has these images.
    create(
        &cluster,
        "app",
        "0",
        &["--route", "http://app.test", "outside:5000/app:8000"],
    );
    assert_eq!(port(), "8000\n");
    cluster.skep_ok(
        "node-1",
        "service update -q --image outside:5000/app:9000 app",
    );
    assert_eq!(port(), "9000\n");
    cluster.skep_ok("node-1", "service rollback -q app");
    assert_eq!(port(), "8000\n");

    let refused = cluster.skep_output("node-1", "service update --image outside:5000/app:two app");
    assert!(
        refused.code == 15 && refused.err.contains("exposes several: 80, 443"),
        "{refused:?}"
    );
    cluster.skep_ok(
        "node-1",
        "service update -q --route http://app.test,port=80 --image outside:5000/app:two app",
    );
    assert_eq!(port().trim(), "<no value>");
}
