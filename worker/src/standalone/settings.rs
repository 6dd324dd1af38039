//! The settings of a container together with those that it has from its image.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skep_image::{ImageConfig, ImageHealth, StoredImage};
use skep_proto::spec::profiles;
use skep_proto::spec::{HealthCheck, HealthTest, MountSource, Protocol};
use skep_proto::standalone::{CGROUPNS_LABEL, StandaloneSpec};

use super::Config;
use crate::containers::record::Record;

impl Config {
    fn image_of(&self, record: &Record) -> Option<Arc<StoredImage>> {
        self.store.image(&record.spec.task.container.image.digest?)
    }

    /// Returns the labels of a container and of its image.
    pub(crate) fn labels(&self, record: &Record) -> BTreeMap<String, String> {
        let inherited = self.image_of(record).map(|it| it.config.labels.clone());
        let mut labels = inherited.unwrap_or_default();
        labels.extend(record.spec.task.container.labels.clone());
        // It is shown as a setting. Tools copy labels to a new container, also those of the image.
        labels.remove(CGROUPNS_LABEL);
        labels.retain(|key, _| !profiles::LABELS.contains(&key.as_str()));
        labels
    }

    /// Returns the configuration of an image that would run like this container.
    pub(crate) fn effective_config(&self, record: &Record) -> ImageConfig {
        let inherited = self.image_of(record).map(|it| it.config.clone());
        merge(inherited.unwrap_or_default(), &record.spec)
    }
}

/// Sets variables; a name without a value unsets one.
pub(super) fn set_variables(all: &mut Vec<String>, entries: &[String]) {
    for entry in entries {
        let name = entry.split('=').next();
        all.retain(|known| known.split('=').next() != name);
        all.extend(entry.contains('=').then(|| entry.clone()));
    }
}

fn merge(mut config: ImageConfig, spec: &StandaloneSpec) -> ImageConfig {
    let container = &spec.task.container;
    if !container.entrypoint.is_empty() {
        (config.entrypoint, config.cmd) = (container.entrypoint.clone(), Vec::new());
    }
    if config.entrypoint == [""] {
        config.entrypoint.clear();
    }
    if !container.args.is_empty() {
        config.cmd.clone_from(&container.args);
    }
    set_variables(&mut config.env, &container.env);
    config.labels.extend(container.labels.clone());
    config
        .labels
        .retain(|key, _| !profiles::LABELS.contains(&key.as_str()));
    config.user = container.user.clone().unwrap_or(config.user);
    config.working_dir = container.workdir.clone().unwrap_or(config.working_dir);
    if let Some(signal) = container.stop_signal {
        config.stop_signal = signal.to_string();
    }
    for port in &spec.options.exposed {
        config.exposed_ports.insert(port.clone(), json!({}));
    }
    for port in &spec.options.ports {
        let protocol = match port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        let name = format!("{}/{protocol}", port.target);
        config.exposed_ports.insert(name, json!({}));
    }
    for mount in &container.mounts {
        if matches!(&mount.source, MountSource::Volume(volume) if volume.name.is_none()) {
            config.volumes.insert(mount.target.clone(), json!({}));
        }
    }
    if let Some(own) = &container.health {
        override_health(config.healthcheck.get_or_insert_default(), own);
    }
    config
}

fn override_health(health: &mut ImageHealth, own: &HealthCheck) {
    match &own.test {
        Some(HealthTest::None) => health.test = vec!["NONE".to_owned()],
        Some(HealthTest::Command(words)) => {
            health.test = [&["CMD".to_owned()], &words[..]].concat()
        }
        Some(HealthTest::Shell(line)) => health.test = vec!["CMD-SHELL".to_owned(), line.clone()],
        None => {}
    }
    let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
    for (field, time) in [
        (&mut health.interval, own.interval),
        (&mut health.timeout, own.timeout),
        (&mut health.start_period, own.start_period),
        (&mut health.start_interval, own.start_interval),
    ] {
        *field = time.map_or(*field, nanos);
    }
    health.retries = own.retries.map_or(health.retries, i64::from);
}

#[cfg(test)]
mod tests {
    use skep_proto::mount::short;
    use skep_proto::spec::{ContainerSpec, TaskSpec};

    use super::*;

    fn merged(change: impl FnOnce(&mut ContainerSpec)) -> serde_json::Value {
        let image = json!({
            "Entrypoint": ["/init"], "Cmd": ["serve"], "Env": ["A=1", "B=2", "C=3"], "User": "app",
            "Healthcheck": { "Test": ["CMD", "check"], "Retries": 5 },
        });
        let mut container = ContainerSpec::new("app");
        change(&mut container);
        let spec = StandaloneSpec {
            task: TaskSpec::new(container),
            options: Default::default(),
        };
        json!(merge(serde_json::from_value(image).unwrap(), &spec))
    }

    #[test]
    fn a_container_overrides_only_what_it_sets() {
        let config = merged(|it| {
            it.args = vec!["migrate".into()];
            it.env = vec!["B".into(), "A=own".into()];
            it.mounts = vec![short("/cache").unwrap(), short("data:/data").unwrap()];
            it.health = Some(HealthCheck {
                interval: Some(Duration::from_secs(1)),
                ..HealthCheck::default()
            });
        });
        for (pointer, expected) in [
            ("/Entrypoint", json!(["/init"])),
            ("/Cmd", json!(["migrate"])),
            ("/Env", json!(["C=3", "A=own"])),
            ("/User", json!("app")),
            ("/Volumes", json!({ "/cache": {} })),
            ("/Healthcheck/Test", json!(["CMD", "check"])),
            ("/Healthcheck/Retries", json!(5)),
            ("/Healthcheck/Interval", json!(1_000_000_000)),
        ] {
            assert_eq!(config.pointer(pointer), Some(&expected), "{pointer}");
        }
    }

    #[test]
    fn exposed_ports_are_added_to_those_of_the_image() {
        let image = json!({ "ExposedPorts": { "80/tcp": {} } });
        let mut spec = StandaloneSpec {
            task: TaskSpec::new(ContainerSpec::new("app")),
            options: Default::default(),
        };
        spec.options.exposed = vec!["53/udp".into()];
        let config = merge(serde_json::from_value(image).unwrap(), &spec);
        let ports = Vec::from_iter(config.exposed_ports.into_keys());
        assert_eq!(ports, ["53/udp", "80/tcp"]);
    }

    #[test]
    fn an_own_entrypoint_drops_the_command_of_the_image() {
        let config = merged(|it| it.entrypoint = vec!["sh".into()]);
        assert_eq!(
            (&config["Entrypoint"], config.get("Cmd")),
            (&json!(["sh"]), None)
        );
        let config =
            merged(|it| (it.entrypoint, it.args) = (vec![String::new()], vec!["ls".into()]));
        assert_eq!(
            (config.get("Entrypoint"), &config["Cmd"]),
            (None, &json!(["ls"]))
        );
    }
}
