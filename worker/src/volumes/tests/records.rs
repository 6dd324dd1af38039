//! Volumes copied from Docker, and records that are missing or damaged.

use super::*;

/// A file that is missing, empty and truncated.
const DAMAGES: [fn(&Path); 3] = [
    |path| fs::remove_file(path).unwrap(),
    |path| fs::write(path, "").unwrap(),
    |path| {
        let bytes = fs::read(path).unwrap();
        fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
    },
];

#[test]
fn docker_volumes_are_adopted_with_their_options() {
    let rig = Rig::new();
    let (volumes, root) = (rig.volumes(), rig.directory.path().join("volumes"));
    for name in ["plain", "share"] {
        fs::create_dir_all(root.join(name).join("_data")).unwrap();
    }
    fs::write(root.join("metadata.db"), "").unwrap();
    fs::write(root.join("plain/_data/rows"), "from docker").unwrap();
    let docker =
        r#"{"MountType":"nfs","MountOpts":"addr=a","MountDevice":":/srv","Quota":{"Size":0}}"#;
    fs::write(root.join("share/opts.json"), docker).unwrap();
    assert_eq!(volumes.names().unwrap(), ["plain", "share"]);
    let expected = options(&[("type", "nfs"), ("o", "addr=a"), ("device", ":/srv")]);
    assert_eq!(volumes.inspect("share").unwrap().options, expected);
    let given = rig.acquire(TASK, &named("plain")).unwrap();
    assert_eq!(given.made, VolumeOrigin::Before);
    volumes.release(TASK).unwrap();
    assert_eq!(fs::read(given.path.join("rows")).unwrap(), b"from docker");
    assert!(root.join("plain/volume.json").exists());
}

#[test]
fn damaged_files_of_a_plain_volume_delete_nothing() {
    for wanted in [named("data1"), VolumeUse::default()] {
        for file in ["volume.json".to_owned(), format!("users/{TASK}")] {
            for damage in DAMAGES {
                let rig = Rig::new();
                let content = rig.acquire(TASK, &wanted).unwrap().path;
                fs::write(content.join("rows"), "kept").unwrap();
                damage(&content.with_file_name(&file));
                assert_eq!(rig.volumes().list().unwrap().len(), 1, "{file}");
                let again = rig.acquire(TASK, &wanted).unwrap().path;
                assert_eq!(fs::read(again.join("rows")).unwrap(), b"kept", "{file}");
            }
        }
    }
}

#[test]
fn a_mounted_volume_with_a_damaged_record_is_refused_until_it_is_repaired() {
    let memory = options(&[("type", "tmpfs"), ("device", "tmpfs")]);
    for damage in DAMAGES {
        let rig = Rig::new();
        let create = || {
            rig.volumes()
                .create(Some("memory"), None, &memory, &BTreeMap::new())
        };
        damage(&create().unwrap().path.with_file_name("volume.json"));
        let refused = rig.acquire(TASK, &named("memory")).unwrap_err().to_string();
        for words in ["memory/volume.json", "skep volume create"] {
            assert!(refused.contains(words), "{refused}");
        }
        assert_eq!(rig.volumes().names().unwrap(), ["memory"]);
        assert!(rig.volumes().damage().concat().contains("volume memory"));
        assert_eq!(create().unwrap().options, memory);
        assert!(rig.volumes().damage().is_empty());
    }
}

#[test]
fn errors_show_no_password() {
    let rig = Rig::new();
    let with = |o: &str| VolumeUse {
        options: options(&[("type", "tmpfs"), ("device", "//app:MARK@x"), ("o", o)]),
        ..named("share")
    };
    for (o, words) in [("password=MARK", "cannot mount"), ("ro", "other options")] {
        let error = rig.acquire(TASK, &with(o)).unwrap_err().to_string();
        assert!(error.contains(words) && !error.contains("MARK"), "{error}");
    }
}
