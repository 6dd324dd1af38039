//! Tests with files modelled on the Compose Specification's examples, our example stacks, and arbitrary input.

use std::path::Path;

use proptest::prelude::*;
use skep_deploy::stack::{ProjectEnv, Request, convert, load_builds};

use super::fixture::Fixture;

/// Stacks in the shape of those that the specification shows.
const SPECIFICATION: [&str; 4] = [
    // A front end, a back end, a network between, a volume, a secret and a config.
    "services:\n  frontend:\n    image: example/webapp\n    ports:\n      - \"443:8043\"\n    networks:\n      - front-tier\n      - back-tier\n    configs:\n      - httpd-config\n    secrets:\n      - server-certificate\n\n  backend:\n    image: example/database\n    volumes:\n      - db-data:/etc/data\n    networks:\n      - back-tier\n\nvolumes:\n  db-data:\n    driver: local\n\nconfigs:\n  httpd-config:\n    external: true\n\nsecrets:\n  server-certificate:\n    external: true\n\nnetworks:\n  front-tier: {}\n  back-tier: {}\n",
    // Dependencies with conditions.
    "services:\n  web:\n    build: .\n    image: example/web\n    depends_on:\n      db:\n        condition: service_healthy\n        restart: true\n      redis:\n        condition: service_started\n  redis:\n    image: redis\n  db:\n    image: postgres\n    healthcheck:\n      test: [\"CMD-SHELL\", \"pg_isready\"]\n      interval: 10s\n",
    // Deployment.
    "services:\n  frontend:\n    image: example/webapp\n    ports:\n      - \"8080:80\"\n    deploy:\n      mode: replicated\n      replicas: 2\n      endpoint_mode: vip\n      placement:\n        constraints:\n          - node.labels.disktype==ssd\n        preferences:\n          - spread: node.labels.zone\n      resources:\n        limits:\n          cpus: '0.50'\n          memory: 50M\n          pids: 1\n        reservations:\n          cpus: '0.25'\n          memory: 20M\n      restart_policy:\n        condition: on-failure\n        delay: 5s\n        max_attempts: 3\n        window: 120s\n      update_config:\n        parallelism: 2\n        delay: 10s\n        order: stop-first\n      rollback_config:\n        parallelism: 0\n        failure_action: pause\n",
    // Fragments, extensions, merge keys.
    "x-env: &default-environment\n  FOO: BAR\n  ZOT: QUIX\nx-keys: &keys\n  KEY: VALUE\nx-function:\n  - &function\n    labels:\n      function: \"true\"\n    image: openfaas/of-function:latest\nservices:\n  first:\n    <<: *function\n    environment: *default-environment\n  second:\n    <<: *function\n    environment:\n      <<: [*keys, *default-environment]\n      YET_ANOTHER: VARIABLE\n",
];

#[test]
fn the_specification_s_examples_are_read() {
    for text in SPECIFICATION {
        let fixture = Fixture::new(text);
        fixture.wanted().unwrap();
        fixture.config();
    }
}

/// Stacks that many people run, written anew in their shape: what they use of the format, and how many services.
const POPULAR: [(&str, usize); 5] = [
    // A cloud of files: a cache, a database, a job beside the application, one anchor for both.
    (
        "x-app: &app\n  image: example/cloud:29-apache\n  restart: always\n  volumes: [\"cloud:/var/www/html:z\"]\n  environment:\n    - MYSQL_HOST=db\n    - REDIS_HOST=redis\n  env_file: [db.env]\n  depends_on: [db, redis]\nservices:\n  db:\n    image: mariadb:10.11\n    command: --transaction-isolation=READ-COMMITTED --binlog-format=ROW\n    restart: always\n    volumes: [\"db:/var/lib/mysql:Z\"]\n    env_file: [db.env]\n  redis: {image: \"redis:alpine\", restart: always}\n  app:\n    <<: *app\n    ports: [\"8080:80\"]\n  cron:\n    <<: *app\n    entrypoint: /cron.sh\nvolumes: {db: {}, cloud: }\n",
        4,
    ),
    // A forge with its database, and a port that is not for browsers.
    (
        "version: \"3\"\nnetworks:\n  forge:\n    external: false\nservices:\n  server:\n    image: example/forge:1.22\n    environment:\n      USER_UID: 1000\n      FORGE__database__HOST: \"db:5432\"\n      FORGE__database__PASSWD: ${FORGE_PASSWORD:-forge}\n    networks: [forge]\n    volumes:\n      - ./forge:/data\n      - /etc/timezone:/etc/timezone:ro\n    ports:\n      - \"3000:3000\"\n      - \"222:22\"\n    depends_on: [db]\n  db:\n    image: postgres:14\n    restart: unless-stopped\n    environment: [POSTGRES_USER=forge, \"POSTGRES_PASSWORD=${FORGE_PASSWORD:-forge}\"]\n    networks: [forge]\n    volumes: [\"./postgres:/var/lib/postgresql/data\"]\n",
        2,
    ),
    // A console and its agent on each node.
    (
        "version: '3.2'\nservices:\n  agent:\n    image: example/agent:2.21\n    volumes:\n      - /var/run/docker.sock:/var/run/docker.sock\n      - /var/lib/docker/volumes:/var/lib/docker/volumes\n    networks: [agent_network]\n    deploy:\n      mode: global\n      placement:\n        constraints: [node.platform.os == linux]\n  console:\n    image: example/console:2.21\n    command: -H tcp://tasks.agent:9001 --tlsskipverify\n    ports: [\"9443:9443\", \"9000:9000\"]\n    volumes: [\"console_data:/data\"]\n    networks: [agent_network]\n    deploy:\n      mode: replicated\n      replicas: 1\n      placement:\n        constraints: [node.role == manager]\nnetworks:\n  agent_network: {driver: overlay, attachable: true}\nvolumes: {console_data: }\n",
        2,
    ),
    // Search: a cluster of three that know each other by name, limits, a check, a front end behind them.
    (
        "x-node: &node\n  image: example/search:${STACK_VERSION:-8.15.0}\n  environment: &env\n    cluster.name: search\n    discovery.seed_hosts: es01,es02,es03\n    bootstrap.memory_lock: \"true\"\n  ulimits:\n    memlock: {soft: -1, hard: -1}\n  healthcheck:\n    test: [\"CMD-SHELL\", \"curl -s http://localhost:9200 | grep -q tagline\"]\n    interval: 10s\n    timeout: 10s\n    retries: 120\n  deploy: {resources: {limits: {memory: 1073741824}}}\nservices:\n  es01:\n    <<: *node\n    environment: {<<: *env, node.name: es01}\n    volumes: [\"d1:/usr/share/search/data\"]\n    ports: [\"${ES_PORT:-9200}:9200\"]\n  es02:\n    <<: *node\n    environment: {<<: *env, node.name: es02}\n    depends_on: [es01]\n    volumes: [\"d2:/usr/share/search/data\"]\n  es03:\n    <<: *node\n    environment: {<<: *env, node.name: es03}\n    depends_on: [es02]\n    volumes: [\"d3:/usr/share/search/data\"]\n  front:\n    image: example/front:${STACK_VERSION:-8.15.0}\n    depends_on:\n      es01: {condition: service_healthy}\n      es02: {condition: service_healthy}\n    ports: [\"5601:5601\"]\nvolumes: {d1: {driver: local}, d2: {driver: local}, d3: {driver: local}}\n",
        4,
    ),
    // An edge router that reads labels, and what it leads to.
    (
        "services:\n  edge:\n    image: example/edge:v3.1\n    command:\n      - \"--providers.swarm=true\"\n      - \"--entryPoints.web.address=:80\"\n    ports:\n      - target: 80\n        published: \"80\"\n        mode: host\n      - \"443:443/tcp\"\n      - \"443:443/udp\"\n    configs:\n      - source: edge\n        target: /etc/edge.toml\n        mode: 0440\n    deploy:\n      placement: {constraints: [\"node.role==manager\"], max_replicas_per_node: 1}\n      update_config: {order: stop-first, failure_action: rollback, monitor: 10s}\n  whoami:\n    image: example/whoami\n    labels: [\"edge.enable=true\"]\n    deploy:\n      replicas: 3\n      labels:\n        edge.http.routers.whoami.rule: Host(`whoami.example.com`) && PathPrefix(`/$$x`)\nconfigs:\n  edge: {content: \"[log]\\nlevel = \\\"INFO\\\"\\n\"}\n",
        2,
    ),
];

#[test]
fn popular_stacks_round_trip() {
    for (text, services) in POPULAR {
        let fixture = Fixture::new(text).file("db.env", "MYSQL_PASSWORD=x\n");
        let desired = fixture
            .wanted()
            .unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(desired.services.len(), services, "{text}");
        assert!(fixture.config().contains("services:"));
    }
}

#[test]
fn our_examples_are_read() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let mut seen = 0;
    for entry in std::fs::read_dir(&folder).unwrap() {
        let directory = entry.unwrap().path();
        if !directory.join("compose.yaml").exists() {
            continue;
        }
        let around = ProjectEnv {
            read: &|path| std::fs::read(path),
            variables: Default::default(),
            directory,
        };
        let (project, _) = load_builds(&Request::default(), &around).unwrap();
        let wanted = convert("example", &project, &around).unwrap();
        assert!(!wanted.services.is_empty());
        let mut warnings = [project.warnings, wanted.warnings].concat();
        // One example shows `.env`.
        warnings.retain(|it| !it.contains("come from .env"));
        assert_eq!(warnings, Vec::<String>::new());
        seen += 1;
    }
    assert_eq!(seen, 9);
}

/// A text of characters that YAML, the shell or a variable gives a meaning to.
fn odd_text() -> impl Strategy<Value = String> {
    prop::collection::vec(
        prop::sample::select(vec![
            "a", "0", "1", " ", ":", "#", "-", "'", "\"", "\\", "$$", "{", "}", "[", "]", ",", "&",
            "*", "!", "|", ">", "%", "@", "`", "\n", "\t", "ä", "true", "null", "~", "=", ".", "/",
            "\u{7f}", "\u{2028}",
        ]),
        0..8,
    )
    .prop_map(|parts| parts.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn config_output_is_idempotent(
        texts in prop::collection::vec(odd_text(), 1..6),
        replicas in 0u32..50,
        port in 1u16..,
    ) {
        let quoted: Vec<String> = texts
            .iter()
            .map(|text| serde_json::to_string(text).unwrap().replace('\u{7f}', "\\x7f"))
            .collect();
        let labels: Vec<String> = quoted
            .iter()
            .enumerate()
            .map(|(number, text)| format!("      k{number}: {text}\n"))
            .collect();
        let fixture = Fixture::new(&format!(
            "services:\n  a:\n    image: x\n    command: [{}]\n    ports: [{port}]\n    deploy: {{replicas: {replicas}}}\n    labels:\n{}",
            quoted.join(", "),
            labels.concat()
        ));
        fixture.config();
        let desired = fixture.wanted().unwrap();
        let expected: Vec<String> = texts.iter().map(|text| text.replace("$$", "$")).collect();
        prop_assert_eq!(&desired.services[0].spec.task.container.args, &expected);
    }

    #[test]
    fn arbitrary_input_does_not_break_the_parser(text in "[a-z:{}\\[\\]&*!#'\"$ \n|>-]{0,80}") {
        // Refused or read, it comes back.
        drop(Fixture::new(&text).wanted());
    }
}
