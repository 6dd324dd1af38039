//! Imports secrets and configs. Docker reveals a secret's content only to containers. Pure.

use data_encoding::BASE64;
use serde_json::Value;
use skep_docker::DockerFields;
use skep_proto::file::FileKind;

use super::draft::Draft;
use super::keys::{Keys, is_own_label};
use super::notes::Notes;
use super::steps;
use crate::stack::Node;

/// A secret or config of the Swarm.
pub struct File<'a> {
    /// Secret or config.
    pub kind: FileKind,
    /// Its name in the Swarm.
    pub name: &'a str,
    /// Its spec, as returned by the API.
    pub spec: &'a Value,
}

/// Returns the compose entry of a secret or config that services use.
pub fn written(file: &File<'_>, section: &'static str, keys: &Keys<'_>, notes: &mut Notes) -> Node {
    let key = keys.shared(file.name);
    let mut draft = Draft::new(section, &key, keys.stack, notes);
    if let Some(name) = file.spec["Driver"]["Name"].as_str() {
        let reason = format!("its driver {name}; it holds the content that it is created with");
        draft.lose("", &reason);
    }
    let content = text_of(file).filter(|_| keys.owns(&file.spec["Labels"]));
    let Some(content) = content else {
        draft.put(&["external"], draft.plain(true));
        if key != file.name {
            draft.put(&["name"], draft.text(file.name));
        }
        draft.notes.first(steps::create_file(file));
        return draft.finish();
    };
    draft.put(&["content"], draft.text(content));
    draft.put_text(&["template_driver"], template(file.spec));
    if !keys.follows(&key, file.name) {
        draft.put(&["name"], draft.text(file.name));
    }
    let mut labels = DockerFields::new(file.spec.clone()).table("Labels");
    labels.retain(|name, _| is_own_label(name));
    draft.put_table(&["labels"], labels);
    draft.finish()
}

/// Notes a secret or config that no service uses, since the compose file omits it.
pub fn tell_unused(file: &File<'_>, notes: &mut Notes) {
    notes.left_out(format!("{}; no service uses it", steps::create_file(file)));
}

/// Returns the template driver, if it is a template.
pub fn template(spec: &Value) -> Option<String> {
    spec["Templating"]["Name"].as_str().map(str::to_owned)
}

/// Returns a config's content if it is UTF-8; a compose file cannot hold binary content.
fn text_of(file: &File<'_>) -> Option<String> {
    if file.kind == FileKind::Secret {
        return None;
    }
    // Docker omits empty content.
    let encoded = file.spec["Data"].as_str().unwrap_or_default();
    let bytes = BASE64.decode(encoded.as_bytes()).ok()?;
    String::from_utf8(bytes).ok()
}
