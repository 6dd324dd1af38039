//! Imports secrets and configs. Docker reveals a secret's content only to containers. Pure.

use data_encoding::BASE64;
use serde_json::Value;
use skep_docker::model::FileSpec;
use skep_proto::file::FileKind;

use super::draft::Draft;
use super::keys::Keys;
use super::notes::Notes;
use super::steps;
use crate::stack::Node;

/// A secret or config of the Swarm.
pub struct File {
    /// Secret or config.
    pub kind: FileKind,
    /// Its spec.
    pub spec: FileSpec,
    /// The plugin that provides its content.
    driver: Option<String>,
}

impl File {
    /// Reads a spec as the API returns it.
    pub fn read(kind: FileKind, spec: &Value) -> Self {
        let driver = spec["Driver"]["Name"].as_str().map(str::to_owned);
        let (spec, _) = super::read(spec);
        Self { kind, spec, driver }
    }
}

/// Returns the compose entry of a secret or config that services use.
pub fn written(file: File, section: &'static str, keys: &Keys<'_>, notes: &mut Notes) -> Node {
    let name = &file.spec.name;
    let key = keys.shared(name);
    let mut draft = Draft::new(section, &key, keys.stack, notes);
    if let Some(name) = &file.driver {
        let reason = format!("its driver {name}; it holds the content that it is created with");
        draft.lose("", &reason);
    }
    let Some(content) = text_of(&file).filter(|_| keys.owns(&file.spec.labels)) else {
        draft.put(&["external"], draft.plain(true));
        draft.put_text(&["name"], (key != *name).then(|| name.clone()));
        draft.notes.first(steps::create_file(file.kind, &file.spec));
        return draft.finish();
    };
    draft.put(&["content"], draft.text(content));
    draft.put_text(&["template_driver"], file.spec.templating.map(|it| it.name));
    draft.put_text(&["name"], (!keys.follows(&key, name)).then(|| name.clone()));
    draft.put_labels(&["labels"], file.spec.labels);
    draft.finish()
}

/// Notes a secret or config that no service uses, since the compose file omits it.
pub fn tell_unused(file: &File, notes: &mut Notes) {
    notes.left_out(format!(
        "{}; no service uses it",
        steps::create_file(file.kind, &file.spec)
    ));
}

/// Returns a config's content if it is UTF-8; a compose file cannot hold binary content.
fn text_of(file: &File) -> Option<String> {
    if file.kind == FileKind::Secret {
        return None;
    }
    // Docker omits empty content.
    let encoded = file.spec.data.as_deref().unwrap_or_default();
    let bytes = BASE64.decode(encoded.as_bytes()).ok()?;
    String::from_utf8(bytes).ok()
}
