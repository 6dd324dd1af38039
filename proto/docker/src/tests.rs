use std::collections::BTreeMap;

use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::spec::{ContainerSpec, Mode, ServiceSpec, TaskSpec};

use super::*;
use skep_proto::template::Template;
use skep_proto::wire::{self, WireId};

fn entry() -> wire::ServiceEntry {
    let mut container = ContainerSpec::new("nginx:1.25");
    container.args = vec!["-g".into(), "daemon off;".into()];
    let spec = ServiceSpec {
        mode: Mode::Replicated { replicas: 3 },
        labels: BTreeMap::from([("tier".to_owned(), "front".to_owned())]).into(),
        ..ServiceSpec::new("web", TaskSpec::new(container))
    };
    let service = wire::Service {
        id: ServiceId::new(7).to_bytes(),
        spec: Some(wire::ServiceSpec::from(&spec)),
        vips: vec![wire::NetworkAddress {
            network: NetworkId::new(9).to_bytes(),
            address: vec![10, 0, 0, 2],
        }],
        ..Default::default()
    };
    wire::ServiceEntry {
        service: Some(service),
        running: 2,
        desired: 3,
        completed: None,
        ..Default::default()
    }
}

#[test]
fn docker_template_paths_work() {
    let shown = service(&entry()).expect("a service");
    for (template, expected) in [
        ("{{.Spec.Name}}", "web"),
        ("{{.Spec.TaskTemplate.ContainerSpec.Image}}", "nginx:1.25"),
        ("{{.Spec.Mode.Replicated.Replicas}}", "3"),
        (
            "{{join .Spec.TaskTemplate.ContainerSpec.Args \" \"}}",
            "-g daemon off;",
        ),
        ("{{index .Spec.Labels \"tier\"}}", "front"),
        (
            "{{.Spec.UpdateConfig.Monitor}} {{.Spec.UpdateConfig.Order}}",
            "5000000000 stop-first",
        ),
        ("{{range .Endpoint.VirtualIPs}}{{.Addr}}{{end}}", "10.0.0.2"),
        (
            "{{.ServiceStatus.RunningTasks}}/{{.ServiceStatus.DesiredTasks}}",
            "2/3",
        ),
        ("{{.CreatedAt}}", "1970-01-01T00:00:00Z"),
    ] {
        let made = Template::read(template).and_then(|template| template.run(&shown));
        assert_eq!(made.as_deref(), Ok(expected), "{template}");
    }
}
