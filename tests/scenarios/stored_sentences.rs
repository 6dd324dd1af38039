//! Releases have stored these sentences in tasks, services and nodes, and code recognises them. They are a stored format:
//! after a change of wording, a rollout that is under way during an upgrade would lose its condition.

use std::fs;
use std::path::Path;

use skep_proto::node::PACED_SUFFIX;
use skep_proto::service::AUTO_ROLLBACK_AUTHOR;
use skep_proto::task::{OUT_OF_MEMORY, PAUSED};

#[test]
fn public_sentences_keep_their_wording() {
    assert_eq!(OUT_OF_MEMORY, "killed: it reached its memory limit");
    assert_eq!(PAUSED, "its container is paused");
    assert_eq!(AUTO_ROLLBACK_AUTHOR, "skep");
    assert_eq!(
        PACED_SUFFIX,
        "more than half of the workers fell silent at once: their tasks are replaced one node at a time, as it is more \
         likely the managers' network"
    );
}

/// Whether a file at or below `path` has a string constant with this value. The compiler reports one that is unused.
fn has_constant(path: &Path, value: &str) -> bool {
    if let Ok(mut entries) = path.read_dir() {
        return entries.any(|entry| has_constant(&entry.expect("an entry").path(), value));
    }
    let source = fs::read_to_string(path).expect("a source file");
    let mut values = source.split(": &str =").skip(1);
    values.any(|rest| rest.trim_start().starts_with(&format!("{value:?};")))
}

#[test]
fn private_sentences_keep_their_wording() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (directory, sentence) in [
        // In the reason of a revision: its update goes on only after a request has succeeded.
        (
            "manager/src",
            "its version has exceeded the error rate, so the update waits for a request that succeeds",
        ),
        // In the message of an update: why it is paused, and what it waits for.
        ("manager/src", "accepts no connection on port"),
        ("manager/src", "waiting for the image"),
        // The reason of a revision that Docker's clients see as a rollback.
        ("daemon/engine-api/src", "rollback by a Docker client"),
    ] {
        assert!(
            has_constant(&root.join(directory), sentence),
            "{directory} must keep recognising {sentence:?}"
        );
    }
}
