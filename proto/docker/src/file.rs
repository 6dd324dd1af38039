//! A secret or config in the format of Docker's API.

use data_encoding::BASE64;
use serde_json::Value;
use skep_proto::file::File;
use skep_proto::wire;

use crate::model::{self, to_json};
use crate::values::rfc3339;

/// Converts a secret or config, with the content that its entry has.
pub fn file(file: &File, entry: &wire::FileEntry) -> Value {
    to_json(&model::File {
        id: file.id.to_string(),
        version: file.version.into(),
        created: rfc3339(file.created),
        updated: rfc3339(file.updated),
        spec: model::FileSpec {
            name: file.spec.name.clone(),
            labels: file.spec.labels.clone(),
            data: entry.content.as_ref().map(|it| BASE64.encode(it)),
            templating: file.spec.template.then(|| "golang".into()),
        },
    })
}
