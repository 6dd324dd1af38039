//! Tests of copying through an archive.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use super::*;

fn packed(root: &Path, path: &str, name: &str) -> Vec<u8> {
    let (root, mut bytes) = (Root::open(root).unwrap(), Vec::new());
    root.pack(path.as_ref(), name.as_ref(), Mounts::With, &mut bytes)
        .unwrap();
    bytes
}

fn unpack(root: &Path, target: &str, mut bytes: &[u8]) -> io::Result<()> {
    Root::open(root)?.unpack(target.as_ref(), Owners::Current, &mut bytes)
}

#[test]
fn a_tree_keeps_its_links_modes_and_long_names() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (tree, long) = (from.path().join("tree"), "x".repeat(200));
    fs::create_dir_all(tree.join("sub")).unwrap();
    fs::write(tree.join(&long), "text").unwrap();
    fs::set_permissions(tree.join(&long), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(tree.join(&long), tree.join("z")).unwrap();
    symlink("./sub//", tree.join("link")).unwrap();
    for (name, copy) in [("copy", "copy"), (".", "")] {
        unpack(to.path(), "/", &packed(from.path(), "tree", name)).unwrap();
        let copy = to.path().join(copy);
        assert_eq!(fs::read_to_string(copy.join(&long)).unwrap(), "text");
        let about = fs::metadata(copy.join("z")).unwrap();
        assert_eq!((about.nlink(), about.mode() & 0o7777), (2, 0o750));
        assert_eq!(
            fs::read_link(copy.join("link")).unwrap().as_os_str(),
            "./sub//"
        );
        assert!(copy.join("sub").is_dir());
    }
}

#[test]
fn links_resolve_inside_the_root() {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path().join("root");
    fs::create_dir_all(root.join("data")).unwrap();
    fs::write(root.join("data/file"), "text").unwrap();
    symlink("/data", root.join("absolute")).unwrap();
    symlink("..", root.join("up")).unwrap();
    unpack(&root, "up", &packed(&root, "absolute/file", "copy")).unwrap();
    assert!(root.join("copy").exists() && !outer.path().join("copy").exists());
    let root = Root::open(&root).unwrap();
    assert_eq!(root.link_target("absolute".as_ref()), Some("/data".into()));
    assert_eq!(root.link_target("absolute/".as_ref()), None);
    assert_eq!(
        root.stat("copy/".as_ref()).unwrap_err().kind(),
        io::ErrorKind::NotADirectory
    );
}

#[test]
fn a_refused_entry_leaves_what_was_there() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::write(from.path().join("new"), [7; 2000]).unwrap();
    fs::write(to.path().join("file"), "old").unwrap();
    fs::create_dir(to.path().join("directory")).unwrap();
    for (bytes, reason) in [
        (
            packed(from.path(), "new", "file")[..1024].to_vec(),
            "ends inside",
        ),
        (packed(from.path(), "new", "directory"), "cannot replace"),
        (packed(from.path(), "/", "file"), "cannot replace"),
        (packed(from.path(), "new", "../file"), "must not contain"),
    ] {
        let error = unpack(to.path(), "/", &bytes).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(fs::read_to_string(to.path().join("file")).unwrap(), "old");
        assert_eq!(fs::read_dir(to.path()).unwrap().count(), 2);
    }
}
