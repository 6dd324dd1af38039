//! Tests of key rotation in the log.

use openraft::storage::RaftLogStorage;

use super::*;
use crate::raft::types::Vote;

fn open_with(disk: &SimDisk, keys: Keys) -> LogStore {
    LogStore::open(disk.shared(), lock(disk).unwrap(), keys, SEGMENT).unwrap()
}

#[tokio::test]
async fn the_old_key_decrypts_nothing_in_a_renewed_log() {
    let disk = SimDisk::default();
    let (known, of_log) = watch::channel(vec![Key::new([7; 32])]);
    let mut log = open_with(&disk, of_log.clone());
    // Segments come back, so that spares and the ends of others hold old records.
    for index in 0..60 {
        append_synced(&mut log, vec![entry(1, index, 3000)]).await;
        if index % 10 == 9 {
            let upto = LogId::new_term_index(1, index - 2);
            log.purge(upto).await.unwrap();
        }
    }
    drop(log);
    assert!(opens(&disk, &Key::new([7; 32])));
    let mut log = open_with(&disk, of_log);
    known.send_replace(vec![Key::new([8; 32]), Key::new([7; 32])]);
    log.renew();
    append_synced(&mut log, vec![entry(1, 60, 3000)]).await;
    assert!(!log.is_renewed().unwrap(), "entries that are needed went");
    log.purge(LogId::new_term_index(1, 60)).await.unwrap();
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    for term in 2.. {
        log.save_vote(&Vote::new(term, 1)).await.unwrap();
        if log.is_renewed().unwrap() {
            break;
        }
        assert!(std::time::Instant::now() < deadline, "segments stay");
    }
    append_synced(&mut log, vec![entry(1, 61, 3000)]).await;
    drop(log);
    assert!(!opens(&disk, &Key::new([7; 32])));
    let mut log = open_with(&disk, keys(&[8]));
    assert_eq!(entries(&mut log).await, vec![entry(1, 61, 3000)]);
}

#[tokio::test]
async fn a_repeatedly_interrupted_renewal_uses_one_segment() {
    const LEN: u64 = 512 << 10;
    let mut disk = SimDisk::default();
    let segments = |disk: &SimDisk| {
        let mut names = Disk::names(disk).unwrap();
        names.retain(|name| name.ends_with(".seg"));
        names.sort();
        names
    };
    for round in 0..12 {
        let taken = lock(&disk).unwrap();
        let mut log = LogStore::open(disk.shared(), taken, keys(&[8, 7]), LEN).unwrap();
        let before = segments(&disk);
        log.renew();
        wait_for("another spare", || segments(&disk).last() > before.last()).await;
        for count in 0..20 {
            append_synced(&mut log, vec![entry(1, round * 20 + count, 10)]).await;
        }
        disk = disk.crash(round);
    }
    let left = segments(&disk);
    assert!(left.len() < 7, "{left:?}");
}
