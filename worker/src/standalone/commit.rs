//! Stores the files and the settings of a container as an image.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use skep_builder::ApplyChanges;
use skep_image::registry::Reference;
use skep_image::{ImageConfig, Store, StoredImage, familiar};
use skep_proto::ids::TaskId;
use skep_proto::image::Digest;
use skep_proto::validate::Invalid;
use skep_proto::wire;
use skep_runtime::runtime::Container;

use super::files::RUNTIME_FILES;
use super::settings::set_variables;
use super::{Entry, Error, Shared};
use crate::containers::record::Record;

impl Shared {
    /// Creates an image, and names it on this node; the client publishes the name. Call it in the container's turn.
    ///
    /// Unless the request says otherwise, a running container is paused meanwhile, so that its files are of one moment.
    pub(super) async fn commit(
        &self,
        entry: &Entry,
        record: &Record,
        request: wire::CommitContainerRequest,
    ) -> Result<Arc<StoredImage>, Error> {
        self.check_root(entry.id, record).await?;
        let image = self.store_as_image(entry, record, &request).await?;
        let details = [
            ("comment", request.message),
            ("imageID", image.digest.to_string()),
            ("imageRef", request.name),
        ];
        self.publish_with(entry, "commit", &details);
        Ok(image)
    }

    async fn store_as_image(
        &self,
        entry: &Entry,
        record: &Record,
        request: &wire::CommitContainerRequest,
    ) -> Result<Arc<StoredImage>, Error> {
        if !request.name.is_empty() {
            Reference::check_tag(&request.name).map_err(|reason| Invalid {
                field: "IMAGE",
                reason,
            })?;
        }
        let image = record.spec.task.container.image.clone();
        let inherited = self.config.effective_config(record);
        // Not its variables, which `--change` may be there to hide.
        let origin = json!({ "Image": image.name, "Cmd": inherited.cmd });
        let config = configure(inherited, request)?;
        let (id, run) = (entry.id, entry.run());
        let group = run.as_ref().map(|run| run.group().clone());
        let is_live = run.is_some() && request.without_pause;
        let group = group.filter(|group| !is_live && !group.is_frozen());
        let base = image.digest.ok_or(Error::NoImage(image.name))?;
        let store = self.config.store.with_lease();
        let step = step(&record.history.command, request);
        let name = (!request.name.is_empty()).then(|| familiar(&request.name));
        let container = record.name.clone();
        let stored = skep_runtime::blocking::spawn(move || {
            let freeze = |frozen| group.iter().try_for_each(|it| it.set_frozen(frozen));
            let stored = freeze(true).map_err(Error::failed);
            let stored = stored
                .and_then(|()| store_image(&store, (id, origin), &base, &config, step, is_live));
            // A task does not wait for a commit: it resumes its container to stop it, and then removes its files.
            let was_stopped = |run: Container| {
                if is_live {
                    run.ended().is_some()
                } else {
                    !run.group().is_frozen()
                }
            };
            let is_disturbed = !id.is_standalone()
                && (run.is_some_and(was_stopped)
                    || store.used_by(&id.to_string()).is_none()
                    || !store.was_mounted(id));
            let thawed = freeze(false).map_err(Error::failed);
            let image = stored.and_then(|image| thawed.map(|()| image))?;
            if is_disturbed {
                return Err(Error::Conflict(format!(
                    "container {container} was stopped or removed during the commit"
                )));
            }
            if let Some(name) = name {
                let named = store.set_local_name(&name, image.digest);
                named.map_err(Error::failed)?;
            }
            Ok::<_, Error>(image)
        });
        stored.await.map_err(Error::failed)?
    }
}

/// Applies the configuration and then the instructions of a request.
fn configure(
    mut config: ImageConfig,
    request: &wire::CommitContainerRequest,
) -> Result<ImageConfig, Invalid> {
    if !request.config.is_empty() {
        let given = serde_json::from_str::<ImageConfig>(&request.config);
        let given = given.map_err(|error| Invalid {
            field: "config",
            reason: error.to_string(),
        })?;
        if !given.entrypoint.is_empty() || !given.cmd.is_empty() {
            config.cmd = given.cmd;
        }
        if !given.entrypoint.is_empty() {
            config.entrypoint = given.entrypoint;
        }
        set_variables(&mut config.env, &given.env);
        config.labels.extend(given.labels);
        config.exposed_ports.extend(given.exposed_ports);
        config.volumes.extend(given.volumes);
        config.healthcheck = given.healthcheck.or(config.healthcheck);
        for (field, text) in [
            (&mut config.user, given.user),
            (&mut config.working_dir, given.working_dir),
            (&mut config.stop_signal, given.stop_signal),
        ] {
            if !text.is_empty() {
                *field = text;
            }
        }
    }
    let changed = config.apply_changes(&request.changes);
    changed.map_err(|reason| Invalid {
        field: "--change",
        reason,
    })?;
    Ok(config)
}

/// Returns the entry for the image's history.
fn step(command: &[String], request: &wire::CommitContainerRequest) -> Map<String, Value> {
    let fields = [
        ("created", jiff::Timestamp::now().to_string()),
        ("created_by", command.join(" ")),
        ("author", request.author.clone()),
        ("comment", request.message.clone()),
    ];
    let set = fields.into_iter().filter(|(_, text)| !text.is_empty());
    set.map(|(key, text)| (key.to_owned(), text.into()))
        .collect()
}

/// Changes the document of the base image, which has `layers` layers, into that of the new one.
fn describe(
    document: &mut Map<String, Value>,
    layers: usize,
    config: &ImageConfig,
    step: Map<String, Value>,
) {
    let mut settings = json!(config);
    // The settings that only builds use.
    for key in ["OnBuild", "Shell"] {
        if let Some(value) = document.get("config").and_then(|it| it.get(key)) {
            settings[key] = value.clone();
        }
    }
    document.insert("config".to_owned(), settings);
    for key in ["created", "author", "comment"] {
        match step.get(key) {
            Some(value) => document.insert(key.to_owned(), value.clone()),
            None => document.remove(key),
        };
    }
    let mut history = match document.remove("history") {
        Some(Value::Array(steps)) => steps,
        _ => Vec::new(),
    };
    // Each layer needs its entry, or the new one would describe the wrong layer.
    let described = history
        .iter()
        .filter(|it| it["empty_layer"] != true)
        .count();
    history.extend((described..layers).map(|_| json!({})));
    history.push(step.into());
    document.insert("history".to_owned(), history.into());
}

/// `origin` describes the container itself, which goes on writing if `is_live` is set. Blocks.
fn store_image(
    store: &Store,
    (id, origin): (TaskId, Value),
    base: &Digest,
    config: &ImageConfig,
    step: Map<String, Value>,
    is_live: bool,
) -> Result<Arc<StoredImage>, Error> {
    let (mut document, mut layers) = store.open_image(base).map_err(Error::failed)?;
    describe(&mut document, layers.len(), config, step);
    document.insert("parent".to_owned(), base.to_string().into());
    document.insert("container".to_owned(), id.to_string().into());
    document.insert("container_config".to_owned(), origin);
    let rootfs = store.prepare_rootfs(id, base).map_err(Error::failed)?;
    let omit = RUNTIME_FILES.iter().filter(|it| **it != "/etc");
    let omit: Vec<PathBuf> = omit.map(PathBuf::from).collect();
    let layer = if is_live {
        store.commit_live_upper(&rootfs.upper, &omit)
    } else {
        store.commit_upper(&rootfs.upper, &omit)
    };
    layers.push(layer.map_err(Error::failed)?);
    store.create_image(document, &layers).map_err(Error::failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_count_after_the_given_configuration() {
        let inherited =
            json!({ "Entrypoint": ["/init"], "Cmd": ["serve"], "Env": ["A=1"], "User": "app" });
        let inherited: ImageConfig = serde_json::from_value(inherited).unwrap();
        let mut request = wire::CommitContainerRequest {
            config: json!({ "Cmd": ["check"], "Env": ["B=2"], "User": "", "WorkingDir": "/a" })
                .to_string(),
            changes: vec!["WORKDIR b".into()],
            ..Default::default()
        };
        let expected = json!({
            "Entrypoint": ["/init"], "Cmd": ["check"], "Env": ["A=1", "B=2"], "User": "app", "WorkingDir": "/a/b",
        });
        assert_eq!(
            json!(configure(inherited.clone(), &request).unwrap()),
            expected
        );
        request.changes = vec!["RUN true".into()];
        assert_eq!(
            configure(inherited, &request).unwrap_err().field,
            "--change"
        );
    }

    #[test]
    fn the_new_step_belongs_to_the_new_layer() {
        let base = json!({ "author": "base", "config": { "Shell": ["bash"], "User": "old" }, "history": [{ "empty_layer": true }] });
        let mut document = base.as_object().unwrap().clone();
        let step = json!({ "comment": "fix" }).as_object().unwrap().clone();
        describe(&mut document, 1, &ImageConfig::default(), step);
        let history = json!([{ "empty_layer": true }, {}, { "comment": "fix" }]);
        let expected =
            json!({ "comment": "fix", "config": { "Shell": ["bash"] }, "history": history });
        assert_eq!(Value::Object(document), expected);
    }
}
