//! The schema keeps everything that the last release has, and gates every new field that managers store.

#![expect(
    clippy::unwrap_used,
    reason = "a test ends where it cannot read its files"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor};
use skep_proto::level::{KNOWN, MINIMUM};

/// The schema of the last release.
const RELEASED: &str = "../tests/fixtures/00bbb07a/schema";
/// Everything in the Raft log, in snapshots and in backups is inside one of these messages.
const STORED: [&str; 7] = [
    "skep.v1.Record",
    "skep.store.Record",
    "skep.consensus.BackupHeader",
    "skep.consensus.EntryBytes",
    "skep.consensus.MaybeLogId",
    "skep.consensus.MetaBytes",
    "skep.consensus.TipBytes",
];
/// The calls, with their messages, that the last release never makes to a node of its own level.
const UNCALLED: [&str; 2] = [".ListLocalImages", ".MoveTask"];
/// Is followed by the feature level from which a field is written.
const GATE: &str = "Gate: level ";

fn here(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn compile(directory: &Path) -> DescriptorPool {
    let files = std::fs::read_dir(directory)
        .unwrap()
        .map(|it| it.unwrap().path());
    let mut compiler = protox::Compiler::new([directory]).unwrap();
    compiler
        .include_source_info(true)
        .open_files(files)
        .unwrap();
    compiler.descriptor_pool()
}

/// A line for each field, enum value and RPC, with all that a client depends on. Fields that `newest` reserves are left out.
fn interface(pool: &DescriptorPool, newest: &DescriptorPool) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for message in pool.all_messages() {
        let later = newest.get_message_by_name(message.full_name());
        let reserved = Vec::from_iter(later.iter().flat_map(|later| later.reserved_ranges()));
        let fields = message
            .fields()
            .filter(|field| !reserved.iter().any(|range| range.contains(&field.number())));
        lines.extend(fields.map(|it| {
            let kind = match it.kind() {
                Kind::Message(message) => message.full_name().to_owned(),
                Kind::Enum(values) => values.full_name().to_owned(),
                scalar => format!("{scalar:?}"),
            };
            format!(
                "{} = {}: {:?} {kind}",
                it.full_name(),
                it.number(),
                it.cardinality()
            )
        }));
    }
    for values in pool.all_enums() {
        lines.extend(
            values
                .values()
                .map(|it| format!("{} = {}", it.full_name(), it.number())),
        );
    }
    for service in pool.services() {
        lines.extend(service.methods().map(|it| {
            let streams = (it.is_client_streaming(), it.is_server_streaming());
            format!(
                "{}({}) {} {streams:?}",
                it.full_name(),
                it.input().full_name(),
                it.output().full_name()
            )
        }));
    }
    lines
}

/// Stored fields and enum values that `old` lacks, each with its file and name. What is inside a new field is
/// behind that field's gate.
fn new_stored(old: &DescriptorPool, new: &DescriptorPool) -> BTreeMap<String, (String, Vec<i32>)> {
    let mut found = BTreeMap::new();
    let mut open: Vec<MessageDescriptor> = STORED
        .iter()
        .filter_map(|name| new.get_message_by_name(name))
        .collect();
    let mut seen = BTreeSet::new();
    while let Some(message) = open.pop() {
        let Some(before) = old.get_message_by_name(message.full_name()) else {
            continue;
        };
        if !seen.insert(message.full_name().to_owned()) {
            continue;
        }
        for field in message.fields() {
            match (before.get_field(field.number()), field.kind()) {
                (None, _) => {
                    let place = (field.parent_file().name().to_owned(), field.path().to_vec());
                    found.insert(field.full_name().to_owned(), place);
                }
                (_, Kind::Message(inner)) => open.push(inner),
                (_, Kind::Enum(values)) => {
                    let before = old.get_enum_by_name(values.full_name()).unwrap();
                    for value in values
                        .values()
                        .filter(|it| before.get_value(it.number()).is_none())
                    {
                        let place = (value.parent_file().name().to_owned(), value.path().to_vec());
                        found.insert(value.full_name().to_owned(), place);
                    }
                }
                _ => {}
            }
        }
    }
    found
}

/// The new stored fields of the schema in `directory` whose comment does not name the level of this release.
fn ungated(directory: &Path) -> Vec<String> {
    let new = compile(directory);
    let mut found = new_stored(&compile(&here(RELEASED)), &new);
    found.retain(|_, (file, path)| {
        let file = new.get_file_by_name(file).unwrap();
        let source = file
            .file_descriptor_proto()
            .source_code_info
            .as_ref()
            .unwrap();
        let location = source.location.iter().find(|it| it.path == *path).unwrap();
        !location
            .leading_comments()
            .contains(&format!("{GATE}{KNOWN}"))
    });
    found.into_keys().collect()
}

#[test]
fn every_released_field_and_rpc_still_exists() {
    let schema = compile(&here("schema"));
    let new = interface(&schema, &schema);
    let mut old = interface(&compile(&here(RELEASED)), &schema);
    old.retain(|line| !UNCALLED.iter().any(|call| line.contains(call)));
    assert!(old.len() > 1000, "{}", old.len());
    assert_eq!(old.difference(&new).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn every_new_stored_field_names_its_level() {
    assert_eq!(
        ungated(&here("schema")),
        [""; 0],
        "older managers drop these silently: write them only at the new feature level, and put // {GATE}{KNOWN} above each"
    );
}

/// Copies the released schema, and adds fields to the messages with the given names.
fn with_fields(additions: &[(&str, &str)]) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(here(RELEASED)).unwrap() {
        let file = file.unwrap();
        let mut text = std::fs::read_to_string(file.path()).unwrap();
        for (message, fields) in additions {
            let start = format!("message {message} {{");
            text = text.replace(&start, &format!("{start}\n{fields}"));
        }
        std::fs::write(copy.path().join(file.file_name()), text).unwrap();
    }
    copy
}

#[test]
fn a_stored_field_without_the_new_level_is_found() {
    let stored = format!(
        "bool bare = 90;\n // {GATE}{MINIMUM}\n bool old = 91;\n // {GATE}{KNOWN}\n bool gated = 92;"
    );
    let schema = with_fields(&[
        ("Meta", &stored),
        ("VolumeBinding", &stored),
        ("Probed", "bool unstored = 90;"),
    ]);
    assert_eq!(
        ungated(schema.path()),
        [
            "skep.store.VolumeBinding.bare",
            "skep.store.VolumeBinding.old",
            "skep.v1.Meta.bare",
            "skep.v1.Meta.old"
        ]
    );
}
