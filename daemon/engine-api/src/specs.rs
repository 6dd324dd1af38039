//! Service and task specs as the API shows them.

use serde_json::Value;
use skep_docker::{Defaults, omit_empty};
use skep_proto::file::FileKind;
use skep_proto::spec::{ServiceSpec, TaskSpec};

use crate::access::Access;
use crate::discovery::restrict;

/// Converts a service spec.
pub fn service(spec: &ServiceSpec, access: Access, defaults: Defaults) -> Value {
    let mut shown = skep_docker::service_spec(spec);
    let (labels, template) = (shown["Labels"].take(), shown["TaskTemplate"].take());
    omit_empty(&mut shown);
    shown["Labels"] = labels;
    shown["TaskTemplate"] = task(template, access);
    restrict(access, "ServiceSpec", &mut shown);
    // An echo can be any field.
    if access == Access::Full {
        skep_docker::as_written(spec, &mut shown, defaults);
    }
    if defaults == Defaults::Inserted && access == Access::Full {
        for (parent, key) in [
            ("/TaskTemplate", "Placement"),
            ("/TaskTemplate/ContainerSpec", "DNSConfig"),
        ] {
            if let Some(Value::Object(fields)) = shown.pointer_mut(parent) {
                fields.entry(key).or_insert(serde_json::Map::new().into());
            }
        }
    }
    shown
}

/// Converts the spec of a task, in the form that a client gave the template of the service spec `written`.
pub fn task_as_written(spec: TaskSpec, written: &ServiceSpec) -> Value {
    let whole = ServiceSpec {
        task: spec,
        ..written.clone()
    };
    service(&whole, Access::Full, Defaults::Omitted)["TaskTemplate"].take()
}

/// Adapts the result of [`skep_docker::task_spec`].
pub fn task(mut template: Value, access: Access) -> Value {
    let container = &mut template["ContainerSpec"];
    for (kind, list, name) in [
        (FileKind::Secret, "Secrets", "SecretName"),
        (FileKind::Config, "Configs", "ConfigName"),
    ] {
        // Clients write the default target as the bare name, and compare it with what they read.
        for used in container[list].as_array_mut().into_iter().flatten() {
            if used["File"]["Name"] == kind.target(used[name].as_str().unwrap_or_default()) {
                used["File"]["Name"] = used[name].clone();
            }
        }
    }
    if container["Privileges"]["Seccomp"]["Mode"] == "default" {
        container["Privileges"]["Seccomp"] = Value::Null;
    }
    container["Isolation"] = "default".into();
    restrict(access, "TaskTemplate", &mut template);
    omit_empty(&mut template);
    template
}
