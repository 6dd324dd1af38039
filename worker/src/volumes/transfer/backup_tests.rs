//! Backups and restores, compared with GNU tar.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::XattrFlags;
use skep_proto::ids::TaskId;

use super::tests::{acquire, shell};
use crate::volumes::Volumes;

const TREE: &str = r#"
    long=$(printf %0200d 0); mkdir -p d/$long empty; echo x > d/$long/$long; ln d/$long/$long twin; ln -s d/$long/$long soft
    ln -s /etc/passwd out; : > nothing; echo w > .wh.kept; echo b > "$(printf 'a\377\nb')"; head -c 700001 /dev/urandom > big
    truncate -s 20M hole sparse; echo mid | dd of=sparse bs=1M seek=5 conv=notrunc; echo end | dd of=tail bs=1M seek=9
    mkfifo d/fifo; mknod null c 1 3; mknod zero c 0 0; mknod disk b 259 70000
    chown 3000000000:7 big; chown -h 5:6 soft; chown 9:9 .; chmod 6751 big; chmod 1770 .; chmod 0 nothing
    touch -d '1960-01-01 00:00:00.25' nothing; touch -d '2300-01-01' hole"#;

struct Rig {
    directory: tempfile::TempDir,
    volumes: Volumes,
}

impl Rig {
    /// The volume `rows` is filled by `script`.
    fn new(script: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(&directory.path().join("volumes")).unwrap();
        let rig = Self { directory, volumes };
        rig.create("rows");
        shell(&rig.content("rows"), script);
        rig
    }

    fn create(&self, name: &str) {
        let labels = [("team".into(), "a".into())].into();
        self.volumes
            .create(Some(name), None, &BTreeMap::new(), &labels)
            .unwrap();
    }

    fn content(&self, name: &str) -> PathBuf {
        self.directory.path().join(format!("volumes/{name}/_data"))
    }

    fn backup(&self) -> Vec<u8> {
        let mut archive = Vec::new();
        self.volumes.back_up("rows", &mut archive).unwrap();
        archive
    }

    fn tar(&self, script: &str) -> Vec<u8> {
        shell(self.directory.path(), script);
        fs::read(self.directory.path().join("a.tar")).unwrap()
    }

    fn refusal(&self, name: &str, mut archive: impl Read) -> String {
        let error = self.volumes.restore(name, &mut archive).unwrap_err();
        let all = shell(self.directory.path(), "ls -A volumes");
        assert!(!all.contains("new"), "{all}");
        error.to_string()
    }
}

/// Lists all that a backup keeps. `time` is find's format for the modification time.
fn describe(root: &Path, time: &str) -> String {
    let mut text = shell(
        root,
        &format!(
            "find . -printf '%p %y %m %U:%G %n %l {time}\\n' | sort; find . -type f -exec cksum {{}} + | sort; \
             stat -c %t:%T null disk"
        ),
    );
    for name in ["hole", "sparse", "tail"] {
        assert!(
            fs::metadata(root.join(name)).unwrap().blocks() < 1000,
            "{name}"
        );
    }
    for name in ["big", "d", "d/fifo", "twin"] {
        for key in [
            "user.a=b%3D",
            "system.posix_acl_access",
            "system.posix_acl_default",
        ] {
            let mut value = [0; 64];
            let length = rustix::fs::lgetxattr(root.join(name), key, &mut value[..]);
            text += &format!("{name} {key} {:?}\n", length.ok().map(|it| &value[..it]));
        }
    }
    text
}

fn varied() -> Rig {
    let rig = Rig::new(TREE);
    let set = |name: &str, key: &str, value: &[u8]| {
        rustix::fs::setxattr(
            rig.content("rows").join(name),
            key,
            value,
            XattrFlags::empty(),
        )
        .unwrap();
    };
    set("big", "user.a=b%3D", b"\0\n=");
    // The owner, user 7, the group, the mask and others. Entries that exist must not inherit it in a restore.
    let entries = [1, 2, 4, 16, 32].map(|tag| [tag, 0, 5, 0, 7, 0, 0, 0]);
    set(
        "d",
        "system.posix_acl_default",
        &[&[2, 0, 0, 0], entries.as_flattened()].concat(),
    );
    rig
}

#[test]
fn a_backup_is_restored_exactly_by_skep_and_by_gnu_tar() {
    let rig = varied();
    let rows = rig.content("rows");
    drop(std::os::unix::net::UnixListener::bind(rows.join("socket")).unwrap());
    shell(&rows, "ln socket socket2; touch -d @5 .");
    let archive = rig.backup();
    shell(&rows, "rm socket socket2; touch -d @5 .");
    assert!(archive.len() < 1 << 20);
    let expected = describe(&rows, "%T@");
    rig.create("made");
    for name in ["fresh", "made"] {
        assert_eq!(rig.volumes.restore(name, &mut &*archive).unwrap(), 0);
        assert_eq!(describe(&rig.content(name), "%T@"), expected);
    }
    assert_eq!(rig.volumes.inspect("made").unwrap().labels["team"], "a");
    assert_eq!(
        shell(rig.directory.path(), "ls -A volumes"),
        "fresh\nmade\nrows\n"
    );

    fs::write(rig.directory.path().join("a.tar"), archive).unwrap();
    rig.tar("mkdir out; tar -xpf a.tar -C out --xattrs --xattrs-include='user.*'");
    let without_acls = |text: String| -> Vec<String> {
        text.lines()
            .filter(|it| !it.contains("_acl_"))
            .map(str::to_owned)
            .collect()
    };
    let by_tar = describe(&rig.directory.path().join("out"), "%T@");
    assert_eq!(without_acls(by_tar), without_acls(expected));
}

#[test]
fn archives_of_gnu_tar_are_restored() {
    let rig = varied();
    let rows = rig.content("rows");
    let archive = rig.tar("tar -czSf a.tar --xattrs --xattrs-include='*' -C volumes/rows/_data .");
    rig.volumes.restore("pax", &mut &*archive).unwrap();
    assert_eq!(describe(&rig.content("pax"), "%T@"), describe(&rows, "%T@"));

    let archive = rig.tar("tar -cSf a.tar --format=gnu -C volumes/rows/_data .");
    rig.volumes.restore("gnu", &mut &*archive).unwrap();
    let files = |root: &Path| -> Vec<String> {
        let text = describe(root, "%Ts");
        let lines = text
            .lines()
            .filter(|it| !it.contains("_acl_") && !it.contains(" user."));
        lines.map(str::to_owned).collect()
    };
    assert_eq!(files(&rig.content("gnu")), files(&rows));

    rustix::fs::setxattr(rows.join("big"), "trusted.a", b"b", XattrFlags::empty()).unwrap();
    assert_eq!(
        rig.volumes.restore("skips", &mut &*rig.backup()).unwrap(),
        1
    );
}

#[test]
fn the_mark_of_a_backup_is_not_reported_as_lost() {
    let rig = Rig::new("echo 1 > a");
    let mark = super::ORIGIN_ATTRIBUTE;
    rustix::fs::setxattr(rig.content("rows"), mark, b"1", XattrFlags::empty()).unwrap();
    assert_eq!(rig.volumes.restore("copy", &mut &*rig.backup()).unwrap(), 0);
}

#[test]
fn an_incomplete_archive_restores_nothing() {
    let rig = Rig::new("echo 1 > a; echo 2 > b; touch -d @5 . a b");
    rig.create("made");
    let archive = rig.backup();
    let zipped = rig.tar("tar -czf a.tar -C volumes/rows/_data .");
    let mut broken: Vec<Vec<u8>> = (0..archive.len() - 512)
        .step_by(256)
        .map(|it| archive[..it].to_vec())
        .collect();
    broken.extend([
        zipped[..zipped.len() - 4].to_vec(),
        archive.repeat(2),
        b"text".repeat(200),
    ]);
    for bytes in broken {
        for name in ["fresh", "made"] {
            let error = rig.refusal(name, &*bytes);
            assert!(error.contains("cannot unpack the archive"), "{error}");
        }
    }
    assert_eq!(
        shell(rig.directory.path(), "ls -A volumes volumes/made/_data"),
        "volumes:\nmade\nrows\n\nvolumes/made/_data:\n"
    );
}

#[test]
fn a_restore_stays_inside_the_volume() {
    let rig = Rig::new(":");
    let climbing = rig.tar("echo x > f; tar -cPf a.tar --transform 's,^,../../../up-,' f");
    assert!(rig.refusal("fresh", &*climbing).contains("\"..\""));
    let linked = rig.tar("mkdir outside; ln -s $PWD/outside l; tar -cf a.tar l; tar -rf a.tar --transform 's,^,l/,' f");
    rig.refusal("fresh", &*linked);
    assert_eq!(
        shell(rig.directory.path(), "ls . outside"),
        ".:\na.tar\nf\nl\noutside\nvolumes\n\noutside:\n"
    );
}

/// Runs a function at the first read or write, and takes no other part.
struct Meanwhile<F>(Option<F>);

impl<F: FnOnce()> Read for Meanwhile<F> {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.take().into_iter().for_each(|act| act());
        Ok(0)
    }
}

/// Collects an archive, and runs a function once it is longer than the first two headers.
struct Watched<F>(Vec<u8>, Meanwhile<F>);

impl<F: FnOnce()> io::Write for Watched<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend(bytes);
        if self.0.len() > 4096 {
            self.1.read_to_end(&mut Vec::new())?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_volume_that_is_used_or_not_empty_is_not_restored() {
    let rig = Rig::new("echo 1 > a");
    let archive = rig.backup();
    assert!(rig.refusal("rows", &*archive).contains("not empty"));
    assert!(rig.refusal("../x", &*archive).contains("../x"));
    let options = [("type", "tmpfs"), ("device", "tmpfs")].map(|(k, v)| (k.into(), v.into()));
    rig.volumes
        .create(Some("share"), None, &options.into(), &BTreeMap::new())
        .unwrap();
    assert!(rig.refusal("share", &*archive).contains("driver options"));
    assert!(rig.volumes.back_up("share", &mut Vec::new()).is_err());

    rig.volumes.remove("rows").unwrap();
    let task_starts = Meanwhile(Some(|| acquire(&rig.volumes, 1).unwrap()));
    assert!(
        rig.refusal("rows", task_starts.chain(&*archive))
            .contains("used by db.1")
    );
    assert!(rig.refusal("rows", io::empty()).contains("used by db.1"));
    assert_eq!(shell(&rig.content("rows"), "ls -A"), "");
}

#[test]
fn changes_during_a_backup_are_reported() {
    let rig = Rig::new("head -c 900000 /dev/urandom > a; echo 2 > b");
    acquire(&rig.volumes, 1).unwrap();
    let truncate = || drop(shell(&rig.content("rows"), ": > a"));
    let mut out = Watched(Vec::new(), Meanwhile(Some(truncate)));
    let summary = rig.volumes.back_up("rows", &mut out).unwrap();
    assert_eq!(
        (summary.users, summary.changed_files),
        (["db.1".into()].into(), 1)
    );
    rig.volumes.restore("copy", &mut &*out.0).unwrap();
    assert_eq!(
        shell(&rig.content("copy"), "wc -c < a; cat b"),
        "900000\n2\n"
    );

    rig.volumes.release(TaskId::new(1)).unwrap();
    let remove = || rig.volumes.remove("copy").unwrap();
    let mut out = Watched(Vec::new(), Meanwhile(Some(remove)));
    assert!(rig.volumes.back_up("copy", &mut out).is_err());
    assert!(rig.refusal("fresh", &*out.0).contains("truncated"));
}
