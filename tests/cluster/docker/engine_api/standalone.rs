//! Standalone containers on one node, with `skep` and with `docker`, in and out of a cluster.

mod commits;
mod copies;
mod damage;
mod inside;
mod isolation;
mod scripts;

use serde_json::json;
use skep_harness::packages;

use super::Swarm;
use crate::cli::terminal::Terminal;

const NODE: &str = "node-1";
/// Serves its host name on port 80.
const SERVER: &str = "box sh -c 'hostname > index.html; exec httpd -f'";

impl Swarm {
    #[track_caller]
    pub(super) fn is(&self, script: &str, expected: &str) {
        assert_eq!(self.run(script), expected, "{script}");
    }

    #[track_caller]
    fn exits(&self, script: &str, code: i32) {
        let output = self.attempt(NODE, script);
        assert_eq!(output.code, code, "{script}: {output:?}");
    }

    fn serves(&self, at: &str, name: &str) {
        self.until(
            &format!("skep run --rm --net host box wget -qO- {at}"),
            name,
        );
    }
}

/// Runs a scenario on a new node that has the image `box`, and checks that removing its containers leaves no files.
fn on_new_node(scenario: impl FnOnce(&Swarm)) {
    let swarm = Swarm::with_nodes(1);
    let tree = packages::tree(&["busybox-static"]);
    let config = json!({ "Cmd": ["sh"], "Env": ["PATH=/bin"], "StopSignal": "SIGKILL" });
    let archive = swarm.cluster.lab.file(NODE, "/tmp/box.tar".as_ref());
    std::fs::write(archive.unwrap(), packages::image("bare:1", &tree, config)).unwrap();
    swarm.run(
        "skep load -i box.tar; mkdir -p root/bin root/tmp root/seed; echo seeded > root/seed/file
         skep run --rm bare:1 busybox cat /bin/busybox > root/bin/busybox; chmod +x root/bin/busybox
         for it in $(root/bin/busybox --list); do [ $it = busybox ] || ln -s busybox root/bin/$it; done
         tar -C root -cf root.tar .; skep image import root.tar box",
    );
    scenario(&swarm);
    swarm.run(
        "for it in $(skep ps -aq); do skep rm -fv $it; done
         skep rmi box $(docker images --format '{{.Repository}}' | grep localhost/)",
    );
    let left = "cd $(docker info -f '{{.DockerRootDir}}'); find standalone images/rootfs /run/skep -mindepth 1 \
                -name '?*standalone*' && echo checked";
    swarm.until(left, "checked");
}

fn with_both_clients(scenario: fn(&Swarm, &str)) {
    on_new_node(|swarm| {
        scenario(swarm, "skep");
        scenario(swarm, "docker");
    });
}

#[test]
fn run_passes_streams_and_exit_codes() {
    with_both_clients(streams);
}

#[test]
fn ports_are_published_in_each_network_mode() {
    with_both_clients(networks);
}

#[test]
fn cp_diff_and_export_see_the_files() {
    with_both_clients(copies::files);
}

#[test]
fn resource_limits_are_applied_and_updated() {
    with_both_clients(isolation::resources);
}

#[test]
fn users_are_remapped() {
    on_new_node(isolation::remapped_users);
}

/// Declares a test of the slow tier for each `name: runner(scenario)`.
macro_rules! slow_tests {
    ($($name:ident: $runner:ident($scenario:path),)*) => {$(
        #[test]
        #[ignore = "slow tier"]
        fn $name() {
            $runner($scenario);
        }
    )*};
}

slow_tests! {
    a_jvm_sees_its_limits: on_new_node(inside::jvm),
    a_container_looks_like_dockers_from_inside: on_new_node(inside::compared_with_dockerd),
    a_container_finds_its_own_id: on_new_node(inside::own_id),
    the_domain_name_is_in_the_hosts_file: on_new_node(inside::domain_name),
    the_gateway_of_a_bridge_stands_for_the_node: on_new_node(inside::gateway),
    each_oom_kill_is_reported: on_new_node(scripts::oom_kills),
    dockers_usual_requests_are_accepted: on_new_node(scripts::usual_requests),
    a_backup_script_reaches_the_volumes_of_a_task: on_new_node(scripts::backup),
    errors_start_with_dockers_phrases: on_new_node(scripts::phrases),
    errors_of_a_run_start_with_dockers_phrases: on_new_node(scripts::phrases_of_a_run),
    a_removed_task_container_frees_its_image: on_new_node(scripts::image_clean_up),
    a_restarted_task_container_frees_its_image: on_new_node(scripts::image_of_a_restarted_task),
    containers_are_created_started_stopped_and_removed: with_both_clients(life_cycle),
    volumes_are_filled_shared_and_removed: with_both_clients(volumes),
    cp_refuses_a_target_that_the_container_would_not_see: with_both_clients(copies::refused_copies),
    commit_creates_an_image: with_both_clients(commits::commit),
    host_names_and_device_rules_are_applied: with_both_clients(isolation::names_and_devices),
    bridges_resolve_names_and_isolate: with_both_clients(bridges),
    running_containers_change_networks: on_new_node(super::networks::bridges),
    containers_on_an_isolated_bridge_do_not_reach_each_other: on_new_node(super::networks::isolated_bridge),
    references_to_a_container_survive_its_rename: on_new_node(references),
    terminals_and_signals_reach_the_container: on_new_node(terminals),
    unwritable_output_ends_the_client: on_new_node(unwritable_output),
    events_follow_the_life_cycle: on_new_node(commits::events),
    namespaces_are_shared: on_new_node(isolation::shared_namespaces),
    only_the_owner_removes_an_anonymous_volume: on_new_node(damage::volumes_of_others),
    a_damaged_record_is_listed_and_loses_no_data: on_new_node(damage::records),
    restart_policies_and_health_checks_apply: on_new_node(policies),
    containers_run_in_and_out_of_a_cluster: on_new_node(restarts_and_membership),
}

fn streams(swarm: &Swarm, client: &str) {
    let run = format!("{client} run --rm");
    swarm.is(
        &format!("{run} box sh -c 'printf a; printf b >&2' 2> err; echo; cat err"),
        "a\nb",
    );
    swarm.is(
        &format!("{run} -a STDERR box sh -c 'echo a; echo b >&2' 2>&1"),
        "b",
    );
    // Far more than the pipes hold, in both directions, and not text.
    swarm.run(&format!(
        "head -c 5000000 /dev/urandom > in; {run} -i box cat < in | cmp - in"
    ));
    for (command, code) in [
        ("box sh -c 'exit 7'", 7),
        ("box missing", 127),
        ("box /seed/file", 126),
        ("--pull never missing", 125),
        ("--mount type=bind,src=/missing,dst=/m box true", 125),
    ] {
        swarm.exits(&format!("{run} {command}"), code);
    }
    swarm.until(&format!("{client} ps -aq"), "");
}

fn unwritable_output(swarm: &Swarm) {
    let piped = |command: &str| format!("{{ {command} || echo $? > code; }} | head -n 1; cat code");
    swarm.is(
        &piped("skep run --name loud box sh -c 'while sleep 0.05; do echo y; done'"),
        "y\n141",
    );
    swarm.is(&piped("skep exec loud yes"), "y\n141");
    swarm.exits("skep run --rm box echo lost > /dev/full", 1);
    swarm.run("skep rm -f loud");
    swarm.until("skep ps -aq", "");
}

fn life_cycle(swarm: &Swarm, client: &str) {
    let on = |script: &str| script.replace("CLIENT", client);
    let state = "CLIENT inspect -f '{{.State.Status}} {{.State.ExitCode}}'"
        .replace("inspect", "container inspect");
    swarm.run(&on(
        "CLIENT create --name once -l tier=a box sh -c 'echo x >> /n; wc -l < /n; exit 3'",
    ));
    swarm.is(&on(&format!("CLIENT logs once; {state} once")), "created 0");
    swarm.refuses(&on("CLIENT create --name once box true"), "already in use");
    swarm.exits(&on("CLIENT start -a once"), 3);
    swarm.is(
        &on("CLIENT rename once twice; CLIENT start twice; CLIENT wait twice"),
        "twice\n3",
    );
    swarm.is(
        &on(&format!("CLIENT logs twice; {state} twice")),
        "1\n2\nexited 3",
    );
    swarm.refuses("skep rmi box", "standalone");
    swarm.run(&on(
        "CLIENT run -d --rm --name brief box sleep 999; CLIENT exec brief touch /kept
         CLIENT restart -t 0 brief; CLIENT exec brief ls /kept; CLIENT rm -f brief",
    ));

    swarm.run(&on(
        "CLIENT run -d --name trap box sh -c 'trap \"exit 4\" TERM; echo up; sleep 999 & wait'",
    ));
    swarm.until(&on("CLIENT logs trap"), "up");
    swarm.refuses(&on("CLIENT rm trap"), "running");
    swarm.prints(
        &on("CLIENT exec trap echo in; CLIENT container top trap"),
        "sleep 999",
    );
    swarm.prints(&on("CLIENT stats --no-stream"), "trap");
    swarm.is(
        &on(&format!("CLIENT stop trap; {state} trap")),
        "trap\nexited 4",
    );
    swarm.run(&on("CLIENT restart trap; CLIENT container pause trap; CLIENT container prune -f --filter label=tier=a"));
    swarm.is(&on("CLIENT ps -a --format '{{.Names}}'"), "trap");
    swarm.is(&on("CLIENT rm -f trap; CLIENT ps -aq"), "trap");
}

fn volumes(swarm: &Swarm, client: &str) {
    let on = |script: &str| script.replace("CLIENT", client);
    let count = "skep volume ls -q | wc -l";
    swarm.run(&on(
        "rm -rf new; CLIENT create --name data -v /seed -v /tmp/new/dir:/out box true",
    ));
    swarm.run(&on(
        "CLIENT start -a data; CLIENT run --rm --volumes-from data box cp /seed/file /out",
    ));
    swarm.is("cat new/dir/file", "seeded");
    swarm.refuses(
        &on("CLIENT run --rm --volumes-from data:ro box touch /seed/x"),
        "Read-only",
    );
    swarm.is(&on(&format!("CLIENT rm data; {count}")), "data\n1");
    swarm.run(&on(
        "skep volume prune -f; CLIENT run --rm -v /seed --tmpfs /t:size=1m box true",
    ));
    swarm.until(count, "0");
}

fn networks(swarm: &Swarm, client: &str) {
    let on = |script: &str| script.replace("CLIENT", client);
    swarm.run(&on(&format!(
        "CLIENT run -d --name web -h w -p 8080:80 -p 127.0.0.1::80/udp {SERVER}"
    )));
    let address = swarm.cluster.lab.address(NODE).unwrap();
    swarm.serves("127.0.0.1:8080", "w");
    swarm.is(
        &on(&format!("CLIENT run --rm box wget -qO- {address}:8080")),
        "w",
    );
    swarm.is(&on("CLIENT port web 80"), "0.0.0.0:8080");
    swarm.prints(&on("CLIENT port web"), "80/udp -> 127.0.0.1:");
    swarm.is(
        &on("CLIENT run --rm --network container:web box wget -qO- 127.0.0.1"),
        "w",
    );
    swarm.is(
        &on("CLIENT run --rm --network none box ls /sys/class/net/eth0 2>/dev/null || echo none"),
        "none",
    );
    swarm.refuses(&on("CLIENT run --rm -p 8080:80 box true"), "publishes it");
    swarm.prints(&on("CLIENT run --rm --rm -w /a -w /t -v /tmp:/t:z --stop-timeout -1 --net host -p 8080:80 box ls root.tar 2>&1"), "ports are discarded");
    swarm.refuses(
        &on("CLIENT run --rm --network other box true"),
        "network other not found",
    );
    let ranged = on("CLIENT run -d --rm -p 8080-8082:80 -p 8081:81 box sleep 999");
    swarm.is(
        &format!("{ranged} > id; skep port $(cat id) 80"),
        "0.0.0.0:8082",
    );
    swarm.refuses(&ranged, "free port");
    swarm.run(&on(
        "CLIENT rm -f web $(cat id); CLIENT run --rm -p 8080:80 box true",
    ));
    swarm.until("skep ps -aq", "");
}

fn bridges(swarm: &Swarm, client: &str) {
    let on = |script: &str| script.replace("CLIENT", client);
    swarm.run(&on(&format!(
        "CLIENT network create front; CLIENT network create -d bridge --internal --subnet 10.9.0.0/24 back
         CLIENT create --name web -h w --network front --network-alias www -p 8080:80 {SERVER}
         CLIENT network connect --alias api back web; CLIENT start web"
    )));
    swarm.serves("127.0.0.1:8080", "w");
    let get = "box sh -c 'wget -qO- $0 && wget -qO- $1'";
    swarm.is(
        &on(&format!("CLIENT run --rm --network front {get} web www")),
        "w\nw",
    );
    swarm.is(
        &on(&format!(
            "CLIENT rename web site; CLIENT run --rm --network back {get} site api; CLIENT exec site wget -qO- $(docker ps -q -f name=site)"
        )),
        "w\nw\nw",
    );
    swarm.is(
        &on("CLIENT run --rm --network back box ip route | cut -d ' ' -f 1"),
        "10.9.0.0/24",
    );
    swarm.refuses(
        &on("CLIENT run --rm --network back box wget -qO- www"),
        "bad address",
    );
    swarm.is(
        &on("CLIENT network ls --format '{{.Name}} {{.Driver}}' | grep -E 'back|front'"),
        "back bridge\nfront bridge",
    );
    swarm.refuses(&on("CLIENT network rm back"), "in use");
    swarm.run(&on(
        "CLIENT stop -t 0 site; CLIENT network disconnect back site; CLIENT start site
         CLIENT network rm back; CLIENT rm -f site; CLIENT network prune -f",
    ));
    swarm.until("skep network ls -q; ls /run/skep/netns", "");
}

fn references(swarm: &Swarm) {
    swarm.run(&format!(
        "skep run -d --name old -p 80 -h w --add-host own:127.0.0.1 {SERVER}; skep run -d --name linked --link old:db box sleep 999
         skep create --name side --network container:old --pid container:old box wget -qO- own; skep rename old new"
    ));
    swarm.until("skep start -a side; skep exec linked wget -qO- db", "w\nw");
    swarm.run("skep run -d --name later --restart on-failure:1 --pid container:new box sleep 999; skep stop -t 0 new");
    let state = "docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' later";
    swarm.until(state, "restarting 125");
    swarm.run("skep start new");
    swarm.until("docker inspect -f '{{.State.Status}}' later", "running");
    swarm.refuses("skep pause linked; skep start linked", "paused");
    swarm.is("skep network disconnect bridge new; skep port new", "");
    swarm.run("skep rm -f side linked later new");
}

fn terminals(swarm: &Swarm) {
    let open = |line: &str| {
        Terminal::run(
            &swarm.cluster,
            NODE,
            (&format!("{}{line}", swarm.prelude), ""),
        )
    };
    for client in ["skep", "docker"] {
        let mut terminal = open(&format!("{client} run -it --rm box sh"));
        terminal.until("/ #");
        terminal.types("stty size; exit 5\n");
        assert!(terminal.ends(5).contains("41 101"));
    }
    let mut terminal = open("skep run -it --rm --name shell box sh");
    terminal.until("/ #");
    terminal.types("kept=6; echo set$kept\n");
    terminal.until("set6");
    terminal.types("\x10\x11");
    terminal.ends(0);
    let mut terminal = open("skep attach shell");
    terminal.types("exit $kept\n");
    terminal.ends(6);
    let signalled = format!(
        "{} run --rm box sh -c 'trap \"exit 9\" TERM; echo up; sleep 999 & wait' > said &
         until grep -qs up said; do sleep 0.05; done; kill $!; wait $!",
        crate::cli::terminal::skep()
    );
    swarm.exits(&signalled, 9);
    let ignored = format!(
        "{} run --name deaf box sh -c 'trap \"echo got\" HUP USR1 TERM; echo up; while :; do sleep 9 & wait; done' > heard &
         n=0; for it in HUP USR1 TERM TERM TERM; do
           n=$((n + 1)); until [ \"$(grep -sc . heard)\" = $n ]; do kill -0 $! || exit 1; sleep 0.05; done; kill -$it $!
         done; wait $!",
        crate::cli::terminal::skep()
    );
    swarm.exits(&ignored, 143);
    swarm.run("skep kill deaf; skep rm deaf");
}

fn policies(swarm: &Swarm) {
    let show = |name: &str, what: &str| format!("docker inspect -f '{what}' {name}");
    let state = "{{.State.Status}} {{.RestartCount}}";
    swarm.run("skep run -d --name fails --restart on-failure:2 box false");
    swarm.until(&show("fails", state), "exited 2");
    swarm.run("docker update --restart always fails; skep start fails");
    swarm.until(&show("fails", "{{gt .RestartCount 2}}"), "true");
    swarm.is("skep stop fails; skep ps -q; skep rm fails", "fails\nfails");
    swarm.run(
        "skep run -d --name sick --health-cmd 'test -e /ok' --health-interval 50ms box sleep 999",
    );
    let health = show("sick", "{{.State.Status}} {{.State.Health.Status}}");
    swarm.until(&health, "running unhealthy");
    swarm.run("skep exec sick touch /ok");
    swarm.until(&health, "running healthy");
    swarm.run("skep rm -f sick");
}

fn restarts_and_membership(swarm: &Swarm) {
    let lab = &swarm.cluster.lab;
    swarm.run(&format!(
        "skep network create -d bridge app
         skep run -d --name web -h w --network app -p 8080:80 --restart unless-stopped {SERVER}
         skep run -d --name plain box sleep 999; skep run -d --rm --name brief box sleep 999
         skep run -d --name stopped --restart unless-stopped box sleep 999; skep stop -t 0 stopped
         skep run -d --name late -v /tmp:/t box sh -c 'until [ -e /t/go ]; do sleep 0.05; done; rm /t/go; exit 8'"
    ));
    let pid = "docker inspect -f '{{.State.Pid}}' web";
    let before = swarm.run(pid);
    let is_unharmed = || {
        swarm.serves("127.0.0.1:8080", "w");
        swarm.serves(&format!("{}:8080", lab.address(NODE).unwrap()), "w");
        swarm.is(pid, &before);
        swarm.is("skep run --rm --network app box wget -qO- web", "w");
        swarm.is("skep exec web wget -qO- web", "w");
    };
    is_unharmed();
    lab.kill_daemon(NODE).unwrap();
    swarm.run("touch go; while [ -e go ]; do sleep 0.05; done");
    swarm.cluster.start(NODE);
    is_unharmed();
    swarm.is("skep wait late; skep rm late", "8\nlate");

    swarm.run("skep tag box localhost/early; skep swarm init; skep service create --name hello -p 9090:80 skep/hello");
    is_unharmed();
    swarm.refuses("skep run --rm -p 9090:80 box true", "publishes it");
    swarm.refuses(
        "skep rm -f $(docker ps -q -f is-task=true)",
        "belongs to a task",
    );
    swarm.run(
        "skep run --rm --network container:$(docker ps -q -f is-task=true) box wget -qO- 127.0.0.1",
    );
    lab.stop_daemon(NODE).unwrap();
    swarm.cluster.start(NODE);
    is_unharmed();
    isolation::services(swarm);
    swarm.run("skep swarm leave --force");
    is_unharmed();

    swarm.run("skep pause plain; skep run -d --name retried --restart on-failure:1 box sh -c 'mkdir /x && exit 1; sleep 999'");
    swarm.until(
        "docker inspect -f '{{.State.Status}} {{.RestartCount}}' retried",
        "running 1",
    );
    lab.kill(NODE).unwrap();
    swarm.cluster.start(NODE);
    swarm.serves("127.0.0.1:8080", "w");
    let all = "docker ps -a --format '{{.Names}} {{.State}}' | sort";
    swarm.until(
        all,
        "plain exited\nretried running\nstopped exited\nweb running",
    );
    swarm.is("skep wait plain", "255");
}
