//! Projects of several files: each must be read as the single file beside it. Also what chooses files and the name.

use super::fixture::{Fixture, web};

fn assert_reads_as(fixture: &Fixture, plain: &str) {
    assert_eq!(fixture.config(), Fixture::new(plain).config());
}

/// Keys of the service `a`, its keys in a later file, and what comes of both.
const LATER: &[[&str; 3]] = &[
    ["profiles: []", "", ""],
    ["networks: []", "", ""],
    ["profiles: [dev]", "profiles: !override []", ""],
    ["networks: [n, default]", "networks: {n: !reset null}", ""],
    ["networks: [n]", "networks: {n: !reset null}", ""],
    [
        "depends_on: [b]",
        "depends_on: {b: !reset null}",
        "depends_on: {}",
    ],
    [
        "environment: {SET: a, B: b}",
        "environment: {SET: !reset null}",
        "environment: {B: b}",
    ],
    [
        "labels: [a=1, b=2]",
        "labels: {a: !reset null}",
        "labels: {b: 2}",
    ],
    [
        "extra_hosts: {x: 10.0.0.1, y: 10.0.0.3}",
        "extra_hosts: {x: !override 10.0.0.2, y: !reset null}",
        "extra_hosts: {x: 10.0.0.2}",
    ],
    ["dns: [1.1.1.1]", "dns: [!reset 9.9.9.9]", "dns: [1.1.1.1]"],
    ["user: a", "user: !reset '${UNSET:?}'", ""],
    [
        "depends_on: {b: {condition: service_healthy}}",
        "depends_on: {b: {required: false}}",
        "depends_on: {b: {condition: service_healthy, required: false}}",
    ],
    [
        "depends_on: {off: {required: False}}",
        "depends_on: {off: {condition: service_healthy}}",
        "depends_on: {}",
    ],
    ["post_start: [{command: x}]", "post_start: !reset []", ""],
    [
        "pre_stop: [{command: x}]",
        "pre_stop: [{command: [x]}, {command: y z}]",
        "pre_stop: [{command: x}, {command: [y, z]}]",
    ],
    [
        "deploy: {placement: {preferences: [{spread: node.labels.a}]}}",
        "deploy: {placement: {preferences: [{spread: node.labels.a}]}}",
        "deploy: {placement: {preferences: [{spread: node.labels.a}]}}",
    ],
    ["<<: {user: a}, <<: {user: b}", "", "user: b"],
    [
        "env_file: [{path: absent, required: False}]",
        "",
        "environment: {}",
    ],
    [
        "env_file: a.env",
        "environment: {HOST: db}",
        "environment: {HOST: db, URL: //db/, LOST: x}",
    ],
    [
        "env_file: a.env",
        "environment: [LOST]",
        "environment: {URL: ///}",
    ],
    [
        "label_file: a.env",
        "labels: {LOST: y}",
        "labels: {URL: ///, LOST: y}",
    ],
];

#[test]
fn a_later_file_changes_single_entries() {
    let file = |keys: &str| {
        format!(
            "services: {{a: {{image: x, {keys}}}, b: {{image: x}}, off: {{image: x, profiles: [p]}}}}\nnetworks: {{n: }}"
        )
    };
    for [first, later, both] in LATER {
        let fixture = Fixture::new(&file(first))
            .over("later.yaml", &format!("services: {{a: {{{later}}}}}"))
            .file("a.env", "URL=//${HOST:-}/\nLOST=x")
            .variable("SET", "outside");
        assert_reads_as(&fixture, &file(both));
    }
}

#[test]
fn an_override_may_be_empty() {
    for later in ["", "# Nothing yet.\n", "services:", "services: {web: }"] {
        assert_reads_as(&Fixture::new(&web("")).over("later.yaml", later), &web(""));
    }

    let misspelled = Fixture::new(&web("")).over("later.yaml", "services: {wep: }");
    assert!(misspelled.wanted().unwrap_err().contains("services.wep"));
}

#[test]
fn a_tag_is_not_inherited() {
    let later = "services: {a: {image: x, dns: !override [1.1.1.1]}, web: {extends: a}}";
    assert_reads_as(
        &Fixture::new(&web("dns: [9.9.9.9]")).over("later.yaml", later),
        "services: {a: {image: x, dns: [1.1.1.1]}, web: {image: x, dns: [9.9.9.9, 1.1.1.1]}}",
    );
}

#[test]
fn an_included_service_can_be_changed_and_extended() {
    let fixture = Fixture::new(
        "include: [db.yaml]\nservices: {db: {user: !reset null}, copy: {extends: db}}",
    )
    .file(
        "db.yaml",
        "name: inner\nservices: {db: {image: x, user: u}}",
    )
    .over("later.yaml", "services: {db: {hostname: h}}");
    assert_reads_as(
        &fixture,
        "services: {db: {image: x, hostname: h}, copy: {image: x}}",
    );
}

#[test]
fn a_file_that_is_included_twice_counts_once() {
    let shared =
        "services: {db: {image: x, deploy: {placement: {constraints: [node.role==worker]}}}}";
    let fixture = Fixture::new("include: [one.yaml, db.yaml]")
        .file("one.yaml", "include: [db.yaml]")
        .file("db.yaml", shared);
    assert_reads_as(&fixture, shared);
    assert_eq!(fixture.warnings(), "");
}

#[test]
fn an_included_project_has_its_own_variables() {
    let part = |name: &str| {
        format!(
            "services: {{{name}: {{image: x, environment: [WORD], secrets: [{name}]}}}}\nsecrets: {{{name}: {{environment: WORD}}}}"
        )
    };
    let desired = Fixture::new("include: [a/c.yaml, {path: b.yaml, env_file: b.env}]")
        .file("a/c.yaml", part("a"))
        .file("a/.env", "WORD=one")
        .file("b.yaml", part("b"))
        .file("b.env", "WORD=two")
        .wanted()
        .unwrap();

    for (index, word) in ["one", "two"].into_iter().enumerate() {
        let container = &desired.services[index].spec.task.container;
        assert_eq!(container.env, [format!("WORD={word}")]);
        assert_eq!(desired.secrets[index].content, Some(word.into()));
    }
}

#[test]
fn variables_choose_files_unless_flags_do() {
    let mut fixture = Fixture::new(&web("user: $WHO"))
        .file("live.yaml", "services: {web: {hostname: live}}")
        .file(".env", "COMPOSE_FILE=compose.yaml:live.yaml\nWHO=default")
        .file("live.env", "WHO=live");
    assert_reads_as(&fixture, &web("user: default"));

    fixture.named.clear();
    assert_reads_as(&fixture, &web("user: default\nhostname: live"));
    assert_reads_as(
        &fixture.clone().variable("COMPOSE_DISABLE_ENV_FILE", "1"),
        &web("user: ''"),
    );

    let mut fixture = fixture.variable("COMPOSE_ENV_FILES", "live.env");
    assert_reads_as(&fixture, &web("user: live"));
    fixture.env_files.push(".env".into());
    assert_reads_as(&fixture, &web("user: default\nhostname: live"));
}

#[test]
fn the_profile_flag_replaces_the_variable() {
    let fixture =
        Fixture::new("services: {a: {image: x, profiles: [a]}, b: {image: x, profiles: [b]}}");
    assert_reads_as(
        &fixture.variable("COMPOSE_PROFILES", "a").profile("b"),
        "services: {b: {image: x}}",
    );
}

#[test]
fn the_project_name_is_the_stack_s_name() {
    // The argument, the exported variable, that in .env, and the key; then the name, the variable, and it with a default.
    for (given, expected) in [
        (["", "", "", ""], ["", "project", "default"]),
        (["arg", "", "", ""], ["arg", "arg", "default"]),
        (
            ["", "", "", "My-${UNSET:-App}"],
            ["my-app", "my-app", "my-app"],
        ),
        (["", "", "dot", "key"], ["dot", "dot", "dot"]),
        (["", "shell", "dot", "key"], ["shell", "shell", "shell"]),
        (["arg", "", "arg", "key"], ["arg", "arg", "arg"]),
        (["arg", "shell", "", ""], ["arg", "shell", "shell"]),
    ] {
        let [argument, exported, dotenv, key] = given;
        let lines = "command: ['${COMPOSE_PROJECT_NAME}', '${COMPOSE_PROJECT_NAME:-default}']";
        let mut fixture = Fixture::new(&format!("{}name: '{key}'", web(lines)))
            .file(".env", format!("COMPOSE_PROJECT_NAME={dotenv}"));
        if !exported.is_empty() {
            fixture = fixture.variable("COMPOSE_PROJECT_NAME", exported);
        }
        fixture.stack = Some(argument.to_owned()).filter(|name| !name.is_empty());

        let mut found = vec![fixture.project().unwrap().name.unwrap_or_default()];
        found.extend(
            fixture
                .wanted()
                .unwrap()
                .services
                .remove(0)
                .spec
                .task
                .container
                .args,
        );
        assert_eq!(found, expected, "{given:?}");
    }
}

#[test]
fn a_project_name_that_contradicts_the_stack_is_refused_only_where_it_is_used() {
    let load = |path: &str| {
        let mut fixture = Fixture::new(&web(&format!("volumes: ['{path}:/data']")))
            .file(".env", "COMPOSE_PROJECT_NAME=shop");
        fixture.stack = Some("staging".to_owned());
        fixture.project().map(drop)
    };

    let error = load("/srv/${COMPOSE_PROJECT_NAME}")
        .unwrap_err()
        .to_string();
    assert!(error.contains(r#"export it to keep "shop""#), "{error}");
    load("/srv/data").unwrap();
}

#[test]
fn a_key_that_changes_what_runs_is_refused_with_the_edit() {
    for (lines, edit) in [
        (
            "volumes_from: [db]",
            "4:5: services.web.volumes_from is not supported: remove it, and list",
        ),
        (
            "pre_start: [{command: x}]",
            "service_completed_successfully",
        ),
        (
            "network_mode: service:vpn",
            "network_mode: a task cannot join the namespace of vpn",
        ),
        ("pid: container:db", "remove the key"),
        ("runtime: nvidia", "remove it"),
        (
            "deploy: {resources: {reservations: {devices: [{capabilities: [gpu]}]}}}",
            "under devices",
        ),
    ] {
        let error = Fixture::new(&web(lines)).wanted().unwrap_err();
        assert!(error.contains(edit), "{error}");

        let disabled = web(&format!("{lines}\nprofiles: [p]")) + "  other: {image: x}";
        Fixture::new(&disabled).wanted().unwrap();
    }

    let defaults = web("volumes_from: []\nruntime: runc\nuse_api_socket: False\npost_start:");
    assert_reads_as(&Fixture::new(&defaults), &web(""));
}

#[test]
fn an_error_names_an_invisible_cause() {
    for (lines, cause) in [
        (
            "user: a\n\u{a0}\u{a0}hostname: b",
            "5:5: invalid YAML: this is a no-break space",
        ),
        (
            "user:\u{a0}a\nhostname: b",
            "4:10: invalid YAML: this is a no-break space",
        ),
        ("user\u{a0}: a", "\"user<U+00A0>\""),
        ("deploy:\n  replicas:\u{a0}2", "U+00A0 is a no-break space"),
    ] {
        let error = Fixture::new(&web(lines)).wanted().unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    Fixture::new(&web("labels: {a: b\u{a0}c}"))
        .wanted()
        .unwrap();

    let latin = Fixture::new(&web("env_file: a.env")).file("a.env", b"A=1\nB=caf\xe9\n");
    let error = latin.project().unwrap_err();
    assert!(
        error.contains("a.env:2:6: the file is not UTF-8"),
        "{error}"
    );
}

#[test]
fn braces_of_an_application_are_refused_with_their_escape() {
    let check = |value: &str| {
        let fixture = Fixture::new(&web(&format!("environment: {{A: '{value}'}}")));
        fixture.wanted().unwrap().validate_as_new()
    };

    let error = check("a/{{ .Device }}").unwrap_err().to_string();
    assert!(
        error.contains(r#"write {{"{{"}} in place of {{"#),
        "{error}"
    );
    check(r#"a/{{"{{"}} .Device }}"#).unwrap();
}

#[test]
fn what_docker_would_read_otherwise_is_named() {
    let values =
        "environment: {MASK: 022, PHP: 8.10, ON: True, A: '022', B: 8.1, C: 10, D: true, E: nan}";
    let warnings = Fixture::new(&web(values)).warnings();
    let named =
        ["MASK", "PHP", "ON"].map(|name| warnings.contains(&format!("{name} is passed on")));
    assert_eq!(
        (named, warnings.matches("is passed on").count()),
        ([true; 3], 3),
        "{warnings}"
    );

    let mut two_files = Fixture::new(&web("")).file("docker-compose.yml", web("user: other"));
    two_files.named.clear();
    assert!(two_files.warnings().contains("docker-compose.yml is not"));

    let foreign = Fixture::new(&web("")).file(".env", "source other.sh");
    assert!(
        foreign
            .wanted()
            .unwrap_err()
            .contains("--env-file /dev/null")
    );

    let remote = Fixture::new(&format!("{}include: ['oci://localhost/app']", web("")));
    assert!(remote.wanted().unwrap_err().contains("a remote project"));
}
