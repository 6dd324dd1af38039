//! This release computes the same states as each earlier one from the logs that it wrote.

use std::collections::BTreeSet;
use std::path::PathBuf;

use skep_harness::recorded_log::RecordedLog;
use skep_manager::raft::Replicated;
use skep_manager::record::{decode_entry, encode_entry};
use skep_manager::state::{Change, State, VolumeOperation};

fn recorded_logs() -> Vec<(PathBuf, RecordedLog)> {
    let mut logs = Vec::new();
    for release in crate::releases::releases() {
        // The releases before f2da1717 have none.
        for file in release.join("logs").read_dir().into_iter().flatten() {
            let path = file.expect("a file").path();
            let log = RecordedLog::read(&path).expect("a recorded log");
            logs.push((path, log));
        }
    }

    assert!(logs.len() >= 40, "only {} logs were found", logs.len());
    logs.sort_by(|one, other| one.0.cmp(&other.0));
    logs
}

#[test]
fn recorded_logs_replay_to_the_states_of_their_release() {
    let mut differences = Vec::new();
    let mut statuses = BTreeSet::new();
    for (path, log) in recorded_logs() {
        match log.replay() {
            Ok(state) => {
                let events = state.events_after((0, 0));
                statuses.extend(
                    events.filter_map(|event| event.attributes.get("status").map(str::to_owned)),
                );

                let mut snapshot = Vec::new();
                state.encode_snapshot(&mut snapshot).expect("a snapshot");
                let loaded = State::decode_snapshot(&mut snapshot.as_slice()).expect("a state");
                assert!(loaded == state, "{}", path.display());
            }
            Err(step) => {
                let entry = decode_entry(&step.entry).expect("an entry");
                differences.push(format!("{} at {}: {entry:?}", path.display(), step.index));
            }
        }
    }

    assert!(
        differences.is_empty(),
        "apply has changed for a released feature level; see \"The rules of apply\" in docs/internals/contributing.md\n{}",
        differences.join("\n")
    );
    for status in [
        "current",
        "outdated",
        "lost",
        "set aside",
        "chosen",
        "emptied",
    ] {
        assert!(statuses.contains(status), "no log makes a volume {status}");
    }
}

#[test]
fn recorded_entries_are_written_with_the_same_bytes() {
    let mut kinds = BTreeSet::new();
    for (path, log) in recorded_logs() {
        for step in log.steps {
            let entry = decode_entry(&step.entry).expect("an entry");
            let is_same = encode_entry(&entry) == step.entry;
            assert!(is_same, "{} at {}: {entry:?}", path.display(), step.index);

            kinds.extend(entry.changes.iter().map(variant_name));
        }
    }

    let expected = "Backup DeleteCertificate Enable PutCertificate PutJob PutKey PutSettings Report Reported \
                    Restore Resume SetAside SetEncryption SetOnLoss SetServing Use \
                    PutTurn SetCondition Stack";
    for kind in expected.split(' ') {
        assert!(kinds.contains(kind), "no log has the change {kind}");
    }
}

fn variant_name(change: &Change) -> String {
    let text = match change {
        Change::Volume(operation) => format!("{operation:?}"),
        Change::Route(operation) => format!("{operation:?}"),
        other => format!("{other:?}"),
    };
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

#[test]
fn a_replay_names_the_first_entry_with_another_result() {
    let mut logs = recorded_logs().into_iter();
    let found = logs.find(|(path, _)| path.ends_with("volumes-1.zst"));
    let (_, mut log) = found.expect("a log with volumes");

    let changed = log.steps.len() / 2;
    let step = &mut log.steps[changed];
    let mut entry = decode_entry(&step.entry).expect("an entry");
    let on_loss = Some(skep_proto::option::VolumeLoss::Wait);
    entry
        .changes
        .push(VolumeOperation::SetOnLoss(on_loss).into());
    step.entry = encode_entry(&entry);

    assert_eq!(log.replay().err(), Some(&log.steps[changed]));
}
