//! Transfers to a node that has an earlier copy: a move back, and one that was interrupted.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_proto::wire;

use super::*;

const FILES: [&str; 6] = ["a", "b", "c", "d/e", "d/f", "g"];
/// Four blocks in each file but the last, which is another name of the first.
const FILL: &str =
    "mkdir d; for f in a b c d/e d/f; do head -c 1048576 /dev/urandom >$f; done; ln a g";
const FILLED: u64 = 20 * BLOCK;
const PAGE: u64 = pages::PAGE as u64;

impl Rig {
    fn filled() -> Self {
        let rig = Self::new();
        shell(&rig.content("source"), FILL);
        rig
    }

    /// Finishes the move, and turns the rig around for the next. Returns the request that frees the old copy's name.
    fn turn_around(&mut self) -> wire::ReuseCopyRequest {
        self.source.seal("rows", &self.party).unwrap();
        if self.target.expect("rows", &self.party).unwrap() {
            assert!(self.pass(true).0);
        }
        self.target.install(&["rows".into()], &self.party).unwrap();
        assert!(self.source.retire("rows", &self.party).unwrap());
        std::mem::swap(&mut self.source, &mut self.target);
        let left_by = self.party.id;
        self.party.id -= 1;
        self.sent = Sent::default();
        wire::ReuseCopyRequest {
            name: "rows".to_owned(),
            left_by,
            same_volume: self.source.copy_details("rows").unwrap().last_move == Some(left_by),
            new_name: "rows.outdated-7".to_owned(),
        }
    }

    fn reuse(&self, request: &wire::ReuseCopyRequest) {
        for _ in 0..2 {
            let cancelled = CancellationToken::new();
            self.target.reuse_copy(request, &cancelled).unwrap();
        }
    }

    /// Starts a transfer as a source does that remembers nothing.
    fn resume(&mut self) {
        assert!(self.target.expect("rows", &self.party).unwrap());
        let request = wire::ListBlocksRequest {
            id: self.party.id,
            name: "rows".to_owned(),
        };
        self.sent = Sent::default();
        let mut emit = |response: wire::ListBlocksResponse| {
            self.sent.add(&response);
            Ok(())
        };
        blocks::list(&self.target, &request, &mut emit).unwrap();
    }

    /// Sends the rest in one pass, which must be verified. Returns the bytes that were sent.
    fn finish(&mut self) -> u64 {
        self.source.seal("rows", &self.party).unwrap();
        let (verified, sent) = self.pass(true);
        assert!(verified);
        self.assert_equal();
        let [source, target] = ["source", "target"]
            .map(|side| FILES.map(|name| extended_attributes(&self.content(side).join(name))));
        assert_eq!(source, target);
        sent
    }

    fn restart_target(&mut self) {
        self.target = Volumes::open(&self.target.0.root).unwrap();
    }
}

fn extended_attributes(path: &Path) -> Option<Vec<u8>> {
    let mut value = [0; 8];
    let length = rustix::fs::lgetxattr(path, "user.note", &mut value[..]).ok()?;
    Some(value[..length].to_vec())
}

/// Makes a random change, and returns how many blocks it may take to send.
fn edit(root: &Path, rng: &mut StdRng) -> u64 {
    let [file, other] = [(); 2].map(|()| FILES[rng.random_range(0..FILES.len())]);
    if !root
        .join(file)
        .symlink_metadata()
        .is_ok_and(|it| it.is_file())
    {
        shell(root, &format!("rm -rf {file}; echo new >{file}"));
        return 1;
    }
    let page = rng.random_range(0..256);
    let write = format!("dd of={file} bs=4096 seek={page} count=1 conv=notrunc");
    let (script, blocks) = match rng.random_range(0..11) {
        // It may extend the file, and so its last block.
        0 | 1 => (
            format!("touch -r {file} ../time; {write} </dev/urandom; touch -r ../time {file}"),
            2,
        ),
        2 => (
            format!("fallocate -p -o {} -l 300000 {file}", page * 4096),
            2,
        ),
        3 => (format!("truncate -s {} {file}", page * 5000), 1),
        4 => (format!("echo more >>{file}"), 2),
        5 => (format!("chown 70:{page} {file}; chmod 4710 {file}"), 0),
        // Another name of the file may now be its first.
        6 => (format!("rm {file}"), 5),
        7 => (
            format!("rm {file}; mkdir {file}; ln -s /etc {file}/link"),
            5,
        ),
        8 => (format!("ln {file} new; rm -rf {other}; mv new {other}"), 10),
        9 => (format!("cp -p {file} new; mv new {file}"), 10),
        _ => {
            let (path, flags) = (root.join(file), rustix::fs::XattrFlags::empty());
            if rustix::fs::removexattr(&path, "user.note").is_err() {
                rustix::fs::setxattr(&path, "user.note", b"v", flags).unwrap();
            }
            return 0;
        }
    };
    shell(root, &script);
    blocks
}

#[test]
fn moves_back_and_forth_send_only_the_changes() {
    for seed in 0..6 {
        let (mut rig, mut rng) = (Rig::filled(), StdRng::seed_from_u64(seed));
        for round in 0..6 {
            // The old copy may have been left by a move with an earlier release.
            rig.verification = [Verification::Incremental, Verification::Full][round % 2];
            let request = rig.turn_around();
            let edits = 0..rng.random_range(0..5);
            let blocks: u64 = edits.map(|_| edit(&rig.content("source"), &mut rng)).sum();
            rig.reuse(&request);
            assert_eq!(rig.target.names().unwrap(), [""; 0]);
            rig.resume();
            let sent = rig.finish();
            assert!(sent <= blocks * BLOCK, "seed {seed}, round {round}: {sent}");
        }
    }
}

#[test]
fn a_move_back_finds_a_change_with_equal_size_and_time_and_keeps_holes() {
    let mut rig = Rig::filled();
    let zeros = "echo x >zeros; head -c 2000000 /dev/zero >>zeros";
    shell(&rig.content("source"), zeros);
    let request = rig.turn_around();
    shell(
        &rig.content("source"),
        "touch -r b ../time; echo changed | dd of=b conv=notrunc; touch -r ../time b; rm c",
    );
    rig.reuse(&request);
    rig.resume();
    assert_eq!(rig.finish(), PAGE);
    let blocks = |side| rig.content(side).join("zeros").metadata().unwrap().blocks();
    assert!(blocks("target") <= blocks("source"), "{}", blocks("target"));
}

#[test]
fn an_old_copy_that_may_have_data_of_its_own_is_renamed() {
    let list = "find . -printf '%p %m %T@\\n' | sort; cksum a b";
    for (script, same_volume) in [
        (
            "touch -r b ../time; echo changed | dd of=b conv=notrunc; touch -r ../time b",
            true,
        ),
        ("echo new >d/new", true),
        ("chmod 600 b", true),
        ("ln b ../../../backup", true),
        // An earlier release has moved it.
        ("rm ../digest.json", true),
        (":", false),
    ] {
        let mut rig = Rig::filled();
        let mut request = rig.turn_around();
        request.same_volume = same_volume;
        let before = shell(&rig.content("target"), &format!("{script}; {list}"));
        rig.reuse(&request);
        rig.resume();
        assert_eq!(rig.finish(), FILLED, "{script}");
        let renamed = rig.target.inspect(&request.new_name).unwrap();
        assert_eq!(shell(&renamed.path, list), before, "{script}");
        assert_eq!(renamed.status, "");
    }
}

#[test]
fn an_old_copy_stays_if_it_was_reopened_or_the_move_is_cancelled() {
    let mut rig = Rig::filled();
    let (request, cancelled) = (rig.turn_around(), CancellationToken::new());
    cancelled.cancel();
    assert!(rig.target.reuse_copy(&request, &cancelled).is_err());
    rig.target.reopen_copy("rows").unwrap();
    let refused = rig.target.reuse_copy(&request, &CancellationToken::new());
    assert!(matches!(refused, Err(VolumeError::Moving { .. })));
    assert_eq!(rig.target.names().unwrap(), ["rows"]);
    rig.assert_equal();
}

#[test]
fn a_failed_move_back_leaves_no_copy_to_choose() {
    let mut rig = Rig::filled();
    let request = rig.turn_around();
    shell(&rig.content("source"), "echo one >>a; echo two >>c");
    rig.reuse(&request);
    rig.resume();
    let (header, entries, _) = rig.read(false);
    assert!(rig.write(header, &entries[..4]).is_err());
    rig.restart_target();
    assert!(acquire(&rig.target, 1).is_err());
    for _ in 0..2 {
        assert_eq!(rig.target.names().unwrap(), [""; 0]);
        assert!(rig.target.reopen_copy("rows").is_err());
        rig.target.discard("rows", rig.party.id).unwrap();
    }
    acquire(&rig.target, 2).unwrap();
    assert_eq!(shell(&rig.content("target"), "ls"), "");
}

#[test]
fn a_source_of_an_earlier_release_overwrites_a_reused_copy() {
    let mut rig = Rig::filled();
    let request = rig.turn_around();
    shell(&rig.content("source"), "rm c; fallocate -p -l 1M b");
    rig.reuse(&request);
    assert!(rig.target.expect("rows", &rig.party).unwrap());
    assert_eq!(rig.finish(), FILLED - 8 * BLOCK);
}

#[test]
fn an_interrupted_transfer_sends_only_the_rest() {
    for cut in (0..34).step_by(3) {
        let mut rig = Rig::filled();
        // A copy is kept only on a disk with free space.
        let _disk = SmallDisk::of_size(rig.target.0.root.clone(), "size=16m");
        rig.resume();
        let (header, entries, _) = rig.read(false);
        assert!(rig.write(header, &entries[..cut]).is_err());
        let is_block = |it: &&wire::VolumeEntry| matches!(it.entry, Some(Entry::Block(_)));
        let arrived = entries[..cut].iter().filter(is_block).count() as u64;
        rig.restart_target();
        if cut % 2 == 1 {
            // The move has failed meanwhile, and the user repeats it.
            rig.target.discard("rows", rig.party.id).unwrap();
            rig.party.id = 1;
        }
        rig.resume();
        assert_eq!(rig.finish(), FILLED - arrived * BLOCK, "cut {cut}");
    }
}

#[test]
fn blocks_that_a_power_loss_has_damaged_are_sent_again() {
    let mut rig = Rig::filled();
    rig.pass(false);
    shell(
        &rig.content("target"),
        "fallocate -p -o 4096 -l 4096 b; truncate -s 600000 c; rm d/e",
    );
    rig.resume();
    assert_eq!(rig.finish(), (1 + 46) * PAGE + (1 + 4) * BLOCK);
}

#[test]
fn only_the_changed_pages_are_sent_to_a_target_that_accepts_them() {
    for (accepts_pages, expected) in [(true, 9 * PAGE), (false, 4 * BLOCK)] {
        let mut rig = Rig::filled();
        rig.resume();
        rig.sent.accepts_pages = accepts_pages;
        rig.pass(false);

        // Two neighbours in each block, and a page that becomes zeros.
        let path = rig.content("source").join("b");
        let file = fs::File::options().write(true).open(path).unwrap();
        for block in 0..4 {
            let offset = block * BLOCK + 3 * PAGE - 2;
            file.write_all_at(b"rows", offset).unwrap();
        }
        file.write_all_at(&[0; pages::PAGE], 9 * PAGE).unwrap();
        assert_eq!(rig.finish(), expected);
    }
}
