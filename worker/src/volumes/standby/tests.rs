//! Refreshes of a standby copy of two volumes, without a network.

use std::os::unix::fs::MetadataExt;

use super::*;
use crate::volumes::moving::MovePeer;
use crate::volumes::transfer::Verification;
use crate::volumes::transfer::read::{Pass, Tree};
use crate::volumes::transfer::sent::Sent;

const NAMES: [&str; 2] = ["rows", "wal"];

struct Rig {
    directory: tempfile::TempDir,
    volumes: Volumes,
    copy: StandbyCopy,
}

impl Rig {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            volumes: Volumes::open(&directory.path().join("volumes")).unwrap(),
            directory,
            copy: StandbyCopy {
                id: 7,
                source: NodeId::new(1),
                volumes: NAMES.map(str::to_owned).into(),
            },
        }
    }

    fn restart(&mut self) {
        self.volumes = Volumes::open(&self.directory.path().join("volumes")).unwrap();
    }

    fn begin(&self, id: u64) -> Result<(), VolumeError> {
        self.volumes
            .begin_refresh(&self.copy, id, &CancellationToken::new())
    }

    /// Sends the first `limit` entries of a volume whose file has the number of the refresh.
    fn send(&self, id: u64, name: &str, limit: usize) -> Result<bool, VolumeError> {
        let root = self.directory.path().join(name);
        fs::create_dir_all(&root).unwrap();
        fs::write(root.join("file"), id.to_string()).unwrap();
        let tree = Tree {
            root,
            labels: [("team".to_owned(), "a".to_owned())].into(),
        };
        let request = wire::SendVolumeRequest {
            id,
            name: name.to_owned(),
            target: None,
            verify: true,
        };
        let mut chunks = Vec::new();
        let mut emit = |chunk| {
            chunks.push(chunk);
            Ok(())
        };
        let pass = Pass::default();
        read::send_tree(
            &tree,
            &request,
            Verification::Full,
            &Sent::default(),
            &pass,
            &mut emit,
        )?;

        let header = chunks[0].header.clone().unwrap();
        let entries = chunks
            .into_iter()
            .flat_map(|chunk| chunk.entries)
            .take(limit);
        let hashes = &mut FileHashes::default();
        self.volumes
            .receive_standby(&self.copy, &header, entries, hashes, &pass.cancelled)
    }

    fn refresh(&self, id: u64) {
        self.begin(id).unwrap();
        for name in NAMES {
            assert!(self.send(id, name, usize::MAX).unwrap());
        }
        self.volumes.commit_refresh(&self.copy, id).unwrap();
    }

    fn install(&self, names: &[&str]) -> Result<(), VolumeError> {
        let volumes = names.iter().map(|name| wire::InstalledVolume {
            name: (*name).to_owned(),
            new_name: (*name).to_owned(),
            former_name: format!("{name}.outdated-7"),
        });
        self.volumes
            .install_standby(&self.copy, &Vec::from_iter(volumes))
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.volumes.path_of(name).join("file")).unwrap()
    }
}

#[test]
fn a_refresh_that_ends_at_any_entry_leaves_the_previous_instant() {
    for (limit, restarts) in (0..14).flat_map(|limit| [(limit, false), (limit, true)]) {
        let mut rig = Rig::new();
        rig.refresh(1);
        rig.refresh(2);
        rig.begin(3).unwrap();
        // A volume takes six entries.
        let is_whole = rig.send(3, "rows", limit).unwrap_or(false)
            && rig.send(3, "wal", limit.saturating_sub(6)).unwrap_or(false);
        assert_eq!(is_whole, limit >= 12);
        if restarts {
            rig.restart();
        }
        let is_committed = rig.volumes.commit_refresh(&rig.copy, 3).is_ok();
        assert_eq!(is_committed, is_whole && !restarts);

        assert_eq!(rig.volumes.names().unwrap(), [""; 0]);
        rig.install(&NAMES).unwrap();
        let expected = if is_committed { "3" } else { "2" };
        assert_eq!(NAMES.map(|name| rig.read(name)), [expected; 2], "{limit}");
        assert_eq!(rig.volumes.inspect("rows").unwrap().labels["team"], "a");
    }
}

#[test]
fn a_late_refresh_changes_nothing() {
    let rig = Rig::new();
    rig.begin(1).unwrap();
    rig.refresh(2);
    for id in [1, 2] {
        rig.send(id, "rows", 2).unwrap_err();
        rig.volumes.commit_refresh(&rig.copy, id).unwrap_err();
    }

    rig.install(&["rows"]).unwrap();
    rig.begin(3).unwrap_err();
    assert_eq!(rig.read("rows"), "2");
}

#[test]
fn an_installation_needs_a_complete_copy_keeps_the_old_one_and_can_be_repeated() {
    let mut rig = Rig::new();
    let none = BTreeMap::new();
    let old = rig
        .volumes
        .create(Some("rows"), None, &none, &none)
        .unwrap();
    fs::write(old.path.join("file"), "old").unwrap();
    rig.begin(1).unwrap();
    assert!(rig.send(1, "rows", usize::MAX).unwrap());
    assert!(matches!(rig.install(&NAMES), Err(VolumeError::Unknown(_))));
    assert_eq!(rig.read("rows"), "old");

    rig.refresh(2);
    rig.install(&["rows"]).unwrap();
    rig.restart();
    rig.install(&NAMES).unwrap();
    fs::write(old.path.join("file"), "new").unwrap();
    rig.install(&NAMES).unwrap();
    rig.volumes.remove_standby(&rig.copy).unwrap();
    assert_eq!(
        ["rows", "wal", "rows.outdated-7"].map(|name| rig.read(name)),
        ["new", "2", "old"]
    );
}

#[test]
fn a_move_starts_from_the_other_generation() {
    for is_interrupted in [false, true] {
        let rig = Rig::new();
        rig.refresh(1);
        rig.refresh(2);
        if is_interrupted {
            rig.begin(3).unwrap();
        }
        let party = MovePeer {
            id: 9,
            peer: "source".to_owned(),
        };
        rig.volumes.expect("rows", &party).unwrap();
        let file = rig.volumes.path_of("rows").join("file");
        assert_eq!(file.metadata().unwrap().nlink(), 1);
        assert_eq!(rig.read("rows"), if is_interrupted { "2" } else { "1" });
        fs::write(file, "half moved").unwrap();

        rig.install(&NAMES).unwrap();
        assert_eq!(rig.volumes.names().unwrap(), NAMES);
        assert_eq!(NAMES.map(|name| rig.read(name)), ["2"; 2]);
    }
}
