//! Tests of copies interrupted by a daemon exit, and of concurrent writes.

use super::*;

/// The number of a copy.
const COPY: u64 = 5;

/// A volume as a daemon leaves it that is killed while it fills it.
fn cut_off(rig: &Rig) -> PathBuf {
    let none = BTreeMap::new();
    rig.volumes()
        .create(Some("data1"), None, &none, &none)
        .unwrap();
    let place = rig.volumes().place("data1");
    let mut record = place.read().unwrap();
    (record.filling, record.copy) = (true, COPY);
    place.write(&record).unwrap();
    place.content()
}

fn copy(rig: &Rig, content: &Path) -> io::Result<bool> {
    let image = view::open(&rig.layers, rig.directory.path()).unwrap();
    fill::copy(image.as_fd(), "/srv", content, COPY)
}

/// Names and texts of the files in a directory, by name.
fn texts(directory: &Path) -> Vec<(String, String)> {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.file_name() != "deep");
    let mut texts: Vec<_> = files
        .map(|entry| {
            let name = entry.file_name().into_string().unwrap();
            (name, fs::read_to_string(entry.path()).unwrap())
        })
        .collect();
    texts.sort();
    texts
}

fn text(name: &str, text: &str) -> (String, String) {
    (name.to_owned(), text.to_owned())
}

#[test]
fn an_interrupted_copy_is_repeated() {
    let rig = Rig::new();
    fs::write(rig.lower().join("rows"), "whole").unwrap();
    let content = cut_off(&rig);
    let half = content.join(format!(".skep-copy-{COPY:016x}"));
    fs::create_dir(&half).unwrap();
    fs::write(half.join("rows"), "ha").unwrap();
    rig.acquire(TASK, &named("data1")).unwrap();
    assert_eq!(texts(&content), [text("rows", "whole")]);
    assert!(!rig.volumes().place("data1").read().unwrap().filling);
}

#[test]
fn a_complete_copy_is_merged_with_data_added_since_the_daemon_ended() {
    let rig = Rig::new();
    for name in ["rows", "more"] {
        fs::write(rig.lower().join(name), "of the image").unwrap();
    }
    let content = cut_off(&rig);
    assert!(copy(&rig, &content).unwrap());
    fs::write(content.join("rows"), "of the user").unwrap();
    rig.acquire(TASK, &named("data1")).unwrap();
    let expected = [text("more", "of the image"), text("rows", "of the user")];
    assert_eq!(texts(&content), expected);
}

#[test]
fn a_copy_is_discarded_if_others_wrote_meanwhile() {
    let rig = Rig::new();
    fs::write(rig.lower().join("more"), "of the image").unwrap();
    let content = cut_off(&rig);
    fs::write(content.join("rows"), "of the user").unwrap();
    assert!(!copy(&rig, &content).unwrap());
    fill::settle(&content, COPY).unwrap();
    assert_eq!(texts(&content), [text("rows", "of the user")]);
}

#[test]
fn the_copy_of_another_node_stays_on_a_full_disk() {
    let rig = Rig::new();
    fs::write(rig.lower().join("rows"), vec![7; 5 << 20]).unwrap();
    let volume_use = VolumeUse {
        options: options(&[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=4m")]),
        ..named("small")
    };
    let empty = VolumeUse {
        no_copy: true,
        ..volume_use.clone()
    };
    let content = rig.acquire(LATER, &empty).unwrap().path;
    fs::write(content.join(".skep-copy-others"), "half").unwrap();
    let full = rig.acquire(TASK, &volume_use).unwrap_err();
    assert!(matches!(full, VolumeError::Full { .. }), "{full}");
    assert_eq!(texts(&content), [text(".skep-copy-others", "half")]);
    for task in [TASK, LATER] {
        rig.volumes().release(task).unwrap();
    }
}

#[test]
fn a_copy_overwrites_nothing_without_rename_noreplace() {
    let directory = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
    for name in ["both", "new"] {
        fs::create_dir_all(from.join(name)).unwrap();
        fs::write(from.join(name).join("rows"), "of the image").unwrap();
        fs::write(from.join(format!("{name}.file")), "of the image").unwrap();
    }
    fs::create_dir_all(to.join("both")).unwrap();
    fs::write(to.join("both.file"), "of the user").unwrap();
    let [source, target] =
        [&from, &to].map(|path| std::os::fd::OwnedFd::from(fs::File::open(path).unwrap()));
    for name in [c"both", c"new", c"both.file", c"new.file"] {
        fill::put_without_flag(&source, &target, name).unwrap();
    }
    assert!(texts(&to.join("both")).is_empty());
    assert_eq!(texts(&to.join("new")), [text("rows", "of the image")]);
    for (name, expected) in [("both.file", "of the user"), ("new.file", "of the image")] {
        assert_eq!(fs::read_to_string(to.join(name)).unwrap(), expected);
    }
}

#[test]
fn a_huge_sparse_file_keeps_its_holes_and_link_loops_are_copied_as_links() {
    use std::os::unix::fs::FileExt;
    let rig = Rig::new();
    let sparse = fs::File::create(rig.lower().join("sparse")).unwrap();
    sparse.write_all_at(b"middle", 1 << 30).unwrap();
    sparse.set_len(1 << 40).unwrap();
    symlink("loop", rig.lower().join("loop")).unwrap();
    let volume_use = VolumeUse {
        options: options(&[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=4m")]),
        ..named("small")
    };
    let content = rig.acquire(TASK, &volume_use).unwrap().path;
    let (copy, mut read) = (fs::File::open(content.join("sparse")).unwrap(), [0; 6]);
    copy.read_exact_at(&mut read, 1 << 30).unwrap();
    assert_eq!(
        (&read, copy.metadata().unwrap().len()),
        (b"middle", 1 << 40)
    );
    assert!(content.join("loop").is_symlink());
    rig.volumes().release(TASK).unwrap();
}

#[test]
fn the_content_is_taken_once_and_only_after_its_user_is_gone() {
    let rig = Rig::new();
    fs::write(rig.lower().join("rows"), "loaded").unwrap();
    rig.acquire(TASK, &named("data1")).unwrap();
    let volumes = rig.volumes();
    let target = rig.directory.path().join("taken");

    // A stopped task that is no longer assigned.
    volumes.mark_stopped(TASK);
    let refused = volumes.take_content("data1", &target);
    assert!(matches!(refused, Err(VolumeError::InUse { .. })));
    assert!(!target.exists());

    volumes.release(TASK).unwrap();
    for _ in 0..2 {
        volumes.take_content("data1", &target).unwrap();
        assert_eq!(texts(&target), [text("rows", "loaded")]);
    }
}
