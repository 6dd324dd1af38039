//! A value that may be a password appears only in the output of commands that ask for it.

use skep_harness::cluster::Cluster;

use crate::SKEP;
use crate::monitoring::status::Receiver;
use crate::support::remote_client::RemoteClient;

const ON: &str = "node-1";
const MARK: &str = "marker7";
/// It has the marker in each place that may hold a password. Each version has another `$V`.
const STACK: &str = r#"
services:
  db:
    image: skep/hello
    environment: {URL: "pg://shop:MARK$V@db"}
    volumes: ["rows:/rows"]
    logging: {driver: json-file, options: {tag: MARK$V}}
    deploy: {update_config: {monitor: 1ms}}
    x-skep:
      backup_dump: dump -pMARK$V
      backup_load: load -pMARK$V
      backup_drill_command: check -pMARK$V
      routes: ["http://db.test,port=80,request-header=X-Key: MARK$V"]
  tool:
    image: skep/hello
    entrypoint: [MARK$V]
    command: [-pMARK$V]
    healthcheck: {test: [CMD, MARK$V]}
    post_start: [{command: [MARK$V], environment: {KEY: MARK$V}}]
    volumes: [{type: volume, source: share, target: /share}]
    deploy: {replicas: 0}
volumes:
  rows:
  share: {driver_opts: {type: cifs, device: //127.0.0.1/share, o: password=MARK}}
"#;
const OUTPUTS: &str = r#"
    skep rollout history --format json shop_db
    skep rollout history --revision 2 shop_tool
    skep service update --plan --env-rm URL --label-rm skep.route shop_db
    skep service update --plan --mount-rm /share --args "" --no-healthcheck shop_tool
    skep stack history --format json shop
    skep events --since 10m --until 0s --format '{{json .}} {{json .Labels}}'
    skep audit --format json
    skep status --format json
    for line in 'command: a "MARK' 'healthcheck: {test: [MARK]}' 'environment: A=MARK' 'environment: ["A=MARK${"]'; do
        printf 'services:\n  a:\n    image: x\n    %s\n' "$line" | skep stack diff -c - bad
    done
    skep service ps --no-trunc shop_db line
    for path in services tasks containers/json 'events?since=1&until='$(date +%s); do
        curl -sS --unix-socket /run/skep/docker-ro.sock "http://node/$path"
    done"#;

#[test]
#[ignore = "slow tier"]
fn no_plan_history_event_or_read_token_shows_a_value() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let run = |script: &str| {
        let script = script
            .replace("skep ", "skep-tested ")
            .replace("MARK", MARK);
        let ended = cluster.run(ON, &["sh", "-c", &script]);
        ended.out + &ended.err
    };
    let mut receiver = Receiver::new(&cluster);
    cluster.skep_ok(ON, &format!("notify add --after 1s team {}", receiver.url));
    let mut shown = run(&format!(
        "cat >/tmp/c.yaml <<'END'\n{STACK}\nEND
         V=1 skep stack deploy -c /tmp/c.yaml shop
         V=2 skep stack diff -c /tmp/c.yaml shop
         V=2 skep stack deploy -c /tmp/c.yaml shop
         skep service create -d --name line --restart-condition none --entrypoint \"'mysql -pMARK'\" skep/hello"
    ));
    cluster.until("the task of the shell line has failed", || {
        run("skep service ps --no-trunc line").contains("cannot run mysql")
    });
    shown += &run(OUTPUTS);
    let mut notified = String::new();
    cluster.until("a notification names the failed service", || {
        notified.extend(receiver.serve(200).map(|message| message.to_string()));
        notified.contains("cannot run mysql")
    });
    shown += &notified;

    for named in [
        "~ env URL",
        "~ args",
        "~ post-start",
        r#""skep.backup-dump":"(hidden)""#,
        r#""Spec""#,
    ] {
        assert!(shown.contains(named), "{named}: {shown}");
    }
    assert!(!shown.contains(MARK), "{shown}");
    assert!(run("skep service inspect shop_db").contains(MARK));

    let reader = RemoteClient::new(&cluster, &[1], &["--role", "read", "reader"]);
    let task = cluster.skep_ok(ON, "service ps -q shop_db");
    let inspect_task = format!("task inspect {}", task.lines().next().unwrap());
    for (line, named) in [
        ("service inspect shop_db shop_tool", "URL=(hidden:"),
        (&inspect_task, "URL=(hidden:"),
        ("service ls --format json", "shop_tool"),
        ("service ps --format json shop_db", "shop_db"),
        ("rollout history --revision 2 shop_db", "env URL"),
        ("rollout status shop_db", ""),
    ] {
        let ended = reader.skep(line);
        assert!(
            ended.code == 0 && ended.out.contains(named) && !ended.out.contains(MARK),
            "{line}: {ended:?}"
        );
    }
}

#[test]
#[ignore = "slow tier"]
fn a_token_exists_only_if_it_was_saved_and_its_refusal_has_its_own_code() {
    let cluster = Cluster::up(SKEP, 1, 0);
    for script in [
        "touch /tmp/taken; skep-tested token create -o /tmp/taken ci",
        "skep-tested token create ci >/dev/full",
    ] {
        let ended = cluster.run(ON, &["sh", "-c", script]);
        assert!(
            ended.code == 1 && ended.err.contains("no token was created"),
            "{ended:?}"
        );
        assert_eq!(cluster.skep_ok(ON, "token ls -q"), "");
    }

    let reader = RemoteClient::new(&cluster, &[1], &["--role", "read", "reader"]);
    reader.ends("network doctor", 15, "reader");
}
