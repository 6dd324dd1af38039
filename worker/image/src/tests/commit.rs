//! Tests of new layers and images, and of the layer cache.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, lsetxattr, mknodat};
use skep_proto::image::Digest;

use crate::layer_tar::{Content, Entry, LayerTar, is_whiteout};
use crate::{CachedLayer, Layer, Store};

fn xattr(path: &Path, name: &str) -> Vec<u8> {
    let mut value = [0_u8; 64];
    let length = lgetxattr(path, name, &mut value[..]).unwrap_or(0);
    value[..length].to_vec()
}

fn one_file(store: &Store, text: &str) -> Layer {
    let entry = Entry::new("/file".into(), Content::Bytes(text.into()), 0o644, 0);
    store.write_layer(&mut |tar| tar.append(&entry)).unwrap()
}

#[test]
fn an_upper_directory_becomes_an_equal_layer() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::open(&root.path().join("store")).unwrap();
    let (upper, long) = (root.path().join("upper"), "n".repeat(200));
    let at = |path: &str| upper.join(path);
    fs::create_dir_all(at("opaque")).unwrap();
    fs::create_dir_all(at("omitted/below")).unwrap();
    fs::write(at("program"), "text").unwrap();
    lchown(at("program"), Some(3_000_000), Some(8)).unwrap();
    fs::set_permissions(at("program"), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(at("program"), at(&long)).unwrap();
    symlink(format!("a//./{long}/"), at("link")).unwrap();
    mknodat(CWD, at("gone"), FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    mknodat(CWD, at("socket"), FileType::Socket, Mode::empty(), 0).unwrap();
    let set = |path, name: &str, value: &[u8]| {
        lsetxattr(at(path), name, value, XattrFlags::empty()).unwrap();
    };
    set("program", "user.note", b"a\nb");
    set("opaque", "trusted.overlay.opaque", b"y");

    let layer = store.commit_upper(&upper, &["/omitted".into()]).unwrap();
    let unpacked = store.directories(&[layer]).remove(0);
    let about = |path: &str| fs::symlink_metadata(unpacked.join(path)).unwrap();
    let program = about("program");
    let found = (program.uid(), program.gid(), program.mode() & 0o7777);
    assert_eq!(found, (3_000_000, 8, 0o4750));
    assert_eq!(program.ino(), about(&long).ino());
    assert_eq!(xattr(&unpacked.join("program"), "user.note"), b"a\nb");
    let opaque = xattr(&unpacked.join("opaque"), "trusted.overlay.opaque");
    assert_eq!(opaque, b"y");
    assert!(is_whiteout(&about("gone")));
    let link = fs::read_link(unpacked.join("link")).unwrap();
    assert_eq!(link.to_str().unwrap(), format!("a//./{long}/"));
    assert!(!unpacked.join("omitted").exists() && !unpacked.join("socket").exists());

    fs::write(at(".wh.program"), "").unwrap();
    let error = store.commit_upper(&upper, &[]).unwrap_err().to_string();
    assert!(error.contains("starts with .wh."), "{error}");
    fs::remove_file(at(".wh.program")).unwrap();
    set("opaque", "trusted.overlay.redirect", b"/old");
    let error = store.commit_upper(&upper, &[]).unwrap_err().to_string();
    assert!(error.contains("redirect_dir"), "{error}");
}

/// Collects an archive, and runs `change` at its first write.
struct Interrupted<'a> {
    bytes: Vec<u8>,
    change: &'a dyn Fn(),
}

impl Write for Interrupted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes.is_empty() {
            (self.change)();
        }
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_running_container_cannot_lead_a_commit_out_of_its_files() {
    let root = tempfile::tempdir().unwrap();
    let at = |path: &str| root.path().join(path);
    for (directory, text) in [
        ("upper/data", "of the container"),
        ("node", "of the node....!"),
    ] {
        fs::create_dir_all(at(directory)).unwrap();
        fs::write(at(directory).join("file"), text).unwrap();
        symlink(text, at(directory).join("link")).unwrap();
    }
    fs::write(at("upper/temporary"), "").unwrap();

    // The first write is the header of the directory.
    let change = || {
        fs::rename(at("upper/data"), at("upper/moved")).unwrap();
        symlink(at("node"), at("upper/data")).unwrap();
        fs::remove_file(at("upper/temporary")).unwrap();
    };
    let mut output = Interrupted {
        bytes: Vec::new(),
        change: &change,
    };
    let vanished = LayerTar::new(&mut output).append_live_upper(&at("upper"), &[]);

    assert_eq!(vanished.unwrap(), 1);
    let archive = String::from_utf8_lossy(&output.bytes);
    assert_eq!(archive.matches("of the container").count(), 2);
    assert!(!archive.contains("of the node"));
}

#[test]
fn a_layer_stays_while_it_is_held_cached_or_in_an_image() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::open(root.path()).unwrap();
    let [held, cached, shared] = ["a", "b", "c"].map(|text| one_file(&store, text));
    assert_eq!(store.collect().unwrap().layers, 0);
    let image = store.create_image(Default::default(), std::slice::from_ref(&shared));
    let image = image.unwrap().digest;
    for (key, layer) in [(1, cached), (2, shared)] {
        let (layer, created) = (Some(layer), 7);
        let result = CachedLayer { layer, created };
        store.cache_layer(Digest([key; 32]), &result).unwrap();
    }
    drop(held);
    assert_eq!(store.collect().unwrap().layers, 1);

    drop(store);
    fs::write(root.path().join("cached").join(Digest([3; 32]).hex()), "{").unwrap();
    // A child that another test is starting may still have the lock file open.
    let reopened = std::iter::repeat_with(|| Store::open(root.path())).take(100_000);
    let store = reopened.flatten().next().unwrap();
    let created = |key| store.cached_layer(&Digest([key; 32])).map(|it| it.created);
    assert_eq!([1, 2, 3].map(created), [Some(7), Some(7), None]);
    let prune = |all, before| store.prune_cached_layers(all, before).unwrap().layers;
    assert_eq!(prune(true, SystemTime::UNIX_EPOCH), 0);
    assert_eq!(prune(false, SystemTime::now()), 1);
    assert_eq!([1, 2].map(created), [None, Some(7)]);
    assert_eq!(prune(true, SystemTime::now()), 0);

    let (config, layers) = store.open_image(&image).unwrap();
    assert_eq!(store.remove(&image).unwrap().layers, 0);
    assert_eq!(store.create_image(config, &layers).unwrap().digest, image);
}
