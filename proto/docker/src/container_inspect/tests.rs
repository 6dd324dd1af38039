use serde_json::json;
use skep_proto::spec::ContainerSpec;
use skep_proto::wire::WireId;

use super::*;
use skep_proto::template::Template;

fn answer() -> wire::InspectContainerAnswer {
    let mut container = ContainerSpec::new("nginx:1.25");
    container.args = vec!["-g".into(), "daemon off;".into()];
    container.init = true;
    let mut spec = TaskSpec::new(container);
    spec.limits.memory = Some(64 << 20);
    let mount = |volume: &str, source: &str| wire::ContainerMount {
        volume: volume.into(),
        source: source.into(),
        target: "/rows".into(),
        read_only: volume.is_empty(),
        propagation: "rprivate".into(),
    };
    let entry = wire::ContainerEntry {
        id: "abc".into(),
        name: "web.1.abc".into(),
        state: wire::ContainerState::Running.into(),
        pid: Some(17),
        created_ms: 1000,
        started_ms: 2000,
        image: "nginx:1.25".into(),
        command: [INIT, "nginx", "-g", "daemon off;"]
            .map(String::from)
            .into(),
        health: Some(wire::ContainerHealth {
            condition: wire::HealthCondition::Healthy.into(),
            ..Default::default()
        }),
        mounts: vec![
            mount("rows", "/v/rows/_data"),
            mount("", "/srv"),
            mount("", ""),
        ],
        networks: vec![wire::ContainerNetwork {
            id: NetworkId::new(9).to_bytes(),
            name: "front".into(),
            address: "10.0.1.5".into(),
            prefix: 24,
            ..Default::default()
        }],
        ports: vec![wire::PortBinding {
            protocol: wire::Protocol::Tcp.into(),
            target: 80,
            published: 8080,
            mode: wire::PublishMode::Host.into(),
        }],
        ..Default::default()
    };
    wire::InspectContainerAnswer {
        container: Some(entry),
        spec: Some(wire::TaskSpec::from(&spec)),
        env: vec!["HOSTNAME=abc".into(), "MODE=x".into()],
        ..Default::default()
    }
}

#[test]
fn docker_template_paths_work_on_containers() {
    let shown = running(&answer()).expect("a container");
    for (template, expected) in [
        (
            "{{.State.Status}} {{.State.Running}} {{.State.Pid}}",
            "running true 17",
        ),
        ("{{.State.ExitCode}} {{.State.Health.Status}}", "0 healthy"),
        (
            "{{.State.StartedAt}} {{.State.FinishedAt}}",
            "1970-01-01T00:00:02Z 0001-01-01T00:00:00Z",
        ),
        (
            "{{range .Mounts}}{{.Type}}:{{.Destination}}:{{.RW}} {{end}}",
            "volume:/rows:true bind:/rows:false tmpfs:/rows:false ",
        ),
        ("{{(index .Mounts 0).Name}}", "rows"),
        (
            "{{.Config.Image}} {{join .Config.Env \",\"}}",
            "nginx:1.25 HOSTNAME=abc,MODE=x",
        ),
        (
            "{{join .Config.Entrypoint \" \"}} {{join .Config.Cmd \" \"}}",
            "nginx -g daemon off;",
        ),
        (
            "{{.Config.Hostname}} {{.HostConfig.Memory}}",
            "abc 67108864",
        ),
        ("{{.NetworkSettings.Networks.front.IPAddress}}", "10.0.1.5"),
        (
            "{{(index (index .NetworkSettings.Ports \"80/tcp\") 0).HostPort}}",
            "8080",
        ),
        (
            "{{json .HostConfig.Binds}}",
            "[\"rows:/rows\",\"/srv:/rows:ro\"]",
        ),
    ] {
        let made = Template::read(template).and_then(|template| template.run(&shown));
        assert_eq!(made.as_deref(), Ok(expected), "{template}");
    }
}

#[test]
fn a_container_without_an_assigned_task_is_shown() {
    let without = wire::InspectContainerAnswer {
        spec: None,
        ..answer()
    };
    let shown = running(&without).expect("a container");
    assert_eq!(
        shown["Config"]["Cmd"],
        json!(["nginx", "-g", "daemon off;"])
    );
    assert_eq!(shown["State"]["Pid"], 17);
}

#[test]
fn a_cleared_entrypoint_takes_no_word_of_the_command() {
    let mut spec = TaskSpec::new(ContainerSpec::new("app"));
    spec.container.entrypoint = vec![String::new()];
    let command = ["ls".to_owned(), "-l".to_owned()];
    assert_eq!(program(&command, Some(&spec)), (&[][..], &command[..]));
}
