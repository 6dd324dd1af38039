//! `.ci/inline-exports`, on a crate that both re-exports a foreign type and takes it as a parameter.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

#[test]
fn a_foreign_type_is_inlined_for_a_re_export_but_not_for_a_signature() {
    let own = json!({
        "external_crates": { "1": { "name": "other" } },
        "paths": { "7": { "crate_id": 1, "kind": "struct", "path": ["other", "Id"] } },
        "index": {
            "1": { "crate_id": 0, "use": { "id": 7 } },
            "2": { "crate_id": 0, "sig": { "input": { "id": 7 } } },
        },
    });
    let other = json!({
        "external_crates": {},
        "paths": { "3": { "crate_id": 0, "kind": "struct", "path": ["other", "Id"] } },
        "index": { "3": { "crate_id": 0, "name": "Id" } },
    });
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in [("own.json", own), ("other.json", other)] {
        fs::write(directory.path().join(name), content.to_string()).unwrap();
    }

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/inline-exports");
    let mut command = Command::new(script);
    let output = command.arg(directory.path().join("own.json")).output();
    let merged: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();

    let index = &merged["index"];
    let exported = index["1"]["use"]["id"].to_string();
    assert_eq!(index[&exported]["name"], "Id");
    let parameter = index["2"]["sig"]["input"]["id"].to_string();
    assert_eq!(index[&parameter], Value::Null);
    assert_eq!(merged["paths"][&parameter]["crate_id"], 1);
}
