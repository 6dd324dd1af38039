//! Files that `docker stack` or Compose accepts: how each is read, and the warning that it gets.

use skep_proto::spec::{HealthTest, MountSource, PLATFORM_LABEL, host};

use super::fixture::{Fixture, service, web};

fn warns(fixture: &Fixture, expected: &str) {
    let warnings = fixture.warnings();
    let fits = match expected {
        "" => warnings.is_empty(),
        _ => warnings.contains(expected),
    };
    assert!(fits, "expected {expected:?}, found {warnings:?}");
}

fn environment(fixture: &Fixture) -> Vec<String> {
    fixture
        .wanted()
        .unwrap()
        .services
        .remove(0)
        .spec
        .task
        .container
        .env
}

/// Lines of a service, plainer lines with the same meaning, and the warning.
const SAME: &[(&str, &str, &str)] = &[
    (
        "platform: ${PLATFORM:-}\nworking_dir: ''\nuser: ''\nhostname: ''",
        "",
        "",
    ),
    (
        "stop_signal: ''\nrestart: ''\nmem_limit: ''\ndns: ''\npull_policy: ''",
        "",
        "",
    ),
    (
        "deploy: {mode: '', replicas: '', update_config: {order: ''}}",
        "",
        "",
    ),
    ("deploy: {replicas: 0x10}", "deploy: {replicas: 16}", ""),
    ("deploy: {replicas: 010}", "deploy: {replicas: 8}", ""),
    (
        "deploy: {endpoint_mode: DNSRR}",
        "deploy: {endpoint_mode: dnsrr}",
        "",
    ),
    ("deploy: {restart_policy: {condition: always}}", "", ""),
    (
        "deploy: {mode: global, placement: {max_replicas_per_node: 1}}",
        "deploy: {mode: global}",
        "",
    ),
    (
        "deploy: {mode: global, replicas: 2}",
        "deploy: {mode: global}",
        "deploy.replicas: it is ignored",
    ),
    (
        "deploy: {mode: global, placement: {preferences: [{spread: node.labels.a}]}}",
        "deploy: {mode: global}",
        "preferences are ignored",
    ),
    (
        "deploy: {mode: global-job, update_config: {delay: 1s}}",
        "deploy: {mode: global-job}",
        "update_config: it is ignored",
    ),
    (
        "deploy: {update_config: &u {failure_action: rollback}, rollback_config: *u}",
        "deploy: {update_config: {failure_action: rollback}}",
        "rollback_config.failure_action: a rollback cannot be rolled back",
    ),
    (
        "restart: 'no'",
        "deploy: {restart_policy: {condition: none}}",
        "docker stack would restart it",
    ),
    (
        "healthcheck: {test: [NONE], interval: 5s}",
        "healthcheck: {disable: true}",
        "",
    ),
    (
        "healthcheck: {test: x, disable: true}",
        "healthcheck: {disable: true}",
        "its test is ignored",
    ),
    (
        "healthcheck: {test: x, interval: 0s, retries: 0}",
        "healthcheck: {test: x}",
        "",
    ),
    (
        "entrypoint: []\ncommand: [/other, a]",
        "entrypoint: [/other, a]",
        "is cleared",
    ),
    (
        "entrypoint: ''\ncommand: /other",
        "entrypoint: /other",
        "is cleared",
    ),
    (
        "entrypoint: ['']\ncommand: /other",
        "entrypoint: /other",
        "",
    ),
    ("entrypoint: []", "", "entrypoint is kept"),
    (
        "ports: ['8000-8001:80']",
        "ports: ['8000:80', '8001:80']",
        "every port of the range",
    ),
    (
        "ports: [{target: 80, published: 8000-8001}]",
        "ports: ['8000:80', '8001:80']",
        "every port of the range",
    ),
    (
        "ports: ['80:80/TCP', '80:80', '0:81/']",
        "ports: ['80:80', '81']",
        "",
    ),
    (
        "volumes: ['/a:/b:r0']",
        "volumes: ['/a:/b']",
        "unknown mode \"r0\"",
    ),
    ("volumes: ['/a:/b:ro,rw']", "volumes: ['/a:/b']", ""),
    (
        "volumes: ['/a:/b', '/c:/b']",
        "volumes: ['/c:/b']",
        "replaces an earlier mount",
    ),
    (
        "security_opt: ['apparmor:docker-default', 'label=type:x']",
        "",
        "\"label=type:x\" is ignored",
    ),
    ("pull_policy: daily", "", "\"daily\" is ignored"),
    (
        "depends_on: [wep]",
        "",
        "4:18: services.web.depends_on: there is no service \"wep\"",
    ),
    ("depends_on: [web]", "", "wait for each other: web → web"),
    (
        "hostname: \"x\"#c\ndns: [1.1.1.1]#c",
        "hostname: x\ndns: 1.1.1.1",
        "",
    ),
    (
        "command: \"a\nb\nc\"\nuser: 'u'",
        "command: a b c\nuser: u",
        "",
    ),
    (
        "user: ${U:-a}$U-b",
        "user: a-b",
        "docker stack gives another value",
    ),
    (
        "volumes: ['/a:/b/../c']\nworking_dir: /../d",
        "volumes: ['/a:/c']\nworking_dir: /d",
        "",
    ),
    ("command: [cat, -]", "command: cat -", ""),
    (
        "environment: {A: '${B:-${C:-c}}'}",
        "environment: {A: c}",
        "docker stack gives another value",
    ),
];

#[test]
fn other_spellings_give_the_same_service() {
    for (lines, plain, warning) in SAME {
        let (found, expected) = (service(lines), service(plain));
        assert_eq!(
            (found.spec, found.after),
            (expected.spec, expected.after),
            "{lines}"
        );
        let fixture = Fixture::new(&web(lines));
        warns(&fixture, warning);
        fixture.config();
    }
}

#[test]
fn what_swarm_would_not_grant_or_skep_does_not_have_gets_a_warning() {
    for (lines, warning) in [
        (
            "privileged: true",
            "4:17: services.web.privileged: it is applied",
        ),
        ("privileged: false", ""),
        ("dns: [1.0.0.1, 1.0.0.2, 1.0.0.3, 1.0.0.4]", ""),
        (
            "devices: [/dev/fuse]",
            "services.web.devices: it is applied",
        ),
        ("security_opt: ['seccomp:unconfined']", "is applied"),
        (
            "volumes: ['/var/lib/docker/containers:/logs:ro']",
            "/var/lib/skep",
        ),
        ("volumes: ['/var/lib/dockerfiles:/a']", ""),
        (
            "logging: {options: {max-size: 5m, tag: shop, labels: a, env: B}}",
            "",
        ),
        (
            "logging: {options: {compress: 'true'}}",
            "compress has no effect",
        ),
        ("logging: {driver: syslog}", ""),
    ] {
        warns(&Fixture::new(&web(lines)), warning);
    }
}

#[test]
fn a_mode_is_a_yaml_number_or_an_octal_string() {
    for (text, mode, warning) in [
        ("256", 0o400, ""),
        ("365", 0o555, ""),
        ("288", 0o440, ""),
        ("420", 0o644, ""),
        ("511", 0o777, ""),
        ("0400", 0o400, ""),
        ("0o400", 0o400, ""),
        ("0x100", 0o400, ""),
        ("'400'", 0o400, ""),
        ("${MODE:-400}", 0o400, ""),
        (
            "400",
            0o620,
            "400 is decimal and gives the mode 0620; did you mean 0400?",
        ),
        ("500", 0o764, "did you mean 0500?"),
        ("1023", 0o1777, ""),
    ] {
        let lines = format!(
            "secrets:\n- source: key\n  mode: {text}\nvolumes:\n- type: tmpfs\n  target: /t\n  tmpfs:\n    mode: {text}"
        );
        let fixture = Fixture::new(&(web(&lines) + "secrets: {key: {content: a}}"));
        warns(&fixture, warning);
        for fixture in [Fixture::new(&fixture.config()), fixture] {
            let web = fixture.wanted().unwrap().services.remove(0);
            assert_eq!(web.secrets[0].mode, mode, "{text}");
            let source = &web.spec.task.container.mounts[0].source;
            assert!(matches!(source, MountSource::Tmpfs { mode: found, .. } if *found == mode));
        }
    }
}

#[test]
fn a_tmpfs_mode_of_four_octal_digits_stays_octal() {
    let lines = "volumes: [{type: tmpfs, target: /t, tmpfs: {mode: 1777}}]";
    let mount = service(lines).spec.task.container.mounts.remove(0);
    assert!(matches!(
        mount.source,
        MountSource::Tmpfs { mode: 0o1777, .. }
    ));
    warns(
        &Fixture::new(&web(lines)),
        "Compose would read it as decimal",
    );
}

#[test]
fn further_strings_after_cmd_shell_are_arguments_of_the_shell() {
    let lines = "healthcheck: {test: [CMD-SHELL, ready, -q]}";
    let test = service(lines).spec.task.container.health.unwrap().test;
    let words = ["/bin/sh", "-c", "ready", "-q"].map(str::to_owned);
    assert_eq!(test, Some(HealthTest::Command(words.into())));
    warns(&Fixture::new(&web(lines)), "only the first string");
}

#[test]
fn host_gateway_is_left_to_the_node() {
    let hosts = service("extra_hosts: ['node:host-gateway']")
        .spec
        .task
        .container
        .hosts;
    assert_eq!(hosts, [("node".to_owned(), host::GATEWAY)]);
}

#[test]
fn a_platform_may_name_only_a_system_or_an_architecture() {
    for (text, label, on_arm) in [
        ("linux", "linux", true),
        ("amd64", "linux/amd64", false),
        ("linux/arm64/v8", "linux/arm64", true),
    ] {
        let spec = service(&format!("platform: {text}")).spec;
        assert_eq!(spec.labels[PLATFORM_LABEL], label);
        assert_eq!(spec.task.platforms[0].fits("linux", "aarch64"), on_arm);
    }
}

#[test]
fn a_network_of_compose_becomes_an_overlay() {
    for (network, warning) in [
        (
            "{driver: bridge}",
            "networks.back.driver: the network is created as an overlay",
        ),
        (
            "{driver_opts: {com.docker.network.bridge.name: br0}}",
            "bridge.name is ignored",
        ),
        (
            "{ipam: {config: [{subnet: 'fd00::/64'}]}}",
            "fd00::/64 is ignored: overlays and bridges are IPv4 only",
        ),
    ] {
        let file = |network| {
            Fixture::new(&format!(
                "{}networks: {{back: {network}}}",
                web("networks: [back]")
            ))
        };
        let spec = |network| file(network).wanted().unwrap().networks.remove(0).spec;
        assert_eq!(spec(network), spec("{}"));
        warns(&file(network), warning);
    }
}

#[test]
fn a_quoted_string_may_go_on_at_any_indentation() {
    let compose = "services:\n  web:\n    image: x\n    environment:\n      A: 'a\nb\n\tc\n\n d'\n";
    assert_eq!(environment(&Fixture::new(compose)), ["A=a b c\nd"]);
}

#[test]
fn files_may_be_utf_16() {
    let wide = |text: &str| -> Vec<u8> {
        format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect()
    };
    let fixture = Fixture::new("").file("compose.yaml", wide(&web("env_file: a.env")));
    assert_eq!(
        environment(&fixture.file("a.env", wide("A=ä\r\n"))),
        ["A=ä"]
    );
}

#[test]
fn dotenv_is_read_as_compose_does_with_a_warning() {
    let compose = Fixture::new(&web("environment: ['URL=${URL}', DB]"));
    let mut fixture = compose
        .clone()
        .file(".env", "DB=test\nDB=live\nURL=pg://${DB}\nOTHER=1\n");
    assert_eq!(environment(&fixture), ["DB=live", "URL=pg://live"]);
    warns(&fixture, "docker stack does not read: DB, URL;");
    warns(
        &fixture.clone().variable("DB", "a").variable("URL", "b"),
        "",
    );
    fixture.env_files = vec![".env".into()];
    warns(&fixture, "");
    let directory = compose.file(".env/pyvenv.cfg", "x").variable("URL", "u");
    assert_eq!(environment(&directory), ["URL=u"]);
}

#[test]
fn an_env_file_that_the_tools_read_differently_gets_a_warning() {
    for (text, expected, warning) in [
        ("A=5$\n1B=a\t#b\n", &["1B=a\t#b", "A=5$"][..], ""),
        (
            "A=two$$signs\nB=red #1\nC=\"q\"\nD=same",
            &["A=two$signs", "B=red", "C=q", "D=same"],
            "differs for A, B, C;",
        ),
        (
            "Log:Level=Debug",
            &["Log=Level=Debug"],
            "differs for Log and 1 more",
        ),
        (
            "A='it\\'s'\nB='C:\\'",
            &["A=it's", "B=C:\\"],
            "differs for A, B",
        ),
        (
            "A=1\rB=2\r",
            &["A=1", "B=2"],
            "a.env:1:1: lines end with a carriage return",
        ),
        (
            "A=1\nB=2\rC=3\n",
            &["A=1", "B=2\rC=3"],
            "a.env:2:1: a carriage return inside",
        ),
        (
            "A=\"x\"\nB=\"open",
            &["A=\"x\"", "B=\"open"],
            "a.env:2:1: Compose refuses this line",
        ),
        ("a/b=${c", &["a/b=${c"], "Compose refuses"),
    ] {
        let fixture = Fixture::new(&web("env_file: a.env")).file("a.env", text);
        assert_eq!(environment(&fixture), expected, "{text}");
        warns(&fixture, warning);
    }
    let required = Fixture::new(&web("env_file: a.env")).file("a.env", "A=${B:?set it}");
    assert!(
        required
            .wanted()
            .unwrap_err()
            .contains("variable B: set it")
    );
}

#[test]
fn an_env_file_sees_the_files_before_it() {
    let fixture = Fixture::new(&web("env_file: [a.env, b.env]")).file("a.env", "A=1");
    assert_eq!(
        environment(&fixture.file("b.env", "B=${A}2")),
        ["A=1", "B=12"]
    );
}

#[test]
fn an_empty_variable_stays_empty() {
    let fixture = Fixture::new(&web("environment: [A=, B=]")).variable("A", "outside");
    assert_eq!(environment(&fixture), ["A=", "B="]);
    warns(&fixture, "would take them from your environment: A");
}
