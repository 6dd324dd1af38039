//! The schema keeps everything that the releases have, and gates every new field that managers store.

#![expect(
    clippy::unwrap_used,
    reason = "a test ends where it cannot read its files"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use protox::prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

/// The schema and the feature level of each release.
const RELEASES: [(&str, u32); 4] = [
    ("../tests/fixtures/08d0bc4/schema", 5),
    ("../tests/fixtures/8efa3663/schema", 6),
    ("../tests/fixtures/f2da1717/schema", 7),
    ("../tests/fixtures/d12057bd/schema", 8),
];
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
/// Values of a stored enum that only requests have. The domain type that is stored has no variant for them.
const ONLY_IN_REQUESTS: [&str; 2] = ["skep.v1.DRILL_KIND_PAUSE", "skep.v1.DRILL_KIND_REBOOT"];
/// Is followed by `Feature::NAME` or `ClusterFeature::NAME`.
const GATE: &str = "Gate: ";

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

/// A line for each field, enum value and RPC, with all that a client depends on.
fn interface(pool: &DescriptorPool) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for message in pool.all_messages() {
        lines.extend(message.fields().map(|it| {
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

/// The new stored fields of the schema in `directory` whose comment names no feature newer than the release.
fn ungated(directory: &Path, (released, level): (&str, u32)) -> Vec<String> {
    let new = compile(directory);
    let mut found = new_stored(&compile(&here(released)), &new);
    found.retain(|name, _| !ONLY_IN_REQUESTS.contains(&name.as_str()));
    found.retain(|_, (file, path)| {
        let file = new.get_file_by_name(file).unwrap();
        let source = file
            .file_descriptor_proto()
            .source_code_info
            .as_ref()
            .unwrap();
        let location = source.location.iter().find(|it| it.path == *path).unwrap();
        let gate = location.leading_comments().split_once(GATE);
        let variant = gate.and_then(|(_, rest)| rest.split_once("Feature::"));
        let feature =
            variant.and_then(|(_, rest)| rest.split(|c: char| !c.is_alphanumeric()).next());
        !feature.is_some_and(|name| is_new_feature(name, level))
    });
    found.into_keys().collect()
}

/// Whether `Feature::level` or `ClusterFeature::level` gives this feature a level above the release's.
fn is_new_feature(name: &str, released_level: u32) -> bool {
    let source = std::fs::read_to_string(here("src/level.rs")).unwrap();
    let functions = source.split("fn level(self)").skip(1);
    let bodies = functions.map(|rest| rest.split_once('}').unwrap().0);
    let arms = bodies.flat_map(|body| body.split(','));
    arms.filter_map(|arm| arm.split_once("=>"))
        .any(|(features, level)| {
            let mut features = features.split(|c: char| !c.is_alphanumeric());
            features.any(|feature| feature == name)
                && level.trim().parse::<u32>().unwrap() > released_level
        })
}

#[test]
fn every_released_field_and_rpc_still_exists() {
    let new = interface(&compile(&here("schema")));
    for (released, _) in RELEASES {
        let old = interface(&compile(&here(released)));
        assert!(old.len() > 1000, "{}", old.len());
        assert_eq!(old.difference(&new).collect::<Vec<_>>(), [""; 0]);
    }
}

#[test]
fn every_new_stored_field_names_its_feature() {
    for release in RELEASES {
        assert_eq!(
            ungated(&here("schema"), release),
            [""; 0],
            "older managers drop these silently: write them only at a new feature level, and put // {GATE}ClusterFeature::NAME above each"
        );
    }
}

/// Copies the schema of a release, and adds fields to the messages with the given names.
fn with_fields(released: &str, additions: &[(&str, &str)]) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(here(released)).unwrap() {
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
fn a_stored_field_without_a_new_feature_is_found() {
    let stored = "bool bare = 90;\n // Gate: Feature::Ranges\n bool old = 91;\n \
                  // Gate: Feature::DrillKills\n bool gated = 92;\n \
                  // Gate: ClusterFeature::Routes\n bool gated_later = 93;";
    let additions = [("Meta", stored), ("Probed", "bool unstored = 90;")];
    let schema = with_fields(RELEASES[0].0, &additions);
    assert_eq!(
        ungated(schema.path(), RELEASES[0]),
        ["skep.v1.Meta.bare", "skep.v1.Meta.old"]
    );
}

#[test]
fn an_ungated_field_in_the_records_of_level_7_is_found() {
    let fields = "bool bare = 90;\n // Gate: ClusterFeature::Routes\n bool old = 91;";
    let schema = with_fields(RELEASES[2].0, &[("VolumeBinding", fields)]);
    assert_eq!(
        ungated(schema.path(), RELEASES[2]),
        [
            "skep.store.VolumeBinding.bare",
            "skep.store.VolumeBinding.old"
        ]
    );
}
