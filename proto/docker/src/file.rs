//! A secret or config in the format of Docker's API.

use data_encoding::BASE64;
use serde_json::{Value, json};
use skep_proto::file::File;
use skep_proto::wire::v1;

use super::values::time;

/// Converts a secret or config, with the content that its entry has.
pub fn file(file: &File, entry: &v1::FileEntry) -> Value {
    let mut spec = json!({ "Name": file.spec.name, "Labels": file.spec.labels });
    if let Some(fields) = spec.as_object_mut() {
        let content = entry.content.as_ref();
        fields.extend(content.map(|it| ("Data".to_owned(), BASE64.encode(it).into())));
        let template = file.spec.template.then(|| json!({ "Name": "golang" }));
        fields.extend(template.map(|it| ("Templating".to_owned(), it)));
    }
    json!({
        "ID": file.id.to_string(),
        "Version": { "Index": file.version },
        "CreatedAt": time(file.created),
        "UpdatedAt": time(file.updated),
        "Spec": spec,
    })
}
